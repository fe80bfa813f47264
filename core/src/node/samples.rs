//! Decides which node counts an attempt in the metrics by queue and type.
//!
//! The process that proposed a log entry counts its attempts when it applies the entry, even if it
//! has stepped down by then. A term has one leader, and a restarted process never leads an old term
//! again, so neither a leader change nor a replay of the log counts an attempt twice (S62).

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use crate::effect::{Effect, LogEvent};
use crate::machine::Outbox;
use crate::state::{AttemptSample, Changes, State};

/// Terms remembered while no entry of a later term is applied. A node that wins more elections than
/// this without applying anything does not count the entries of the oldest term.
const TERMS_MAX: usize = 8;

/// Collects the samples of one turn.
#[derive(Debug, Default)]
pub(super) struct Sampler {
    /// The terms that this process has led and that may have unapplied entries, oldest first.
    terms: VecDeque<u64>,
    samples: Vec<AttemptSample>,
}

impl Sampler {
    pub(super) fn lead(&mut self, term: u64) {
        if self.terms.len() == TERMS_MAX {
            self.terms.pop_front();
        }
        self.terms.push_back(term);
    }

    /// Samples the attempts of an entry of `term` that was just applied.
    pub(super) fn applied(&mut self, term: u64, state: &State, changes: &Changes) {
        while self.terms.pop_front_if(|led| *led < term).is_some() {}
        if self.terms.front() == Some(&term) {
            let opened = changes.opened.iter().filter_map(|it| state.sample_opened(it.0));
            let closed = changes.closed.iter().filter_map(|it| state.sample_closed(it.0));
            self.samples.extend(opened.chain(closed));
        } else {
            // Followers export zeros. Prometheus then sees their first counts as an increase.
            for (token, run, _) in &changes.opened {
                state.sample_seen(*token, run.slot, &mut self.samples);
            }
        }
    }

    /// Passes the samples to the host, with one allocation for the whole turn.
    pub(super) fn end_turn(&mut self, out: &mut Outbox<Effect>) {
        if !self.samples.is_empty() {
            let mut samples = Vec::with_capacity(self.samples.len());
            samples.append(&mut self.samples);
            out.push(Effect::Note(LogEvent::Attempts(samples)));
        }
    }
}
