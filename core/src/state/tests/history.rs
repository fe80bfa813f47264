//! Tests of the history backlog (P9.1) and of snapshots (P10.1).

use alloc::vec::Vec;

use super::{StateFixture, create, trigger};
use crate::id::InstanceId;
use crate::limits;
use crate::spec::AttemptOutcome;
use crate::state::outbox::{HistoryGap, TaskRow};
use crate::state::snapshot::{SnapshotError, SnapshotLoader};
use crate::state::view::TaskStatus;
use crate::state::{Applied, Command, Create, DroppedRows, Refusal, Start, State};
use crate::time::Timestamp;

#[test]
fn short_task_costs_one_task_row_and_one_attempt_row() {
    let mut rig = StateFixture::new();
    let task = rig.submit("a");
    let token = rig.start(task, 1);
    rig.end(token, AttemptOutcome::Succeeded);
    let batch = rig.state.history_batch(0, 100).expect("there are changes");
    assert_eq!((batch.tasks.len(), batch.runs.len(), batch.attempts.len()), (1, 0, 1));
    assert_eq!(batch.tasks[0].view.status, TaskStatus::Succeeded);
    assert_eq!(batch.attempts[0].view.outcome, Some(AttemptOutcome::Succeeded));
    assert_eq!(batch.through, rig.state.changes());
    assert_eq!(rig.state.history_batch(batch.through, 100), None);
}

#[test]
fn storing_an_earlier_change_does_not_lose_a_later_one() {
    let mut rig = StateFixture::new();
    let task = rig.submit("a");
    let token = rig.start(task, 1);
    let early = rig.state.history_batch(0, 100).expect("there are changes");
    rig.end(token, AttemptOutcome::Succeeded);
    rig.one(Command::HistoryStored { epoch: 5, through: early.through });
    assert!(rig.state.contains(task));
    let late = rig.state.history_batch(early.through, 100).expect("the close is not stored");
    assert_eq!((late.tasks.len(), late.attempts.len()), (1, 1));
    rig.one(Command::HistoryStored { epoch: 5, through: late.through });
    assert!(!rig.state.contains(task));
}

#[test]
fn rewritten_row_keeps_the_failure_reason() {
    let mut rig = StateFixture::new();
    let task = rig.submit("a");
    let token = rig.start(task, 1);
    let failed = super::close(token, AttemptOutcome::Failed);
    let reported = crate::state::Close { retryable: false, error: "no disk", ..failed };
    rig.one(Command::Close(reported));
    let through = rig.state.changes();
    let delete = Command::Delete { target: task, cancel: false };
    rig.run(&[delete, Command::HistoryStored { epoch: 5, through }]);
    let batch = rig.state.history_batch(through, 10).expect("the delete is not stored");
    assert!(batch.tasks[0].deleted);
    assert_eq!(&*batch.tasks[0].view.last_run.as_ref().expect("it ran").reason, "no disk");
}

#[test]
fn attempt_row_never_precedes_its_task_row() {
    let mut rig = StateFixture::new();
    let task = rig.submit("a");
    let token = rig.start(task, 1);
    rig.end(token, AttemptOutcome::Lost);
    let through = rig.state.changes();
    rig.advance(10);
    let early = rig.state.history_batch(0, 1).expect("there are changes");
    assert!(early.through <= through && early.attempts.len() == 1, "{early:?}");
    assert_eq!(early.tasks[0].view.status, TaskStatus::Ready);
    assert!(early.tasks[0].number > early.through);
}

#[test]
fn change_from_the_same_entry_cannot_be_stored() {
    let mut rig = StateFixture::new();
    let through = rig.state.changes() + 1;
    let stored = Command::HistoryStored { epoch: 5, through };
    let answers = rig.run(&[Command::Create(create("a")), stored]);
    assert_eq!(answers[1], Applied::Refused(Refusal::Stale));
}

#[test]
fn dropping_changes_frees_and_counts_only_finished_rows() {
    let mut rig = StateFixture::new();
    let (done, live) = (rig.submit("done"), rig.submit("live"));
    let token = rig.start(done, 1);
    rig.end(token, AttemptOutcome::Succeeded);
    let through = rig.state.changes();
    assert!(rig.state.outbox_bytes() > 0 && rig.state.finished_in_memory() == 1);
    let beyond = rig.one(Command::HistoryDropped { through: through + 1 });
    assert_eq!(beyond, Applied::Refused(Refusal::Stale));
    rig.one(Command::HistoryDropped { through });
    assert!(!rig.state.contains(done) && rig.state.contains(live));
    let dropped = DroppedRows { tasks: 1, runs: 0, attempts: 1 };
    assert_eq!((rig.state.dropped(), rig.state.outbox_bytes()), (dropped, 0));
    let (again, next) = rig.state.history_resync(rig.state.gap_after(1), 0, 100);
    assert_eq!((again.after, again.through, next), (1, through, None));
    assert_eq!(again.gap, Some(HistoryGap { from: 2, to: through, dropped }));
    assert_eq!(again.tasks.len(), 1);
    // The total is never reset: the database subtracts its earlier gaps.
    rig.one(Command::HistoryStored { epoch: 5, through });
    assert_eq!(rig.state.dropped(), dropped);
}

#[test]
fn batch_of_large_rows_is_limited_in_bytes() {
    let mut rig = StateFixture::new();
    let payload = alloc::vec![b'x'; limits::PAYLOAD_BYTES_MAX];
    let count = 2 * limits::HISTORY_BATCH_BYTES_MAX / payload.len() + 1;
    for n in 0..count {
        let id = alloc::format!("t{n}");
        rig.one(Command::Create(Create { payload: &payload, ..create(&id) }));
    }
    let weight = |tasks: &[TaskRow]| tasks.iter().map(|row| row.view.payload.len()).sum::<usize>();
    let max = limits::HISTORY_BATCH_BYTES_MAX + payload.len();
    let (mut after, mut rows) = (0, 0);
    while let Some(batch) = rig.state.history_batch(after, count) {
        assert!(weight(&batch.tasks) <= max, "{} rows", batch.tasks.len());
        (after, rows) = (batch.through, rows + batch.tasks.len());
    }
    assert_eq!((after, rows), (rig.state.changes(), count));
    let (again, next) = rig.state.history_resync(rig.state.gap_after(0), 0, count);
    assert!(next.is_some() && weight(&again.tasks) <= max, "{} rows", again.tasks.len());
}

#[test]
fn resync_skips_finished_tasks_that_are_still_in_the_outbox() {
    let mut rig = StateFixture::new();
    rig.submit("live");
    let done = rig.submit("done");
    rig.one(Command::HistoryStored { epoch: 5, through: rig.state.changes() });
    let token = rig.start(done, 1);
    rig.end(token, AttemptOutcome::Succeeded);
    let (again, _) = rig.state.history_resync(rig.state.gap_after(0), 0, 100);
    assert_eq!(again.tasks.iter().map(|row| &*row.view.id).collect::<Vec<_>>(), ["live"]);
    let waits = rig.state.history_batch(rig.state.stored(), 100).expect("the close waits");
    assert_eq!(&*waits.tasks[0].view.id, "done");
}

#[test]
fn resync_uses_limited_batches_and_the_last_passes_the_gap() {
    let mut rig = StateFixture::new();
    for n in 0..7 {
        rig.submit(&alloc::format!("t{n}"));
    }
    let through = rig.state.changes();
    rig.one(Command::HistoryStored { epoch: 5, through });
    let (mut slot, mut ids) = (0, Vec::new());
    loop {
        let (batch, next) = rig.state.history_resync(rig.state.gap_after(0), slot, 3);
        assert!(batch.tasks.len() <= 3);
        assert_eq!(batch.gap.is_some(), next.is_none());
        assert_eq!(batch.through, if next.is_none() { through } else { 0 });
        ids.extend(batch.tasks.into_iter().map(|row| row.view.id));
        let Some(next) = next else { break };
        slot = next;
    }
    ids.sort();
    ids.dedup();
    assert_eq!(ids.len(), 7);
}

#[test]
fn only_an_empty_database_can_replace_the_current_one() {
    let mut rig = StateFixture::new();
    rig.submit("a");
    rig.one(Command::HistoryStored { epoch: 5, through: 0 });
    assert_eq!(rig.state.history_epoch(), 5);
    let foreign = rig.one(Command::HistoryStored { epoch: 6, through: 1 });
    assert_eq!(foreign, Applied::Refused(Refusal::Stale));
    let empty = rig.one(Command::HistoryStored { epoch: 6, through: 0 });
    assert_eq!((empty, rig.state.history_epoch()), (Applied::Done, 6));
    let before = rig.one(Command::HistoryStored { epoch: 5, through: 1 });
    assert_eq!(before, Applied::Refused(Refusal::Stale));
}

#[test]
fn one_command_stores_a_bounded_number_of_changes() {
    let mut rig = StateFixture::new();
    let ids: Vec<_> = (0..1_500).map(|n| alloc::format!("t{n}")).collect();
    let commands: Vec<_> = ids.iter().map(|id| Command::Create(create(id))).collect();
    rig.run(&commands);
    let stored = Command::HistoryStored { epoch: 5, through: 1_500 };
    rig.one(stored.clone());
    assert_eq!(rig.state.stored(), 1_000);
    rig.one(stored);
    assert_eq!(rig.state.stored(), 1_500);
    assert_eq!(rig.state.live_tasks(), 1_500);
}

#[test]
fn batches_respect_the_row_limit_and_continue() {
    let mut rig = StateFixture::new();
    for n in 0..10 {
        rig.submit(&alloc::format!("t{n}"));
    }
    let (mut after, mut rows) = (0, 0);
    while let Some(batch) = rig.state.history_batch(after, 3) {
        assert!(batch.tasks.len() <= 3 && batch.after == after && batch.through > after);
        rows += batch.tasks.len();
        after = batch.through;
    }
    assert_eq!(rows, 10);
}

/// Encodes a whole snapshot in steps of `bytes`.
fn snapshot(state: &mut State, bytes: usize) -> Vec<u8> {
    state.begin_snapshot();
    let mut stream = Vec::new();
    loop {
        let step = state.step_snapshot(bytes).expect("digest matches");
        stream.extend_from_slice(&step.data);
        if step.done {
            return stream;
        }
    }
}

fn load(stream: &[u8], piece: usize) -> Result<State, SnapshotError> {
    let mut loader = SnapshotLoader::new();
    for piece in stream.chunks(piece) {
        loader.push(piece)?;
    }
    loader.finish()
}

/// A state with tasks in each phase, attempts, a dedup entry, workers and a node.
fn varied() -> StateFixture {
    let mut rig = StateFixture::new();
    for n in 0..20 {
        rig.submit(&alloc::format!("t{n}"));
    }
    let start = Start::At(Timestamp::from_seconds(2_000));
    rig.one(Command::Create(Create { start, ..create("later") }));
    let next = Some(Timestamp::from_seconds(3_000));
    let start = super::recurring(crate::spec::Overlap::Allow, next);
    let answer = rig.one(Command::Create(Create { start, ..create("again") }));
    let recurring = super::created(answer);
    rig.one(trigger(recurring, Some(super::WORKER)));
    let ended = rig.state.find("t3").expect("task exists");
    rig.one(Command::Cancel { target: ended, key: None });
    rig.store_all();
    let task = rig.state.find("t5").expect("task exists");
    let token = rig.start(task, 1);
    rig.end(token, AttemptOutcome::Failed);
    let task = rig.state.find("t6").expect("task exists");
    rig.start(task, 1);
    rig.one(Command::RegisterInstance { instance: InstanceId(4), name: "idle", lease_ms: 0 });
    let (node, levels) = (crate::id::NodeId(2), crate::member::FeatureLevels::SUPPORTED);
    rig.one(Command::SetAddresses { node, grpc: "g:1", http: "h:2", levels });
    rig
}

#[test]
fn snapshot_keeps_the_dedup_capacity_and_evictions() {
    let mut rig = StateFixture::on(State::new(super::KEY).with_dedup_capacity(0));
    let target = rig.submit("a");
    rig.one(Command::Cancel { target, key: None });
    rig.store_all();
    let stream = snapshot(&mut rig.state, 64);
    rig.state = load(&stream, 7).expect("valid snapshot");
    let again = Command::Create(Create { is_resend: true, ..create("a") });
    assert_eq!(rig.one(again), Applied::Refused(crate::state::Refusal::Forgotten));
}

#[test]
fn snapshot_round_trips() {
    let mut rig = varied();
    let stream = snapshot(&mut rig.state, 64);
    for piece in [1, 7, 1 << 20] {
        let loaded = load(&stream, piece).expect("valid snapshot");
        loaded.check_consistency().expect("it is consistent");
        assert_eq!(loaded.digest(), rig.state.digest());
        assert_eq!(loaded.find("later"), rig.state.find("later"));
        assert_eq!(loaded.finished_task("t3"), rig.state.finished_task("t3"));
        assert_eq!(loaded.changes(), rig.state.changes());
        let batch = |state: &State| state.history_batch(state.stored(), 1_000);
        assert_eq!(batch(&loaded), batch(&rig.state));
    }
}

#[test]
fn snapshot_stays_at_its_index_while_the_state_changes() {
    for steps_before in [0, 3, 12, 22, 24, 25] {
        let mut rig = varied();
        rig.store_all();
        let digest = rig.state.digest();
        rig.state.begin_snapshot();
        let mut stream = Vec::new();
        for _ in 0..steps_before {
            stream
                .extend_from_slice(&rig.state.step_snapshot(1).expect("snapshot in progress").data);
        }
        // The dedup entry expires, finished tasks are freed, and slots and profiles are reused.
        rig.advance(3_600);
        for n in 0..20 {
            if let Some(task) = rig.state.find(&alloc::format!("t{n}")) {
                rig.one(Command::Cancel { target: task, key: None });
            }
        }
        rig.store_all();
        for n in 20..50 {
            let id = alloc::format!("t{n}");
            rig.run_with(&super::profile(n), &[Command::Create(create(&id))]);
        }
        loop {
            let step = rig.state.step_snapshot(1_000).expect("digest matches");
            stream.extend_from_slice(&step.data);
            if step.done {
                break;
            }
        }
        let loaded = load(&stream, 512).expect("valid snapshot");
        loaded.check_consistency().expect("it is consistent");
        assert_eq!(loaded.digest(), digest, "after {steps_before} steps");
    }
}

#[test]
fn truncated_or_corrupt_snapshot_is_an_error() {
    let mut rig = varied();
    let stream = snapshot(&mut rig.state, 1 << 20);
    for len in 0..stream.len() {
        assert!(load(&stream[..len], 4_096).is_err(), "cut at {len}");
    }
    for place in 0..stream.len() {
        let mut damaged = stream.clone();
        damaged[place] ^= 0x10;
        assert!(load(&damaged, 4_096).is_err(), "damaged at {place}");
    }
}

#[test]
fn aborted_snapshot_cannot_continue() {
    let mut rig = varied();
    rig.state.begin_snapshot();
    assert!(rig.state.is_snapshotting());
    rig.state.abort_snapshot();
    assert_eq!(rig.state.step_snapshot(10), Err(SnapshotError::NotRunning));
}
