//! What history forgets.

use dtask_core::spec::{Conditions, Event, Needs, OnFailure};

use super::*;

pub(crate) async fn what_has_outlived_its_retain_is_forgotten_and_nothing_else<B: Backend>() {
    let mut db = Database::<B>::fresh().await;
    let mut batch = db.lives(1, 2_500);
    for row in batch.tasks.iter_mut().skip(1) {
        let conditions = Conditions {
            retain_ms: Some(match row.number {
                2 => 86_400_000,
                number => 3_600_000 + number % 100,
            }),
            needs: Needs { require: vec!["a=b".into()], more_slots: 3, ..Needs::default() },
            notify: vec![(Event::Late, "http://x".into())],
            on_failure: OnFailure::Only,
            ..Conditions::default()
        };
        std::sync::Arc::make_mut(&mut row.view.profile).conditions = conditions.boxed();
    }
    // The third goes on, and its second run is its latest.
    let third = &mut batch.tasks[2].view;
    (third.finished_at, third.runs_count) = (None, 2);
    for run in [1, 2] {
        let view = RunView {
            run: RunNumber(run),
            finished_at: Some(at(4)),
            ..third.last_run.clone().expect("it has run")
        };
        batch.runs.push(RunRow {
            payload: dtask_core::state::OwnPayload::Unrecorded,
            number: 3,
            task_id: third.id.clone(),
            incarnation: 3,
            queue: "default".into(),
            view,
        });
    }
    db.writer.store(&batch).await.expect("stored");
    let counts = "SELECT (SELECT count(*) FROM tasks), (SELECT count(*) FROM runs), (SELECT count(*) FROM execution_logs)";
    // A hundred different ones take three slices, also when nothing is due.
    for more in [true, true, false] {
        assert_eq!(db.writer.sweep(at(3_600)).await.expect("swept"), more);
    }
    assert_eq!(db.backend.numbers(counts).await, [2_500, 2, 2_500]);
    assert!(db.writer.sweep(at(7_200)).await.expect("swept"), "it takes several slices");
    while db.writer.sweep(at(7_200)).await.expect("swept") {}
    assert_eq!(db.backend.numbers(counts).await, [3, 1, 2]);
    assert_eq!(db.reader().task("task-000002").await, Ok(Some(batch.tasks[1].view.clone())));
}
