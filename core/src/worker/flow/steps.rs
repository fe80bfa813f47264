//! Replays a step, and the timers between its tries.

use alloc::boxed::Box;
use alloc::format;

use bytes::Bytes;

use super::{Answer, Call, Halt, Progress, Replay, Then};
use crate::journal::{EntryKind, EntryState, Fingerprint, JournalEntry, retry_timer};

/// The delay between two tries stops doubling here.
const DELAY_MS_MAX: u64 = 300_000;

/// The retry policy of a single step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StepRetries {
    pub retries: u32,
    /// The delay after the first try.
    pub delay_ms: u64,
}

impl StepRetries {
    pub const DEFAULT_DELAY_MS: u64 = 1_000;
}

#[derive(Debug)]
pub(super) struct RunningStep {
    pub(super) name: Box<str>,
    pub(super) input: Fingerprint,
    /// The number of its tries that have failed.
    failures: u32,
}

impl Replay {
    /// The call to make after the running step has failed with an error that is not permanent.
    /// `None` if its retries are used up, so that the failure must be recorded. `requested_ms` is a
    /// delay that the error names.
    pub fn next_try(&self, policy: StepRetries, requested_ms: Option<u64>) -> Option<Call> {
        let Progress::InStep(RunningStep { failures, .. }) = self.progress else { return None };
        let doubled = policy.delay_ms.saturating_mul(2_u64.saturating_pow(failures));
        let after_ms = requested_ms.unwrap_or(doubled.min(DELAY_MS_MAX.max(policy.delay_ms)));
        (failures < policy.retries).then_some(Call::RetryStep { after_ms })
    }

    pub(super) fn step(&mut self, name: &str, input: Fingerprint) -> Result<Answer, Halt> {
        let (call, mut failures) = (self.name(name, EntryKind::Step)?, 0);
        while self.is_replaying()
            && let Some(timer) =
                self.take(&retry_timer(&call.full, failures + 1), EntryKind::Timer)?
        {
            self.resume(timer)?;
            failures += 1;
        }
        match self.take_matching(&call, input)? {
            Some(entry) => Ok(Answer::Return(entry)),
            None => self.run_step(RunningStep { name: call.full, input, failures }),
        }
    }

    pub(super) fn run_step(&mut self, step: RunningStep) -> Result<Answer, Halt> {
        let name = step.name.clone();
        self.check_all_read(&format!("reached the new step `{name}`"))?;
        self.check_may_start()?;
        self.progress = Progress::InStep(step);
        Ok(Answer::RunStep(name))
    }

    pub(super) fn retry_step(
        &mut self,
        mut step: RunningStep,
        after_ms: u64,
    ) -> Result<Answer, Halt> {
        step.failures += 1;
        let name = retry_timer(&step.name, step.failures);
        let timer = JournalEntry::new(name, EntryKind::Timer, EntryState::Pending, Bytes::new());
        self.write(None, JournalEntry { after_ms: Some(after_ms), ..timer }, Then::Retry(step))
    }
}
