//! Variants of a command that `apply` has accepted: outdated, repeated, malformed, or at a limit. A
//! correct leader rarely or never proposes them, but `apply` must handle every decodable command.
//!
//! The original was accepted, so a variant has one defect, and its answer is known. No variant may
//! leave a trace in the state.

use std::sync::LazyLock;

use dtask_core::id::{InstanceId, RunNumber, Slot, Token};
use dtask_core::limits::{self, NOTE_BYTES_MAX, PAYLOAD_BYTES_MAX, REQUEST_ID_BYTES_MAX};
use dtask_core::spec::{AttemptOutcome, Rate};
use dtask_core::state::Command::*;
use dtask_core::state::Refusal::*;
use dtask_core::state::view::TaskStatus;
use dtask_core::state::{self, Applied, Command, Patch, Refusal, RerunKind, Start, State};
use dtask_core::time::Timestamp;

/// A distance beyond every serial, fencing token and worker instance in use.
const FAR: u64 = 1 << 40;
const NAME_BYTES_MAX: usize = 4 * limits::NAME_CHARS_MAX;
const LEASE_MS_MAX: u32 = limits::LEASE_TTL_MAX.as_millis() as u32;
/// Stands for a refusal whose reason depends on more than the command.
const ANY: Option<Applied> = None;
const DONE: Option<Applied> = Some(Applied::Done);

/// Commands, each with its answer. `None` allows any refusal.
pub(super) type Variants<'a> = Vec<(Command<'a>, Option<Applied>)>;

/// An accepted command and its circumstances.
pub(super) struct Accepted<'a, 'b> {
    pub command: &'b Command<'a>,
    pub answer: Applied,
    /// The state before the command's entry.
    pub state: &'b State,
    /// The replicated time of the entry.
    pub at: Timestamp,
    /// Whether the command loads its task from a history row, because it is not in memory.
    pub loads_task: bool,
    /// Whether to include the variants with payloads of 1 MiB, which are slow.
    pub is_thorough: bool,
}

/// For each rule whose pattern matches, adds a copy of the command with that rule's edit.
macro_rules! vary {
    ($out:ident, $command:expr, $($pattern:pat $(if $guard:expr)? => $edit:expr => $answer:expr;)+) => {$(
        let mut copy = $command.clone();
        match &mut copy {
            $pattern $(if $guard)? => {
                $edit;
                $out.push((copy, $answer));
            }
            _ => {}
        }
    )+};
}

pub(super) fn text(bytes: usize) -> &'static str {
    static TEXT: LazyLock<String> = LazyLock::new(|| "#".repeat(PAYLOAD_BYTES_MAX + 1));
    &TEXT[..bytes]
}

const fn no(why: Refusal) -> Option<Applied> {
    Some(Applied::Refused(why))
}

impl<'a> Accepted<'a, '_> {
    /// The variants to apply just before the command.
    pub(super) fn before(&self) -> Variants<'a> {
        let Self { command, state, at, loads_task, is_thorough, .. } = *self;
        let (long, huge) = (text(NAME_BYTES_MAX + 1), text(PAYLOAD_BYTES_MAX + 1).as_bytes());
        let mut out = Variants::new();
        vary! { out, command,
            Open(state::Open { target, .. }) | Fire(state::Fire { target, .. }) | Begin { target, .. }
            | Backfill(state::Backfill { target, .. }) | Cancel { target, .. } | Delete { target, .. }
            | Pause { target, .. } | Resume { target, .. } | Trigger { target, .. }
            | SendEvent(state::SendEvent { target, .. }) => target.serial.0 += FAR => no(NotFound);
            Create(it) => it.id = "" => no(Malformed);
            Create(it) => it.id = long => no(Malformed);
            Create(it) => it.name = long => no(Malformed);
            Create(it) => it.priority = 10 => no(Malformed);
            Create(it) => it.profile = u16::MAX => no(Malformed);
            Create(it) if is_thorough => it.payload = huge => no(Malformed);
            Update(it) => it.name = long => no(Malformed);
            Update(it) => it.priority = 10 => no(Malformed);
            Update(it) if is_thorough => it.payload = huge => no(Malformed);
            Update(it) if is_thorough => (it.payload, it.revision) = (&huge[1..], 0) => no(RevisionMismatch);
            Update(it) => (it.name, it.priority, it.revision) = (&long[1..], 9, 0) => no(RevisionMismatch);
            Update(it) if matches!(it.start, Start::Recurring { .. }) => it.start = Start::Ready => ANY;
            Open(it) => it.attempt += 1 => no(Stale);
            Open(it) => it.instance.0 ^= FAR => no(UnknownInstance);
            Begin { workers, .. } => *workers = vec!["#"; usize::from(workers.is_empty())] => no(Stale);
            Close(state::Close { token, .. }) | Save { token, .. } => token.0 += FAR => no(StaleToken);
            Save { data, .. } => *data = &huge[..=limits::SAVED_BYTES_MAX] => no(Malformed);
            Save { data, .. } => *data = &huge[..limits::SAVED_BYTES_MAX] => DONE;
            Write(it) => it.token.0 += FAR => no(StaleToken);
            Write(it) => it.sequence += 1 => no(Malformed);
            Write(it) => it.changes.entries.extend_from_within(..) => no(Malformed);
            SendEvent(it) => it.name = text(1) => no(Malformed);
            SendEvent(it) => it.value = &huge[..=limits::EVENT_BYTES_MAX] => no(Malformed);
            Fire(it) => it.revision += 1 => no(Stale);
            Fire(it) => it.fire_time = it.fire_time.plus_micros(-1) => no(Stale);
            Fire(it) => it.next = Some(it.fire_time) => no(Stale);
            Backfill(it) if it.cursor.is_some() => it.revision += 1 => no(Stale);
            Backfill(state::Backfill { cursor: Some(it), .. }) => it.next = it.end => no(Stale);
            Backfill(state::Backfill { cursor: Some(it), .. }) => it.end = at.plus_micros(2) => no(Stale);
            Backfill(state::Backfill { cursor: Some(it), .. }) => it.parallel = 0 => no(Malformed);
            Backfill(state::Backfill { cursor: Some(it), .. })
                => it.parallel = limits::BACKFILL_PARALLEL_MAX + 1 => no(Malformed);
            Trigger { rerun, .. } | Rerun { rerun, .. } => rerun.kind = RerunKind::Retry(RunNumber(0)) => ANY;
            Trigger { rerun, .. } | Rerun { rerun, .. } if is_thorough => rerun.payload = Some(huge) => ANY;
            Revive { next, .. } => *next = at => no(Stale);
            Revive { archived, .. } => archived.recurrence = None => no(Malformed);
            Claim { request, .. } => *request = "" => no(Malformed);
            Claim { request, .. } => *request = text(REQUEST_ID_BYTES_MAX + 1) => no(Malformed);
            Pause { note, .. } | SetQueuePause { pause: Some(note), .. }
                => *note = text(NOTE_BYTES_MAX + 1) => no(Malformed);
            SetQueuePause { queue: name, .. } | Limit { queue: name, .. } | SetGrant { name, .. }
            | RegisterInstance { name, .. } => *name = long => no(Malformed);
            Limit { queue: name, .. } | SetGrant { name, .. } => *name = "" => no(Malformed);
            Limit { new, .. } => new.concurrency = Patch::Set(0) => no(Malformed);
            Limit { new, .. } => new.per_key = Patch::Set(0) => no(Malformed);
            Limit { new, .. } => new.rate = Patch::Set(Rate { starts: 0, period_ms: 1 }) => no(Malformed);
            RegisterInstance { instance, .. } => *instance = InstanceId::SCHEDULER => no(Malformed);
            RegisterInstance { lease_ms, .. } => *lease_ms = LEASE_MS_MAX + 1 => no(Malformed);
            SetAddresses { grpc, .. } => *grpc = text(limits::ADDRESS_BYTES_MAX + 1) => no(Malformed);
            SetAddresses { http, .. } => *http = text(limits::ADDRESS_BYTES_MAX + 1) => no(Malformed);
            SetAddresses { grpc, http, .. } => [*grpc, *http] = [text(limits::ADDRESS_BYTES_MAX); 2] => DONE;
            HistoryStored { through, .. } | HistoryDropped { through }
                => *through = state.changes() + 1 => no(Stale);
            HistoryStored { epoch, through } => (*epoch, *through) = (limits::NUMBER_MAX + 1, 0) => no(Stale);
        }
        macro_rules! vary_row {
            ($it:ident: $($guard:expr => $edit:expr => $answer:expr;)+) => {
                vary! { out, command, $(
                    Rerun { archived: $it, .. } | DeleteArchived { archived: $it, .. }
                    | Revive { archived: $it, .. } if $guard => $edit => $answer;
                )+ }
            };
        }
        vary_row! { it:
            true => it.serial.0 += FAR => no(Stale);
            loads_task && state.finished_task(it.id).is_some() => it.as_of = 0 => no(Stale);
            loads_task => it.status = TaskStatus::Running => no(Malformed);
            loads_task => it.priority = 10 => no(Malformed);
            loads_task => it.name = long => no(Malformed);
            loads_task && is_thorough => it.payload = huge => no(Malformed);
        }
        if let Fire(state::Fire { is_backfill: false, target, revision, fire_time, .. }) = *command
        {
            let (due, later) = (fire_time, fire_time.plus_micros(1));
            let position = state.position(target).cloned().unwrap_or_default();
            let moves = [
                (revision + 1, due, later, no(Stale)),
                (revision, later, due, no(Stale)),
                (revision, due, later, DONE),
                (revision, later, due, DONE),
            ];
            out.extend(moves.map(|(revision, from, to, answer)| {
                let position = position.clone();
                (
                    Reschedule(state::Reschedule {
                        target,
                        revision,
                        from,
                        to,
                        position,
                        hold: None,
                    }),
                    answer,
                )
            }));
        }
        out
    }

    /// The variants to apply just after the command.
    pub(super) fn after(&self) -> Variants<'a> {
        let (command, name, mut out) = (self.command, text(NAME_BYTES_MAX), Variants::new());
        if let Applied::Duplicate { .. } = self.answer {
            return vec![(command.clone(), Some(self.answer))];
        }
        vary! { out, command,
            Create(it) => (it.name, it.is_resend) = (name, false) => no(IdConflict);
            Create(it) if self.is_thorough
                => (it.payload, it.is_resend) = (text(PAYLOAD_BYTES_MAX).as_bytes(), false) => no(IdConflict);
            Fire(it) if !it.is_backfill && it.next > Some(self.at)
                => (it.fire_time, it.next) = (it.next.unwrap_or(it.fire_time), None) => ANY;
            Backfill(it) if it.cursor.is_some() => it.key = None => no(Backfilling);
            Cancel { key: Some(key), .. } | Backfill(state::Backfill { key: Some(key), .. })
            | SendEvent(state::SendEvent { key: Some(key), .. })
            | Trigger { rerun: state::Rerun { key: Some(key), .. }, .. }
            | Rerun { rerun: state::Rerun { key: Some(key), .. }, .. } => key.content ^= 1 => no(RequestReused);
            Write(it) => it.changes.forget = None => Some(Applied::Repeated { live: None });
            Claim { content, .. } => *content ^= 1 => no(RequestReused);
            SetGrant { grant: Some(grant), .. } => grant.hash[0] ^= 1 => no(IdConflict);
            RegisterInstance { name: own, lease_ms, .. } => (*own, *lease_ms) = (name, LEASE_MS_MAX) => DONE;
            HistoryStored { epoch, through } if *epoch > 0 => (*epoch, *through) = (*epoch + 1, 1) => no(Stale);
        }
        let save = |token, bytes| Save { token, data: text(bytes).as_bytes() };
        match (command, self.answer) {
            (Create(_), Applied::Created { task, .. }) => {
                out.push((command.clone(), Some(Applied::Repeated { live: Some(task) })));
            }
            (Open(open), Applied::Opened { token, target }) => {
                let mut other = target;
                other.serial.0 += FAR;
                out.extend([
                    (command.clone(), no(Stale)),
                    (Open(state::Open { attempt: open.attempt + 1, ..*open }), no(Stale)),
                    (RetireInstance { instance: open.instance }, no(Running)),
                    (TimeOut { token, target: other }, no(StaleToken)),
                    (save(token, limits::SAVED_BYTES_MAX + 1), no(Malformed)),
                ]);
            }
            // Only the scheduler ends the attempt of a workflow.
            (Begin { .. }, Applied::Opened { token, target }) => out.extend([
                (command.clone(), no(Stale)),
                (TimeOut { token, target }, no(StaleToken)),
                (close(token, |_| ()), no(StaleToken)),
            ]),
            (Close(_), Applied::Closed { token, target, .. }) => {
                let late = [close(token, |_| ()), save(token, 1), TimeOut { token, target }];
                out.extend(late.map(|command| (command, no(StaleToken))));
            }
            (Fire(fire), Applied::Fired { run, .. }) => {
                out.push((command.clone(), ANY));
                let for_tasks_only = run.into_iter().flat_map(|target| {
                    [
                        Pause { target, note: "" },
                        Resume { target, resume_point: None },
                        Delete { target, cancel: true },
                        Fire(state::Fire { target, is_backfill: false, ..fire.clone() }),
                    ]
                });
                out.extend(for_tasks_only.map(|command| (command, no(Malformed))));
            }
            _ => {}
        }
        out
    }
}

/// The report of a success, after `edit`.
pub(super) fn close<'a>(token: Token, edit: impl FnOnce(&mut state::Close<'a>)) -> Command<'a> {
    let mut it = state::Close {
        slot: Slot(0),
        token,
        outcome: AttemptOutcome::Succeeded,
        started_at: None,
        finished_at: None,
        exit_code: None,
        retryable: true,
        output: &[],
        error: "",
        tail: &[],
        again_after_ms: None,
        retry_exactly: false,
        error_class: "",
        progress: None,
        suspension: None,
    };
    edit(&mut it);
    Close(it)
}
