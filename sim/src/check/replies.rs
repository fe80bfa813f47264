//! Checks a node's replies as they leave: S4 for a submit, S17 for a cancel and S27 for a task
//! view.

use dtask_core::state::view::{TaskStatus, TaskView};

use super::chain::CommittedLog;
use super::durable::DiskModel;
use super::effects::HandlerTracker;
use super::{Verdict, hold};

/// S4: an acknowledged task is on the disks of a quorum. `who` is the index of the replying node,
/// and `images` has the durable contents of each node's disk.
pub fn s4_an_acknowledged_task_is_durable(
    chain: &CommittedLog,
    images: &[&DiskModel],
    who: usize,
    id: &str,
    serial: u64,
) -> Verdict {
    let Some(index) = chain.created_at(serial) else { return Ok(()) };
    let Some(term) = chain.term(index) else { return Ok(()) };
    hold!(
        "S4",
        chain.members().is_held(images, index, term),
        "node {} acknowledges {id} (entry {index}), which no majority's disks hold",
        who + 1
    );
    Ok(())
}

/// S17: a task that is reported as cancelled has no open attempt and starts no other.
pub fn s17_cancelled_task_is_idle(
    chain: &CommittedLog,
    outside: &mut HandlerTracker,
    id: &str,
    view: &TaskView,
) -> Verdict {
    let open = chain.ledger().record(view.serial).is_some_and(|it| it.open.is_some());
    hold!("S17", !open, "{id} is answered cancelled while an attempt is open");
    if view.recurrence.is_none() {
        outside.cancel_acknowledged(view.serial);
    }
    Ok(())
}

/// S27: an unfinished task that is not running has a wait reason. Only the leader knows the
/// workers, so a follower cannot tell why a ready task waits.
pub fn s27_a_waiting_task_has_a_reason(id: &str, view: &TaskView, leads: bool) -> Verdict {
    let waits = match view.status {
        TaskStatus::Waiting => true,
        TaskStatus::Ready => leads,
        _ => false,
    };
    hold!(
        "S27",
        !waits || view.wait.is_some(),
        "{id} is {:?} without a reason to wait",
        view.status
    );
    Ok(())
}
