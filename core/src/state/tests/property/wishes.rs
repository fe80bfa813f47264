//! Random actions for the property test. An action becomes a command when its entry is planned, so
//! that it can pick a target that exists.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec;
use alloc::vec::Vec;

use proptest::prelude::*;
use proptest::sample::Index;

use super::{RETRIES, stands};
use crate::id::{InstanceId, RecordRef, RunNumber, Serial, Slot, Token};
use crate::member::Levels;
use crate::spec::{AttemptOutcome, Overlap, Rate, Rule};
use crate::state;
use crate::state::tests::model::{Entity, Model, Stand};
use crate::state::tests::{close, recurring};
use crate::state::view::{BackfillView, TaskView};
use crate::state::{
    Backfill, Becomes, Close, Command, Create, Fire, NewLimits, Onward, Open, Passed, Past,
    RequestId, Rerun, Start, State, Update,
};
use crate::time::Timestamp;

/// The cluster, two queues with tasks, and one without.
const SETTABLE: [&str; 4] = ["", "default", "mail", "nobody's"];

#[derive(Clone, Debug)]
pub(super) enum Wish {
    Create { id: u8, spec: u8, retry: bool, open: u8 },
    Open { pick: Index, wrong: bool, instance: u8 },
    Close { pick: Index, outcome: u8, exit: bool, retryable: bool },
    Fire { pick: Index, skip: bool, last: bool, stale: bool, open: u8 },
    Backfill { pick: Index, seconds: u8, parallel: u8 },
    FireAgain { pick: Index, last: bool, open: u8 },
    Cancel { pick: Index, request: u8 },
    Claim { request: u8, content: u8 },
    TimeOut { pick: Index },
    Trigger { pick: Index, wish: u8, request: u8, open: u8 },
    Again { pick: Index, wish: u8, request: u8, open: u8 },
    Update { pick: Index, spec: u8, start: u8, stale: bool, passed: bool },
    Pause { pick: Index },
    Resume { pick: Index, passes: bool, last: bool, stale: bool },
    Valve { queue: u8, pause: bool },
    Limit { queue: u8, most: u8, rate: u8, per_key: u8 },
    Delete { pick: Index, cancel: bool },
    Register { instance: u8 },
    Stored { part: u8 },
    Addresses { node: u8 },
}

pub(super) fn wishes() -> impl Strategy<Value = Wish> {
    let pick = any::<Index>;
    prop_oneof![
        6 => (0..12_u8, 0..12_u8, prop::bool::weighted(0.3), 0..8_u8)
            .prop_map(|(id, spec, retry, open)| Wish::Create { id, spec, retry, open }),
        6 => (pick(), prop::bool::weighted(0.1), 0..3_u8)
            .prop_map(|(pick, wrong, instance)| Wish::Open { pick, wrong, instance }),
        6 => (pick(), 0..8_u8, prop::bool::weighted(0.1), prop::bool::weighted(0.9)).prop_map(
            |(pick, outcome, exit, retryable)| Wish::Close { pick, outcome, exit, retryable }
        ),
        4 => (pick(), any::<bool>(), prop::bool::weighted(0.2), prop::bool::weighted(0.1), 0..8_u8)
            .prop_map(|(pick, skip, last, stale, open)| {
                Wish::Fire { pick, skip, last, stale, open }
            }),
        2 => (pick(), 0..90_u8, 0..4_u8)
            .prop_map(|(pick, seconds, parallel)| Wish::Backfill { pick, seconds, parallel }),
        3 => (pick(), prop::bool::weighted(0.3), 0..8_u8)
            .prop_map(|(pick, last, open)| Wish::FireAgain { pick, last, open }),
        1 => (pick(), 0..9_u8).prop_map(|(pick, request)| Wish::Cancel { pick, request }),
        1 => (0..3_u8, 0..2_u8).prop_map(|(request, content)| Wish::Claim { request, content }),
        1 => pick().prop_map(|pick| Wish::TimeOut { pick }),
        3 => (pick(), 0..8_u8, 0..6_u8, 0..8_u8).prop_map(|(pick, wish, request, open)| {
            Wish::Trigger { pick, wish, request, open }
        }),
        3 => (pick(), 0..10_u8, 0..6_u8, 0..8_u8).prop_map(|(pick, wish, request, open)| {
            Wish::Again { pick, wish, request, open }
        }),
        4 => (pick(), 0..12_u8, 0..12_u8, prop::bool::weighted(0.1), prop::bool::weighted(0.8))
            .prop_map(|(pick, spec, start, stale, passed)| {
                Wish::Update { pick, spec, start, stale, passed }
            }),
        2 => pick().prop_map(|pick| Wish::Pause { pick }),
        3 => (pick(), any::<bool>(), prop::bool::weighted(0.2), prop::bool::weighted(0.1))
            .prop_map(|(pick, passes, last, stale)| Wish::Resume { pick, passes, last, stale }),
        1 => (0..4_u8, prop::bool::weighted(0.3))
            .prop_map(|(queue, pause)| Wish::Valve { queue, pause }),
        1 => (0..4_u8, 0..6_u8, 0..4_u8, 0..5_u8)
            .prop_map(|(queue, most, rate, per_key)| Wish::Limit { queue, most, rate, per_key }),
        1 => (pick(), any::<bool>()).prop_map(|(pick, cancel)| Wish::Delete { pick, cancel }),
        1 => (0..3_u8).prop_map(|instance| Wish::Register { instance }),
        4 => (0..4_u8).prop_map(|part| Wish::Stored { part }),
        1 => (0..3_u8).prop_map(|node| Wish::Addresses { node }),
    ]
}

/// Turns an action into a command, based on the model before the entry.
pub(super) fn command<'a>(
    wish: &Wish,
    model: &Model,
    state: &State,
    rows: &'a [TaskView],
    ids: &'a [String],
) -> Command<'a> {
    let records: Vec<RecordRef> = model.entities.keys().map(|&s| model.reference(s)).collect();
    let any_record = |pick: &Index| match records.len() {
        0 => RecordRef { slot: Slot(0), serial: Serial(0) },
        len => records[pick.index(len)],
    };
    let instance = |n: u8| InstanceId(u64::from(n));
    let open = |n: u8| (n < 3).then_some(instance(n));
    match wish {
        Wish::Create { id, spec, retry, open: n } => {
            // Half of the submits use the id's usual spec, so that some are repeats.
            let spec = if spec % 2 == 0 { *id } else { *spec };
            Command::Create(Create { retry: *retry, ..create(*id, spec, open(*n), ids) })
        }
        Wish::Open { pick, wrong, instance: n } => {
            // Include held runs: one may be promoted by an earlier command of the entry.
            let ready = stands(model, |stand| {
                matches!(stand, Stand::Ready(_) | Stand::Held | Stand::Behind)
            });
            let target = match ready.len() {
                0 => any_record(pick),
                len => model.reference(ready[pick.index(len)]),
            };
            let attempts = model.entities.get(&target.serial.0).map_or(0, |e| e.attempts);
            let attempt = attempts + if *wrong { 2 } else { 1 };
            Command::Open(Open { target, attempt, instance: instance(*n) })
        }
        Wish::Close { pick, outcome, exit, retryable } => {
            let tokens: Vec<Token> = model.open.keys().copied().collect();
            let token = match tokens.len() {
                0 => Token(1),
                len => tokens[pick.index(len)],
            };
            let exit_code = Some(if *exit { 99 } else { 1 });
            Command::Close(Close {
                exit_code,
                retryable: *retryable,
                ..close(token, told(*outcome))
            })
        }
        Wish::Fire { pick, skip, last, stale, open: n } => {
            let due: Vec<u64> = model
                .entities
                .iter()
                .filter(|(_, e)| e.next.is_some())
                .map(|(&serial, _)| serial)
                .collect();
            let target = match due.len() {
                0 => any_record(pick),
                len => model.reference(due[pick.index(len)]),
            };
            let next = model.entities.get(&target.serial.0).and_then(|task| task.next);
            let fire_time = next.unwrap_or_default();
            Command::Fire(Fire {
                target,
                revision: model.revision(target) + u32::from(*stale),
                fire_time,
                next: (!last).then(|| fire_time.plus_micros(20_000_000)),
                skip: skip.then_some("misfire"),
                also_missed: 2,
                open: open(*n),
                again: false,
            })
        }
        Wish::Backfill { pick, seconds, parallel } => {
            let schedules = tasks(model, |task| task.overlap.is_some());
            let target = one_of(&schedules, pick).unwrap_or_else(|| any_record(pick));
            let end = model.at.plus_micros(-1_000_000 * i64::from(*seconds % 30));
            let next = end.plus_micros(-1_000_000 * i64::from(*seconds));
            let hand = BackfillView { next, end, parallel: u32::from(*parallel) };
            let hand = (*parallel > 0).then_some(hand);
            let revision = model.revision(target);
            Command::Backfill(Backfill { target, revision, hand, key: None })
        }
        Wish::FireAgain { pick, last, open: n } => {
            let hands = tasks(model, |task| task.hand.is_some());
            let target = one_of(&hands, pick).unwrap_or_else(|| any_record(pick));
            let hand = model.entities.get(&target.serial.0).and_then(|task| task.hand);
            let fire_time = hand.map(|hand| hand.next).unwrap_or_default();
            Command::Fire(Fire {
                target,
                revision: model.revision(target),
                fire_time,
                next: (!last).then(|| fire_time.plus_micros(7_000_000)),
                skip: None,
                also_missed: 0,
                open: open(*n),
                again: true,
            })
        }
        Wish::Cancel { pick, request } => {
            let content = 20 + pick.index(2) as u8;
            Command::Cancel { target: any_record(pick), key: key(*request, content, ids) }
        }
        Wish::Claim { request, content } => {
            Command::Claim { request: &ids[usize::from(*request)], content: u64::from(*content) }
        }
        Wish::TimeOut { pick } => {
            let open: Vec<_> = model.open.iter().collect();
            match open.len() {
                0 => Command::TimeOut { token: Token(1), target: any_record(pick) },
                len => {
                    let (&token, held) = open[pick.index(len)];
                    Command::TimeOut { token, target: model.reference(held.serial) }
                }
            }
        }
        Wish::Trigger { pick, wish, request, open: n } => {
            let rerun = rerun((*wish, *request), open(*n), ids);
            Command::Trigger { target: any_record(pick), rerun }
        }
        Wish::Again { pick, wish, request, open: n } => match rows.len() {
            0 => Command::Cancel { target: any_record(pick), key: None },
            len => {
                let row = &rows[pick.index(len)];
                let mut past = Box::new(Past::of(row, state.ended_end()));
                let own = |retries: &u16| *retries == row.profile.retry.max_retries;
                past.profile = RETRIES.iter().position(own).map_or(0, |number| number as u16);
                match wish {
                    8 | 9 => Command::DeletePast { past, cancel: *wish == 9 },
                    _ => Command::Again { past, rerun: rerun((*wish, *request), open(*n), ids) },
                }
            }
        },
        Wish::Update { pick, spec, start, stale, passed } => {
            let target = one_of(&tasks(model, |_| true), pick).unwrap_or_else(|| any_record(pick));
            let recurs = model.entities.get(&target.serial.0).is_some_and(|e| e.overlap.is_some());
            let new = create(0, *spec, None, ids);
            Command::Update(Box::new(Update {
                target,
                revision: model.revision(target) + u32::from(*stale),
                name: new.name,
                payload: new.payload,
                profile: new.profile,
                priority: new.priority,
                start: other_start(*start, recurs, model.at).unwrap_or(new.start),
                passed: passed.then(|| passed_over(state, target)),
            }))
        }
        Wish::Pause { pick } => {
            let target = one_of(&tasks(model, |_| true), pick).unwrap_or_else(|| any_record(pick));
            Command::Pause { target, note: "why" }
        }
        Wish::Resume { pick, passes, last, stale } => {
            let paused = tasks(model, |task| task.paused);
            let target = one_of(&paused, pick).unwrap_or_else(|| any_record(pick));
            let onward = Onward {
                revision: model.revision(target) + u32::from(*stale),
                next: (!last).then(|| model.at.plus_micros(20_000_000)),
                passed: passed_over(state, target),
            };
            Command::Resume { target, onward: passes.then_some(onward) }
        }
        Wish::Valve { queue, pause } => {
            Command::Valve { queue: SETTABLE[usize::from(*queue)], pause: pause.then_some("why") }
        }
        Wish::Limit { queue, most, rate, per_key } => {
            let concurrency = match most {
                0..4 => Becomes::Is(u32::from(*most)),
                4 => Becomes::Lifted,
                _ => Becomes::Same,
            };
            let rate = match rate {
                0 => Becomes::Is(Rate { starts: 4, period_ms: 20_000 }),
                1 => Becomes::Lifted,
                _ => Becomes::Same,
            };
            let per_key = match per_key {
                0 => Becomes::Lifted,
                1 | 2 => Becomes::Is(u32::from(*per_key)),
                _ => Becomes::Same,
            };
            let new = NewLimits { concurrency, rate, per_key };
            Command::Limit { queue: SETTABLE[usize::from(*queue)], new }
        }
        Wish::Delete { pick, cancel } => {
            Command::Delete { target: any_record(pick), cancel: *cancel }
        }
        Wish::Register { instance: n } => Command::RegisterInstance {
            instance: instance(*n),
            name: "w",
            lease_ms: u32::from(*n) * 1_000,
        },
        Wish::Stored { part } => {
            let (stored, changes) = (state.stored(), state.changes());
            let through = stored + (changes - stored) * u64::from(part + 1) / 4;
            Command::HistoryStored { epoch: 5, through }
        }
        Wish::Addresses { node } => Command::SetAddresses {
            node: crate::id::NodeId(u64::from(*node)),
            grpc: &ids[usize::from(*node)],
            http: "h",
            levels: Levels::OWN,
        },
    }
}

/// The unfinished tasks that `wanted` accepts.
fn tasks(model: &Model, wanted: impl Fn(&Entity) -> bool) -> Vec<RecordRef> {
    let unfinished = |e: &Entity| e.parent.is_none() && !matches!(e.stand, Stand::Done(_));
    let tasks = model.entities.iter().filter(|(_, e)| unfinished(e) && wanted(e));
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
            recurrence.rule = Rule::Every { period_ms, start: None };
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
    (request < 3).then(|| RequestId { request: &ids[usize::from(request)], content, retry: false })
}

fn rerun((number, request): (u8, u8), open: Option<InstanceId>, ids: &[String]) -> Rerun<'_> {
    let wish = match number {
        0..5 => state::Wish::Trigger,
        5 => state::Wish::RetryLatest,
        _ => state::Wish::Retry(RunNumber(u32::from(number) - 5)),
    };
    let own = (request == 4).then(|| ids[usize::from(number)].as_bytes());
    Rerun {
        wish,
        key: key(request, number, ids),
        open,
        beside: request == 3,
        payload: own,
        recalled: &[],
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
        retry: false,
        start,
        open,
        recalled: Vec::new(),
        trace: "",
    }
}

fn told(number: u8) -> AttemptOutcome {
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
fn passed_over(state: &State, task: RecordRef) -> Passed {
    Passed { due: state.due_time(task, Timestamp::MAX).unwrap_or_default(), also_missed: 1 }
}
