//! Starts and finishes attempts, and decides whether a run is retried (P7.6, P7.7, P7.8).

use alloc::boxed::Box;

use bytes::Bytes;

use super::alarms::deadline;
use crate::id::{InstanceId, RecordRef, Slot, Token};
use crate::invariant::Assume;
use crate::limits;
use crate::rng::mix;
use crate::seeded_bugs::Bug;
use crate::spec::durable::Suspension;
use crate::spec::{AttemptOutcome, Backoff, Profile, RetryPolicy};
use crate::state::changes::Changes;
use crate::state::outbox::ChangeRef;
use crate::state::rows::attempt_details::{AttemptDetails, ProgressRef};
use crate::state::rows::attempts::{Attempt, AttemptEnd};
use crate::state::rows::record::{Phase, Record, flag};
use crate::state::rows::run_conditions::FinishReason;
use crate::state::view::{BackoffView, TaskStatus};
use crate::state::{Applied, Close, Open, Refusal, State, digest, durable};
use crate::stored_text;
use crate::time::Timestamp;

/// How many times an interrupted run is requeued without delay. After that it backs off, so that a
/// worker that declines everything cannot make it spin (P17.5).
const REQUEUES_WITHOUT_BACKOFF: u16 = 3;
/// The shortest delay that a handler can request before it runs again.
const AGAIN_MS_MIN: u64 = 100;

enum AfterAttempt {
    Finish(TaskStatus),
    /// The run fails because of one of its conditions.
    Fail(FinishReason),
    /// Another attempt follows after `wait` microseconds. `counts` is true if it uses up a retry.
    Retry {
        wait: i64,
        counts: bool,
    },
}

impl State {
    pub(super) fn open(&mut self, open: &Open, changes: &mut Changes) -> Result<Applied, Refusal> {
        let slot = self.check_start(open.target)?;
        let record = self.records.require(slot);
        let has_steps = !self.records.profiles().are_plain()
            && self.profile_of(open.target).is_some_and(Profile::has_steps);
        let attempts = record.map_or(0, |record| record.attempts);
        if open.attempt != attempts.saturating_add(1) || has_steps {
            return Err(Refusal::Stale);
        }
        if !self.attempts.accepts(open.instance) {
            return Err(Refusal::UnknownInstance);
        }
        let token = self.start_queued(slot, open.instance, changes);
        Ok(Applied::Opened { token, target: open.target })
    }

    /// Checks that a run is queued and may start, and returns its slot.
    pub(in crate::state) fn check_start(&self, target: RecordRef) -> Result<Slot, Refusal> {
        let (slot, phase, _) = self.locate(target)?;
        match phase {
            Phase::Ready { .. } => {}
            Phase::Done(_) => return Err(Refusal::Terminal),
            Phase::Waiting { .. }
            | Phase::Held
            | Phase::BehindKey
            | Phase::Running
            | Phase::Scheduled => {
                return Err(Refusal::Stale);
            }
        }
        // Upholds S44 and S21: the command may have been planned before the queue was paused, or
        // before the queue or the concurrency key reached its limit.
        let record = self.records.require(slot);
        let interned = record.and_then(|record| self.records.profile(record.profile));
        let interned =
            interned.filter(|_| !(Bug::OpenIgnoresPause.is_on() && self.pause_of("").is_some()));
        if interned.is_some_and(|it| {
            self.class_capacity(it.class, self.meta.at) == 0 || self.is_key_full(it.key)
        }) {
            return Err(Refusal::Paused);
        }
        // Upholds S41: a run must not start after its deadline. The alarm at the end of this entry
        // would be too late to prevent that.
        let deadline =
            record.zip(interned).and_then(|(run, interned)| deadline(run, &interned.profile));
        if deadline.is_some_and(|at| at <= self.meta.at) { Err(Refusal::Stale) } else { Ok(slot) }
    }

    /// Stores a checkpoint. Upholds S38: it belongs to the run, not to the attempt.
    pub(super) fn save(&mut self, token: Token, data: &[u8]) -> Result<Applied, Refusal> {
        let slot = self.attempts.open(token.0).ok_or(Refusal::StaleToken)?.slot;
        if data.len() > limits::SAVED_BYTES_MAX {
            return Err(Refusal::Malformed);
        }
        if self.is_at_hard_quota(slot)
            && data.len() > self.records.conditions(slot).map_or(0, |it| it.head.checkpoint.len())
        {
            return Err(Refusal::NamespaceFull);
        }
        let data = if Bug::CheckpointLost.is_on() { &[] } else { data };
        self.edit(slot).conditions_head(|head| head.checkpoint = Bytes::copy_from_slice(data));
        Ok(Applied::Done)
    }

    pub(in crate::state) fn close(
        &mut self,
        close: &Close<'_>,
        changes: &mut Changes,
    ) -> Result<Applied, Refusal> {
        // Upholds S12: a fencing token that is not an open attempt's changes nothing.
        let open =
            self.attempts.open(close.token.0).filter(|it| it.instance != InstanceId::SCHEDULER);
        if Bug::LateResultFinishesRun.is_on() && open.is_none() {
            self.edit(close.slot).unlink();
            self.finish(close.slot, TaskStatus::Succeeded, changes);
            return Ok(Applied::Done);
        }
        self.close_open(open.ok_or(Refusal::StaleToken)?.slot, close, changes)
    }

    pub(in crate::state) fn close_open(
        &mut self,
        slot: Slot,
        close: &Close<'_>,
        changes: &mut Changes,
    ) -> Result<Applied, Refusal> {
        let token = close.token.0;
        self.touch_run(slot);
        let bounded = bounded(close);
        let Some(instance) = self.end_attempt(token, &bounded) else {
            return Err(Refusal::StaleToken);
        };
        changes.closed.push((close.token, instance));
        durable::report_started(self, slot, Some(close.token));
        let target = self.records.reference(slot);
        let retried = match self.after_attempt(slot, &bounded) {
            AfterAttempt::Finish(status) => {
                self.finish(slot, status, changes);
                false
            }
            AfterAttempt::Fail(why) => {
                self.finish_with_reason(slot, TaskStatus::Failed, why, changes);
                false
            }
            AfterAttempt::Retry { wait, counts } => {
                let attempt = durable::RetriedAttempt {
                    token: close.token,
                    outcome: bounded.outcome,
                    error: bounded.error,
                    suspension: bounded.suspension(),
                };
                durable::record_suspension(self, slot, attempt);
                if self.lost_retries_left(slot, bounded.outcome).is_some() {
                    self.edit(slot).conditions_head(|head| head.lost = head.lost.saturating_add(1));
                } else {
                    self.edit(slot).record(|record| record.failures += u16::from(counts));
                }
                // Upholds S134. A durable run's journal already says what it has done.
                if (bounded.was_broken_off() || bounded.outcome == AttemptOutcome::TimedOut)
                    && self.rules().records_unknown_outcome()
                    && !self.records.is_durable(slot)
                {
                    self.edit(slot).conditions_head(|head| head.has_unknown_outcome = true);
                }
                let until = self.meta.at.plus_micros(wait);
                // A suspension has a row in the journal instead.
                if self.rules().records_backoff()
                    && self.records.suspension_hold(slot, bounded.suspension()).is_none()
                {
                    self.record_backoff(token, &bounded, until);
                }
                if wait > 0 {
                    self.edit(slot).make_wait(until, true);
                } else {
                    self.admit(slot, None, changes);
                    if !counts && close.started_at.is_some() && close.suspension.is_none() {
                        self.move_to_front(slot);
                    }
                }
                // A paused retry no longer blocks a manual run of the same task.
                if let Some(task) = self.records.parent_of(slot) {
                    self.admit_next_run(task.slot, changes);
                }
                true
            }
        };
        Ok(Applied::Closed { target, token: Token(token), retried })
    }

    /// Moves an attempt from the open table to the closed one.
    fn end_attempt(&mut self, token: u64, close: &BoundedClose<'_>) -> Option<InstanceId> {
        let instance = self.release_capacity(token).assume("an attempt that closes is open")?;
        let finished_at = match close.outcome {
            AttemptOutcome::Lost => Some(self.meta.at),
            AttemptOutcome::Succeeded
            | AttemptOutcome::Failed
            | AttemptOutcome::TimedOut
            | AttemptOutcome::Cancelled
            | AttemptOutcome::Interrupted => close.reported.finished_at,
        };
        let times = (close.reported.started_at, finished_at);
        let texts = (close.error, close.output, close.tail);
        let mut ending = AttemptEnd::new(close.outcome, times, close.reported.exit_code, texts);
        ending.add_details(close.details());
        let change = self.outbox.push(ChangeRef::Attempt { token });
        self.attempts.edit(token, &mut self.walk, |attempt| {
            (attempt.result, attempt.change) = (Some(Box::new(ending)), change);
        });
        Some(instance)
    }

    /// Adds to an attempt that has just closed the delay that follows it. History cannot derive that,
    /// because it has neither the commit's time, the jitter nor a handler's minimum delay.
    fn record_backoff(&mut self, token: u64, close: &BoundedClose<'_>, until: Timestamp) {
        let backoff = Some(BackoffView { from: self.meta.at, until });
        self.attempts.edit(token, &mut self.walk, |attempt| {
            if let Some(ending) = &mut attempt.result {
                ending.add_details(AttemptDetails { backoff, ..close.details() });
            }
        });
    }

    /// Stops counting an open attempt against its queue and its key, and returns its worker.
    pub(in crate::state) fn release_capacity(&mut self, token: u64) -> Option<InstanceId> {
        let &Attempt { slot, instance, .. } = self.attempts.open(token)?;
        if let Some(class) = self.records.class_at(slot)
            && instance != InstanceId::SCHEDULER
        {
            self.classes.closed(class);
        }
        if let Some(member) = self.records.keyed_run(slot) {
            self.classes.keys.closed(member);
        }
        Some(instance)
    }

    /// Decides what follows an attempt, from replicated state only. Upholds S13 and S14.
    fn after_attempt(&self, slot: Slot, close: &BoundedClose<'_>) -> AfterAttempt {
        let record = self.records.require(slot);
        let interned = record.and_then(|record| self.records.profile(record.profile));
        let Some((record, profile)) = record.zip(interned.map(|it| &it.profile)) else {
            return AfterAttempt::Finish(TaskStatus::Failed);
        };
        let next = self.after_attempt_by_retry_policy(slot, record, profile, close);
        let Some(conditions) = profile.conditions.as_deref().filter(|_| !record.has(flag::CANCEL))
        else {
            return next;
        };
        // Upholds S37.
        if conditions.at_most_once && close.was_broken_off() {
            return AfterAttempt::Fail(FinishReason::OutcomeUnknown);
        }
        let wait = match next {
            AfterAttempt::Retry { wait, .. } => wait,
            AfterAttempt::Finish(_) if close.outcome == AttemptOutcome::TimedOut => 0,
            AfterAttempt::Finish(_) | AfterAttempt::Fail(_) => return next,
        };
        let too_late =
            deadline(record, profile).is_some_and(|at| at <= self.meta.at.plus_micros(wait));
        if too_late { AfterAttempt::Fail(FinishReason::Deadline) } else { next }
    }

    /// Decides what follows an attempt by the retry policy, ignoring the run's conditions.
    fn after_attempt_by_retry_policy(
        &self,
        slot: Slot,
        record: &Record,
        profile: &Profile,
        close: &BoundedClose<'_>,
    ) -> AfterAttempt {
        let stopped = record.has(flag::CANCEL);
        let spent = match self.lost_retries_left(slot, close.outcome) {
            Some(left) => left == 0,
            None => record.failures >= profile.retry.max_retries,
        };
        // Upholds S138: the run ends as if it had no retries, so its reason names the cause.
        let spent = spent
            || profile.conditions().at_most_once
                && close.was_killed()
                && self.rules().ends_at_most_once_when_killed()
                && !Bug::AtMostOnceRetriesTimeout.is_on();
        let again = |at_least: i64| {
            let retries = record.failures.saturating_add(self.lost_attempts(slot));
            let backoff = self.backoff(&profile.retry, record.serial, retries, record.attempts);
            AfterAttempt::Retry { wait: backoff.max(at_least), counts: true }
        };
        match close.outcome {
            // If the attempt finished before the stop reached it, its real outcome counts.
            AttemptOutcome::Succeeded => AfterAttempt::Finish(TaskStatus::Succeeded),
            AttemptOutcome::Cancelled => AfterAttempt::Finish(TaskStatus::Cancelled),
            AttemptOutcome::Failed => {
                let exits = &profile.retry.no_retry_exit;
                let final_exit = close.reported.exit_code.is_some_and(|code| exits.contains(&code));
                if spent || final_exit || !close.retryable {
                    AfterAttempt::Finish(TaskStatus::Failed)
                } else if stopped && !Bug::CancelledRunRetries.is_on() {
                    AfterAttempt::Finish(TaskStatus::Cancelled)
                } else if let Some(millis) = exact_delay_ms(close.reported) {
                    // Upholds S115: the handler's own delay replaces the backoff.
                    AfterAttempt::Retry { wait: millis as i64 * 1_000, counts: true }
                } else {
                    again(self.requested_wait(&profile.retry, close.reported))
                }
            }
            AttemptOutcome::TimedOut | AttemptOutcome::Lost => {
                // Upholds S17: no attempt starts after a cancel.
                if stopped {
                    AfterAttempt::Finish(TaskStatus::Cancelled)
                } else if spent {
                    AfterAttempt::Finish(TaskStatus::Failed)
                } else if Bug::LostAttemptSkipsBackoff.is_on()
                    && close.outcome == AttemptOutcome::Lost
                {
                    AfterAttempt::Retry { wait: 0, counts: true }
                } else {
                    again(0)
                }
            }
            AttemptOutcome::Interrupted if stopped => AfterAttempt::Finish(TaskStatus::Cancelled),
            AttemptOutcome::Interrupted => {
                let beyond =
                    self.requeues(slot, record, close).checked_sub(REQUEUES_WITHOUT_BACKOFF + 1);
                let wait_ms = match close.reported.again_after_ms {
                    Some(asked) => asked.clamp(AGAIN_MS_MIN, limits::DURATION_MS_MAX),
                    None => beyond.map_or(0, |beyond| (1_000 << beyond.min(6)).min(60_000)),
                };
                AfterAttempt::Retry { wait: wait_ms as i64 * 1_000, counts: false }
            }
        }
    }

    /// How many requeues decide the backoff after an interrupted attempt, including this one.
    fn requeues(&self, slot: Slot, record: &Record, close: &BoundedClose<'_>) -> u16 {
        if !self.records.is_durable(slot) {
            let retries = record.failures.saturating_add(self.lost_attempts(slot));
            return record.attempts.saturating_sub(retries);
        }
        // P19.5: a durable run has an attempt for each wait, so only those without progress count.
        let earlier = self.records.journal(slot).map_or(0, |journal| journal.head.interruptions);
        match close.suspension() {
            Some(Suspension::Diverged) => earlier.saturating_add(REQUEUES_WITHOUT_BACKOFF + 1),
            suspension if self.records.suspension_hold(slot, suspension).is_some() => 0,
            Some(Suspension::Awaits(_)) | None => earlier.saturating_add(1),
        }
    }

    /// How many of a run's `lost_retries` are left, if an attempt with this outcome uses one.
    fn lost_retries_left(&self, slot: Slot, outcome: AttemptOutcome) -> Option<u32> {
        let interned =
            (outcome == AttemptOutcome::Lost).then(|| self.records.profile_at(slot))??;
        let max = interned.profile.conditions().lost_retries?;
        Some(max.saturating_sub(self.lost_attempts(slot).into()))
    }

    fn lost_attempts(&self, slot: Slot) -> u16 {
        self.records.conditions(slot).map_or(0, |conditions| conditions.head.lost)
    }

    /// The shortest wait that a failed attempt asked for, in microseconds, capped by `backoff_max`.
    fn requested_wait(&self, retry: &RetryPolicy, close: &Close<'_>) -> i64 {
        // Use the reported outcome, because an oversized result turns any outcome into `Failed`.
        let applies =
            self.rules().honors_requested_wait() && close.outcome == AttemptOutcome::Failed;
        let millis = close.again_after_ms.filter(|_| applies).unwrap_or(0);
        millis.min(retry.backoff_max_ms).min(limits::DURATION_MS_MAX) as i64 * 1_000
    }

    /// The delay before a retry, in microseconds. It is deterministic: the arithmetic is integer,
    /// and the jitter comes from a keyed hash (P2.1).
    fn backoff(&self, retry: &RetryPolicy, serial: u64, failures: u16, attempt: u16) -> i64 {
        let max_ms = retry.backoff_max_ms.max(retry.backoff_base_ms);
        let micros = match retry.backoff {
            Backoff::Fixed => retry.backoff_base_ms.saturating_mul(1_000),
            Backoff::Exponential => {
                let factor = 1_u64.checked_shl(u32::from(failures)).unwrap_or(u64::MAX);
                let full = retry.backoff_base_ms.saturating_mul(factor).min(max_ms);
                let half = full.saturating_mul(1_000) / 2;
                let key = digest::seed(self.key);
                let draw = mix(mix(key ^ serial).wrapping_add(u64::from(attempt)));
                half.saturating_add(((u128::from(draw) * (u128::from(half) + 1)) >> 64) as u64)
            }
        };
        i64::try_from(micros).unwrap_or(i64::MAX)
    }
}

/// The delay before the retry, if a failed attempt's handler has chosen it exactly.
fn exact_delay_ms(close: &Close<'_>) -> Option<u64> {
    let applies = close.retry_exactly && close.outcome == AttemptOutcome::Failed;
    close.again_after_ms.filter(|_| applies).map(|millis| millis.min(limits::DURATION_MS_MAX))
}

/// A `Close` command whose result, error and output tail are within their size limits.
struct BoundedClose<'a> {
    reported: &'a Close<'a>,
    outcome: AttemptOutcome,
    retryable: bool,
    error: &'a str,
    error_class: &'a str,
    output: &'a [u8],
    tail: &'a [u8],
}

impl<'a> BoundedClose<'a> {
    fn details(&self) -> AttemptDetails<'a> {
        AttemptDetails {
            progress: self.reported.progress.map(ProgressRef::bounded),
            retry_delay_ms: exact_delay_ms(self.reported),
            backoff: None,
            error_class: self.error_class,
        }
    }

    /// Whether the handler ended at an unknown point of its work: it was lost, or it was interrupted
    /// without having asked to run again.
    fn was_broken_off(&self) -> bool {
        let Close { started_at, again_after_ms, .. } = self.reported;
        self.outcome == AttemptOutcome::Lost
            || self.outcome == AttemptOutcome::Interrupted
                && started_at.is_some()
                && again_after_ms.is_none()
    }

    /// Whether a timeout or a signal ended the handler at an unknown point of its work. A shell
    /// reports the signal that killed its child as 128 plus its number.
    fn was_killed(&self) -> bool {
        self.outcome == AttemptOutcome::TimedOut
            || self.outcome == AttemptOutcome::Failed
                && matches!(self.reported.exit_code, Some(..0 | 129..=192))
    }

    fn suspension(&self) -> Option<Suspension<&'a str>> {
        let applies =
            self.outcome == AttemptOutcome::Interrupted && self.reported.again_after_ms.is_none();
        self.reported.suspension.filter(|_| applies)
    }
}

/// Truncates a worker's report, which is never refused for its size. An oversized result fails the
/// attempt permanently, but the output tail is kept (P7.8).
fn bounded<'a>(close: &'a Close<'a>) -> BoundedClose<'a> {
    let tail = &close.tail[close.tail.len().saturating_sub(limits::OUTPUT_TAIL_BYTES_MAX)..];
    if close.output.len() > limits::RESULT_BYTES_MAX {
        return BoundedClose {
            reported: close,
            outcome: AttemptOutcome::Failed,
            retryable: false,
            error: stored_text::RESULT_TOO_LARGE,
            error_class: "",
            output: &[],
            tail,
        };
    }
    BoundedClose {
        reported: close,
        outcome: close.outcome,
        retryable: close.retryable,
        error: &close.error[..close.error.floor_char_boundary(limits::ERROR_BYTES_MAX)],
        error_class: if close.outcome == AttemptOutcome::Failed { close.error_class } else { "" },
        output: close.output,
        tail,
    }
}
