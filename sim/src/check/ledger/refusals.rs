//! S67: a client's command is refused exactly when the ledger knows a reason. S9 and S22 cover the
//! refusals that concern ids and access tokens.

use dtask_core::id::RunNumber;
use dtask_core::limits;
use dtask_core::spec::Profile;
use dtask_core::state::{
    Applied, ArchivedTaskRef, Command, Create, Refusal, Rerun, RerunKind, Start, Update,
};

use super::access::namespace;
use super::ids::hash_spec;
use super::unique::unique_key;
use super::{EntryContext, Ledger, LedgerRecord, RecordKind};
use crate::check::{Verdict, hold};

/// The reasons to refuse one command.
#[derive(Clone, Debug, Default)]
struct Reasons {
    /// If there is any, the command must be refused.
    certain: Vec<Refusal>,
    /// These depend on something that the ledger does not model, such as what has left memory.
    possible: Vec<Refusal>,
}

impl Reasons {
    fn must(&mut self, refusal: Refusal, applies: bool) {
        self.certain.extend(applies.then_some(refusal));
    }

    fn may(&mut self, refusal: Refusal, applies: bool) {
        self.possible.extend(applies.then_some(refusal));
    }
}

impl Ledger {
    /// S67, before the ledger applies the command.
    pub(super) fn s67_refusal_has_a_reason(
        &mut self,
        entry: EntryContext<'_>,
        command: &Command<'_>,
        answer: Applied,
    ) -> Verdict {
        let is_at_task_limit = self.s67_admission_respects_quotas(entry, command, answer)?;
        let Some(mut reasons) = self.reasons_to_refuse(entry, command, answer) else {
            return Ok(());
        };
        // The end of the entry checks this reason.
        reasons.may(Refusal::Full, is_at_task_limit);
        let is_right = match answer {
            Applied::Repeated { .. }
            | Applied::Refused(Refusal::RequestReused | Refusal::Forgotten | Refusal::Evicted) => {
                true
            }
            Applied::Refused(why) => {
                reasons.certain.contains(&why) || reasons.possible.contains(&why)
            }
            _ => reasons.certain.is_empty(),
        };
        hold!("S67", is_right, "{command:?} is answered {answer:?}; the log gives {reasons:?}");
        Ok(())
    }

    /// `None` for the leader's own commands, whose repeated refusal B4 detects, and for changes of
    /// calendars, which S128 covers.
    fn reasons_to_refuse(
        &self,
        entry: EntryContext<'_>,
        command: &Command<'_>,
        answer: Applied,
    ) -> Option<Reasons> {
        let mut reasons = Reasons::default();
        let serial = match command {
            Command::Create(create) => {
                if let Applied::Refused(why) = answer {
                    let profile = entry.bytes.profile(create.profile).ok()?;
                    self.reasons_for_create(create, &profile, why, &mut reasons);
                }
                return Some(reasons);
            }
            Command::SetGrant { name, grant } => {
                let held = self.callers.passes.get(*name).map(|it| it.hash);
                let conflicts = grant.as_ref().is_some_and(|new| {
                    held != Some(new.hash) && held != new.former.first().map(|it| it.hash)
                });
                reasons.must(Refusal::IdConflict, conflicts);
                return Some(reasons);
            }
            Command::Erase { id, serial } => {
                self.record(serial.0).filter(|task| *task.id == **id)?;
                // An erase includes the earlier tasks with the id.
                let mut erased = (0..=serial.0).filter_map(|serial| self.record(serial));
                reasons.may(Refusal::Running, erased.any(|it| *it.id == **id && it.done.is_none()));
                return Some(reasons);
            }
            Command::SetQueuePause { .. }
            | Command::SkipAhead
            | Command::Limit { .. }
            | Command::Claim { .. }
            | Command::Settings(_) => return Some(reasons),
            Command::Cancel { target, .. }
            | Command::Delete { target, .. }
            | Command::Pause { target, .. }
            | Command::Resume { target, .. }
            | Command::Trigger { target, .. } => target.serial.0,
            Command::Update(update) => update.target.serial.0,
            Command::Backfill(backfill) => backfill.target.serial.0,
            Command::SendEvent(event) => event.target.serial.0,
            Command::Rerun { archived, .. }
            | Command::DeleteArchived { archived, .. }
            | Command::Revive { archived, .. } => {
                reasons.may(Refusal::Stale, self.may_be_outdated(archived));
                archived.serial.0
            }
            _ => return None,
        };
        let task = self.record(serial)?;
        let is_done = task.done.is_some();
        let is_over = is_done || task.cancelled;
        // A finished task leaves memory, and can return to another slot.
        reasons.may(Refusal::NotFound, is_done || task.rerun_index > 0);
        if answer == Applied::Refused(Refusal::NamespaceFull) {
            reasons.may(Refusal::NamespaceFull, self.may_be_over_quota(&task.profile.queue));
        }
        match command {
            Command::Cancel { .. } => reasons.must(Refusal::Terminal, is_done),
            Command::Delete { cancel, .. } | Command::DeleteArchived { cancel, .. } => {
                // A durable run counts as running from its first attempt or entry on.
                let is_running = |run: &u64| {
                    let run = &self.records[run];
                    let is_durable = run.profile.conditions().needs.durable;
                    run.open.is_some()
                        || (is_durable && run.began.is_some() || run.has_entries())
                            && run.done.is_none()
                };
                reasons.must(Refusal::NotFound, is_done && task.deleted);
                reasons.must(
                    Refusal::Running,
                    !cancel && self.unfinished_runs(serial).iter().any(is_running),
                );
            }
            Command::Pause { .. } => reasons.must(Refusal::Terminal, is_over),
            Command::SendEvent(event) => reasons.certain.extend(self.receiver(event).err()),
            Command::Resume { resume_point, .. } => {
                reasons.must(Refusal::Terminal, is_over);
                if let (Some(_), Some(due), Some(resume_point)) =
                    (task.paused, task.due(self.at), resume_point)
                {
                    let is_past = resume_point.next.is_some_and(|next| next <= self.at);
                    let has_moved =
                        resume_point.revision != task.revision || resume_point.skipped.due != due;
                    reasons.must(Refusal::Stale, is_past || has_moved);
                }
            }
            Command::Update(update) => {
                reasons.must(Refusal::Terminal, is_over);
                reasons.must(
                    Refusal::IsStep,
                    task.flow.workflow.is_some() || task.id.contains("~child."),
                );
                let profile = entry.bytes.profile(update.profile).ok()?;
                self.reasons_for_update(task, update, &profile, &mut reasons);
            }
            Command::Backfill(backfill) => {
                reasons.must(Refusal::Terminal, is_over);
                reasons.must(Refusal::Malformed, task.recurrence().is_none());
                if let (Some(new), RecordKind::Recurring { backfill: hand, next, .. }) =
                    (backfill.cursor, &task.kind)
                {
                    let overlaps =
                        next.is_some_and(|next| next < new.end) || self.at.plus_micros(1) < new.end;
                    reasons.must(Refusal::Backfilling, hand.is_some());
                    reasons.must(Refusal::Stale, backfill.revision != task.revision || overlaps);
                }
            }
            Command::Trigger { rerun, .. } | Command::Rerun { rerun, .. } => {
                self.reasons_for_rerun(serial, rerun, &mut reasons);
            }
            Command::Revive { archived, next } => {
                reasons.must(Refusal::NotFound, task.deleted);
                reasons.must(Refusal::Stale, *next <= self.at);
                let lacks_calendar = archived.recurrence.iter().any(|it| self.lacks_calendar(it));
                reasons.must(Refusal::UnknownCalendar, lacks_calendar);
                // A task that was in memory at the plan can have left it since.
                reasons.may(Refusal::Stale, is_over || archived.revision != task.revision);
            }
            _ => {}
        }
        Some(reasons)
    }

    fn reasons_for_create(
        &self,
        create: &Create<'_>,
        profile: &Profile,
        refusal: Refusal,
        reasons: &mut Reasons,
    ) {
        let is_absent = |id: &str| self.find(id).is_none_or(|(_, task)| task.done.is_some());
        let is_unknown = |id: &str| {
            let is_recalled =
                create.archived_upstreams.iter().any(|(recalled, _)| **recalled == *id);
            is_absent(id) && (!is_recalled || self.find(id).is_some_and(|(_, it)| it.deleted))
        };
        let applies = match refusal {
            Refusal::IdConflict => self.find(create.id).is_some_and(|(_, task)| !task.deleted),
            Refusal::Deleted => true,
            Refusal::UnknownCalendar => {
                matches!(&create.start, Start::Recurring { recurrence, .. } if self.lacks_calendar(recurrence))
            }
            Refusal::KeyRatesFull => self.has_lowered_quotas() && !self.ever_demoting.is_empty(),
            Refusal::UpstreamUnknown => profile.conditions().after.iter().any(|id| is_unknown(id)),
            Refusal::TooManyDependents => self.flows.watched.len() >= limits::DEPENDENTS_MAX,
            Refusal::NamespaceFull => self.may_be_over_quota(&profile.queue),
            // S111 and S141 check these reasons.
            Refusal::UniqueKeyHeld | Refusal::UniqueKeyConflict => true,
            Refusal::UniqueKeysFull => {
                profile.conditions().unique_for_ms.is_some()
                    && self.claimed_keys() as u64 >= self.defaults.settings.quotas.live_tasks_max
            }
            _ => false,
        };
        reasons.may(refusal, applies);
    }

    fn reasons_for_update(
        &self,
        task: &LedgerRecord,
        update: &Update<'_>,
        profile: &Profile,
        reasons: &mut Reasons,
    ) {
        let spec = hash_spec(&task.id, update.name, update.priority, update.payload, &update.start);
        if task.has_spec(spec, profile) {
            return;
        }
        reasons.must(Refusal::RevisionMismatch, update.revision != task.revision);
        let (before, after) = (task.profile.conditions(), profile.conditions());
        reasons.must(Refusal::UpstreamsChanged, before.after != after.after);
        let unique = |it: &Profile| (unique_key("", it), it.conditions().unique_for_ms);
        reasons.must(Refusal::UniqueKeyChanged, unique(&task.profile) != unique(profile));
        let Start::Recurring { recurrence, next, .. } = &update.start else {
            return reasons
                .must(Refusal::AlreadyStarted, task.began.is_some() || task.rerun_index > 0);
        };
        // S128 checks that this refusal is not left out.
        reasons.may(Refusal::UnknownCalendar, self.lacks_calendar(recurrence));
        let runs = self.unfinished_runs(update.target.serial.0);
        let runs = || runs.iter().map(|run| &self.records[run]);
        let is_moved = |run: &LedgerRecord| {
            (&run.profile.kind, &run.profile.queue) != (&profile.kind, &profile.queue)
        };
        let moves_payload =
            runs().any(|it| it.own_payload().is_some() && it.began.is_none() && is_moved(it));
        // A queued retry must keep the payload of its entries.
        let is_replaced = task.payload_hash != xxhash_rust::xxh3::xxh3_64(update.payload);
        let moves_payload = moves_payload
            || is_replaced
                && runs().any(|it| it.has_entries() && it.began.is_none() && is_moved(it));
        reasons.must(Refusal::TypeOrQueueChanged, moves_payload);
        reasons.may(Refusal::RetainedPayloadsFull, runs().count() >= 4);
        let keeps_clock = task
            .recurrence()
            .is_some_and(|old| old.same_fire_times(recurrence) && old.details.max_runs.is_none());
        // S156 checks that this refusal is not left out.
        let has_backfill = matches!(task.kind, RecordKind::Recurring { backfill: Some(_), .. });
        reasons.may(Refusal::Backfilling, has_backfill && !keeps_clock && self.is_at_level_5());
        let due = task.due(self.at);
        let is_outdated = next.is_some_and(|next| next <= self.at)
            || due.is_some() && due != update.skipped.map(|passed| passed.due);
        reasons.may(Refusal::Stale, !keeps_clock && is_outdated);
    }

    fn reasons_for_rerun(&self, serial: u64, rerun: &Rerun<'_>, reasons: &mut Reasons) {
        let (task, unfinished) = (&self.records[&serial], self.unfinished_runs(serial));
        reasons.must(Refusal::NotFound, task.done.is_some() && task.deleted);
        let has_runs = !matches!(task.kind, RecordKind::OneOff);
        reasons.must(Refusal::Terminal, has_runs && task.done.is_none() && task.cancelled);
        // A one-off task has one unfinished run at most, which a trigger only brings forward.
        if let (None, Some(run)) = (task.recurrence(), unfinished.first()) {
            let is_running =
                self.records[run].open.is_some() || self.records[run].ending().is_some();
            reasons.must(Refusal::Running, is_running || rerun.kind != RerunKind::Trigger);
            return reasons.must(Refusal::OwnPayload, rerun.payload.is_some());
        }
        reasons.must(Refusal::IsStep, task.flow.workflow.is_some() || task.id.contains("~child."));
        // S111 checks that this refusal is not left out.
        reasons.may(Refusal::UniqueKeyHeld, self.other_holder(serial).is_some());
        reasons.must(Refusal::Full, unfinished.len() >= limits::UNFINISHED_RUNS_MAX);
        let has_payload = rerun.payload.or(rerun.original.and_then(|it| it.payload)).is_some();
        reasons.may(Refusal::RetainedPayloadsFull, has_payload && unfinished.len() >= 4);
        let repeated = match rerun.kind {
            RerunKind::Trigger => return,
            RerunKind::RetryLatest => RunNumber(self.run_count(serial)),
            RerunKind::Retry(run) => run,
        };
        // S139: a finished upstream task may have left memory.
        let own = task.profile.conditions();
        let may_be_gone = |id| self.find(id).is_none_or(|(_, it)| it.done.is_some() || it.deleted);
        let may_lack_upstream = own.after.iter().any(|id| may_be_gone(id));
        let latest = self.numbered_run(task, self.run_count(serial));
        let needs_outcomes = self.is_at_level_5()
            && own.on_failure != dtask_core::spec::OnFailure::Run
            && latest.is_none_or(|run| run.attempts == 0);
        reasons.may(Refusal::UpstreamUnknown, needs_outcomes && may_lack_upstream);
        let has_ended = self.has_finished(serial, repeated);
        reasons.must(Refusal::NoSuchRun, has_ended.is_none());
        reasons.must(Refusal::Running, has_ended == Some(false));
        let is_current = rerun
            .original
            .is_some_and(|original| original.run == repeated && original.revision == task.revision);
        reasons.must(Refusal::Stale, !is_current);
    }

    /// Whether a history row may be older than the log, or the state may be unable to tell.
    fn may_be_outdated(&self, past: &ArchivedTaskRef<'_>) -> bool {
        let forgets =
            self.ids_kept > self.ids_max || self.at.since(self.first_at) >= limits::DEDUP_WINDOW;
        forgets
            || self.find(past.id).is_none_or(|(serial, task)| {
                serial != past.serial.0
                    || task.deleted
                    || task.rerun_index > 0
                    || task.done.is_none()
                    || task.done_at != past.finished_at
                    // The request overtook the submit, and the task ran before history was read.
                    || past.as_of <= task.dedup_number_at_creation
            })
    }

    /// Whether the namespace of `queue` can have reached its quota, if every task and run that it
    /// ever had is still in memory and has a class of its own, as does the new one.
    pub(super) fn may_be_over_quota(&self, queue: &str) -> bool {
        let own =
            self.records.values().filter(|it| namespace(&it.profile.queue) == namespace(queue));
        let most = limits::CLASS_COST + limits::FREQUENT_SCHEDULE_COST + self.largest_payload;
        !namespace(queue).is_empty() && (own.count() as u64 + 1) * most >= self.quota_of(queue)
    }
}
