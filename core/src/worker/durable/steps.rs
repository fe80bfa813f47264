//! Replays a step, and the timers between its tries.

use alloc::boxed::Box;

use bytes::Bytes;

use super::matching::other_input;
use super::{Answer, Call, Halt, Progress, Replay, Then};
use crate::id::RunNumber;
use crate::spec::durable::{
    EntryKind, EntryState, JournalChanges, JournalEntry, KeptKey, StartedStep, StepInput,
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
    input: StepInput,
    /// The number of its tries that have failed.
    failures: u32,
    is_start_recorded: bool,
}

impl RunningStep {
    pub(super) fn entry(self, state: EntryState, value: Bytes) -> JournalEntry {
        JournalEntry::new(self.name, EntryKind::Step, state, value)
            .with_fingerprint(self.input.fingerprint())
    }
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
    /// one. [`Self::written`] then answers with [`Answer::RunStep`] again, or yields. A host whose
    /// functions have guards or held results must make this write before every step.
    pub fn record_start(&mut self) -> Option<JournalChanges> {
        let Progress::InStep(step) = &self.progress else { return None };
        if step.is_start_recorded {
            return None;
        }
        let (name, input) = (step.name.clone(), step.input.fingerprint());
        let entries = alloc::vec![StartedStep { name, input, reads_key: true }.entry()];
        let step = RunningStep { is_start_recorded: true, ..step.clone() };
        // Without a result, an attempt that yielded here might never make progress.
        let then = Then::Run { step, may_yield: self.held.result.is_some() };
        Some(self.with_held(JournalChanges { entries, ..JournalChanges::default() }, then))
    }

    /// The run number in the running step's idempotency key, if it has a [`KeptKey`].
    pub fn kept_key_run(&self) -> Option<RunNumber> {
        let Progress::InStep(step) = &self.progress else { return None };
        let changes = Some(&self.changes).filter(|it| !it.is_empty())?;
        let kept = KeptKey::of_entry(changes.get(&*KeptKey::name_for(&step.name))?)?;
        step.input.matches(kept.input).then_some(kept.run)
    }

    pub(super) fn step(&mut self, name: &str, input: StepInput) -> Result<Answer, Halt> {
        let (name, mut failures) = (self.name(name)?, 0);
        // The receiver may answer for the input that it first got with this step's key.
        let first = self.started.take_if(|it| it.name == name).map(|it| it.input).or_else(|| {
            let changes = Some(&self.changes).filter(|it| !it.is_empty())?;
            Some(changes.get(&*StartedStep::tried_name(&name))?.identity.fingerprint)
        });
        if first.is_some_and(|it| !input.matches(it)) {
            return Err(other_input(EntryKind::Step, &name));
        }
        while self.is_replaying()
            && let Some(timer) = self.take(&retry_timer(&name, failures + 1), EntryKind::Timer)?
        {
            self.resume(timer)?;
            failures += 1;
        }
        match self.take_matching(&name, EntryKind::Step, |it| input.matches(it))? {
            Some(entry) => Ok(Answer::Return(entry)),
            None => self.run_step(RunningStep { name, input, failures, is_start_recorded: false }),
        }
    }

    pub(super) fn run_step(&mut self, step: RunningStep) -> Result<Answer, Halt> {
        self.check_is_next(EntryKind::Step, &step.name)?;
        self.check_may_start()?;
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
