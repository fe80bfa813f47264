//! Decides which commands are audited, and writes their audit entries (P12.8).

use alloc::boxed::Box;
use alloc::format;
use alloc::string::String;

use super::audit_diff::values_edited_by;
use crate::grant::{BulkAction, NO_ACTOR};
use crate::id::RecordRef;
use crate::spec::workflows::steps;
use crate::state::changes::Changes;
use crate::state::entry_profiles::EntryProfiles;
use crate::state::rows::appended::AppendedRow;
use crate::state::rows::record::flag;
use crate::state::{
    Applied, AuditAction, AuditEntry, BulkPart, Command, Rerun, RerunKind, ScheduleFields, Start,
    State, calendars,
};
use crate::stored_text;

/// The origin of a command, as its audit entry records it.
#[derive(Clone, Copy)]
pub(in crate::state) struct Actor<'a> {
    /// The name in the audit log. It is empty for a client that used the cluster key.
    pub(super) name: &'a str,
    /// The id and filter of the bulk action that the command belongs to.
    pub(super) bulk: Option<(u64, &'a str)>,
}

impl Actor<'_> {
    /// The actor of a command that has no caller.
    pub(in crate::state) const NONE: Self = Self { name: NO_ACTOR, bulk: None };
}

/// Applies a command, and audits it as an action of `actor` unless it is refused or a repeat.
pub(in crate::state) fn apply_audited(
    state: &mut State,
    actor: Actor<'_>,
    command: &Command<'_>,
    table: &mut EntryProfiles<'_>,
    newest: u64,
    changes: &mut Changes,
) -> Applied {
    let Some(mut entry) = audit_entry_for(state, actor.name, command) else {
        return state.apply_command(command, table, newest, changes);
    };
    entry.bulk = actor.bulk.map(|(id, filter)| {
        let action = BulkAction { id, filter: filter.into() };
        Box::new(BulkPart { action, is_schedule: changes_schedule(state, command) })
    });
    let (values, schedule) =
        (values_edited_by(state, command), schedule_changed_by(state, command));
    let answer = state.apply_command(command, table, newest, changes);
    if matches!(answer, Applied::Refused(_) | Applied::Repeated { .. } | Applied::Duplicate { .. })
    {
        return answer;
    }
    if let Some((before, after)) = values.zip(values_edited_by(state, command)) {
        entry.detail = before.difference(&after).into();
    }
    let current = schedule_changed_by(state, command);
    if entry.action == AuditAction::Delete {
        // A deleted task keeps its spec in memory, and an archived one was not there before.
        entry.before = current;
    } else if schedule != current {
        (entry.before, entry.after) = (schedule, current);
    }
    state.append_row(AppendedRow::Audit(entry));
    answer
}

/// Whether a command of a bulk action changes a schedule.
fn changes_schedule(state: &State, command: &Command<'_>) -> bool {
    if let Command::Rerun { archived, .. }
    | Command::DeleteArchived { archived, .. }
    | Command::Revive { archived, .. } = command
    {
        return archived.recurrence.is_some();
    }
    let (Command::Cancel { target, .. }
    | Command::Delete { target, .. }
    | Command::Pause { target, .. }
    | Command::Resume { target, .. }
    | Command::Trigger { target, .. }) = command
    else {
        return false;
    };
    state.task_of(*target).is_some_and(|task| state.recurrence(task).is_some())
}

/// Whether a command is audited although it has no caller. Clients cancel, retry and delete
/// one-off tasks by the million, and an entry without an actor adds nothing to their rows.
#[inline]
pub(in crate::state) fn is_audited_without_caller(state: &State, command: &Command<'_>) -> bool {
    let is_schedule =
        |target| state.task_of(target).is_some_and(|task| state.recurrence(task).is_some());
    let is_audited = match command {
        Command::Create(create) => matches!(create.start, Start::Recurring { .. }),
        Command::Update(update) => is_schedule(update.target),
        Command::Cancel { target, .. } | Command::Delete { target, .. } => is_schedule(*target),
        Command::Trigger { target, rerun } => {
            // This ends the pause or the backoff of a one-off task.
            let is_unfinished = state.record(*target).is_some_and(|task| !task.is_done());
            is_schedule(*target) || is_unfinished && rerun.kind == RerunKind::Trigger
        }
        Command::Rerun { archived, .. } | Command::DeleteArchived { archived, .. } => {
            archived.recurrence.is_some()
        }
        Command::Pause { .. }
        | Command::Resume { .. }
        | Command::Revive { .. }
        | Command::Backfill(_)
        | Command::SetQueuePause { .. }
        | Command::SkipAhead
        | Command::Erase { .. }
        | Command::SendEvent(_)
        | Command::Limit { .. }
        | Command::SetGrant { .. }
        | Command::SetCalendar(_)
        | Command::Settings(_) => true,
        Command::Claim { .. }
        | Command::Fault { .. }
        | Command::Trouble(_)
        | Command::Observe(_)
        | Command::Open(_)
        | Command::Begin { .. }
        | Command::Save { .. }
        | Command::Write(_)
        | Command::Close(_)
        | Command::Fire(_)
        | Command::Reschedule(_)
        | Command::TimeOut { .. }
        | Command::RegisterInstance { .. }
        | Command::RetireInstance { .. }
        | Command::HistoryStored { .. }
        | Command::HistoryDropped { .. }
        | Command::SetAddresses { .. }
        | Command::OnBehalfOf(_)
        | Command::RaiseLevel(_) => false,
    };
    is_audited && state.rules().audits_without_caller()
}

/// The current fields of the schedule that a command updates or deletes.
fn schedule_changed_by(state: &State, command: &Command<'_>) -> Option<Box<ScheduleFields>> {
    let task = match command {
        _ if !state.rules().audits_earlier_schedule() => return None,
        Command::Update(update) => update.target,
        Command::Delete { target, .. } => *target,
        Command::DeleteArchived { archived, .. } => {
            state.records.reference(state.slot_of(archived.id.as_bytes())?)
        }
        _ => return None,
    };
    let (recurrence, profile) = (state.recurrence(task)?.clone(), state.profile_of(task)?);
    Some(Box::new(ScheduleFields {
        incarnation: task.serial.0,
        revision: state.revision_of(task),
        kind: profile.kind.clone(),
        queue: profile.queue.clone(),
        key: profile.key.clone(),
        priority: state.record(task)?.priority,
        needs: profile.conditions().needs.clone(),
        recurrence,
    }))
}

/// The audit entry for a command, if it gets one. Submits of one-off tasks get none: there can
/// be 100,000 per second, and each task has an owner and tags.
fn audit_entry_for(state: &State, by: &str, command: &Command<'_>) -> Option<AuditEntry> {
    let nothing = String::new;
    let (action, target, detail): (_, Box<str>, String) = match command {
        Command::Create(create) => match create.start {
            Start::Recurring { .. } => (AuditAction::Submit, create.id.into(), nothing()),
            Start::Ready | Start::At(_) => return None,
        },
        Command::Update(update) => {
            (AuditAction::Update, audit_target(state, update.target)?, nothing())
        }
        Command::Pause { target, note } => {
            (AuditAction::Pause, audit_target(state, *target)?, (*note).into())
        }
        Command::Resume { target, .. } => {
            (AuditAction::Resume, audit_target(state, *target)?, nothing())
        }
        Command::Cancel { target, .. } => {
            let record = state.record(*target)?;
            let detail = match record.has(flag::RUN) {
                true => format!("run {}", record.body.run_head().number),
                false => nothing(),
            };
            (AuditAction::Cancel, audit_target(state, *target)?, detail)
        }
        Command::Trigger { target, rerun } => {
            let (action, detail) = rerun_audit(rerun);
            (action, audit_target(state, *target)?, detail)
        }
        Command::Rerun { archived, rerun } => {
            let (action, detail) = rerun_audit(rerun);
            (action, archived.id.into(), detail)
        }
        Command::Revive { archived, .. } => {
            (AuditAction::Resume, archived.id.into(), stored_text::AUDIT_REVIVED.into())
        }
        Command::DeleteArchived { archived, .. } => {
            (AuditAction::Delete, archived.id.into(), nothing())
        }
        Command::Backfill(backfill) => {
            let detail = match &backfill.cursor {
                Some(cursor) => format!("from {} to {}", cursor.next, cursor.end),
                None => "stopped".into(),
            };
            (AuditAction::Backfill, audit_target(state, backfill.target)?, detail)
        }
        Command::Delete { target, .. } => {
            (AuditAction::Delete, audit_target(state, *target)?, nothing())
        }
        Command::SetQueuePause { queue, pause } => {
            let action = match (queue.is_empty(), pause) {
                (true, Some(_)) => AuditAction::PauseCluster,
                (true, None) => AuditAction::ResumeCluster,
                (false, Some(_)) => AuditAction::PauseQueue,
                (false, None) => AuditAction::ResumeQueue,
            };
            (action, (*queue).into(), pause.unwrap_or_default().into())
        }
        Command::SkipAhead => {
            (AuditAction::ResumeCluster, Box::default(), stored_text::AUDIT_SKIPPED_AHEAD.into())
        }
        Command::Limit { queue, .. } => (AuditAction::LimitQueue, (*queue).into(), nothing()),
        Command::SetGrant { name, grant } => match grant {
            Some(grant) if let Some(session) = &grant.session => {
                let detail = format!("{}, {}", session.kind.name(), grant.role.name());
                let at = state.meta.at;
                return Some(AuditEntry::new(
                    at,
                    &session.subject,
                    AuditAction::Login,
                    name,
                    &detail,
                ));
            }
            Some(grant) if !grant.former.is_empty() => {
                (AuditAction::RotateToken, (*name).into(), grant.fingerprint().into())
            }
            Some(grant) if grant.children => {
                (AuditAction::CreateToken, (*name).into(), "worker with children".into())
            }
            Some(grant) => (AuditAction::CreateToken, (*name).into(), grant.role.name().into()),
            None => (AuditAction::RevokeToken, (*name).into(), nothing()),
        },
        Command::SetCalendar(change) => match &change.calendar {
            Some(new) => (
                AuditAction::SetCalendar,
                change.name.clone(),
                calendars::calendar_difference(state, &change.name, new),
            ),
            None => (AuditAction::DeleteCalendar, change.name.clone(), nothing()),
        },
        Command::Erase { id, serial } => {
            (AuditAction::Erase, (*id).into(), format!("{}", serial.0))
        }
        Command::SendEvent(event) => {
            (AuditAction::SendEvent, audit_target(state, event.target)?, event.name.into())
        }
        Command::Settings(update) => {
            (AuditAction::UpdateSettings, Box::default(), update.audit_detail())
        }
        Command::Claim { .. }
        | Command::Fault { .. }
        | Command::Trouble(_)
        | Command::Observe(_)
        | Command::Open(_)
        | Command::Begin { .. }
        | Command::Save { .. }
        | Command::Write(_)
        | Command::Close(_)
        | Command::Fire(_)
        | Command::Reschedule(_)
        | Command::TimeOut { .. }
        | Command::RegisterInstance { .. }
        | Command::RetireInstance { .. }
        | Command::HistoryStored { .. }
        | Command::HistoryDropped { .. }
        | Command::SetAddresses { .. }
        | Command::OnBehalfOf(_)
        | Command::RaiseLevel(_) => return None,
    };
    Some(AuditEntry::new(state.meta.at, by, action, &target, &detail))
}

/// The id of a task, or of the task of a run.
fn audit_target(state: &State, target: RecordRef) -> Option<Box<str>> {
    Some(state.record(state.task_of(target)?)?.body.id().into())
}

fn rerun_audit(rerun: &Rerun<'_>) -> (AuditAction, String) {
    let (verb, run) = match rerun.kind {
        RerunKind::Trigger => (AuditAction::Trigger, None),
        RerunKind::RetryLatest => (AuditAction::Retry, None),
        RerunKind::Retry(run) => (AuditAction::Retry, Some(format!("run {run}"))),
    };
    // Record a run's own payload, or any command could pose as a run of a reviewed task. A table of
    // steps is excluded because the node generates it.
    let own = rerun.own_payload().filter(|own| !steps::is_table(own));
    let own = own.map(|own| stored_text::own_payload_detail(own.len()));
    (verb, run.into_iter().chain(own).collect::<alloc::vec::Vec<_>>().join(", "))
}
