//! Tests of the lists of upcoming schedules and delayed tasks.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use super::{StateFixture, create, recurring};
use crate::spec::Overlap;
use crate::state::{Command, Create, DuePosition, Start, State};
use crate::time::Timestamp;

/// The ids of the delayed tasks after a position, and whether the scan stopped early.
fn waiting(state: &State, after: Option<DuePosition>, max: usize) -> (Vec<String>, bool) {
    let (mut ids, mut capped) = (Vec::new(), false);
    for found in state.next_waiting(after, max) {
        match found {
            Some((_, task)) => ids.push(state.task_view(task).expect("task exists").id.into()),
            None => capped = true,
        }
    }
    (ids, capped)
}

#[test]
fn delayed_tasks_are_listed_by_due_time_from_any_position() {
    let mut rig = StateFixture::new();
    // Every 5 tasks share a due time, so the serial breaks ties.
    let due = |number: i64| Timestamp::from_seconds(2_000 + number * 7 % 100 / 5);
    let ids: Vec<String> = (0..100).map(|number| format!("t{number}")).collect();
    for (number, id) in (0..).zip(&ids) {
        rig.one(Command::Create(Create { start: Start::At(due(number)), ..create(id) }));
    }
    let mut expected: Vec<i64> = (0..100).collect();
    expected.sort_by_key(|number| (due(*number), *number));
    let expected: Vec<String> = expected.iter().map(|number| format!("t{number}")).collect();
    assert_eq!(waiting(&rig.state, None, 1_000), (expected.clone(), false));
    let positions: Vec<DuePosition> =
        rig.state.next_waiting(None, 1_000).flatten().map(|(moment, _)| moment).collect();
    for place in [0, 1, 37, 99] {
        let behind = waiting(&rig.state, Some(positions[place]), 1_000);
        assert_eq!(behind, (expected[place + 1..].to_vec(), false), "behind {place}");
    }
    let (some, capped) = waiting(&rig.state, None, 20);
    assert!(capped && expected.starts_with(&some), "{some:?}");
}

#[test]
fn schedules_are_listed_by_next_fire_time() {
    let mut rig = StateFixture::new();
    for (id, at) in [("late", 3_000), ("soon", 1_500), ("never", 0), ("next", 2_000)] {
        let next = (at > 0).then(|| Timestamp::from_seconds(at));
        let start = recurring(Overlap::Skip, next);
        rig.one(Command::Create(Create { start, ..create(id) }));
    }
    let view = |task| String::from(rig.state.task_view(task).expect("task exists").id);
    let ids = |after| -> Vec<String> {
        rig.state.next_schedules(after).map(|(_, task)| view(task)).collect()
    };
    assert_eq!(ids(None), ["soon", "next", "late"]);
    let first = rig.state.next_schedules(None).next().expect("one is due first").0;
    assert_eq!(ids(Some(first)), ["next", "late"]);
    assert_eq!(waiting(&rig.state, None, 10), (Vec::new(), false), "a schedule is no waiting run");
}
