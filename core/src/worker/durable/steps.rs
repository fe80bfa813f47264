//! Replays a step, and the timers between its tries.

use alloc::boxed::Box;
use alloc::format;

use bytes::Bytes;

use super::{Answer, Call, Halt, Progress, Replay, Then};
use crate::id::RunNumber;
use crate::spec::durable::{
    EntryKind, EntryState, Fingerprint, JournalChanges, JournalEntry, KeptKey, StartedStep,
    retry_timer,
};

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

#[derive(Clone, Debug)]
pub(super) struct RunningStep {
    pub(super) name: Box<str>,
    pub(super) input: Fingerprint,
    /// The number of its tries that have failed.
    failures: u32,
    is_start_recorded: bool,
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

    /// The write that records that the running step has its idempotency key, unless there has been
    /// one. [`Self::written`] then answers with [`Answer::RunStep`] again.
    pub fn record_start(&mut self, reads_key: bool) -> Option<JournalChanges> {
        let Progress::InStep(step) = &self.progress else { return None };
        if step.is_start_recorded {
            return None;
        }
        let entry = StartedStep { name: step.name.clone(), input: step.input, reads_key }.entry();
        let step = RunningStep { is_start_recorded: true, ..step.clone() };
        self.progress = Progress::Writing(Then::Run(step));
        Some(JournalChanges { entries: alloc::vec![entry], ..JournalChanges::default() })
    }

    /// The run number in the running step's idempotency key, if it has a [`KeptKey`].
    pub fn kept_key_run(&self) -> Option<RunNumber> {
        let Progress::InStep(step) = &self.progress else { return None };
        let changes = Some(&self.changes).filter(|it| !it.is_empty())?;
        let kept = KeptKey::of_entry(changes.get(&*KeptKey::name_for(&step.name))?)?;
        kept.is_for(step.input).then_some(kept.run)
    }

    pub(super) fn step(&mut self, name: &str, mut input: Fingerprint) -> Result<Answer, Halt> {
        let (call, mut failures) = (self.name(name, EntryKind::Step)?, 0);
        while self.is_replaying()
            && let Some(timer) =
                self.take(&retry_timer(&call.full, failures + 1), EntryKind::Timer)?
        {
            self.resume(timer)?;
            failures += 1;
        }
        let started = self.started.take_if(|it| it.name == call.full);
        if let Some(entry) = self.take_matching(&call, input)? {
            return Ok(Answer::Return(entry));
        }
        let first = started.map(|it| it.input).or_else(|| {
            let changes = Some(&self.changes).filter(|it| !it.is_empty())?;
            Some(changes.get(&*StartedStep::tried_name(&call.full))?.identity.fingerprint)
        });
        if let Some(first) = first.filter(|first| input.difference(*first).is_some()) {
            let entry =
                JournalEntry::new(&*call.full, EntryKind::Step, EntryState::Pending, Bytes::new());
            self.compare(&call, input, &entry.with_fingerprint(first))?;
            // The receiver may answer for the input that it first got with this key.
            input = first;
        }
        self.run_step(RunningStep { name: call.full, input, failures, is_start_recorded: false })
    }

    pub(super) fn run_step(&mut self, step: RunningStep) -> Result<Answer, Halt> {
        let name = &step.name;
        if self.is_replaying() {
            self.check_all_read(&format!("reached the new step `{name}`"))?;
        }
        self.check_may_start()?;
        if let Some(started) = self.started.take() {
            let other = &started.name;
            self.changes.entry(StartedStep::tried_name(other).into()).or_insert(started.entry());
            self.warnings.push(format!(
                "the step `{other}` has started and may have had its effect, but the code now runs \
                 `{name}`, with another idempotency key; guard such a change with `changed`"
            ));
        }
        Ok(self.enter_step(step))
    }

    pub(super) fn enter_step(&mut self, step: RunningStep) -> Answer {
        let name = step.name.clone();
        self.progress = Progress::InStep(step);
        Answer::RunStep(name)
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
