//! Periodic checks of the safety phase, mainly B1: queues and counters stay within their limits.

use dtask_core::limits;

use super::World;
use super::event::SimEvent;
use crate::check::{Verdict, hold};

/// The interval of the checks that are too expensive to run after every event.
const SAMPLE_MICROS: u64 = 3_000_000;
/// The most writes that may wait for a log thread. A correct node stays far below it.
const LOG_QUEUE_MAX: usize = 20_000;

/// How many entries and how much time may pass before the history backlog is within its limit again
/// (P9.5). A burst of reports is a burst of entries, and dropping changes takes a commit.
const OVER_ENTRIES_MAX: u64 = 200;
const OVER_MICROS_MAX: u64 = 10_000_000;

impl World {
    /// Runs the periodic checks of the current phase.
    pub(super) fn sample(&mut self) -> Verdict {
        if self.healed {
            return self.check_liveness();
        }
        self.agenda.push(self.at + SAMPLE_MICROS, SimEvent::Sample);
        self.disturb_node();
        self.l15_requests_get_replies()?;
        self.b1_within_bounds()?;
        self.maybe_restore()?;
        self.s6_derived_structures_fit((self.at / SAMPLE_MICROS) as usize % self.nodes.len())?;
        self.chain.s10_everything_unfinished_is_awaited()
    }

    /// S6: the structures that a node derives from its state (ready queues, timers, indexes, sums)
    /// match that state.
    pub(super) fn s6_derived_structures_fit(&self, node: usize) -> Verdict {
        let Some(driver) = &self.nodes[node].driver else { return Ok(()) };
        let audit = driver.machine().state().check_consistency();
        hold!("S6", audit.is_ok(), "node {}: {}", node + 1, audit.err().unwrap_or_default());
        Ok(())
    }

    pub(super) fn start_sampling(&mut self) {
        self.agenda.push(SAMPLE_MICROS, SimEvent::Sample);
    }

    /// B1: the history backlog exceeds its limit only for as long as it takes to drop its oldest
    /// changes. Checked whenever the log grows.
    pub(super) fn b1_history_is_bounded(&mut self) -> Verdict {
        let (bytes, len) = (self.chain.state().outbox_bytes(), self.chain.len());
        let max = self.config.history.backlog_limit();
        if bytes <= max {
            self.backlog_exceeded = None;
            return Ok(());
        }
        let (since, at) = *self.backlog_exceeded.get_or_insert((len, self.at));
        hold!(
            "B1",
            len - since <= OVER_ENTRIES_MAX || self.at - at <= OVER_MICROS_MAX,
            "{bytes} B wait for history, and more than {max} since entry {since} of {len}"
        );
        Ok(())
    }

    /// B1: pending writes, live tasks and the attempts of each worker stay within their limits.
    pub(super) fn b1_within_bounds(&self) -> Verdict {
        for (place, node) in self.nodes.iter().enumerate() {
            let waiting = node.log.waiting();
            hold!(
                "B1",
                waiting <= LOG_QUEUE_MAX,
                "node {} has {waiting} writes waiting",
                place + 1
            );
        }
        let live = self.chain.state().live_tasks();
        hold!("B1", live <= limits::LIVE_TASKS_MAX, "{live} live tasks");
        for (place, worker) in self.workers.iter().enumerate() {
            let running = worker.handlers.len();
            hold!(
                "B1",
                running <= worker.config.slots as usize,
                "worker {} runs {running} handlers in {} slots",
                place + 1,
                worker.config.slots
            );
            let open = self.chain.ledger().slots_of(worker.config.instance);
            hold!(
                "B1",
                open <= worker.config.slots,
                "worker {} is given {open} attempts for {} slots",
                place + 1,
                worker.config.slots
            );
        }
        Ok(())
    }
}
