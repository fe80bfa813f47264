//! Contract cases for the rows that `dtask why` reads: waits, audit entries, ready times and gaps.

use dtask_core::id::NodeId;
use dtask_core::spec::{Rate, WorkerRequirements};
use dtask_core::state::outbox::{AuditRow, WaitRow};
use dtask_core::state::view::WaitCode;
use dtask_core::state::{
    AuditAction, AuditEntry, LineDetail, LineReason, NO_ACTOR, ScheduleFields, SlotHolder,
    WaitEntry, WaitEvent,
};
use dtask_history::read::{AuditQuery, LEADER_LINE, RUN_ATTEMPTS_SCAN, TimeWindow};

use super::*;

const DAY: i64 = 86_400;

pub(crate) fn window(from: i64, to: i64, limit: u32) -> TimeWindow {
    TimeWindow { from: at(from), to: at(to), limit }
}

fn line_row(number: u64, second: i64, line: &str, reason: Option<LineReason>) -> WaitRow {
    let event = WaitEvent::Line { line: line.into(), reason };
    WaitRow { number, entry: WaitEntry { at: at(second), event } }
}

pub(crate) fn audit_row(number: u64, second: i64, action: AuditAction, target: &str) -> AuditRow {
    AuditRow { number, entry: AuditEntry::new(at(second), NO_ACTOR, action, target, "it's <b>") }
}

/// An attempt of the task that `one_shot(1)` returns.
fn attempt_of(number: u64, run: u32) -> AttemptRow {
    let mut row = attempt(number);
    (row.task_id, row.incarnation) = ("task-000001".into(), 1);
    (row.run, row.view.run) = (RunNumber(run), RunNumber(run));
    (row.view.output, row.view.tail) = Default::default();
    row
}

fn schedule() -> ScheduleFields {
    ScheduleFields {
        incarnation: 7,
        revision: 2,
        kind: "exec".into(),
        queue: "shop/reports".into(),
        key: "customer \"7\"".into(),
        priority: 9,
        needs: WorkerRequirements {
            require: vec!["gpu=yes".into()],
            prefer: vec!["zone=a".into()],
            extra_slots: 2,
            broadcast: true,
            durable: false,
        },
        recurrence: recurring(1).view.recurrence.expect("it recurs"),
    }
}

pub(crate) async fn wait_rows_round_trip_and_are_stored_once<B: Backend>() {
    let mut db = Database::<B>::fresh().await;
    let line = "it's:exec";
    let full = LineReason {
        code: WaitCode::NoFreeSlot,
        used: 8,
        limit: 9,
        rate: Some(Rate { starts: 20, period_ms: 60_000 }),
        holders: vec![SlotHolder { task: "re\"index".into(), slots: 6 }],
        detail: Some(LineDetail {
            silent: vec!["w1".into()],
            reserved_for: Some("train".into()),
            priority: 9,
        }),
    };
    let bare = LineReason::new(WaitCode::PausedQueue);
    let leader = |number, overdue_since: Option<Timestamp>| {
        let (node, last_active_at, is_stall) = (NodeId(2), at(1), overdue_since.is_some());
        let event = WaitEvent::Leader { node, overdue_since, last_active_at, is_stall };
        WaitRow { number, entry: WaitEntry { at: at(9), event } }
    };
    let lines = vec![
        line_row(1, 1, line, Some(full)),
        line_row(2, 2, line, Some(bare)),
        line_row(3, 2, line, None),
    ];
    let leaders = vec![leader(4, None), leader(5, Some(at(3)))];
    let overdue = Vec::from([(6, true), (7, false)].map(|(number, is_behind)| WaitRow {
        number,
        entry: WaitEntry { at: at(9), event: WaitEvent::Overdue { is_behind } },
    }));
    let waits = [lines.clone(), leaders.clone(), overdue.clone()].concat();
    // The last batch does not move the cursor, so its rows reach the table again.
    for after in [0, 0, 7] {
        let batch = HistoryBatch { waits: waits.clone(), ..db.batch(after, 7) };
        assert_eq!(db.writer.store(&batch).await.expect("stored"), 7);
    }
    let counts = "SELECT count(*), (SELECT count(*) FROM dtask_rejected) FROM dtask_waits";
    assert_eq!(db.backend.numbers(counts).await, [7, 0]);
    let reader = db.reader();
    assert_eq!(reader.waits(line, window(0, 9, 9)).await, Ok(lines));
    assert_eq!(reader.waits(LEADER_LINE, window(0, 9, 9)).await, Ok(leaders));
    assert_eq!(reader.waits("#overdue", window(0, 9, 9)).await, Ok(overdue));

    db.backend.execute("UPDATE dtask_waits SET code = 'newer' WHERE change = 1").await;
    let rows = reader.waits(line, window(0, 9, 9)).await.expect("readable");
    assert_eq!(rows[0], line_row(1, 1, line, None), "an unknown reason is no reason");
}

pub(crate) async fn window_has_its_rows_and_one_on_each_side<B: Backend>() {
    let mut db = Database::<B>::fresh().await;
    // Row 2 is dated before row 1, and the lines `a` and `c` surround `b` in the index.
    let rows = [(20, "b"), (10, "b"), (20, "b"), (30, "b"), (40, "b"), (50, "b"), (50, "b")];
    let rows = rows.into_iter().chain([(5, "a"), (25, "a"), (60, "a"), (5, "c"), (60, "c")]);
    let waits = rows.zip(1..).map(|((second, line), number)| line_row(number, second, line, None));
    let batch = HistoryBatch { waits: waits.collect(), ..db.batch(0, 12) };
    db.writer.store(&batch).await.expect("stored");
    let reader = db.reader();
    for (line, window, expected) in [
        ("b", window(30, 40, 9), &[3, 4, 5, 6][..]),
        ("b", window(31, 39, 9), &[4, 5]),
        ("b", window(20, 40, 2), &[2, 1, 3, 6]),
        ("b", window(0, 1, 9), &[2]),
        ("b", window(70, 80, 9), &[7]),
        ("bb", window(0, 80, 9), &[]),
    ] {
        let rows = reader.waits(line, window).await.expect("readable");
        assert_eq!(Vec::from_iter(rows.iter().map(|row| row.number)), expected, "{window:?}");
    }
}

pub(crate) async fn audit_entries_keep_the_schedule_before_and_after<B: Backend>() {
    let mut db = Database::<B>::fresh().await;
    let mut after = ScheduleFields { needs: WorkerRequirements::default(), ..schedule() };
    after.recurrence.rule = RecurrenceRule::Every { period_ms: 60_000, start: Some(at(7)) };
    let mut update = audit_row(1, 1, AuditAction::Update, "report");
    (update.entry.before, update.entry.after) = (Some(schedule().into()), Some(after.into()));
    let mut by_key = audit_row(2, 2, AuditAction::Pause, "report");
    by_key.entry.by = "".into();
    let rows = vec![update.clone(), by_key];
    for after in [0, 2] {
        let batch = HistoryBatch { audit_entries: rows.clone(), ..db.batch(after, 2) };
        db.writer.store(&batch).await.expect("stored");
    }
    let reader = db.reader();
    let actions = [AuditAction::Pause, AuditAction::Update];
    assert_eq!(reader.audit_around("report", &actions, window(0, 9, 9)).await, Ok(rows));
    let page = reader.audit(AuditQuery { limit: 9, ..AuditQuery::default() }).await;
    let page = page.expect("readable").into_iter().map(|row| (row.actor, row.before, row.after));
    assert_eq!(
        Vec::from_iter(page),
        [("key".into(), None, None), ("-".into(), update.entry.before, update.entry.after)]
    );
}

pub(crate) async fn each_action_has_its_own_entries_next_to_the_window<B: Backend>() {
    use AuditAction::{Pause, PauseQueue, Resume, Trigger, Update};
    let mut db = Database::<B>::fresh().await;
    let actions =
        [Pause, Update, Pause, Trigger, Resume, Pause, Resume, PauseQueue, Update, Update];
    let rows = actions.into_iter().zip(1..).map(|(action, n)| audit_row(n, n as i64, action, "t"));
    let others = [audit_row(11, 6, Pause, "s"), audit_row(12, 6, Pause, "u")];
    let batch = HistoryBatch { audit_entries: rows.chain(others).collect(), ..db.batch(0, 12) };
    db.writer.store(&batch).await.expect("stored");
    let reader = db.reader();
    for (actions, limit, expected) in [
        (&[Pause, Resume, Update][..], 9, &[2, 3, 5, 6, 7, 9][..]),
        (&[Pause, Resume, Update], 2, &[2, 3, 5, 6, 9]),
        (&[PauseQueue], 9, &[8]),
        (&[], 9, &[]),
    ] {
        let rows = reader.audit_around("t", actions, window(5, 8, limit)).await.expect("readable");
        assert_eq!(Vec::from_iter(rows.iter().map(|row| row.number)), expected, "{actions:?}");
    }
}

pub(crate) async fn attempts_of_a_run_have_their_ready_time<B: Backend>() {
    let mut db = Database::<B>::fresh().await;
    let mut attempts = vec![attempt_of(1, 1), attempt_of(2, 2), attempt_of(3, 1), attempt_of(4, 1)];
    attempts[0].view.ready_at = Some(at(1));
    // An earlier task with the same id had a run 1 too.
    attempts[3].incarnation = 0;
    let batch =
        HistoryBatch { tasks: vec![one_shot(1)], attempts: attempts.clone(), ..db.batch(0, 4) };
    db.writer.store(&batch).await.expect("stored");
    // PostgreSQL copies new rows, and updates the others with another statement.
    (attempts[2].number, attempts[2].view.ready_at) = (5, Some(at(2)));
    let batch = HistoryBatch { attempts: vec![attempts[2].clone()], ..db.batch(4, 5) };
    db.writer.store(&batch).await.expect("stored");
    let reader = db.reader();
    for (latest, limit, expected) in [(None, 9, &[0, 2][..]), (Some(2), 9, &[0]), (None, 1, &[2])] {
        let read = reader.run_attempts("task-000001", 1, RunNumber(1), latest.map(Token), limit);
        assert_eq!(read.await, Ok(expected.iter().map(|&it| attempts[it].clone()).collect()));
    }
}

pub(crate) async fn search_for_the_attempts_of_a_run_is_limited<B: Backend>() {
    let mut db = Database::<B>::fresh().await;
    let last = u64::from(RUN_ATTEMPTS_SCAN) + 1;
    let attempts = (1..=last).map(|number| attempt_of(number, if number <= 2 { 1 } else { 2 }));
    let batch = HistoryBatch {
        tasks: vec![one_shot(1)],
        attempts: attempts.collect(),
        ..db.batch(0, last)
    };
    db.writer.store(&batch).await.expect("stored");
    let reader = db.reader();
    for (latest, count) in [(2, 2), (last - 1, 2), (last, 1)] {
        let read = reader.run_attempts("task-000001", 1, RunNumber(1), Some(Token(latest)), 9);
        assert_eq!(read.await.expect("readable").len(), count, "up to attempt {latest}");
    }
}

pub(crate) async fn wait_rows_expire_after_90_days<B: Backend>() {
    let mut db = Database::<B>::fresh().await;
    let waits = (1..=2_500).map(|number| line_row(number, number as i64, "a", None)).collect();
    let audit_entries = vec![audit_row(2_501, 0, AuditAction::Pause, "t")];
    let batch = HistoryBatch { waits, audit_entries, ..db.batch(0, 2_501) };
    db.writer.store(&batch).await.expect("stored");
    let left = "SELECT count(*), min(change), (SELECT count(*) FROM dtask_audit) FROM dtask_waits";
    for (now, has_more, expected) in
        [(1, false, [2_500, 1, 1]), (2_401, true, [500, 2_001, 1]), (2_401, false, [100, 2_401, 1])]
    {
        assert_eq!(db.writer.sweep(at(90 * DAY + now)).await.expect("swept"), has_more);
        assert_eq!(db.backend.numbers(left).await, expected);
    }
    // The rows about leaders stay, because they show which times were recorded and on time.
    db.backend.execute("UPDATE dtask_waits SET line = '#overdue' WHERE change = 2430").await;
    db.backend.execute("UPDATE dtask_waits SET line = '' WHERE change IN (2410, 2420)").await;
    db.writer.sweep(at(100 * DAY)).await.expect("swept");
    assert_eq!(db.backend.numbers(left).await, [3, 2_410, 1]);
}

pub(crate) async fn rejected_wait_row_is_a_gap_but_a_rejected_task_is_not<B: Backend>() {
    let mut db = Database::<B>::fresh().await;
    db.backend.execute(B::REJECT_BAD[0]).await;
    db.backend.execute("CREATE UNIQUE INDEX one_row_of_each_line ON dtask_waits (line)").await;
    let mut batch = HistoryBatch { tasks: vec![one_shot(1)], ..db.batch(0, 4) };
    batch.tasks[0].view.name = "bad".into();
    batch.waits =
        vec![line_row(2, 1, "a", None), line_row(3, 2, "a", None), line_row(4, 3, "b", None)];
    db.writer.store(&batch).await.expect("stored");
    let gap = Some(HistoryGap { from: 5, to: 9, dropped: DroppedRows::default() });
    db.writer.store(&HistoryBatch { gap, ..db.batch(4, 9) }).await.expect("stored");
    assert_eq!(db.backend.numbers("SELECT count(*) FROM dtask_waits").await, [2]);
    assert_eq!(db.reader().gaps(9).await, Ok(vec![5..=9, 3..=3]));
    assert_eq!(db.reader().gaps(1).await.expect("readable").len(), 1);
}

pub(crate) async fn database_of_an_earlier_release_is_unavailable_until_it_is_migrated<
    B: Backend,
>() {
    let mut db = Database::<B>::fresh().await;
    let pause = audit_row(2, 1, AuditAction::Pause, "t");
    let (tasks, attempts) = (vec![one_shot(1)], vec![attempt_of(1, 1)]);
    let batch =
        HistoryBatch { tasks, attempts, audit_entries: vec![pause.clone()], ..db.batch(0, 2) };
    db.writer.store(&batch).await.expect("stored");
    db.writer.close().await;
    for statement in [
        "DROP TABLE dtask_waits",
        "DROP TABLE dtask_audit_expiry",
        "DROP INDEX dtask_audit_by_act",
        "ALTER TABLE execution_logs DROP COLUMN ready_at",
        "ALTER TABLE execution_logs DROP COLUMN details",
        "ALTER TABLE dtask_audit DROP COLUMN before",
        "ALTER TABLE dtask_audit DROP COLUMN after",
        format!(
            "DELETE FROM {} WHERE description IN ('waits', 'attempt details', 'audit expiry')",
            B::MIGRATIONS_TABLE
        )
        .leak(),
    ] {
        db.backend.execute(statement).await;
    }
    let (reader, all) = (db.reader(), window(0, 9, 9));
    let refusals = [
        reader.waits("a", all).await.map(drop),
        reader.task("task-000001").await.map(drop),
        reader.execution(Token(1)).await.map(drop),
    ];
    for refusal in refusals {
        let error = refusal.expect_err("it lacks migrations").to_string();
        assert!(error.contains("has not created or migrated its tables"), "{error}");
    }
    // A restore reads this before it migrates.
    assert_eq!(reader.claim().await, Ok(Some((CLUSTER, db.cursor.epoch))));

    db.writer.open(CLUSTER).await.expect("migrates");
    let batch = HistoryBatch { waits: vec![line_row(3, 1, "a", None)], ..db.batch(2, 3) };
    db.writer.store(&batch).await.expect("stored");
    assert_eq!(reader.waits("a", all).await, Ok(batch.waits));
    assert_eq!(reader.audited_since().await, Ok(None));
    let pauses = reader.audit_around("t", &[AuditAction::Pause], all).await;
    assert_eq!(pauses, Ok(vec![pause]));
    let page = reader.audit(AuditQuery { limit: 9, ..AuditQuery::default() }).await;
    assert_eq!(page.expect("readable").len(), 1);
    let first = attempt_of(1, 1);
    assert_eq!(reader.execution(Token(1)).await, Ok(Some(first.clone())));
    assert_eq!(reader.latest_execution("task-000001", None).await, Ok(Some(first.clone())));
    let list = reader.executions(ExecutionQuery { limit: 9, ..ExecutionQuery::default() });
    assert_eq!(list.await, Ok(vec![first.clone()]));
    let of_run = reader.run_attempts("task-000001", 1, RunNumber(1), None, 9);
    assert_eq!(of_run.await, Ok(vec![first]));
}
