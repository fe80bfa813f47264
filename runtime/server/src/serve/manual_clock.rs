//! A manual wall clock for a single node, for users' tests of their tasks.
//!
//! It advances from one due time to the next and waits at each until nothing is running, so no fire
//! time is missed. The monotonic clock stays real, so leases and run timeouts are unaffected.

use dtask_core::effect::Effect;
use dtask_core::machine::{Deadline, Machine, Outbox, WakeTime};
use dtask_core::node::{Input, Node};
use dtask_core::time::{Now, Timestamp};
use tokio::sync::{mpsc, oneshot, watch};

use crate::host::inbox::{NodeHandle, NodeStopped};

/// Reads and advances a node's manual wall clock.
#[derive(Clone, Debug)]
pub struct ManualClock {
    node: NodeHandle,
    wall: watch::Receiver<Timestamp>,
    /// Holds one target time. Further callers wait.
    goals: mpsc::Sender<ClockTarget>,
}

/// The node's side of a [`ManualClock`].
pub(super) struct ClockControl {
    wall: watch::Sender<Timestamp>,
    goals: mpsc::Receiver<ClockTarget>,
}

#[derive(Debug)]
struct ClockTarget {
    time: Timestamp,
    reached: oneshot::Sender<()>,
}

impl ManualClock {
    pub(super) fn new(start: Timestamp, node: NodeHandle) -> (Self, ClockControl) {
        let (shows, wall) = watch::channel(start);
        let (goals, wanted) = mpsc::channel(1);
        (Self { node, wall, goals }, ClockControl { wall: shows, goals: wanted })
    }

    pub fn now(&self) -> Timestamp {
        *self.wall.borrow()
    }

    /// Advances the clock, and returns once everything that is due by `time` and has a worker has
    /// run. The clock never goes back.
    pub async fn advance_to(&self, time: Timestamp) -> Result<(), NodeStopped> {
        let (reached, there) = oneshot::channel();
        self.goals
            .send(ClockTarget { time: time.clamped(), reached })
            .await
            .map_err(|_| NodeStopped)?;
        self.node.send(Input::Wake).await?;
        there.await.map_err(|_| NodeStopped)
    }
}

/// Wraps a node, and replaces its wall time with that of a [`ManualClock`].
pub(super) struct ManualClockNode {
    node: Node,
    control: ClockControl,
    goal: Option<ClockTarget>,
    /// The time that the node last saw.
    last_now: Now,
    /// The node has applied the log with which it started.
    has_caught_up: bool,
}

impl ManualClockNode {
    pub(super) fn new(node: Node, control: ClockControl) -> Self {
        Self { node, control, goal: None, last_now: Now::default(), has_caught_up: false }
    }

    fn advance(&mut self) {
        let wall = self.last_now.wall;
        let Some(next) = self.node.idle_until().filter(|next| *next > wall) else { return };
        let Some(goal) = self.goal.take().or_else(|| self.control.goals.try_recv().ok()) else {
            return;
        };
        if goal.time <= wall {
            let _has_left = goal.reached.send(());
        } else if !goal.reached.is_closed() {
            self.control.wall.send_replace(next.min(goal.time));
            self.goal = Some(goal);
        }
    }
}

impl Machine for ManualClockNode {
    type Input = Input;
    type Effect = Effect;

    fn step(&mut self, now: Now, input: Input, out: &mut Outbox<Effect>) {
        // After a restart, the log can be ahead of the clock's start, and time never goes back.
        let logged = self.node.state().at();
        if !self.has_caught_up && logged > *self.control.wall.borrow() {
            self.control.wall.send_replace(logged);
        }
        self.has_caught_up |= self.node.is_leading();
        self.last_now = Now { wall: *self.control.wall.borrow(), ..now };
        let ends_turn = matches!(input, Input::Flush);
        self.node.step(self.last_now, input, out);
        if ends_turn {
            self.advance();
        }
    }

    /// Always a monotonic deadline, because the host's wall clock differs from the node's.
    fn next_deadline(&self) -> Option<Deadline> {
        if *self.control.wall.borrow() != self.last_now.wall {
            return Some(Deadline {
                at: WakeTime::Mono(self.last_now.mono),
                why: "time has skipped",
            });
        }
        let deadline = self.node.next_deadline()?;
        Some(Deadline {
            at: WakeTime::Mono(self.last_now.mono + deadline.sleep_from(self.last_now)),
            ..deadline
        })
    }

    fn wake() -> Input {
        Input::Wake
    }

    fn flush() -> Input {
        Input::Flush
    }
}
