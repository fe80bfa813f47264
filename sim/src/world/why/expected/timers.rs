//! What the rows show about the time at which a run's jitter or backoff ended.

use std::ops::Range;
use std::time::Duration;

use dtask_core::id::Serial;
use dtask_core::spec::{AttemptOutcome, Backoff, RetryPolicy};
use dtask_core::state::view::{AttemptView, RunCause, WaitCode};
use dtask_core::time::Timestamp;

use super::Life;

impl Life<'_> {
    /// The timer of the wait that began at `from` after `previous`, and the range of its end.
    pub(super) fn timer(
        &self,
        from: Timestamp,
        previous: Option<&AttemptView>,
    ) -> Option<(WaitCode, Range<Timestamp>)> {
        let (run, spec) = (self.run, self.spec.as_ref()?);
        let exactly = |due: Timestamp| due.max(from)..due.max(from);
        let Some(previous) = previous else {
            let (key, task) = (self.rows.jitter_key(), Serial(self.task.serial));
            let due = match run.cause {
                RunCause::Schedule => key.due_time(task, run.scheduled_for, spec.jitter_ms),
                _ => from,
            };
            return Some((WaitCode::NotDue, exactly(due)));
        };
        if let Some(backoff) = previous.backoff {
            let due = if backoff.from < backoff.until { backoff.until } else { from };
            return Some((WaitCode::Backoff, exactly(due)));
        }
        let [least, most] = match previous.retry_delay_ms {
            _ if previous.outcome == Some(AttemptOutcome::Interrupted) => [0, u64::MAX],
            Some(chosen) => [chosen; 2],
            None => backoff_ms(spec.retry?),
        };
        let after = |millis| from + Duration::from_millis(millis);
        Some((WaitCode::Backoff, after(least)..after(most)))
    }

    /// When the policy's longest delay after `previous` ended, if that attempt recorded none.
    pub(super) fn policy_end(&self, from: Timestamp, previous: &AttemptView) -> Option<Timestamp> {
        let is_recorded = previous.backoff.is_some() || previous.retry_delay_ms.is_some();
        let applies = !is_recorded && previous.outcome != Some(AttemptOutcome::Interrupted);
        let retry = self.spec.as_ref()?.retry.filter(|_| applies)?;
        let failures = if retry.backoff == Backoff::Fixed { 1 } else { previous.attempt };
        let doubled = (1..failures).fold(retry.backoff_base_ms, |ms, _| ms.saturating_mul(2));
        Some(from + Duration::from_millis(doubled.min(backoff_ms(retry)[1])))
    }

    /// Whether the run is a scheduled or delayed one, for a wait that began at `from`.
    pub(super) fn has_due_time(&self, from: Timestamp) -> bool {
        self.run.cause == RunCause::Schedule
            || self.run.cause == RunCause::Submit && from > self.task.created_at
    }
}

/// The shortest and the longest wait for a retry.
fn backoff_ms(retry: &RetryPolicy) -> [u64; 2] {
    let base = retry.backoff_base_ms;
    [if retry.backoff == Backoff::Fixed { base } else { base / 2 }, base.max(retry.backoff_max_ms)]
}
