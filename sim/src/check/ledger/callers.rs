//! Checks which callers' commands take effect (S22) and the audit entries that they leave (S31),
//! against the ledger's own table of access tokens.

use dtask_core::grant::{BulkAction, Role, TokenGrants};
use dtask_core::id::RecordRef;
use dtask_core::spec::workflows::steps;
use dtask_core::spec::{Profile, Recurrence};
use dtask_core::state::{
    Applied, AuditAction, AuditEntry, BulkPart, Command, PrincipalRef, Refusal, RequestId,
    RerunKind, ScheduleFields, Start,
};
use dtask_core::stored_text::{AUDIT_REVIVED, AUDIT_SKIPPED_AHEAD};
use xxhash_rust::xxh3::xxh3_64;

use super::access::GrantModel;
use super::ids::hash_spec;
use super::{EntryContext, Ledger, LedgerRecord, RecordKind, audit_details};
use crate::check::{Verdict, Violation, hold};

/// Access tokens, and the audit entries that the current log entry must produce.
#[derive(Clone, Debug, Default)]
pub(super) struct Callers {
    pub(super) passes: TokenGrants,
    /// For a manual run, settings, a calendar or a move, `detail` is only the start of the text.
    audit: Vec<AuditEntry>,
}

/// Whether a token permits a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Permission {
    Granted,
    Denied,
    /// The answer depends on whether a finished task is still in memory.
    Unknown,
}

impl Permission {
    const fn of(is_granted: bool) -> Self {
        if is_granted { Self::Granted } else { Self::Denied }
    }

    const fn and(self, other: Self) -> Self {
        match (self, other) {
            (Self::Denied, _) | (_, Self::Denied) => Self::Denied,
            (Self::Unknown, _) | (_, Self::Unknown) => Self::Unknown,
            (Self::Granted, Self::Granted) => Self::Granted,
        }
    }

    /// The permission that concerns `task`, which counts only while the task is in memory.
    const fn if_in_memory(self, task: &LedgerRecord) -> Self {
        let may_be_absent = task.done.is_some() || task.rerun_index > 0;
        if matches!(self, Self::Denied) && may_be_absent { Self::Unknown } else { self }
    }
}

impl Ledger {
    /// S22: a command takes effect exactly when its caller's token is valid at its index and covers
    /// the task before and after it. Returns whether the command was forbidden.
    pub(super) fn s22_command_is_authorized(
        &mut self,
        entry: EntryContext<'_>,
        command: &Command<'_>,
        answer: Applied,
    ) -> Result<bool, Violation> {
        let is_forbidden = answer == Applied::Refused(Refusal::Forbidden);
        let grant = entry.by.and_then(|by| self.valid_grant(by.name, by.hash?));
        let session = grant.and_then(|it| it.session.as_deref());
        let permission = match (entry.by, command) {
            // S129: a login fails if its access token has been revoked since a node accepted it.
            (_, Command::SetGrant { name, grant: Some(new) })
                if self.is_orphan(new) && !self.callers.passes.contains_key(*name) =>
            {
                Permission::Denied
            }
            // S129: any session may end itself.
            (Some(by), Command::SetGrant { name, grant: None })
                if session.is_some() && by.name == *name =>
            {
                Permission::Granted
            }
            (Some(PrincipalRef { hash: Some(_), .. }), _) => grant
                .map_or(Permission::Denied, |it| self.permission(GrantModel(it), entry, command)),
            // The leader itself, or a client with the cluster key.
            (Some(PrincipalRef { hash: None, .. }) | None, _) => Permission::Granted,
        };
        let is_right = match permission {
            Permission::Granted => !is_forbidden,
            Permission::Denied => is_forbidden,
            Permission::Unknown => true,
        };
        hold!(
            "S22",
            is_right,
            "{command:?} is answered {answer:?}, but {:?} is {permission:?} for {:?}",
            entry.by.and_then(|by| self.callers.passes.get(by.name)),
            entry.by
        );
        if !matches!(answer, Applied::Refused(_) | Applied::Repeated { .. }) {
            let by = match entry.by {
                Some(by) if by.name == "-" => Some("-"),
                Some(by) => Some(by.hash.map_or("", |_| session.map_or(by.name, |it| &it.subject))),
                None => self.is_audited_without_caller(command).then_some("-"),
            };
            let audit = by.and_then(|by| self.audit_entry(entry, by, command));
            self.callers.audit.extend(audit);
        }
        if let (Command::SetGrant { name, grant }, Applied::Done) = (command, answer) {
            self.set_grant(name, grant.as_deref());
        }
        Ok(is_forbidden)
    }

    fn permission(
        &self,
        scope: GrantModel<'_>,
        entry: EntryContext<'_>,
        command: &Command<'_>,
    ) -> Permission {
        let task_of = |target: &RecordRef| self.record(self.task_of(target.serial.0));
        let sees =
            |target| task_of(target).map_or(Permission::Granted, |task| self.may_see(scope, task));
        let starts = |task: Option<&LedgerRecord>| {
            task.map_or(Permission::Granted, |task| {
                self.may_run(scope, &task.profile, task.payload_hash).if_in_memory(task)
            })
        };
        let starts_new = |profile: u16, payload: &[u8]| match entry.bytes.profile(profile) {
            Ok(profile) => self.may_run(scope, &profile, xxh3_64(payload)),
            Err(_) => Permission::Unknown,
        };
        let uses = |id: &str| Permission::of(scope.may_use_id(id));
        let uses_key =
            |key: Option<RequestId<'_>>| key.map_or(Permission::Granted, |key| uses(key.request));
        let (role, permission) = match command {
            Command::Create(create) => {
                (Role::Submit, uses(create.id).and(starts_new(create.profile, create.payload)))
            }
            Command::Update(update) => {
                let new = starts_new(update.profile, update.payload);
                (Role::Submit, starts(task_of(&update.target)).and(new))
            }
            Command::Rerun { archived: past, .. }
            | Command::DeleteArchived { archived: past, .. }
            | Command::Revive { archived: past, .. } => {
                let (payload, key) = match command {
                    Command::Rerun { rerun, .. } => (rerun.payload, rerun.key),
                    _ => (None, None),
                };
                let current = starts(self.find(past.id).map(|(_, task)| task));
                let archived = starts_new(past.profile, payload.unwrap_or(past.payload));
                (Role::Submit, uses(past.id).and(uses_key(key)).and(current).and(archived))
            }
            Command::Cancel { target, key } => {
                // The run can have left memory even though its task has not.
                let run = self.record(target.serial.0);
                let seen = run.map_or(Permission::Granted, |run| sees(target).if_in_memory(run));
                (Role::Submit, seen.and(uses_key(*key)))
            }
            Command::Delete { target, .. } | Command::Pause { target, .. } => {
                (Role::Submit, sees(target))
            }
            Command::Trigger { target, rerun } => {
                let own = task_of(target).zip(rerun.payload).map(|(task, payload)| {
                    self.may_run(scope, &task.profile, xxh3_64(payload)).if_in_memory(task)
                });
                let own = own.unwrap_or(Permission::Granted);
                (Role::Submit, starts(task_of(target)).and(own).and(uses_key(rerun.key)))
            }
            Command::Resume { target, .. } => (Role::Submit, starts(task_of(target))),
            Command::Backfill(backfill) => {
                (Role::Submit, starts(task_of(&backfill.target)).and(uses_key(backfill.key)))
            }
            Command::SendEvent(event) => {
                (Role::Submit, starts(task_of(&event.target)).and(uses_key(event.key)))
            }
            Command::SetCalendar(change) => {
                (Role::Submit, Permission::of(scope.may_edit_calendar(&change.name)))
            }
            Command::Claim { request, .. } => (Role::Submit, uses(request)),
            Command::SetQueuePause { queue, .. } | Command::Limit { queue, .. } => {
                (Role::Operate, Permission::of(scope.may_operate(queue)))
            }
            Command::SkipAhead | Command::Erase { .. } => {
                (Role::Operate, Permission::of(scope.may_operate("")))
            }
            Command::SetGrant { .. } | Command::Settings(_) => (Role::Admin, Permission::Granted),
            // The leader must not propose its own commands in a caller's name.
            _ => return Permission::Denied,
        };
        permission.and(Permission::of(scope.has_role(role)))
    }

    /// The profiles of a task and of its steps. `payload` is the hash of its payload.
    pub(super) fn profiles<'a>(
        &'a self,
        task: &'a Profile,
        payload: u64,
    ) -> impl Iterator<Item = &'a Profile> {
        let table = self.flows.tables.get(&payload).filter(|_| *task.kind == *steps::KIND);
        table.into_iter().flatten().map(|step| &step.work.profile).chain([task])
    }

    fn may_see(&self, scope: GrantModel<'_>, task: &LedgerRecord) -> Permission {
        let sees_all = self.profiles(&task.profile, task.payload_hash).all(|it| scope.sees(it));
        Permission::of(sees_all).if_in_memory(task)
    }

    /// A token must cover everything that a task starts, and every task whose result it receives.
    fn may_run(&self, scope: GrantModel<'_>, task: &Profile, payload: u64) -> Permission {
        let starts = Permission::of(self.profiles(task, payload).all(|it| scope.may_start(it)));
        task.conditions().after.iter().fold(starts, |permission, id| {
            let upstream = self.find(id).map(|(_, upstream)| self.may_see(scope, upstream));
            permission
                .and(Permission::of(scope.may_use_id(id)))
                .and(upstream.unwrap_or(Permission::Granted))
        })
    }

    /// Only changes of one-off tasks need a caller, unless they begin or end a wait.
    fn is_audited_without_caller(&self, command: &Command<'_>) -> bool {
        let serial = match command {
            Command::Trigger { target, rerun }
                if rerun.kind == RerunKind::Trigger
                    && self.record(target.serial.0).is_some_and(|task| task.done.is_none()) =>
            {
                return true;
            }
            Command::Update(update) => update.target.serial,
            Command::Cancel { target, .. }
            | Command::Delete { target, .. }
            | Command::Trigger { target, .. } => target.serial,
            Command::Rerun { archived, .. } | Command::DeleteArchived { archived, .. } => {
                archived.serial
            }
            _ => return true,
        };
        self.record(self.task_of(serial.0)).is_some_and(|task| task.recurrence().is_some())
    }

    /// Whether a command of a bulk action changes an existing schedule.
    fn changes_schedule(&self, command: &Command<'_>) -> bool {
        let serial = match command {
            Command::Cancel { target, .. }
            | Command::Delete { target, .. }
            | Command::Pause { target, .. }
            | Command::Resume { target, .. }
            | Command::Trigger { target, .. } => target.serial,
            Command::Rerun { archived, .. }
            | Command::DeleteArchived { archived, .. }
            | Command::Revive { archived, .. } => archived.serial,
            _ => return false,
        };
        self.record(self.task_of(serial.0)).is_some_and(|task| task.recurrence().is_some())
    }

    /// Expects the audit entry of something that the cluster did to a task by itself.
    pub(super) fn expect_automatic_action(&mut self, serial: u64, action: AuditAction, note: &str) {
        let entry = AuditEntry::new(self.at, "-", action, &self.id_of(serial), note);
        self.callers.audit.push(entry);
    }

    /// The fields of a schedule that its audit entries record.
    fn schedule_fields(&self, serial: u64) -> Option<ScheduleFields> {
        let task = self.record(serial)?;
        let recurrence = task.recurrence()?;
        Some(fields((serial, task.revision), &task.profile, task.priority, recurrence))
    }

    fn audit_entry(
        &self,
        entry: EntryContext<'_>,
        by: &str,
        command: &Command<'_>,
    ) -> Option<AuditEntry> {
        let id = |target: &RecordRef| self.id_of(target.serial.0);
        let rerun = |wish| match wish {
            RerunKind::Trigger => (AuditAction::Trigger, String::new()),
            RerunKind::RetryLatest => (AuditAction::Retry, String::new()),
            RerunKind::Retry(run) => (AuditAction::Retry, format!("run {run}")),
        };
        let plain = |action| (action, String::new());
        let (mut by, mut before, mut after) = (by, None, None);
        let ((action, detail), target) = match command {
            Command::Create(create) if matches!(create.start, Start::Recurring { .. }) => {
                (plain(AuditAction::Submit), create.id.into())
            }
            Command::Update(update) => {
                let task = self.record(update.target.serial.0)?;
                let spec = hash_spec(
                    &task.id,
                    update.name,
                    update.priority,
                    update.payload,
                    &update.start,
                );
                let (serial, profile) =
                    (update.target.serial.0, entry.bytes.profile(update.profile).ok()?);
                let is_same = task.has_spec(spec, &profile);
                before = self.schedule_fields(serial).filter(|_| !is_same);
                if let (Some(_), Start::Recurring { recurrence, .. }) = (&before, &update.start) {
                    after = Some(fields(
                        (serial, task.revision + 1),
                        &profile,
                        update.priority,
                        recurrence,
                    ));
                }
                let detail = match is_same {
                    true => "no change".into(),
                    false => match audit_details::of_update(task, update, &profile) {
                        changes if changes.is_empty() => format!("revision {}", task.revision + 1),
                        changes => format!("revision {}: {changes}", task.revision + 1),
                    },
                };
                ((AuditAction::Update, detail), task.id.clone())
            }
            Command::Pause { target, note } => ((AuditAction::Pause, (*note).into()), id(target)),
            Command::Resume { target, .. } => (plain(AuditAction::Resume), id(target)),
            Command::Revive { archived, .. } => {
                ((AuditAction::Resume, AUDIT_REVIVED.into()), archived.id.into())
            }
            Command::Cancel { target, .. } => {
                let run = self.record(target.serial.0);
                let run = run.filter(|run| matches!(run.kind, RecordKind::Run { .. }));
                let detail = run.map(|run| format!("run {}", run.run_number()));
                ((AuditAction::Cancel, detail.unwrap_or_default()), id(target))
            }
            Command::Trigger { target, rerun: options } => (rerun(options.kind), id(target)),
            Command::Rerun { archived, rerun: options } => {
                (rerun(options.kind), archived.id.into())
            }
            Command::Delete { target, .. } => {
                before = self.schedule_fields(target.serial.0);
                (plain(AuditAction::Delete), id(target))
            }
            Command::DeleteArchived { archived, .. } => {
                before = self.schedule_fields(archived.serial.0);
                (plain(AuditAction::Delete), archived.id.into())
            }
            Command::Backfill(backfill) => {
                let range = backfill.cursor.map(|it| format!("from {} to {}", it.next, it.end));
                (
                    (AuditAction::Backfill, range.unwrap_or_else(|| "stopped".into())),
                    id(&backfill.target),
                )
            }
            Command::SetQueuePause { queue, pause } => {
                let action = match (*queue, pause) {
                    ("", Some(_)) => AuditAction::PauseCluster,
                    ("", None) => AuditAction::ResumeCluster,
                    (_, Some(_)) => AuditAction::PauseQueue,
                    (_, None) => AuditAction::ResumeQueue,
                };
                ((action, pause.unwrap_or("").into()), (*queue).into())
            }
            Command::SkipAhead => {
                ((AuditAction::ResumeCluster, AUDIT_SKIPPED_AHEAD.into()), Box::default())
            }
            Command::Limit { queue, new } => {
                let detail = self.audit_detail_of_limits(queue, new);
                ((AuditAction::LimitQueue, detail), (*queue).into())
            }
            Command::SendEvent(event) => {
                ((AuditAction::SendEvent, event.name.into()), id(&event.target))
            }
            Command::Erase { id, serial } => {
                ((AuditAction::Erase, serial.0.to_string()), (*id).into())
            }
            Command::SetCalendar(change) if change.calendar.is_none() => {
                (plain(AuditAction::DeleteCalendar), change.name.clone())
            }
            Command::SetCalendar(change) => {
                let held = self.calendars.current().get(&change.name);
                let detail = format!("revision {}: ", held.map_or(1, |it| it.revision + 1));
                ((AuditAction::SetCalendar, detail), change.name.clone())
            }
            Command::SetGrant { name, grant: Some(grant) }
                if let Some(session) = &grant.session =>
            {
                by = &session.subject;
                let detail = format!("{}, {}", session.kind.name(), grant.role.name());
                ((AuditAction::Login, detail), (*name).into())
            }
            Command::SetGrant { name, grant: Some(grant) } if !grant.former.is_empty() => {
                ((AuditAction::RotateToken, grant.fingerprint().into()), (*name).into())
            }
            Command::SetGrant { name, grant: Some(grant) } => {
                let suffix = if grant.children { " with children" } else { "" };
                (
                    (AuditAction::CreateToken, format!("{}{suffix}", grant.role.name())),
                    (*name).into(),
                )
            }
            Command::SetGrant { name, grant: None } => {
                (plain(AuditAction::RevokeToken), (*name).into())
            }
            Command::Settings(_) => (plain(AuditAction::UpdateSettings), Box::default()),
            _ => return None,
        };
        let (before, after) = (before.map(Box::new), after.map(Box::new));
        let bulk = entry.by.and_then(|by| by.bulk).map(|(id, filter)| {
            let action = BulkAction { id, filter: filter.into() };
            Box::new(BulkPart { action, is_schedule: self.changes_schedule(command) })
        });
        Some(AuditEntry {
            before,
            after,
            bulk,
            ..AuditEntry::new(self.at, by, action, &target, &detail)
        })
    }

    /// S31: a log entry adds one audit entry for each audited action, and no others.
    pub fn s31_audit_matches<'a>(
        &mut self,
        found: impl Iterator<Item = &'a AuditEntry>,
    ) -> Verdict {
        let mut expected = std::mem::take(&mut self.callers.audit);
        let mut found = Vec::from_iter(found);
        // The ledger does not model the order in which one entry pauses several schedules.
        let order = |it: &AuditEntry| {
            (&*it.by == "-" && it.action == AuditAction::Pause).then(|| it.target.clone())
        };
        expected.sort_by_key(order);
        found.sort_by_key(|it| order(it));
        let matches = |(expected, found): (&AuditEntry, &&AuditEntry)| {
            use AuditAction::{MoveFire, Retry, SetCalendar, Trigger, UpdateSettings};
            let is_start = matches!(
                expected.action,
                Trigger | Retry | UpdateSettings | SetCalendar | MoveFire
            );
            (found.detail == expected.detail
                || is_start && found.detail.starts_with(&*expected.detail))
                && **found == AuditEntry { detail: found.detail.clone(), ..expected.clone() }
        };
        hold!(
            "S31",
            expected.len() == found.len() && expected.iter().zip(&found).all(matches),
            "the audit log has {found:?} for {expected:?}"
        );
        Ok(())
    }

    /// S22 and S129: the state has exactly the access tokens and sessions that the log gives.
    pub(super) fn s22_grants_match(&self, found: &TokenGrants) -> Verdict {
        let expected = &self.callers.passes;
        let tokens = |all: &TokenGrants| {
            Vec::from_iter(all.clone().into_iter().filter(|it| it.1.session.is_none()))
        };
        let id = || if tokens(found) == tokens(expected) { "S129" } else { "S22" };
        hold!(id(), found == expected, "the state has the tokens {found:?}, not {expected:?}");
        Ok(())
    }
}

fn fields(
    (incarnation, revision): (u64, u32),
    profile: &Profile,
    priority: u8,
    recurrence: &Recurrence,
) -> ScheduleFields {
    ScheduleFields {
        incarnation,
        revision,
        kind: profile.kind.clone(),
        queue: profile.queue.clone(),
        key: profile.key.clone(),
        priority,
        needs: profile.conditions().needs.clone(),
        recurrence: recurrence.clone(),
    }
}
