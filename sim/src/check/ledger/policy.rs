//! Computes what the retry and misfire policies require, independently of `core` (S14, S15).

use dtask_core::limits::{FIRE_ALL_MAX, FIRE_ON_TIME_MS};
use dtask_core::spec::{AttemptOutcome, Backoff, Misfire, Recurrence};
use dtask_core::state::{Close, Fire};
use dtask_core::time::Timestamp;

use super::LedgerRecord;
use crate::check::timetable::Timetable;
use crate::check::{Verdict, hold};

/// The run's `lost_retries`, if `close` counts against it instead of `max_retries`.
pub(super) fn lost_retries(record: &LedgerRecord, close: &Close<'_>) -> Option<u32> {
    record.profile.conditions().lost_retries.filter(|_| close.outcome == AttemptOutcome::Lost)
}

/// Whether a retry is left for the attempt that `close` ends.
fn has_retry_left(record: &LedgerRecord, close: &Close<'_>, level: u32) -> bool {
    if must_not_repeat(record, close, level) {
        return false;
    }
    match lost_retries(record, close) {
        Some(max) => record.flow.losses < max,
        None => record.counted <= u32::from(record.profile.retry.max_retries),
    }
}

/// Whether the retry policy calls for another attempt after `close`.
pub(super) fn is_retried(record: &LedgerRecord, close: &Close<'_>, level: u32) -> bool {
    let retry = &record.profile.retry;
    let left = has_retry_left(record, close, level);
    let is_fatal_exit = close.exit_code.is_some_and(|code| retry.no_retry_exit.contains(&code));
    let wanted = match close.outcome {
        AttemptOutcome::Succeeded | AttemptOutcome::Cancelled => false,
        AttemptOutcome::Failed => left && close.retryable && !is_fatal_exit,
        AttemptOutcome::TimedOut | AttemptOutcome::Lost => left,
        AttemptOutcome::Interrupted => true,
    };
    wanted && !record.cancelled
}

/// Whether `close` fails the run. A failure that is final by itself stays a failure even if the run
/// was cancelled.
pub(super) fn fails(record: &LedgerRecord, close: &Close<'_>, level: u32) -> bool {
    let retry = &record.profile.retry;
    let spent = !has_retry_left(record, close, level);
    let is_fatal_exit = close.exit_code.is_some_and(|code| retry.no_retry_exit.contains(&code));
    match close.outcome {
        AttemptOutcome::Failed => spent || is_fatal_exit || !close.retryable,
        AttemptOutcome::TimedOut | AttemptOutcome::Lost => spent && !record.cancelled,
        AttemptOutcome::Succeeded | AttemptOutcome::Cancelled | AttemptOutcome::Interrupted => {
            false
        }
    }
}

/// S37, S134: whether an attempt was lost, or interrupted in the middle of its work.
pub(super) fn is_broken_off(close: &Close<'_>) -> bool {
    let was_working = close.started_at.is_some() && close.again_after_ms.is_none();
    close.outcome == AttemptOutcome::Lost
        || close.outcome == AttemptOutcome::Interrupted && was_working
}

/// S138: whether a timeout or a signal has ended an attempt of an at-most-once run, at level 5.
pub(super) fn must_not_repeat(record: &LedgerRecord, close: &Close<'_>, level: u32) -> bool {
    let is_killed = matches!(
        (close.outcome, close.exit_code),
        (AttemptOutcome::TimedOut, _) | (AttemptOutcome::Failed, Some(..0 | 129..193))
    );
    is_killed && record.profile.conditions().at_most_once && level >= dtask_core::member::LEVEL_5
}

/// S115: the exact delay that a failed attempt has chosen, which replaces the backoff.
pub(super) fn chosen_delay_ms(close: &Close<'_>) -> Option<u64> {
    close.again_after_ms.filter(|_| close.retry_exactly && close.outcome == AttemptOutcome::Failed)
}

/// The shortest and longest wait before the next attempt, in microseconds. Jitter removes up to
/// half of an exponential backoff.
pub(super) fn backoff_range(record: &LedgerRecord, close: &Close<'_>) -> (i64, i64) {
    let (retry, failures) = (&record.profile.retry, record.counted + record.flow.losses);
    if close.outcome == AttemptOutcome::Interrupted {
        let requeues = match record.is_durable() {
            true => record.flow.journal.requeues(close),
            false => record.flow.interruptions,
        };
        let seconds = [0, 0, 0, 0, 1, 2, 4, 8, 16, 32].get(requeues as usize).unwrap_or(&60);
        let wait =
            close.again_after_ms.map_or(seconds * 1_000, |asked| asked.max(100)) as i64 * 1_000;
        return (wait, wait);
    }
    if let Some(chosen) = chosen_delay_ms(close) {
        return (chosen as i64 * 1_000, chosen as i64 * 1_000);
    }
    let (base, max) = (retry.backoff_base_ms, retry.backoff_max_ms.max(retry.backoff_base_ms));
    let (least, most) = match retry.backoff {
        Backoff::Fixed => (base * 1_000, base * 1_000),
        Backoff::Exponential => {
            let doublings = failures.saturating_sub(1).min(40);
            let full = base.saturating_mul(1 << doublings).min(max) * 1_000;
            (full / 2, full)
        }
    };
    let micros = |wait: u64| i64::try_from(wait).unwrap_or(i64::MAX);
    // A failed attempt may ask for a longer wait, up to `backoff_max`.
    let asked = close.again_after_ms.unwrap_or(0).min(retry.backoff_max_ms) * 1_000;
    (micros(least.max(asked)), micros(most.max(asked)))
}

/// S15: a fire time that is on time runs, and the misfire policy decides about a missed one. `at`
/// is the time of the decision.
pub(super) fn s15_misfire_policy_is_followed(
    id: &str,
    recurrence: &Recurrence,
    timetable: &Timetable,
    at: Timestamp,
    fire: &Fire<'_>,
) -> Verdict {
    let Some(next) = fire.next else { return Ok(()) };
    // If the last fire time that a decision covers is skipped, so are the older ones.
    let last = timetable.last_between(fire.fire_time, next).unwrap_or(fire.fire_time);
    let late_ms = u64::try_from(at.since(last).as_millis()).unwrap_or(u64::MAX);
    let missed = late_ms > FIRE_ON_TIME_MS;
    let skipped = match recurrence.misfire {
        Misfire::Skip => missed,
        Misfire::FireOnce => missed && (late_ms > recurrence.catch_up_ms || next <= at),
        Misfire::FireAll => {
            let newer = timetable.between(last, at.plus_micros(1));
            missed && (late_ms > recurrence.catch_up_ms || newer >= u64::from(FIRE_ALL_MAX))
        }
    };
    hold!(
        "S15",
        skipped == fire.skip.is_some(),
        "{id} {} its fire time {last}, which is {late_ms} ms late at {at} and followed by {next}; \
         {:?} with {} ms to catch up asks for the opposite",
        if fire.skip.is_some() { "skips" } else { "runs" },
        recurrence.misfire,
        recurrence.catch_up_ms
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use dtask_core::id::{RecordRef, Serial, Slot};
    use dtask_core::spec::{Overlap, RecurrenceRule, ScheduleDetails};

    fn second(at: i64) -> Timestamp {
        Timestamp::from_micros(at * 1_000_000)
    }

    /// Checks a decision made at `at` about the fire times from second 60 up to `next`, with a
    /// period of 1 minute.
    fn verdict(misfire: Misfire, catch_up_s: u64, at: i64, next: i64, skips: bool) -> Verdict {
        let recurrence = Recurrence {
            rule: RecurrenceRule::Every { period_ms: 60_000, start: None },
            misfire,
            catch_up_ms: catch_up_s * 1_000,
            overlap: Overlap::Allow,
            details: ScheduleDetails::default(),
        };
        let fire = Fire {
            target: RecordRef { slot: Slot(1), serial: Serial(1) },
            revision: 1,
            fire_time: second(60),
            next: Some(second(next)),
            skip: skips.then_some("misfire"),
            also_missed: 0,
            open: None,
            is_backfill: false,
            moved_from: None,
            calendar: None,
        };
        let timetable = Timetable::of(&recurrence, second(60)).expect("a period has one");
        s15_misfire_policy_is_followed("t", &recurrence, &timetable, second(at), &fire)
    }

    #[test]
    fn punctual_fire_time_runs_under_every_policy() {
        for misfire in [Misfire::Skip, Misfire::FireOnce] {
            assert!(verdict(misfire, 1, 69, 120, false).is_ok());
            assert!(verdict(misfire, 1, 69, 120, true).is_err());
        }
    }

    #[test]
    fn fire_once_runs_the_latest_missed_fire_time_and_no_other() {
        assert!(verdict(Misfire::FireOnce, 3_600, 100, 120, false).is_ok());
        assert!(verdict(Misfire::FireOnce, 3_600, 100, 120, true).is_err());
        assert!(verdict(Misfire::FireOnce, 3_600, 130, 120, true).is_ok());
        assert!(verdict(Misfire::FireOnce, 3_600, 130, 120, false).is_err());
        assert!(verdict(Misfire::FireOnce, 20, 100, 120, true).is_ok());
    }

    #[test]
    fn fire_all_runs_the_newest_hundred() {
        assert!(verdict(Misfire::FireAll, 86_400, 130, 120, false).is_ok());
        assert!(verdict(Misfire::FireAll, 86_400, 130, 120, true).is_err());
        let hundred_later = 60 * 101;
        assert!(verdict(Misfire::FireAll, 86_400, hundred_later, 120, true).is_ok());
        assert!(verdict(Misfire::FireAll, 86_400, hundred_later - 1, 120, false).is_ok());
    }

    #[test]
    fn skip_runs_no_missed_fire_time() {
        assert!(verdict(Misfire::Skip, 3_600, 100, 120, true).is_ok());
        assert!(verdict(Misfire::Skip, 3_600, 100, 120, false).is_err());
    }
}
