//! Random actions for the property test. An action becomes a command when its entry is planned, so
//! that it can pick a target that exists.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec;
use alloc::vec::Vec;

use proptest::prelude::*;
use proptest::sample::Index;

use super::{RETRIES, serials_in_phase};
use crate::id::{InstanceId, RecordRef, RunNumber, Serial, Slot, Token};
use crate::member::FeatureLevels;
use crate::spec::{AttemptOutcome, Overlap, Rate, RecurrenceRule};
use crate::state;
use crate::state::tests::model::{ModelPhase, ModelRecord, ReferenceModel};
use crate::state::tests::{close, recurring};
use crate::state::view::{BackfillView, TaskView};
use crate::state::{
    ArchivedTaskRef, Backfill, Close, Command, Create, Fire, LimitsPatch, Open, Patch, RequestId,
    Rerun, ResumePoint, SkippedFires, Start, State, Update,
};
use crate::time::Timestamp;

/// The cluster, two queues with tasks, and one without.
const SETTABLE: [&str; 4] = ["", "default", "mail", "nobody's"];

#[derive(Clone, Debug)]
pub(super) enum RandomAction {
    Create { id: u8, spec: u8, retry: bool, open: u8 },
    Open { pick: Index, wrong: bool, instance: u8 },
    Close { pick: Index, outcome: u8, exit: bool, retryable: bool },
    Fire { pick: Index, skip: bool, last: bool, stale: bool, open: u8 },
    Backfill { pick: Index, seconds: u8, parallel: u8 },
    FireBackfill { pick: Index, last: bool, open: u8 },
    Cancel { pick: Index, request: u8 },
    Claim { request: u8, content: u8 },
    TimeOut { pick: Index },
    Trigger { pick: Index, wish: u8, request: u8, open: u8 },
    Rerun { pick: Index, wish: u8, request: u8, open: u8 },
    Update { pick: Index, spec: u8, start: u8, stale: bool, passed: bool },
    Pause { pick: Index },
    Resume { pick: Index, passes: bool, last: bool, stale: bool },
    SetQueuePause { queue: u8, pause: bool },
    Limit { queue: u8, most: u8, rate: u8, per_key: u8 },
    Delete { pick: Index, cancel: bool },
    Register { instance: u8 },
    Stored { part: u8 },
    Addresses { node: u8 },
}

pub(super) fn actions() -> impl Strategy<Value = RandomAction> {
    let pick = any::<Index>;
    prop_oneof![
        6 => (0..12_u8, 0..12_u8, prop::bool::weighted(0.3), 0..8_u8)
            .prop_map(|(id, spec, retry, open)| RandomAction::Create { id, spec, retry, open }),
        6 => (pick(), prop::bool::weighted(0.1), 0..3_u8)
            .prop_map(|(pick, wrong, instance)| RandomAction::Open { pick, wrong, instance }),
        6 => (pick(), 0..8_u8, prop::bool::weighted(0.1), prop::bool::weighted(0.9)).prop_map(
            |(pick, outcome, exit, retryable)| RandomAction::Close { pick, outcome, exit, retryable }
        ),
        4 => (pick(), any::<bool>(), prop::bool::weighted(0.2), prop::bool::weighted(0.1), 0..8_u8)
            .prop_map(|(pick, skip, last, stale, open)| {
                RandomAction::Fire { pick, skip, last, stale, open }
            }),
        2 => (pick(), 0..90_u8, 0..4_u8)
            .prop_map(|(pick, seconds, parallel)| RandomAction::Backfill { pick, seconds, parallel }),
        3 => (pick(), prop::bool::weighted(0.3), 0..8_u8)
            .prop_map(|(pick, last, open)| RandomAction::FireBackfill { pick, last, open }),
        1 => (pick(), 0..9_u8).prop_map(|(pick, request)| RandomAction::Cancel { pick, request }),
        1 => (0..3_u8, 0..2_u8).prop_map(|(request, content)| RandomAction::Claim { request, content }),
        1 => pick().prop_map(|pick| RandomAction::TimeOut { pick }),
        3 => (pick(), 0..8_u8, 0..6_u8, 0..8_u8).prop_map(|(pick, wish, request, open)| {
            RandomAction::Trigger { pick, wish, request, open }
        }),
        3 => (pick(), 0..10_u8, 0..6_u8, 0..8_u8).prop_map(|(pick, wish, request, open)| {
            RandomAction::Rerun { pick, wish, request, open }
        }),
        4 => (pick(), 0..12_u8, 0..12_u8, prop::bool::weighted(0.1), prop::bool::weighted(0.8))
            .prop_map(|(pick, spec, start, stale, passed)| {
                RandomAction::Update { pick, spec, start, stale, passed }
            }),
        2 => pick().prop_map(|pick| RandomAction::Pause { pick }),
        3 => (pick(), any::<bool>(), prop::bool::weighted(0.2), prop::bool::weighted(0.1))
            .prop_map(|(pick, passes, last, stale)| RandomAction::Resume { pick, passes, last, stale }),
        1 => (0..4_u8, prop::bool::weighted(0.3))
            .prop_map(|(queue, pause)| RandomAction::SetQueuePause { queue, pause }),
        1 => (0..4_u8, 0..6_u8, 0..4_u8, 0..5_u8)
            .prop_map(|(queue, most, rate, per_key)| RandomAction::Limit { queue, most, rate, per_key }),
        1 => (pick(), any::<bool>()).prop_map(|(pick, cancel)| RandomAction::Delete { pick, cancel }),
        1 => (0..3_u8).prop_map(|instance| RandomAction::Register { instance }),
        4 => (0..4_u8).prop_map(|part| RandomAction::Stored { part }),
        1 => (0..3_u8).prop_map(|node| RandomAction::Addresses { node }),
    ]
}

/// Turns an action into a command, based on the model before the entry.
pub(super) fn command<'a>(
    wish: &RandomAction,
    model: &ReferenceModel,
    state: &State,
    rows: &'a [TaskView],
    ids: &'a [String],
) -> Command<'a> {
    let records: Vec<RecordRef> = model.records.keys().map(|&s| model.reference(s)).collect();
    let any_record = |pick: &Index| match records.len() {
        0 => RecordRef { slot: Slot(0), serial: Serial(0) },
        len => records[pick.index(len)],
    };
    let instance = |n: u8| InstanceId(u64::from(n));
    let open = |n: u8| (n < 3).then_some(instance(n));
    match wish {
        RandomAction::Create { id, spec, retry, open: n } => {
            // Half of the submits use the id's usual spec, so that some are repeats.
            let spec = if spec % 2 == 0 { *id } else { *spec };
            Command::Create(Create { is_resend: *retry, ..create(*id, spec, open(*n), ids) })
        }
        RandomAction::Open { pick, wrong, instance: n } => {
            // Include held runs: one may be promoted by an earlier command of the entry.
            let ready = serials_in_phase(model, |stand| {
                matches!(stand, ModelPhase::Ready(_) | ModelPhase::Held | ModelPhase::BehindKey)
            });
            let target = match ready.len() {
                0 => any_record(pick),
                len => model.reference(ready[pick.index(len)]),
            };
            let attempts = model.records.get(&target.serial.0).map_or(0, |e| e.attempts);
            let attempt = attempts + if *wrong { 2 } else { 1 };
            Command::Open(Open { target, attempt, instance: instance(*n) })
        }
        RandomAction::Close { pick, outcome, exit, retryable } => {
            let tokens: Vec<Token> = model.open.keys().copied().collect();
            let token = match tokens.len() {
                0 => Token(1),
                len => tokens[pick.index(len)],
            };
            let exit_code = Some(if *exit { 99 } else { 1 });
            Command::Close(Close {
                exit_code,
                retryable: *retryable,
                ..close(token, attempt_outcome(*outcome))
            })
        }
        RandomAction::Fire { pick, skip, last, stale, open: n } => {
            let due: Vec<u64> = model
                .records
                .iter()
                .filter(|(_, e)| e.next.is_some())
                .map(|(&serial, _)| serial)
                .collect();
            let target = match due.len() {
                0 => any_record(pick),
                len => model.reference(due[pick.index(len)]),
            };
            let next = model.records.get(&target.serial.0).and_then(|task| task.next);
            let fire_time = next.unwrap_or_default();
            Command::Fire(Fire {
                target,
                revision: model.revision(target) + u32::from(*stale),
                fire_time,
                next: (!last).then(|| fire_time.plus_micros(20_000_000)),
                skip: skip.then_some("misfire"),
                also_missed: 2,
                open: open(*n),
                is_backfill: false,
                moved_from: None,
                calendar: None,
            })
        }
        RandomAction::Backfill { pick, seconds, parallel } => {
            let schedules = tasks(model, |task| task.overlap.is_some());
            let target = one_of(&schedules, pick).unwrap_or_else(|| any_record(pick));
            let end = model.at.plus_micros(-1_000_000 * i64::from(*seconds % 30));
            let next = end.plus_micros(-1_000_000 * i64::from(*seconds));
            let cursor = BackfillView { next, end, parallel: u32::from(*parallel) };
            let cursor = (*parallel > 0).then_some(cursor);
            let revision = model.revision(target);
            Command::Backfill(Backfill { target, revision, cursor, key: None })
        }
        RandomAction::FireBackfill { pick, last, open: n } => {
            let hands = tasks(model, |task| task.backfill.is_some());
            let target = one_of(&hands, pick).unwrap_or_else(|| any_record(pick));
            let cursor = model.records.get(&target.serial.0).and_then(|task| task.backfill);
            let fire_time = cursor.map(|cursor| cursor.next).unwrap_or_default();
            Command::Fire(Fire {
                target,
                revision: model.revision(target),
                fire_time,
                next: (!last).then(|| fire_time.plus_micros(7_000_000)),
                skip: None,
                also_missed: 0,
                open: open(*n),
                is_backfill: true,
                moved_from: None,
                calendar: None,
            })
        }
        RandomAction::Cancel { pick, request } => {
            let content = 20 + pick.index(2) as u8;
            Command::Cancel { target: any_record(pick), key: key(*request, content, ids) }
        }
        RandomAction::Claim { request, content } => {
            Command::Claim { request: &ids[usize::from(*request)], content: u64::from(*content) }
        }
        RandomAction::TimeOut { pick } => {
            let open: Vec<_> = model.open.iter().collect();
            match open.len() {
                0 => Command::TimeOut { token: Token(1), target: any_record(pick) },
                len => {
                    let (&token, held) = open[pick.index(len)];
                    Command::TimeOut { token, target: model.reference(held.serial) }
                }
            }
        }
        RandomAction::Trigger { pick, wish, request, open: n } => {
            let rerun = rerun((*wish, *request), open(*n), ids);
            Command::Trigger { target: any_record(pick), rerun }
        }
        RandomAction::Rerun { pick, wish, request, open: n } => match rows.len() {
            0 => Command::Cancel { target: any_record(pick), key: None },
            len => {
                let row = &rows[pick.index(len)];
                let mut archived = Box::new(ArchivedTaskRef::of(row, state.next_dedup_number()));
                let own = |retries: &u16| *retries == row.profile.retry.max_retries;
                archived.profile = RETRIES.iter().position(own).map_or(0, |number| number as u16);
                match wish {
                    8 | 9 => Command::DeleteArchived { archived, cancel: *wish == 9 },
                    _ => {
                        Command::Rerun { archived, rerun: rerun((*wish, *request), open(*n), ids) }
                    }
                }
            }
        },
        RandomAction::Update { pick, spec, start, stale, passed } => {
            let target = one_of(&tasks(model, |_| true), pick).unwrap_or_else(|| any_record(pick));
            let recurs = model.records.get(&target.serial.0).is_some_and(|e| e.overlap.is_some());
            let new = create(0, *spec, None, ids);
            Command::Update(Box::new(Update {
                target,
                revision: model.revision(target) + u32::from(*stale),
                name: new.name,
                payload: new.payload,
                profile: new.profile,
                priority: new.priority,
                start: other_start(*start, recurs, model.at).unwrap_or(new.start),
                skipped: passed.then(|| skipped_fires(state, target)),
            }))
        }
        RandomAction::Pause { pick } => {
            let target = one_of(&tasks(model, |_| true), pick).unwrap_or_else(|| any_record(pick));
            Command::Pause { target, note: "why" }
        }
        RandomAction::Resume { pick, passes, last, stale } => {
            let paused = tasks(model, |task| task.paused);
            let target = one_of(&paused, pick).unwrap_or_else(|| any_record(pick));
            let onward = ResumePoint {
                revision: model.revision(target) + u32::from(*stale),
                next: (!last).then(|| model.at.plus_micros(20_000_000)),
                skipped: skipped_fires(state, target),
                position: Default::default(),
            };
            Command::Resume { target, resume_point: passes.then_some(onward) }
        }
        RandomAction::SetQueuePause { queue, pause } => Command::SetQueuePause {
            queue: SETTABLE[usize::from(*queue)],
            pause: pause.then_some("why"),
        },
        RandomAction::Limit { queue, most, rate, per_key } => {
            let concurrency = match most {
                0..4 => Patch::Set(u32::from(*most)),
                4 => Patch::Clear,
                _ => Patch::Keep,
            };
            let rate = match rate {
                0 => Patch::Set(Rate { starts: 4, period_ms: 20_000 }),
                1 => Patch::Clear,
                _ => Patch::Keep,
            };
            let per_key = match per_key {
                0 => Patch::Clear,
                1 | 2 => Patch::Set(u32::from(*per_key)),
                _ => Patch::Keep,
            };
            let new = LimitsPatch { concurrency, rate, per_key, ..LimitsPatch::default() };
            Command::Limit { queue: SETTABLE[usize::from(*queue)], new }
        }
        RandomAction::Delete { pick, cancel } => {
            Command::Delete { target: any_record(pick), cancel: *cancel }
        }
        RandomAction::Register { instance: n } => Command::RegisterInstance {
            instance: instance(*n),
            name: "w",
            lease_ms: u32::from(*n) * 1_000,
        },
        RandomAction::Stored { part } => {
            let (stored, changes) = (state.stored(), state.changes());
            let through = stored + (changes - stored) * u64::from(part + 1) / 4;
            Command::HistoryStored { epoch: 5, through }
        }
        RandomAction::Addresses { node } => Command::SetAddresses {
            node: crate::id::NodeId(u64::from(*node)),
            grpc: &ids[usize::from(*node)],
            http: "h",
            levels: FeatureLevels::SUPPORTED,
        },
    }
}

/// The unfinished tasks that `wanted` accepts.
fn tasks(model: &ReferenceModel, wanted: impl Fn(&ModelRecord) -> bool) -> Vec<RecordRef> {
    let unfinished =
        |e: &ModelRecord| e.parent.is_none() && !matches!(e.phase, ModelPhase::Done(_));
    let tasks = model.records.iter().filter(|(_, e)| unfinished(e) && wanted(e));
    tasks.map(|(&serial, _)| model.reference(serial)).collect()
}

fn one_of(tasks: &[RecordRef], pick: &Index) -> Option<RecordRef> {
    (!tasks.is_empty()).then(|| tasks[pick.index(tasks.len())])
}

/// A new start for an edit, usually of the task's own kind. `None` keeps that of the new spec.
fn other_start(start: u8, recurs: bool, at: Timestamp) -> Option<Start> {
    let soon = |seconds: i64| at.plus_micros(seconds * 1_000_000);
    let every = |period_ms, overlap, next| {
        let mut start = recurring(overlap, Some(next));
        if let Start::Recurring { recurrence, .. } = &mut start {
            recurrence.rule = RecurrenceRule::Every { period_ms, start: None };
        }
        start
    };
    Some(match (start, recurs) {
        (0, _) => return None,
        (1..4, true) => every(60_000, Overlap::Allow, soon(20)),
        (4, true) => every(60_000, Overlap::Skip, soon(20)),
        (5, true) => every(30_000, Overlap::BufferOne, soon(20)),
        (6, true) => every(30_000, Overlap::BufferLatest, soon(20)),
        (7, true) => every(60_000, Overlap::BufferAll, soon(20)),
        (8, true) => every(60_000, Overlap::TerminateRunning, soon(20)),
        (9, true) => every(30_000, Overlap::Allow, soon(20)),
        (10, true) => every(45_000, Overlap::Skip, soon(5)),
        (1..6, false) => Start::Ready,
        (6..9, false) => Start::At(soon(20)),
        (9..11, false) => Start::At(soon(5)),
        (_, true) => Start::Ready,
        (_, false) => every(60_000, Overlap::Skip, soon(20)),
    })
}

fn key(request: u8, content: u8, ids: &[String]) -> Option<RequestId<'_>> {
    let content = u64::from(content);
    (request < 3).then(|| RequestId {
        request: &ids[usize::from(request)],
        content,
        is_resend: false,
    })
}

fn rerun((number, request): (u8, u8), open: Option<InstanceId>, ids: &[String]) -> Rerun<'_> {
    let kind = match number {
        0..5 => state::RerunKind::Trigger,
        5 => state::RerunKind::RetryLatest,
        _ => state::RerunKind::Retry(RunNumber(u32::from(number) - 5)),
    };
    let own = (request == 4).then(|| ids[usize::from(number)].as_bytes());
    Rerun {
        kind,
        key: key(request, number, ids),
        open,
        concurrent: request == 3,
        payload: own,
        archived_upstreams: &[],
        original: None,
    }
}

fn create(id: u8, spec: u8, open: Option<InstanceId>, ids: &[String]) -> Create<'_> {
    let next = Some(Timestamp::from_seconds(1_010));
    let start = match spec {
        0 | 6 | 11 => Start::At(Timestamp::from_seconds(1_030)),
        1 => recurring(Overlap::Allow, next),
        2 => recurring(Overlap::Skip, next),
        7 => recurring(Overlap::BufferAll, next),
        8 => recurring(Overlap::CancelRunning, next),
        _ => Start::Ready,
    };
    Create {
        id: &ids[usize::from(id)],
        name: "",
        payload: ids[usize::from(spec)].as_bytes(),
        profile: u16::from(spec % 4),
        priority: spec % 10,
        is_resend: false,
        start,
        open,
        archived_upstreams: Vec::new(),
        absent_as_of: None,
        is_id_generated: false,
        trace: "",
    }
}

fn attempt_outcome(number: u8) -> AttemptOutcome {
    match number {
        0 => AttemptOutcome::Lost,
        1 => AttemptOutcome::TimedOut,
        2 => AttemptOutcome::Cancelled,
        3 => AttemptOutcome::Interrupted,
        4 | 5 => AttemptOutcome::Failed,
        _ => AttemptOutcome::Succeeded,
    }
}

/// Skips the due fire time and one more.
fn skipped_fires(state: &State, task: RecordRef) -> SkippedFires {
    SkippedFires::new(state.due_time(task, Timestamp::MAX).unwrap_or_default(), 1)
}
