//! L20: a leader whose database is idle sends each change within the configured delay, and at once
//! if it is not busy or a reader has asked for it. Times are those of the node's own clock.

use std::collections::VecDeque;
use std::time::Duration;

use dtask_core::consensus::EnvelopeBody;
use dtask_core::effect::Effect;
use dtask_core::node::{Input, Node};
use dtask_core::time::Instant;

use crate::check::{Verdict, Violation, hold};

/// How long due changes may wait for more changes.
const SLACK: Duration = Duration::from_millis(100);

/// Follows one connection of a node to the history database.
#[derive(Clone, Debug, Default)]
pub struct DelayChecker {
    /// The last change of each unacknowledged batch.
    in_flight: VecDeque<u64>,
    /// The last change that was sent, once an acknowledgment has shown that the database works.
    sent: Option<u64>,
    /// The newest change at the end of each turn that applied some, until it is sent.
    unsent: VecDeque<(u64, Instant)>,
    wanted: Option<u64>,
    /// The first turn in which the database was idle although a change was due.
    due_since: Option<Instant>,
}

impl DelayChecker {
    pub fn on_input(&mut self, node: &Node, input: &Input) {
        match input {
            Input::HistoryStored { through, .. } if self.in_flight.front() == Some(through) => {
                self.sent = self.in_flight.back().copied();
                self.in_flight.pop_front();
            }
            Input::HistoryStored { .. }
            | Input::HistoryReady { .. }
            | Input::HistoryFailed { .. } => {
                *self = Self::default();
            }
            Input::HistoryWanted { change } => self.on_wanted(*change),
            Input::Peer(envelope) => {
                if let EnvelopeBody::HistoryWanted { change } = envelope.body
                    && let view = node.cluster_view()
                    && view.node == envelope.to
                    && view.nodes.iter().any(|member| member.id == envelope.from.0)
                {
                    self.on_wanted(change);
                }
            }
            _ => {}
        }
    }

    fn on_wanted(&mut self, change: u64) {
        if self.sent.is_some_and(|sent| change > sent) {
            self.wanted.get_or_insert(change);
        }
    }

    /// Checks a turn after which `newest` is the node's newest change. Returns whether a change is
    /// being held back.
    pub fn l20_due_changes_are_sent(
        &mut self,
        now: Instant,
        newest: u64,
        delay: Duration,
        effects: &[Effect],
    ) -> Result<bool, Violation> {
        for effect in effects {
            match effect {
                Effect::OpenHistory { .. } | Effect::CloseHistory => *self = Self::default(),
                Effect::StoreHistory(batch) => {
                    self.in_flight.push_back(batch.through);
                    (self.sent, self.due_since) = (self.sent.and(Some(batch.through)), None);
                    self.wanted.take_if(|wanted| *wanted <= batch.through);
                }
                _ => {}
            }
        }
        let Some(sent) = self.sent else { return Ok(false) };
        if self.unsent.back().is_none_or(|(last, _)| *last < newest) {
            self.unsent.push_back((newest, now));
        }
        while self.unsent.pop_front_if(|(change, _)| *change <= sent).is_some() {}
        let Some(&(_, applied)) = self.unsent.front().filter(|_| self.in_flight.is_empty()) else {
            return Ok(false);
        };
        if self.wanted.is_some() || now.since(applied) >= delay {
            self.check_due(now, sent)?;
        } else {
            self.due_since = None;
        }
        Ok(now.since(applied) > 2 * SLACK && self.due_since.is_none())
    }

    fn check_due(&mut self, now: Instant, sent: u64) -> Verdict {
        let waited = now.since(*self.due_since.get_or_insert(now));
        hold!(
            "L20",
            waited <= SLACK,
            "the changes after {sent} have been due for {waited:?}; a reader wants {:?}",
            self.wanted
        );
        Ok(())
    }
}
