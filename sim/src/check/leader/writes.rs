//! L15: a leader replies to every write that it has received, at the latest when it steps down,
//! whether or not the client is still waiting. S27: a queued task in the reply has a wait reason.

use std::collections::BTreeMap;
use std::time::Duration;

use dtask_core::api::{Mutation, Reply, Request};
use dtask_core::effect::Effect;
use dtask_core::id::Ticket;
use dtask_core::node::Input;
use dtask_core::state::view::TaskStatus;
use dtask_core::time::Instant;

use crate::check::{Verdict, hold};

/// How long a write can wait while nothing is in flight. It may need a ReadIndex round.
const IDLE_MAX: Duration = Duration::from_secs(8);
/// A longer time between two turns counts only this much, because the process was paused.
const TURN_MAX: Duration = Duration::from_millis(100);

/// The writes that an active leader has received and not answered.
#[derive(Debug, Default)]
pub(super) struct Writes {
    /// The value of `idle` when each arrived, and whether its reply shows the task as it is then.
    pending: BTreeMap<Ticket, (Duration, bool)>,
    /// The total time for which the leader has planned with nothing in flight.
    idle: Duration,
    last_turn: Instant,
}

impl Writes {
    pub(super) fn on_input(&mut self, input: &Input) {
        let Input::Request { ticket, request, .. } = input else { return };
        let shows_task = match request {
            Request::Submit(_) | Request::Resubmit(_) => false,
            Request::Mutate(mutation) => !matches!(mutation, Mutation::Delete { .. }),
            _ => return,
        };
        self.pending.insert(*ticket, (self.idle, shows_task));
    }

    /// Checks a turn of the active leader.
    pub(super) fn check_turn(
        &mut self,
        now: Instant,
        effects: &[Effect],
        is_idle: bool,
    ) -> Verdict {
        self.take_replies(effects)?;
        let passed = now.since(std::mem::replace(&mut self.last_turn, now));
        self.idle += if is_idle { passed.min(TURN_MAX) } else { Duration::ZERO };
        let forgotten = self.pending.iter().find(|(_, (since, _))| self.idle > *since + IDLE_MAX);
        hold!("L15", forgotten.is_none(), "an idle leader does not reply to {forgotten:?}");
        Ok(())
    }

    /// Checks a turn at whose end the node is not an active leader.
    pub(super) fn check_step_down(&mut self, effects: &[Effect]) -> Verdict {
        self.take_replies(effects)?;
        let left = std::mem::take(&mut self.pending);
        let halts = || effects.iter().any(|effect| matches!(effect, Effect::Halt { .. }));
        hold!("L15", left.is_empty() || halts(), "a leader steps down and drops {left:?}");
        Ok(())
    }

    fn take_replies(&mut self, effects: &[Effect]) -> Verdict {
        for effect in effects {
            if let Effect::Reply { ticket, reply } = effect
                && let Some((_, true)) = self.pending.remove(ticket)
                && let Reply::Task(view) = reply
            {
                let has_reason = view.status != TaskStatus::Ready || view.wait.is_some();
                hold!("S27", has_reason, "the reply to a change of {} has no wait reason", view.id);
            }
        }
        Ok(())
    }
}
