//! Finds the problems that an operator must know about. A *trouble* is a problem with tasks, such
//! as a failing schedule or a run that no worker can take. A *fault* is a problem with a node or
//! with the history database.
//!
//! # The report
//!
//! `Leader::troubles` answers `Request::Troubles` (`dtask troubles`). It computes the list for each
//! request and stores nothing. It runs on the event loop, so its scans have limits, and the reply
//! is marked `capped` if it may be incomplete.
//!
//! - `report` assembles the list, and finds failures, missed or skipped fire times, and old pauses.
//! - `waiting` finds the ready runs that have waited too long.
//! - `durable` and `calendars` find the troubles of those features.
//! - `group` merges the tasks that share a trouble into one entry.
//!
//! # Notifications
//!
//! Two monitors decide when a problem has begun or ended. `Node::check_health` feeds each of them
//! while the settings have a URL for its notifications, and `Leader::plan` drafts their commands.
//!
//! - `FaultMonitor` proposes `Command::Fault`.
//! - `TroubleMonitor` proposes `Command::Trouble`, for a queue and type whose tasks fail, lack a
//!   worker or are late. The other troubles appear only in the report.
//!
//! The monitors keep these invariants (P17.11, P17.16):
//!
//! - The replicated state lists the notified problems, and `state::notifications` notifies only if
//!   a command changes that list. A new leader therefore never repeats a notification.
//! - A monitor proposes a change only after it has observed the change without interruption for
//!   `node_fault_after` or `trouble_after`. Its timers are volatile, so a new leader starts them
//!   again.
//! - A problem that the leader cannot observe stays as it is. Otherwise a restarted node, which has
//!   seen no failures yet, would report that a bad deploy is over.
//!
//! # Example
//!
//! Node 3 becomes unreachable, and `node_fault_after` has its default of 60 s:
//!
//! ```text
//!   0 s  Node 1 leads, observes the fault and starts a timer.
//!  40 s  Node 2 becomes the leader, observes the fault and starts its own timer.
//! 100 s  Node 2 proposes the fault. Applying it lists the fault and creates a notification.
//! 200 s  Node 1 leads again. The state already lists the fault, so it proposes nothing.
//! 300 s  Node 3 is reachable again.
//! 360 s  Node 1 proposes the end of the fault, which creates the second notification.
//! ```
//!
//! The types of the reply are in `api`, with the counts of failed one-off tasks (`RecentFailures`).

mod calendars;
mod durable;
mod faults;
mod group;
mod notices;
mod report;
#[cfg(test)]
mod tests;
mod waiting;

pub(super) use self::faults::FaultMonitor;
pub(super) use self::notices::TroubleMonitor;
