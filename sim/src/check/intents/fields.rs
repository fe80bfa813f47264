//! The intent of a request or a command: the fields that the two have in common.

use dtask_core::api::{BackfillRange, Event, ExpectedVersion, Mutation, Request};
use dtask_core::grant::TokenGrant;
use dtask_core::spec::{NewTask, Profile, Schedule};
use dtask_core::state::{
    Backfill, Command, Create, MissedFires, RequestId, Rerun, SendEvent, Start, Update,
};
use dtask_core::time::Timestamp;
use xxhash_rust::xxh3::xxh3_64;

use crate::check::ledger::{Ledger, RecordKind};

/// A request id, and whether the request is marked as a resend.
type IdempotencyKey<'a> = Option<(&'a str, bool)>;

/// The fields that a request and its command have in common. Values without `Hash` are kept as
/// their `Debug` text.
#[derive(Debug, Hash)]
pub(super) enum Intent<'a> {
    Submit { spec: Spec<'a>, recalled: String, trace: &'a str, is_resend: bool },
    Update { spec: Spec<'a>, serial: Option<u64>, revision: Option<u32> },
    Cancel { id: &'a str, run: Option<u32>, key: IdempotencyKey<'a> },
    Rerun { id: &'a str, options: String, key: IdempotencyKey<'a> },
    Delete { id: &'a str, cancel: bool },
    Erase { id: &'a str, serial: u64 },
    Pause { id: &'a str, note: &'a str },
    Resume { id: &'a str, skips_missed: bool },
    Backfill { id: &'a str, parallel: Option<u32>, key: IdempotencyKey<'a> },
    Event { id: &'a str, content: String, key: IdempotencyKey<'a> },
    Claim { request: &'a str, content: u64 },
    PauseQueue { queue: &'a str, note: Option<&'a str> },
    SkipAhead,
    Limit { queue: &'a str, limits: String },
    Grant { name: &'a str, grant: String },
    Settings(String),
    Calendar(String),
}

#[derive(Clone, Debug, Hash)]
pub(super) struct Spec<'a> {
    id: &'a str,
    name: &'a str,
    payload_hash: u64,
    priority: u8,
    at: Option<Timestamp>,
    recurrence: Option<String>,
    profile: &'a Profile,
}

/// The intents that a request can put into the log, each with its position in the batch.
pub(super) fn intents_of_request(request: &Request) -> Vec<(usize, Intent<'_>)> {
    fn key(request: &Option<Box<str>>, is_resend: bool) -> IdempotencyKey<'_> {
        request.as_deref().map(|request| (request, is_resend))
    }
    let intent = match request {
        Request::Submit(tasks) | Request::Resubmit(tasks) => {
            let is_resend = matches!(request, Request::Resubmit(_));
            let submits = tasks.iter().map(|task| Intent::Submit {
                spec: Spec::of_task(task),
                recalled: format!(
                    "{:?} {:?}",
                    task.archived_upstreams,
                    task.absent_as_of.and_then(|it| it.as_of)
                ),
                trace: task.trace.as_stored(),
                is_resend,
            });
            return submits.enumerate().collect();
        }
        Request::Mutate(Mutation::Update {
            task,
            expected: ExpectedVersion { serial, revision },
        }) => Intent::Update {
            spec: Spec::of_task(task),
            serial: serial.map(|serial| serial.0),
            revision: *revision,
        },
        Request::Mutate(Mutation::Cancel { id, run, request, retry }) => {
            Intent::Cancel { id, run: run.map(|run| run.0), key: key(request, *retry) }
        }
        // S66 checks the fields that the leader takes from `past` and `stored_run`.
        Request::Mutate(Mutation::Trigger {
            id,
            kind,
            ignore_overlap,
            payload,
            upstreams,
            request,
            retry,
            past: _,
            stored_run: _,
        }) => {
            let options =
                (kind, ignore_overlap, payload.as_deref().map(xxh3_64), upstreams.is_empty());
            Intent::Rerun { id, options: format!("{options:?}"), key: key(request, *retry) }
        }
        Request::Mutate(Mutation::Delete { id, cancel, past: _ }) => {
            Intent::Delete { id, cancel: *cancel }
        }
        Request::Mutate(Mutation::Erase { id, serial }) => Intent::Erase { id, serial: serial.0 },
        Request::Mutate(Mutation::Pause { id, note }) => Intent::Pause { id, note },
        Request::Mutate(Mutation::Resume { id, missed, past: _ }) => {
            Intent::Resume { id, skips_missed: *missed == MissedFires::Skip }
        }
        // A dry run has a command only if its request id is already known.
        Request::Mutate(Mutation::Backfill {
            range: Some(BackfillRange { dry_run: true, .. }),
            request: None,
            ..
        }) => {
            return Vec::new();
        }
        Request::Mutate(Mutation::Backfill { id, range, request, retry }) => {
            let key = key(request, *retry);
            let parallel = range.filter(|range| !range.dry_run).map(|range| range.parallel);
            // The command for a known request id has no range.
            let repeat = key.map(|_| Intent::Backfill { id, parallel: None, key });
            let intents = repeat.into_iter().chain([Intent::Backfill { id, parallel, key }]);
            return intents.map(|intent| (0, intent)).collect();
        }
        Request::Mutate(Mutation::SendEvent(event)) => {
            let Event { id, run, name, value, if_waiting, request, retry } = &**event;
            let content = format!("{:?}", (run, name, &value[..], if_waiting));
            Intent::Event { id, content, key: key(request, *retry) }
        }
        Request::Mutate(Mutation::Claim { request, content }) => {
            Intent::Claim { request, content: *content }
        }
        Request::Mutate(Mutation::SetQueuePause { queue, pause }) => {
            Intent::PauseQueue { queue, note: pause.as_deref() }
        }
        Request::Mutate(Mutation::SkipAhead) => Intent::SkipAhead,
        Request::Mutate(Mutation::SetQueueLimits { queue, new }) => {
            Intent::Limit { queue, limits: format!("{new:?}") }
        }
        Request::Mutate(Mutation::SetTokenGrant { name, pass }) => grant(name, pass.as_deref()),
        Request::Mutate(Mutation::UpdateSettings(update)) => {
            Intent::Settings(format!("{update:?}"))
        }
        Request::Mutate(Mutation::SetCalendar(change)) => Intent::Calendar(format!("{change:?}")),
        Request::Task { .. }
        | Request::Tasks { .. }
        | Request::Upcoming { .. }
        | Request::Attempts { .. }
        | Request::Wait { .. }
        | Request::Settings { .. }
        | Request::Calendars { .. }
        | Request::Backup
        | Request::Members(_)
        | Request::Transfer { .. }
        | Request::Queues { .. }
        | Request::Follow { .. }
        | Request::Dismiss { .. }
        | Request::Workers
        | Request::Troubles
        | Request::Cluster
        | Request::Results(_)
        | Request::Barrier => return Vec::new(),
    };
    vec![(0, intent)]
}

/// The intents of which one must have been requested. Empty for the leader's own commands.
pub(super) fn intents_of_command<'a>(
    command: &'a Command<'a>,
    profile: Option<&'a Profile>,
    at: Timestamp,
    ledger: &'a Ledger,
) -> Vec<Intent<'a>> {
    let id_of = |serial: u64| ledger.record(serial).map_or("", |record| &*record.id);
    let key = |key: Option<RequestId<'a>>| key.map(|key| (key.request, key.is_resend));
    let rerun = |id, rerun: &Rerun<'a>| {
        let Rerun {
            kind,
            key: request,
            concurrent,
            payload,
            archived_upstreams,
            open: _,
            original: _,
        } = *rerun;
        let options = (kind, concurrent, payload.map(xxh3_64), archived_upstreams.is_empty());
        vec![Intent::Rerun { id, options: format!("{options:?}"), key: key(request) }]
    };
    let resume = |id, skips_missed| Intent::Resume { id, skips_missed };
    match command {
        Command::Create(create) => {
            let Create {
                id,
                name,
                payload,
                priority,
                is_resend,
                start,
                archived_upstreams,
                absent_as_of,
                // The leader drops it below level 5.
                is_id_generated: _,
                trace,
                profile: _,
                open: _,
            } = create;
            let submit = |profile| Intent::Submit {
                spec: Spec::of_command(id, name, payload, *priority, start, profile),
                recalled: format!("{archived_upstreams:?} {absent_as_of:?}"),
                trace,
                is_resend: *is_resend,
            };
            profile.map(submit).into_iter().collect()
        }
        Command::Update(update) => {
            let Update { target, revision, name, payload, priority, start, profile: _, skipped: _ } =
                &**update;
            let Some(profile) = profile else { return Vec::new() };
            let (serial, revision) = (target.serial.0, Some(*revision));
            let spec = Spec::of_command(id_of(serial), name, payload, *priority, start, profile);
            [(None, None), (None, revision), (Some(serial), None), (Some(serial), revision)]
                .map(|(serial, revision)| Intent::Update { spec: spec.clone(), serial, revision })
                .into()
        }
        Command::Cancel { target, key: request } => {
            let runs = match ledger.record(target.serial.0) {
                Some(run) if matches!(run.kind, RecordKind::Run { .. }) => {
                    vec![Some(run.run_number())]
                }
                // A one-off task is its own first run.
                Some(task) if task.recurrence().is_none() => vec![None, Some(1)],
                Some(_) | None => vec![None],
            };
            let (id, key) = (id_of(target.serial.0), key(*request));
            runs.into_iter().map(|run| Intent::Cancel { id, run, key }).collect()
        }
        Command::Trigger { target, rerun: options } => rerun(id_of(target.serial.0), options),
        Command::Rerun { archived, rerun: options } => rerun(archived.id, options),
        Command::Delete { target, cancel } => {
            vec![Intent::Delete { id: id_of(target.serial.0), cancel: *cancel }]
        }
        Command::DeleteArchived { archived, cancel } => {
            vec![Intent::Delete { id: archived.id, cancel: *cancel }]
        }
        // A pause without a note keeps the note of an earlier pause.
        Command::Pause { target, note } => {
            let was_paused = ledger.record(target.serial.0).is_some_and(|task| task.pauses > 0);
            let notes = was_paused.then_some("").into_iter().chain([*note]);
            notes.map(|note| Intent::Pause { id: id_of(target.serial.0), note }).collect()
        }
        // The leader itself pauses a cluster whose history database a restore has claimed (S30).
        Command::SetQueuePause { queue: "", pause: Some(note) }
            if dtask_core::stored_text::superseded_by(note).is_some() =>
        {
            Vec::new()
        }
        Command::SetQueuePause { queue, pause } => {
            let empty = pause.filter(|_| ledger.was_queue_paused(queue)).map(|_| Some(""));
            let notes = empty.into_iter().chain([*pause]);
            notes.map(|note| Intent::PauseQueue { queue, note }).collect()
        }
        Command::Resume { target, resume_point } => {
            let id = id_of(target.serial.0);
            let task = ledger.record(target.serial.0);
            match resume_point {
                Some(_) => vec![resume(id, true)],
                None if task.is_some_and(|task| task.was_surely_due(at)) => vec![resume(id, false)],
                None => vec![resume(id, true), resume(id, false)],
            }
        }
        Command::Revive { archived, next: _ } => {
            vec![resume(archived.id, true), resume(archived.id, false)]
        }
        Command::Backfill(Backfill { target, cursor: hand, key: request, revision: _ }) => {
            let parallel = hand.map(|cursor| cursor.parallel);
            vec![Intent::Backfill { id: id_of(target.serial.0), parallel, key: key(*request) }]
        }
        Command::SendEvent(SendEvent { target, run, name, value, if_waiting, key: request }) => {
            let content = format!("{:?}", (run, name, value, if_waiting));
            vec![Intent::Event { id: id_of(target.serial.0), content, key: key(*request) }]
        }
        Command::Claim { request, content } => vec![Intent::Claim { request, content: *content }],
        Command::Erase { id, serial } => vec![Intent::Erase { id, serial: serial.0 }],
        Command::SkipAhead => vec![Intent::SkipAhead],
        Command::Limit { queue, new } => vec![Intent::Limit { queue, limits: format!("{new:?}") }],
        Command::SetGrant { name, grant: pass } => vec![grant(name, pass.as_deref())],
        Command::Settings(update) => vec![Intent::Settings(format!("{update:?}"))],
        Command::SetCalendar(change) => vec![Intent::Calendar(format!("{change:?}"))],
        Command::Open(_)
        | Command::Close(_)
        | Command::Fire(_)
        | Command::Reschedule(_)
        | Command::TimeOut { .. }
        | Command::RegisterInstance { .. }
        | Command::RetireInstance { .. }
        | Command::HistoryStored { .. }
        | Command::HistoryDropped { .. }
        | Command::SetAddresses { .. }
        | Command::Fault { .. }
        | Command::Trouble(_)
        | Command::Observe(_)
        | Command::OnBehalfOf(_)
        | Command::RaiseLevel(_)
        | Command::Begin { .. }
        | Command::Write(_)
        | Command::Save { .. } => Vec::new(),
    }
}

/// The leader sets `created_at`.
fn grant<'a>(name: &'a str, grant: Option<&TokenGrant>) -> Intent<'a> {
    let grant = grant.map(|grant| TokenGrant { created_at: Timestamp::default(), ..grant.clone() });
    Intent::Grant { name, grant: format!("{grant:?}") }
}

impl<'a> Spec<'a> {
    fn of_task(task: &'a NewTask) -> Self {
        let NewTask {
            id,
            name,
            payload,
            priority,
            schedule,
            profile,
            archived_upstreams: _,
            absent_as_of: _,
            trace: _,
        } = task;
        let (at, recurrence) = match schedule {
            Schedule::Now => (None, None),
            Schedule::At(at) => (Some(*at), None),
            Schedule::Recurring(recurrence) => (None, Some(format!("{recurrence:?}"))),
        };
        let (payload_hash, priority) = (xxh3_64(payload), *priority);
        Self { id, name, payload_hash, priority, at, recurrence, profile }
    }

    fn of_command(
        id: &'a str,
        name: &'a str,
        payload: &[u8],
        priority: u8,
        start: &Start,
        profile: &'a Profile,
    ) -> Self {
        let (at, recurrence) = match start {
            Start::Ready => (None, None),
            Start::At(at) => (Some(*at), None),
            Start::Recurring { recurrence, next: _, position: _ } => {
                (None, Some(format!("{recurrence:?}")))
            }
        };
        Self { id, name, payload_hash: xxh3_64(payload), priority, at, recurrence, profile }
    }
}
