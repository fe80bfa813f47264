//! The cautious rules of a leader's history writer (S68, P9.2, P9.6), and what a node reports about
//! history (L11). `check/history/delay.rs` checks that nothing is sent too late.

use std::collections::VecDeque;

use dtask_core::api::ClusterView;
use dtask_core::consensus::EnvelopeBody;
use dtask_core::effect::{Effect, Topic};
use dtask_core::node::{Input, Node};
use dtask_core::state::FaultKind;
use dtask_core::state::outbox::HistoryBatch;
use dtask_core::time::Instant;

use super::{NodeTurn, Timeline, millis};
use crate::check::{Verdict, hold};

#[derive(Debug, Default)]
pub(super) struct HistoryWriter {
    changes: Timeline<Instant>,
    /// The last stored change, and when it was stored or the database last recovered.
    stored: (u64, Instant),
    /// When the current leadership opened the database.
    led_since: Option<Instant>,
    /// The last change of each unacknowledged batch.
    in_flight: VecDeque<u64>,
    /// When the host last reported a cursor, and when it was last asked for something.
    heard_at: Instant,
    asked_at: Instant,
    failed_at: Option<Instant>,
    /// The database has failed, and has stored no batch since.
    pub(super) has_trouble: bool,
    had_trouble: bool,
    /// A cursor of this turn does not continue the log.
    has_misfit: bool,
    /// The epoch of the open database, until the log names it. It may wait for a majority (S149).
    unnamed: Option<u64>,
    wanted: u64,
    /// When a namespace last had half of its quota.
    crowded_at: Instant,
    pub(super) may_hold: bool,
}

impl HistoryWriter {
    pub(super) fn on_input(&mut self, node: &Node, now: Instant, input: &Input) {
        let (epoch, through) = match input {
            Input::HistoryWanted { change } => return self.wanted = self.wanted.max(*change),
            Input::Peer(envelope) if let EnvelopeBody::HistoryWanted { change } = envelope.body => {
                return self.wanted = self.wanted.max(change);
            }
            Input::HistoryFailed { .. } if node.is_leading() => {
                (self.has_trouble, self.failed_at) = (true, self.failed_at.or(Some(now)));
                return self.in_flight.clear();
            }
            Input::HistoryReady { epoch, through } if self.in_flight.is_empty() => (epoch, through),
            Input::HistoryStored { epoch, through } => {
                let Some(sent) = self.in_flight.pop_front_if(|sent| *sent <= *through) else {
                    return;
                };
                (self.has_trouble, self.heard_at) = (false, now);
                if sent == *through {
                    return;
                }
                self.in_flight.clear();
                (epoch, through)
            }
            _ => return,
        };
        (self.heard_at, self.failed_at) = (now, None);
        let state = node.state();
        self.unnamed = Some(*epoch).filter(|it| node.is_leading() && *it != state.history_epoch());
        self.has_misfit |= node.is_leading()
            && match [0, *epoch].contains(&state.history_epoch()) {
                true => !(state.stored()..=state.changes()).contains(through),
                false => *through == 0,
            };
    }

    pub(super) fn check_turn(&mut self, turn: &NodeTurn<'_>) -> Verdict {
        let (now, state, pacing) = (turn.now.mono, turn.node.state(), turn.config.history_pacing);
        let holds = !pacing.delay.is_zero() && turn.node.is_leading();
        if self.changes.record(now, state.changes()) && holds && state.has_half_full_namespace() {
            self.crowded_at = now;
        }
        let (misfits, warns) =
            (std::mem::take(&mut self.has_misfit), turn.warns(Topic::HistoryCursor));
        let is_superseded = turn.warns(Topic::Superseded);
        hold!(
            "L11",
            misfits == warns || is_superseded,
            "a cursor misfits: {misfits}; warning: {warns}"
        );
        let has_fault =
            |kind| state.settings().is_some_and(|it| it.faults.iter().any(|it| it.kind == kind));
        self.may_hold = holds
            && state.attempts_running() > 0
            && state.outbox_bytes() < (turn.config.outbox_bytes_max / 8).min(32 << 20)
            && !has_fault(FaultKind::History)
            && state.changes() - self.changes_before(now, 1_000_000) >= pacing.busy_changes;
        for effect in turn.effects {
            match effect {
                Effect::OpenHistory { .. } => {
                    let is_due = self.led_since.is_none()
                        || self.failed_at.take().is_some_and(|at| now.since(at) >= millis(1_000))
                        || self.unnamed.is_some() && now.since(self.heard_at) >= millis(5_000)
                        || now.since(self.asked_at) >= millis(120_000);
                    hold!("S68", is_due, "the history database is opened again without a cause");
                    (self.asked_at, self.led_since) = (now, self.led_since.or(Some(now)));
                    self.in_flight.clear();
                }
                Effect::CloseHistory => {
                    (self.led_since, self.failed_at, self.has_trouble) = (None, None, false);
                    self.in_flight.clear();
                }
                Effect::StoreHistory(batch) => {
                    self.s68_batch_is_due(turn, batch)?;
                    self.in_flight.push_back(batch.through);
                    self.asked_at = now;
                }
                _ => {}
            }
        }
        self.unnamed.take_if(|it| *it == state.history_epoch() || self.led_since.is_none());
        let is_failing = self.has_trouble || self.unnamed.is_some();
        let had_trouble = std::mem::replace(&mut self.had_trouble, is_failing);
        if state.stored() != self.stored.0 || had_trouble && !is_failing {
            self.stored = (state.stored(), now);
        }
        let is_open = self.led_since.is_some();
        hold!(
            "L16",
            is_open == turn.node.is_leading(),
            "only a leader has history open: {is_open}"
        );
        Ok(())
    }

    /// The newest change that is `micros` old, or that an earlier leader has left.
    fn changes_before(&self, now: Instant, micros: u64) -> u64 {
        let then = Instant::from_micros(now.as_micros().saturating_sub(micros));
        self.changes.at(then.max(self.led_since.unwrap_or(now)))
    }

    fn s68_batch_is_due(&self, turn: &NodeTurn<'_>, batch: &HistoryBatch) -> Verdict {
        let HistoryBatch { after, through, .. } = *batch;
        if batch.gap.is_some() || through == after {
            return Ok(());
        }
        let (now, pacing) = (turn.now.mono, turn.config.history_pacing);
        let newest = turn.node.state().changes();
        let waited = now.since(self.changes.passed(after).unwrap_or(now).max(self.heard_at));
        let is_worthwhile = match self.in_flight.len() {
            0 => waited >= millis(50) || newest - after >= 1_000,
            1 => newest - after >= pacing.queued_changes,
            _ => false,
        };
        hold!("S68", is_worthwhile, "changes {after} to {newest} are sent after {waited:?}");
        // The leader measures the age of changes in slices of 250 ms.
        let must_hold = self.may_hold
            && newest - self.changes_before(now, 750_000) >= pacing.busy_changes
            && now.since(self.crowded_at) > millis(1_000)
            && self.wanted <= after;
        let age = pacing.delay.saturating_sub(millis(250)).as_micros() as u64;
        let due = self.changes_before(now, age);
        hold!(
            "S68",
            through <= due || !must_hold,
            "a busy leader sends {through}, but {due} is due"
        );
        Ok(())
    }

    pub(super) fn check_status(&self, turn: &NodeTurn<'_>, view: &ClusterView) -> Verdict {
        let (now, (stored, moved_at)) = (turn.now.mono, self.stored);
        let oldest = self.changes.passed(stored).unwrap_or(now);
        let [least, most] =
            [oldest.max(moved_at), oldest].map(|at| now.since(at).as_millis() as u64);
        let (age, trouble) = (view.history_age_ms, &view.history_trouble);
        // While the database fails, dropped changes still count.
        hold!(
            "L11",
            age >= least && (age <= most || self.has_trouble || self.unnamed.is_some()),
            "the history backlog is {least} to {most} ms old, not {age}"
        );
        let has_trouble = self.has_trouble && view.changes > stored;
        hold!(
            "L11",
            trouble.is_empty() != has_trouble || !trouble.is_empty() && self.unnamed.is_some(),
            "history fails: {has_trouble}, {trouble:?}"
        );
        Ok(())
    }
}
