//! Tests of history writing without a host: lost messages, and changes dropped during a batch.

use alloc::boxed::Box;
use alloc::vec::Vec;

use crate::effect::Effect;
use crate::id::{NodeId, Slot, Token};
use crate::leader::tests::{at, create, leading, one_attempt, profile, schedule_with};
use crate::leader::{HistoryCursor, HistoryPacing, Leader};
use crate::limits;
use crate::machine::Outbox;
use crate::spec::{AttemptOutcome, NotifyTargets, RecurrenceRule, SettingsUpdate};
use crate::state::command::entry::{EntryBuilder, EntryRef};
use crate::state::outbox::HistoryBatch;
use crate::state::view::BackfillView;
use crate::state::{
    Backfill, Changes, Close, ClusterFault, Command, Create, FaultKind, Start, State,
};
use crate::time::{Now, Timestamp};

const EPOCH: u64 = 5;

const fn cursor(epoch: u64, through: u64) -> HistoryCursor {
    HistoryCursor { epoch, through }
}

fn apply(state: &mut State, command: Command<'_>) {
    let mut entry = EntryBuilder::new(state.level(), Timestamp::from_seconds(1_000));
    entry.intern(&profile());
    entry.push(&command);
    let next = state.applied_index() + 1;
    state.apply(next, &entry.finish(), &mut Changes::default()).expect("the level is supported");
}

/// The history effect that one turn emitted.
#[derive(Debug, PartialEq)]
enum HistoryEffect {
    Nothing,
    Open,
    Store(Box<HistoryBatch>),
}

fn turn(leader: &mut Leader, now: Now, state: &State) -> HistoryEffect {
    let mut out = Outbox::new();
    leader.end_turn(now, state, &mut out);
    let asked = out.drain().find_map(|effect| match effect {
        Effect::OpenHistory { .. } => Some(HistoryEffect::Open),
        Effect::StoreHistory(batch) => Some(HistoryEffect::Store(batch)),
        _ => None,
    });
    asked.unwrap_or(HistoryEffect::Nothing)
}

fn stores(leader: &mut Leader, now: Now, state: &State) -> Box<HistoryBatch> {
    match turn(leader, now, state) {
        HistoryEffect::Store(batch) => batch,
        other => panic!("{other:?} instead of a batch"),
    }
}

fn finish_attempt(state: &mut State) {
    let close = Close {
        slot: Slot(0),
        token: Token(1),
        outcome: AttemptOutcome::Succeeded,
        started_at: None,
        finished_at: None,
        exit_code: None,
        retryable: false,
        output: &[b'x'; 50_000],
        error: "",
        tail: b"",
        again_after_ms: None,
        retry_exactly: false,
        error_class: "",
        progress: None,
        suspension: None,
    };
    apply(state, Command::Close(close));
}

#[test]
fn without_a_database_finished_attempts_are_counted_once() {
    let mut state = one_attempt();
    let mut leader = leading(&state);
    leader.history.on_ready(at(1).mono, cursor(0, 0), &state, &mut Outbox::new());
    assert_eq!(turn(&mut leader, at(2), &state), HistoryEffect::Nothing);
    finish_attempt(&mut state);
    let batch = stores(&mut leader, at(3), &state);
    let outcomes: Vec<_> = batch.attempts.iter().map(|row| row.view.outcome).collect();
    assert_eq!((batch.epoch, outcomes), (0, [Some(AttemptOutcome::Succeeded)].to_vec()));
    assert!(batch.tasks.is_empty() && batch.attempts[0].view.output.is_empty());
    assert_eq!(turn(&mut leader, at(4), &state), HistoryEffect::Nothing);
}

#[test]
fn silent_database_is_opened_again() {
    let mut state = one_attempt();
    let mut leader = leading(&state);
    // The `OpenHistory` effect from the start of the term is lost.
    assert_eq!(turn(&mut leader, at(60), &state), HistoryEffect::Nothing);
    assert_eq!(turn(&mut leader, at(121), &state), HistoryEffect::Open);
    let mut out = Outbox::new();
    leader.history.on_ready(at(122).mono, cursor(EPOCH, 0), &state, &mut out);
    leader.history.decide(Ok(()));
    apply(&mut state, Command::HistoryStored { epoch: EPOCH, through: 0 });
    turn(&mut leader, at(122), &state);
    stores(&mut leader, at(123), &state);
    // The batch, or its acknowledgement, is lost too.
    assert_eq!(turn(&mut leader, at(200), &state), HistoryEffect::Nothing);
    assert_eq!(turn(&mut leader, at(250), &state), HistoryEffect::Open);
}

#[test]
fn no_row_goes_to_a_database_that_the_log_does_not_name() {
    let mut state = one_attempt();
    let mut leader = leading(&state);
    apply(&mut state, Command::HistoryStored { epoch: EPOCH, through: 1 });
    leader.history.on_ready(at(1).mono, cursor(EPOCH + 1, 0), &state, &mut Outbox::new());
    assert_eq!(turn(&mut leader, at(2), &state), HistoryEffect::Nothing);
    apply(&mut state, Command::HistoryStored { epoch: EPOCH + 1, through: 0 });
    let batch = stores(&mut leader, at(3), &state);
    let gap = batch.gap.expect("the previous database's changes are missing");
    assert_eq!((batch.epoch, gap.from, gap.to), (EPOCH + 1, 1, state.stored()));
}

#[test]
fn changes_dropped_while_the_gap_is_stored_cost_only_the_tasks_that_they_touched() {
    let mut state = one_attempt();
    let mut leader = leading(&state);
    apply(&mut state, Command::Create(create("lives", None)));
    apply(&mut state, Command::HistoryStored { epoch: EPOCH, through: 0 });
    let through = state.changes();
    apply(&mut state, Command::HistoryDropped { through });
    leader.history.on_ready(at(1).mono, cursor(EPOCH, 0), &state, &mut Outbox::new());
    let batch = stores(&mut leader, at(2), &state);
    assert!(batch.gap.is_some() && batch.tasks.len() == 2, "{batch:?}");
    // One task finishes and is dropped before the acknowledgement. The other is unchanged.
    finish_attempt(&mut state);
    let through = state.changes();
    apply(&mut state, Command::HistoryDropped { through });
    leader.history.on_stored(at(2).mono, cursor(EPOCH, batch.through), &state, &mut Outbox::new());
    let further = stores(&mut leader, at(3), &state);
    let gap = further.gap.expect("more was dropped");
    assert_eq!((gap.from, gap.to), (batch.through + 1, state.changes()));
    assert!(further.tasks.is_empty(), "{further:?}");
}

#[test]
fn one_full_batch_is_queued_behind_the_batch_in_flight_and_a_failure_drops_both() {
    let mut state = one_attempt();
    let mut leader = leading(&state);
    for n in 0..5 * limits::HISTORY_BATCH_CHANGES_MAX {
        apply(&mut state, Command::Create(create(&alloc::format!("t{n}"), None)));
    }
    apply(&mut state, Command::HistoryStored { epoch: EPOCH, through: 0 });
    let out = &mut Outbox::new();
    leader.history.on_ready(at(1).mono, cursor(EPOCH, 0), &state, out);
    let (first, second) = (stores(&mut leader, at(1), &state), stores(&mut leader, at(1), &state));
    assert_eq!(second.after, first.through);
    assert_eq!(turn(&mut leader, at(1), &state), HistoryEffect::Nothing);
    leader.history.on_stored(at(2).mono, cursor(EPOCH, first.through), &state, out);
    assert_eq!(stores(&mut leader, at(2), &state).after, second.through);
    leader.history.on_failed(at(3).mono, "unplugged".into());
    leader.history.on_ready(at(3).mono, cursor(EPOCH, first.through), &state, out);
    assert_eq!(stores(&mut leader, at(3), &state), second);
}

fn drop_all(state: &mut State) {
    while state.stored() < state.changes() {
        let through = state.changes();
        apply(state, Command::HistoryDropped { through });
    }
}

#[test]
fn task_created_behind_a_rewrite_is_written_by_the_next() {
    let mut state = one_attempt();
    let mut leader = leading(&state);
    for n in 0..limits::HISTORY_BATCH_CHANGES_MAX {
        apply(&mut state, Command::Create(create(&alloc::format!("t{n}"), None)));
    }
    apply(&mut state, Command::HistoryStored { epoch: EPOCH, through: 0 });
    drop_all(&mut state);
    leader.history.on_ready(at(1).mono, cursor(EPOCH, 0), &state, &mut Outbox::new());
    let mut batch = stores(&mut leader, at(2), &state);
    assert!(batch.gap.is_none(), "the rewrite is not finished");
    // A new task takes the first slot, which the rewrite has passed, and that change is dropped.
    finish_attempt(&mut state);
    drop_all(&mut state);
    apply(&mut state, Command::Create(create("new", None)));
    drop_all(&mut state);
    let mut written = Vec::new();
    for second in 3..9 {
        leader.history.on_stored(
            at(2).mono,
            cursor(EPOCH, batch.through),
            &state,
            &mut Outbox::new(),
        );
        let HistoryEffect::Store(next) = turn(&mut leader, at(second), &state) else { break };
        written.extend(next.tasks.iter().map(|row| row.view.id.clone()));
        batch = next;
    }
    assert!(written.iter().any(|id| &**id == "new"), "{} rows", written.len());
    assert_eq!(batch.through, state.changes());
}

#[test]
fn dropping_starts_at_95_percent_and_stops_at_90() {
    let mut state = one_attempt();
    finish_attempt(&mut state);
    let mut leader = leading(&state);
    let mut drops = |percent: u64| {
        leader.config.outbox_bytes_max = state.outbox_bytes() * 100 / percent;
        leader.history.stored_through = 0;
        leader.plan(at(1), &state, &mut Vec::new(), &mut Outbox::new());
        let mut drops = false;
        while let Some(data) = leader.next_proposal() {
            leader.on_proposed(2, 1);
            let entry = EntryRef::parse(&data).expect("it was just written");
            let mut commands = entry.commands().flatten();
            drops |= commands.any(|command| matches!(command, Command::HistoryDropped { .. }));
        }
        drops
    };
    assert_eq!([93, 97, 93, 88, 93].map(&mut drops), [false, true, true, false, false]);
}

#[test]
fn backfill_waits_while_history_backlog_is_full() {
    let mut state = one_attempt();
    let second = Timestamp::from_seconds;
    let recurrence =
        Box::new(schedule_with(RecurrenceRule::Every { period_ms: 60_000, start: None }));
    let start =
        Start::Recurring { recurrence, next: Some(second(1_060)), position: Default::default() };
    apply(&mut state, Command::Create(Create { start, ..create("r", None) }));
    let target = state.find("r").expect("it was just made");
    let cursor = Some(BackfillView { next: second(400), end: second(520), parallel: 100 });
    apply(&mut state, Command::Backfill(Backfill { target, revision: 1, cursor, key: None }));
    finish_attempt(&mut state);
    let mut leader = leading(&state);
    // The backlog refuses new work, but nothing is dropped yet.
    leader.config.outbox_bytes_max = state.outbox_bytes() / 85 * 100;
    assert_eq!(
        (backfilled(&mut leader, &state), leader.next_due(&state)),
        (0, Some(second(1_060)))
    );
    let mut leader = leading(&state);
    assert_eq!(leader.next_due(&state), Some(state.at()));
    assert_eq!(backfilled(&mut leader, &state), 1);
}

/// The number of backfill fire times in one plan.
fn backfilled(leader: &mut Leader, state: &State) -> usize {
    leader.plan(at(1), state, &mut Vec::new(), &mut Outbox::new());
    let Some(data) = leader.next_proposal() else { return 0 };
    let entry = EntryRef::parse(&data).expect("it was just written");
    let again = |command: &Command<'_>| matches!(command, Command::Fire(fire) if fire.is_backfill);
    entry.commands().filter(|command| command.as_ref().is_ok_and(again)).count()
}

/// The changes that a busy leader holds back, after the `faults` were reported as active or ended.
fn changes_held_after(faults: &[(FaultKind, bool)]) -> u64 {
    let mut state = one_attempt();
    let notify = Some(NotifyTargets { node: Some("secret:ops".into()), ..Default::default() });
    apply(&mut state, Command::Settings(Box::new(SettingsUpdate { notify, ..Default::default() })));
    for &(kind, active) in faults {
        let fault = ClusterFault { kind, node: NodeId(0) };
        apply(&mut state, Command::Fault { fault, active, text: "" });
    }
    apply(&mut state, Command::HistoryStored { epoch: EPOCH, through: 0 });
    let mut leader = leading(&state);
    turn(&mut leader, at(1), &state);
    for number in 0..HistoryPacing::DEFAULT.busy_changes {
        apply(&mut state, Command::Create(create(&alloc::format!("t{number}"), None)));
    }
    turn(&mut leader, at(2), &state);
    leader.history.on_ready(at(2).mono, cursor(EPOCH, 0), &state, &mut Outbox::new());
    let later = Now { mono: at(2).mono + core::time::Duration::from_millis(500), ..at(2) };
    let sent = [at(2), later].into_iter().find_map(|now| match turn(&mut leader, now, &state) {
        HistoryEffect::Store(batch) => Some(batch.through),
        HistoryEffect::Nothing | HistoryEffect::Open => None,
    });
    state.changes() - sent.expect("the older changes are due")
}

#[test]
fn changes_are_not_delayed_while_a_history_fault_is_reported() {
    let busy = HistoryPacing::DEFAULT.busy_changes;
    assert_eq!(changes_held_after(&[(FaultKind::Clock, true)]), busy);
    assert_eq!(changes_held_after(&[(FaultKind::History, true)]), 0);
    assert_eq!(
        changes_held_after(&[(FaultKind::History, true), (FaultKind::History, false)]),
        busy
    );
}
