//! Contract cases for the table `dtask_journal`.

use dtask_core::spec::Conditions;
use dtask_core::spec::durable::{EntryKind, Fingerprint, Identity};
use dtask_core::state::outbox::JournalRow;
use dtask_core::state::{AuditAction, JournalAction, JournalChange, Retention};
use dtask_history::read::{JOURNAL_PAGE_BYTES, JournalQuery};
use dtask_history::{Cleanup, DefaultSweep};

use super::*;

/// A step of a run of the task that [`one_shot`] makes from `task`.
fn step(number: u64, task: u64, run: u32) -> JournalRow {
    let change = JournalChange {
        error_class: Box::default(),
        identity: Identity {
            fingerprint: Fingerprint::from_bits(u64::MAX),
            child_number: number % 2,
        },
        payload_hash: number.is_multiple_of(2).then_some(u64::MAX >> 1),
        at: at(1),
        task_id: format!("task-{task:06}").into(),
        incarnation: task,
        run: RunNumber(run),
        token: Some(Token(7)),
        name: format!("größe#{number}").into(),
        kind: Some(EntryKind::Step),
        action: JournalAction::Succeeded,
        due: None,
        value: b"\0\xff"[..].into(),
    };
    JournalRow { number, change }
}

fn query(task: u64, run: u32) -> JournalQuery {
    let JournalChange { task_id, incarnation, run, .. } = step(0, task, run).change;
    JournalQuery { task_id, incarnation, run, after: 0, limit: 10_000, with_values: true }
}

async fn numbers(reader: &impl HistoryRead, query: JournalQuery) -> Vec<u64> {
    reader.journal(query).await.expect("readable").iter().map(|row| row.number).collect()
}

fn run_row(task: &TaskRow, run: u32, finished_at: Option<Timestamp>) -> RunRow {
    let last = task.view.last_run.clone().expect("it has run");
    RunRow {
        payload: OwnPayload::Unrecorded,
        number: task.number,
        task_id: task.view.id.clone(),
        incarnation: task.view.serial,
        queue: Box::default(),
        kind: Box::default(),
        view: RunView { run: RunNumber(run), finished_at, ..last },
    }
}

pub(crate) async fn journal_rows_round_trip_in_pages_of_one_run<B: Backend>() {
    let mut db = Database::<B>::fresh().await;
    let mut own = Vec::from_iter((1..=8).map(|number| step(number, 1, 1)));
    for (place, (row, action)) in own.iter_mut().zip(JournalAction::ALL).enumerate() {
        (row.change.action, row.change.kind) = (action, EntryKind::ALL.get(place).copied());
    }
    (own[0].change.due, own[0].change.token) = (Some(at(9)), None);
    own[0].change.value.clear();
    own[2].change.error_class = "shop.Declined".into();
    own[3].change.value = vec![1; JOURNAL_PAGE_BYTES].into();
    let mut others = vec![step(9, 1, 2), step(10, 2, 1), step(11, 1, 1)];
    others[2].change.incarnation = 5;
    let batch = HistoryBatch { journal: [own.clone(), others].concat(), ..db.batch(0, 11) };
    db.writer.store(&batch).await.expect("stored");
    db.writer.store(&HistoryBatch { after: 11, ..batch }).await.expect("repeats are ignored");

    let (reader, all) = (db.reader(), query(1, 1));
    assert!(reader.journal(all.clone()).await.is_ok_and(|page| page == own[..4]), "by bytes");
    let rest = JournalQuery { after: 4, ..all.clone() };
    assert_eq!(reader.journal(rest.clone()).await, Ok(own[4..].to_vec()));
    assert_eq!(numbers(&reader, JournalQuery { limit: 2, ..rest }).await, [5, 6]);
    own.iter_mut().for_each(|row| row.change.value.clear());
    assert_eq!(reader.journal(JournalQuery { with_values: false, ..all }).await, Ok(own));
}

pub(crate) async fn journal_has_a_gap_only_if_changes_were_lost_during_its_run<B: Backend>() {
    let mut db = Database::<B>::fresh().await;
    db.backend.execute("CREATE UNIQUE INDEX one_of_each_name ON dtask_journal (name)").await;
    // Task 1 has finished. Task 2 has not, but its run 1 has.
    let mut batch = db.task_batch(1, 2);
    batch.tasks[1].view.finished_at = None;
    batch.runs = vec![run_row(&batch.tasks[1], 1, Some(at(1))), run_row(&batch.tasks[1], 2, None)];
    db.writer.store(&batch).await.expect("stored");
    let reader = db.reader();
    let has_gaps = async || {
        let (long_ago, later) = (Timestamp::default(), Timestamp::from_seconds(1 << 33));
        let mut found = Vec::new();
        for (task, run, at) in [(1, 1, long_ago), (2, 1, long_ago), (2, 2, long_ago), (3, 1, later)]
        {
            found.push(reader.journal_has_gap(query(task, run), at).await.expect("readable"));
        }
        found
    };
    assert_eq!(has_gaps().await, [false; 4]);

    let journal = vec![step(3, 2, 2), JournalRow { number: 4, ..step(3, 2, 2) }, step(5, 2, 2)];
    db.writer.store(&HistoryBatch { journal, ..db.batch(2, 5) }).await.expect("stored");
    assert_eq!(numbers(&reader, query(2, 2)).await, [3, 5], "the database rejects one row");
    assert_eq!(has_gaps().await, [false, false, true, false]);

    db.backend.execute("DELETE FROM dtask_rejected").await;
    let gap = Some(HistoryGap { from: 6, to: 9, dropped: DroppedRows::default() });
    db.writer.store(&HistoryBatch { gap, ..db.batch(5, 9) }).await.expect("stored");
    assert_eq!(has_gaps().await, [false, false, true, false]);
}

pub(crate) async fn retention_deletes_a_journal_with_its_run<B: Backend>() {
    for is_own in [true, false] {
        let mut db = Database::<B>::fresh().await;
        // Task 1 has expired. Task 2 has an expired run, one that still waits and a latest one. Task
        // 3 is recent, and task 4 has a run from before the default was set.
        let mut batch = db.task_batch(1, 4);
        for (row, end) in batch.tasks.iter_mut().zip([Some(20), None, Some(7_000), Some(20)]) {
            row.view.finished_at = end.map(at);
            let retain_ms = is_own.then_some(3_600_000);
            std::sync::Arc::make_mut(&mut row.view.profile).conditions =
                Conditions { retain_ms, ..Conditions::default() }.boxed();
        }
        batch.tasks[1].view.runs_count = 3;
        let runs =
            [(2, 1, Some(20)), (2, 2, None), (2, 3, Some(20)), (4, 1, Some(5)), (4, 2, Some(20))];
        batch.runs =
            runs.map(|(task, run, end)| run_row(&batch.tasks[task - 1], run, end.map(at))).into();
        let owners = [(1, 1), (2, 1), (2, 2), (2, 3), (3, 1), (4, 1), (4, 2)];
        // The first two runs have more rows than one slice deletes.
        let rows = owners.into_iter().chain(owners[..2].repeat(2_100));
        batch.journal =
            rows.zip(1..).map(|((task, run), number)| step(number, task, run)).collect();
        db.writer.store(&batch).await.expect("stored");

        let retention =
            Retention { retain_ms: 3_600_000, since: at(10), failed_ms: Some(3_600_000) };
        let mut pass = DefaultSweep { retention, after: String::new() };
        while db.writer.sweep_default(at(7_200), &mut pass).await.expect("swept") {}
        while db.writer.sweep(at(7_200)).await.expect("swept") {}
        let (reader, mut left) = (db.reader(), Vec::new());
        for (task, run) in owners {
            left.push(numbers(&reader, query(task, run)).await.len());
        }
        assert_eq!(left, [0, 0, 1, 1, 1, usize::from(!is_own), 0]);
    }
}

pub(crate) async fn erasing_deletes_the_journals_of_earlier_incarnations_too<B: Backend>() {
    let mut db = Database::<B>::fresh().await;
    let mut request = audit_row(5_000, 30, AuditAction::Erase, "task-000002");
    request.entry.detail = "2".into();
    let mut journal = Vec::from_iter((1..2_500).map(|number| step(number, 2, 1)));
    (journal[0].change.incarnation, journal[1].change.incarnation) = (1, 3);
    journal[2] = step(3, 1, 1);
    let tasks = vec![TaskRow { deleted: true, ..one_shot(2) }];
    let batch = HistoryBatch { tasks, journal, audit_entries: vec![request], ..db.batch(0, 5_000) };
    db.writer.store(&batch).await.expect("stored");
    while db.writer.clean(Cleanup::Erasures).await.expect("erased") {}
    let left = "SELECT count(*), min(change), max(change) FROM dtask_journal";
    assert_eq!(db.backend.numbers(left).await, [2, 2, 3]);
    assert_eq!(db.reader().erasures().await, Ok((0, 0)));
}
