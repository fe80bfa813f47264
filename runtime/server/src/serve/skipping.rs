//! A manual wall clock for a single node, for users' tests of their tasks.
//!
//! When it is advanced, it steps from one due time to the next and waits at each until nothing is
//! running, so no fire time is missed. The monotonic clock stays real, so leases and run timeouts
//! are unaffected.

use dtask_core::effect::Effect;
use dtask_core::machine::{Deadline, Machine, Outbox, When};
use dtask_core::node::{Input, Node};
use dtask_core::time::{Now, Timestamp};
use tokio::sync::{mpsc, oneshot, watch};

use crate::host::inbox::{Gone, NodeHandle};

/// Reads and advances a node's manual wall clock.
#[derive(Clone, Debug)]
pub struct Calendar {
    node: NodeHandle,
    wall: watch::Receiver<Timestamp>,
    /// Holds one target time. Further callers wait.
    goals: mpsc::Sender<Goal>,
}

/// The node's side of a [`Calendar`].
pub(super) struct Hands {
    wall: watch::Sender<Timestamp>,
    goals: mpsc::Receiver<Goal>,
}

#[derive(Debug)]
struct Goal {
    moment: Timestamp,
    reached: oneshot::Sender<()>,
}

impl Calendar {
    pub(super) fn new(start: Timestamp, node: NodeHandle) -> (Self, Hands) {
        let (shows, wall) = watch::channel(start);
        let (goals, wanted) = mpsc::channel(1);
        (Self { node, wall, goals }, Hands { wall: shows, goals: wanted })
    }

    pub fn now(&self) -> Timestamp {
        *self.wall.borrow()
    }

    /// Advances the clock, and returns once everything that is due by `time` and has a worker has
    /// run. The clock never goes back.
    ///
    /// # Errors
    ///
    /// The node has stopped.
    pub async fn go_to(&self, moment: Timestamp) -> Result<(), Gone> {
        let (reached, there) = oneshot::channel();
        self.goals.send(Goal { moment: moment.in_calendar(), reached }).await.map_err(|_| Gone)?;
        self.node.tell(Input::Wake).await?;
        there.await.map_err(|_| Gone)
    }
}

/// Wraps a node, and replaces its wall time with that of a [`Calendar`].
pub(super) struct Skipping {
    node: Node,
    hands: Hands,
    goal: Option<Goal>,
    /// The time that the node last saw.
    shown: Now,
}

impl Skipping {
    pub(super) fn new(node: Node, hands: Hands) -> Self {
        Self { node, hands, goal: None, shown: Now::default() }
    }

    fn move_on(&mut self) {
        let wall = self.shown.wall;
        let Some(next) = self.node.rests_until().filter(|next| *next > wall) else { return };
        let Some(goal) = self.goal.take().or_else(|| self.hands.goals.try_recv().ok()) else {
            return;
        };
        if goal.moment <= wall {
            let _has_left = goal.reached.send(());
        } else if !goal.reached.is_closed() {
            self.hands.wall.send_replace(next.min(goal.moment));
            self.goal = Some(goal);
        }
    }
}

impl Machine for Skipping {
    type Input = Input;
    type Effect = Effect;

    fn step(&mut self, now: Now, input: Input, out: &mut Outbox<Effect>) {
        self.shown = Now { wall: *self.hands.wall.borrow(), ..now };
        let ends_turn = matches!(input, Input::Flush);
        self.node.step(self.shown, input, out);
        if ends_turn {
            self.move_on();
        }
    }

    /// Always a monotonic deadline, because the host's wall clock differs from the node's.
    fn next_deadline(&self) -> Option<Deadline> {
        if *self.hands.wall.borrow() != self.shown.wall {
            return Some(Deadline { at: When::Mono(self.shown.mono), why: "time has skipped" });
        }
        let wish = self.node.next_deadline()?;
        Some(Deadline { at: When::Mono(self.shown.mono + wish.sleep_from(self.shown)), ..wish })
    }

    fn wake() -> Input {
        Input::Wake
    }

    fn flush() -> Input {
        Input::Flush
    }
}
