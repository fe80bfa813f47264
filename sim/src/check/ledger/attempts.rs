//! Checks the start and end of attempts, and the waits between them (S11 to S14).

use dtask_core::id::{InstanceId, RecordRef, Token};
use dtask_core::spec::AttemptOutcome;
use dtask_core::state::{Applied, Close};
use xxhash_rust::xxh3::xxh3_64;

use super::record::AttemptResult;
use super::views::failure_reason;
use super::{EntryContext, FinalStatus, Ledger, LedgerAttempt, LedgerEvent, policy};
use crate::check::{Verdict, Violation, hold};

/// The most bytes that the progress of a simulated handler takes in memory.
const PROGRESS_BYTES_MAX: usize = 64;
/// The most bytes that the times of a backoff add to an attempt.
const BACKOFF_BYTES_MAX: usize = 20;

impl Ledger {
    pub(super) fn open(
        &mut self,
        entry: EntryContext<'_>,
        target: RecordRef,
        token: Token,
        instance: InstanceId,
    ) -> Result<LedgerEvent, Violation> {
        self.s11_tokens_increase(token)?;
        let serial = target.serial.0;
        self.s44_no_start_while_paused(token, serial)?;
        self.s35_one_run_at_a_time(token, serial)?;
        self.s49_newest_task_runs_last(serial)?;
        self.s112_key_starts_are_spread(serial)?;
        self.s113_start_is_in_order(serial)?;
        let meaning = self.s21_start_is_within_limits(token, serial, entry.at)?;
        self.begin(serial);
        let Some(record) = self.records.get_mut(&serial) else {
            return Err(Violation::new("S8", format!("token {token} opens unknown {serial}")));
        };
        let id = &record.id;
        hold!("S13", record.done.is_none(), "token {token} opens {id} after {:?}", record.done);
        hold!("S17", !record.cancelled, "token {token} opens {id} after its cancel");
        if let Some(held) = record.open {
            return Err(Violation::new(
                "S11",
                format!("token {token} opens {id} while token {held} is open"),
            ));
        }
        hold!(
            "S16",
            entry.at >= record.not_before,
            "token {token} opens {id} at {}, before {}",
            entry.at,
            record.not_before
        );
        hold!(
            "S41",
            record.deadline().is_none_or(|end| entry.at < end),
            "token {token} opens {id} after its deadline"
        );
        let is_registered =
            instance == InstanceId::SCHEDULER || self.instances.contains_key(&instance);
        hold!("S43", is_registered, "token {token} opens {id} on the unregistered {instance}");
        record.flow.checkpoints = vec![record.flow.checkpoints.pop().unwrap_or_default()];
        record.flow.journal.on_open();
        record.counted += 1;
        let most = 1 + u32::from(record.profile.retry.max_retries);
        hold!("S14", record.counted <= most, "{id} has {} attempts of {most}", record.counted);
        record.open = Some(token);
        *self.open_by_instance.entry(instance).or_default() += 1;
        self.newest_of.insert(instance, token);
        record.visible.attempts += 1;
        record.visible.last_token = Some(token);
        let attempt = LedgerAttempt {
            serial,
            instance,
            opened_at: entry.at,
            outcome: None,
            number: record.visible.attempts,
            follows_unknown_outcome: record.flow.has_unknown_outcome,
            stop: None,
            writes: 0,
            result: None,
        };
        self.attempts.insert(token, attempt);
        Ok(meaning)
    }

    /// S11: fencing tokens strictly increase.
    fn s11_tokens_increase(&mut self, token: Token) -> Verdict {
        let newest = self.newest_token;
        hold!("S11", token > newest, "token {token} is given after token {newest}");
        self.newest_token = token;
        Ok(())
    }

    pub(super) fn close(
        &mut self,
        entry: EntryContext<'_>,
        close: &Close<'_>,
        answer: Applied,
    ) -> Result<LedgerEvent, Violation> {
        let Applied::Closed { target, token, retried } = answer else {
            let open = self.attempts.get(&close.token).is_some_and(|it| it.outcome.is_none());
            hold!("S12", !open, "the close of open token {} is refused: {answer:?}", close.token);
            return Ok(LedgerEvent::StaleReport);
        };
        self.s12_only_open_token_closes(target, token, close)?;
        let serial = target.serial.0;
        self.expect_started_step(serial, Some(token));
        let (Some(record), Some(attempt)) =
            (self.records.get_mut(&serial), self.attempts.get_mut(&token))
        else {
            return Err(Violation::new("S8", format!("token {token} closes unknown {serial}")));
        };
        attempt.outcome = Some(close.outcome);
        let is_lost = close.outcome == AttemptOutcome::Lost;
        attempt.result = Some(AttemptResult {
            text_hashes: [close.output, close.tail].map(xxh3_64),
            bytes: close.output.len()
                + close.tail.len()
                + close.error.len()
                + if close.error_class.is_empty() { 0 } else { 6 + close.error_class.len() }
                + close.progress.map_or(0, |_| PROGRESS_BYTES_MAX),
            error: close.error.into(),
            error_class: close.error_class.into(),
            exit_code: close.exit_code,
            started_at: close.started_at,
            finished_at: if is_lost { Some(entry.at) } else { close.finished_at },
            progress: close.progress.map(|it| it.to_view().into()),
            retry_delay_ms: policy::chosen_delay_ms(close),
            backoff: None,
        });
        if let Some(open) = self.open_by_instance.get_mut(&attempt.instance) {
            *open -= 1;
        }
        record.open = None;
        let profile = record.profile.clone();
        record.flow.interruptions += u32::from(close.outcome == AttemptOutcome::Interrupted);
        if close.outcome == AttemptOutcome::Succeeded {
            record.flow.outcome.result = Some((token, close.output.to_vec()));
        }
        record.flow.has_unknown_outcome |= entry.level >= dtask_core::member::LEVEL_5
            && !profile.conditions().needs.durable
            && (close.outcome == AttemptOutcome::TimedOut || policy::is_broken_off(close));
        let unknown = profile.conditions().at_most_once && policy::is_broken_off(close);
        hold!(
            "S37",
            !(unknown && retried),
            "{} goes on after {:?}, and runs at most once",
            record.id,
            close.outcome
        );
        let is_final = policy::must_not_repeat(record, close, entry.level);
        hold!("S138", !(is_final && retried), "{} is retried after {close:?}", record.id);
        let (least, most) = policy::backoff_range(record, close);
        // The ledger does not know the backoff's jitter. Where that decides, either answer is
        // accepted.
        let next = entry.at.plus_micros(if retried { least } else { most });
        let wanted = policy::is_retried(record, close, entry.level);
        let given_up = wanted && (unknown || record.deadline().is_some_and(|end| end <= next));
        let expected = wanted && !given_up;
        hold!(
            "S14",
            retried == expected,
            "{} {} after {:?} (exit code {:?}, retryable {}, attempt {}, cancelled {}): {:?}",
            record.id,
            if retried { "is retried" } else { "finishes" },
            close.outcome,
            close.exit_code,
            close.retryable,
            record.counted,
            record.cancelled,
            record.profile.retry
        );
        let failed = given_up || policy::fails(record, close, entry.level);
        let is_loss = retried && policy::lost_retries(record, close).is_some();
        record.flow.losses += u32::from(is_loss);
        if close.outcome == AttemptOutcome::Interrupted || is_loss {
            record.counted -= 1;
        }
        let is_failure = retried && close.outcome != AttemptOutcome::Interrupted;
        self.defaults.count_failure(&record.profile, is_failure);
        self.alerts.on_close(serial, retried.then_some((entry.at, record.counted)));
        if retried {
            record.not_before = entry.at.plus_micros(least);
            record.due_by = entry.at.plus_micros(most);
            let backoff = (entry.at, record.not_before..=record.due_by);
            self.suspend(serial, close);
            let has_backoff = !self.records[&serial].was_suspended();
            let result = self.attempts.get_mut(&token).and_then(|it| it.result.as_mut());
            if let Some(result) = result.filter(|_| has_backoff) {
                result.backoff = Some(backoff);
                result.bytes += BACKOFF_BYTES_MAX;
            }
            self.release_limits(&profile);
            return Ok(LedgerEvent::Closed { token, outcome: close.outcome, retried });
        }
        let is_past_deadline = close.outcome == AttemptOutcome::TimedOut
            && record.deadline().is_some_and(|end| end <= entry.at);
        record.visible.reason = if unknown && !record.cancelled {
            "outcome_unknown".into()
        } else if given_up || is_past_deadline && !record.cancelled {
            "deadline".into()
        } else {
            failure_reason(close.outcome, close.error)
        };
        let end = match close.outcome {
            AttemptOutcome::Succeeded => FinalStatus::Succeeded,
            _ if failed => FinalStatus::Failed,
            _ => FinalStatus::Cancelled,
        };
        self.release_limits(&profile);
        if self.conclude(serial, end) {
            self.count_failures(serial, close.outcome == AttemptOutcome::Succeeded, failed);
        }
        Ok(LedgerEvent::Closed { token, outcome: close.outcome, retried })
    }

    /// S12: a fencing token that is not the run's open attempt changes nothing.
    fn s12_only_open_token_closes(
        &self,
        target: RecordRef,
        token: Token,
        close: &Close<'_>,
    ) -> Verdict {
        hold!("S12", token == close.token, "a close of token {} closed {token}", close.token);
        let open = self.records.get(&target.serial.0).and_then(|record| record.open);
        hold!(
            "S12",
            open == Some(token),
            "token {token} closed serial {} whose open attempt is {open:?}",
            target.serial
        );
        Ok(())
    }
}
