//! Measurements of attempts for the metrics by queue and type. They are read from the state after
//! an entry is applied, and are not part of the replicated state.

use alloc::sync::Arc;
use alloc::vec::Vec;
use core::time::Duration;

use crate::id::{Slot, Token};
use crate::spec::{AttemptOutcome, Profile};
use crate::state::State;
use crate::state::rows::record::flag;
use crate::state::view::RunCause;

/// One event of an attempt.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AttemptSample {
    pub token: Token,
    /// The run's profile, for its queue and type. It is shared, so a sample copies no text.
    pub profile: Arc<Profile>,
    pub event: AttemptEvent,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AttemptEvent {
    /// There is nothing to count, but the queue and type are in use.
    Seen,
    /// The first attempt of a run was assigned to a worker.
    Started {
        /// The time since the run was due.
        wait: Duration,
    },
    Finished {
        outcome: AttemptOutcome,
        /// How long the handler ran, if the worker reported when it started.
        duration: Option<Duration>,
    },
}

impl State {
    /// Samples an attempt that has just opened. Only the first attempt of a run has a wait, and
    /// only if the run does not repeat a past fire time, as backfills and manual retries do.
    pub(crate) fn sample_opened(&self, token: Token) -> Option<AttemptSample> {
        let attempt = self.attempts.get(token.0)?;
        let run = self.records.get(attempt.slot).filter(|run| run.serial == attempt.serial)?;
        let repeats = run.has(flag::RUN)
            && matches!(run.body.run_head().cause, RunCause::Backfill | RunCause::Retry);
        let event = match attempt.number == 1 && !repeats {
            true => AttemptEvent::Started { wait: attempt.opened_at.since(run.scheduled_for) },
            false => AttemptEvent::Seen,
        };
        Some(AttemptSample {
            token,
            profile: self.records.profile(run.profile)?.profile.clone(),
            event,
        })
    }

    pub(crate) fn sample_closed(&self, token: Token) -> Option<AttemptSample> {
        let attempt = self.attempts.get(token.0)?;
        let ending = attempt.result.as_deref()?;
        let run = self.records.get(attempt.slot).filter(|run| run.serial == attempt.serial)?;
        let duration = ending.started_at.zip(ending.finished_at).map(|(from, to)| to.since(from));
        let event = AttemptEvent::Finished { outcome: ending.outcome, duration };
        Some(AttemptSample {
            token,
            profile: self.records.profile(run.profile)?.profile.clone(),
            event,
        })
    }

    /// Adds an [`AttemptEvent::Seen`] for a run, unless the previous sample has the same profile.
    pub(crate) fn sample_seen(&self, token: Token, slot: Slot, samples: &mut Vec<AttemptSample>) {
        let Some(interned) =
            self.records.get(slot).and_then(|run| self.records.profile(run.profile))
        else {
            return;
        };
        if !samples.last().is_some_and(|last| Arc::ptr_eq(&last.profile, &interned.profile)) {
            let (profile, event) = (interned.profile.clone(), AttemptEvent::Seen);
            samples.push(AttemptSample { token, profile, event });
        }
    }
}
