//! What `apply` does with a state that no command can produce.

extern crate std;

use alloc::vec::Vec;
use core::cell::RefCell;
use core::panic::Location;

use super::{StateFixture, close, profile};
use crate::id::{RecordRef, Token};
use crate::invariant::{self, Handler};
use crate::spec::AttemptOutcome;
use crate::state::rows::record::Phase;
use crate::state::rows::tags::kind;
use crate::state::snapshot::{SnapshotError, SnapshotLoader};
use crate::state::view::TaskStatus;
use crate::state::{Applied, Command};

std::thread_local! {
    /// The file and the assumption of each report, if this thread collects them.
    static REPORTS: RefCell<Option<Vec<(&'static str, &'static str)>>> = const { RefCell::new(None) };
}

/// The handler belongs to the process, so it must still fail every other test.
const COLLECT: Handler = |place: &'static Location<'static>, assumed| {
    REPORTS.with_borrow_mut(|reports| match reports {
        Some(reports) => reports.push((place.file(), assumed)),
        None => panic!("broken invariant at {place}: the code assumed that {assumed}"),
    });
};

/// Frees the record of a running attempt, and then closes the attempt as a success.
fn close_attempt_without_record() -> (StateFixture, RecordRef, Token, Applied) {
    let mut rig = StateFixture::new();
    let task = rig.submit("a");
    let token = rig.start(task, 1);
    rig.state.edit(task.slot).set_phase(Phase::Done(TaskStatus::Cancelled));
    rig.state.edit(task.slot).remove();
    let command = Command::Close(close(token, AttemptOutcome::Succeeded));
    let answer = rig.run_unchecked(&profile(3), command);
    (rig, task, token, answer)
}

#[test]
#[should_panic(expected = "the code assumed that the slot holds a record")]
fn broken_invariant_panics_by_default() {
    close_attempt_without_record();
}

#[test]
fn broken_invariant_is_reported_to_the_handler_and_apply_continues() {
    REPORTS.set(Some(Vec::new()));
    invariant::set_handler(&COLLECT);
    let (mut rig, task, token, answer) = close_attempt_without_record();
    let reports = REPORTS.take().expect("this thread collects");
    let has = |(file, assumed): &(&str, &str)| {
        file.ends_with("attempt.rs") && *assumed == "the slot holds a record"
    };
    assert!(reports.iter().any(has), "{reports:?}");
    assert!(
        matches!(answer, Applied::Closed { target, token: closed, retried: false } if closed == token && target != task),
        "{answer:?}"
    );
    // A refusal is not reported: the handler would now panic.
    let cancel = Command::Cancel { target: task, key: None };
    assert!(matches!(rig.run_unchecked(&profile(3), cancel), Applied::Refused(_)));
}

#[test]
fn snapshot_that_lists_a_worker_twice_is_refused() {
    let mut rig = StateFixture::new();
    rig.state.begin_snapshot();
    let stream = rig.state.step_snapshot(1 << 20).expect("it is small").data;
    let (mut rest, mut loader) = (&stream[..], SnapshotLoader::new());
    loop {
        let len = u32::from_le_bytes(rest[1..5].try_into().expect("an item's length"));
        let item = rest.split_off(..5 + len as usize).expect("a whole item");
        loader.push(item).expect("the first copy is valid");
        if item[0] == kind::INSTANCE {
            let twice = SnapshotError::Inconsistent("a worker is listed twice");
            return assert_eq!(loader.push(item).err(), Some(twice));
        }
    }
}
