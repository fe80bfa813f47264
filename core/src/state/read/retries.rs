//! Reads the original run for a manual retry, and finds the schedules that can be revived.

use alloc::boxed::Box;

use bytes::Bytes;

use crate::id::{RecordRef, RunNumber};
use crate::state::State;
use crate::state::rows::record::{Record, flag};
use crate::state::view::{RunCause, RunView};
use crate::time::Timestamp;

/// The inputs of a run that a retry must keep.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RunInput {
    /// The incarnation of the run's task.
    pub serial: u64,
    pub run: RunNumber,
    pub scheduled_for: Timestamp,
    pub moved_from: Option<Timestamp>,
    /// The payload that replaced the task's in this run.
    pub payload: OwnPayload,
    /// The entries that the retry reuses, from [`crate::state::JournalCopy`]. The host sets it.
    pub journal: Option<Bytes>,
    /// The revision of the task whose payload was compared with that of the journal.
    pub revision: Option<u32>,
}

/// Whether a run had a payload of its own.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum OwnPayload {
    /// Nothing is on record: the run is a scheduled one, or a manual one from feature level 1.
    #[default]
    Unrecorded,
    /// The run used the task's payload.
    Absent,
    Given {
        /// The payload, which is never empty.
        bytes: Bytes,
        /// The task type for which it was accepted.
        kind: Box<str>,
        /// The queue for which it was accepted.
        queue: Box<str>,
    },
}

impl RunInput {
    /// Only a manual run can have its own payload, so `recorded` is ignored for other runs.
    pub fn of(serial: u64, run: &RunView, recorded: OwnPayload) -> Self {
        let payload = match run.cause {
            RunCause::Trigger | RunCause::Retry => recorded,
            RunCause::Submit | RunCause::Schedule | RunCause::Backfill => OwnPayload::Absent,
        };
        Self {
            serial,
            run: run.run,
            scheduled_for: run.scheduled_for,
            moved_from: run.moved_from,
            payload,
            journal: None,
            revision: None,
        }
    }

    /// The size of the payload and the journal in bytes.
    pub fn bytes(&self) -> usize {
        self.payload.bytes() + self.journal.as_ref().map_or(0, Bytes::len)
    }
}

impl OwnPayload {
    pub const fn bytes(&self) -> usize {
        match self {
            Self::Given { bytes, .. } => bytes.len(),
            Self::Unrecorded | Self::Absent => 0,
        }
    }
}

impl State {
    /// The inputs of one run of a task, as far as memory has them.
    pub fn run_input(&self, task: RecordRef, run: RunNumber) -> Option<RunInput> {
        self.record(task)?;
        let slot = match self.records.series(task.slot) {
            None => (run.0 == 1).then_some(task.slot)?,
            Some(series) => match series.recorded.get(&run.0).or(series.live.get(&run.0)) {
                Some(&slot) => slot,
                None => {
                    let last = series.last_run.as_ref().filter(|last| last.run == run)?;
                    return Some(RunInput::of(task.serial.0, last, OwnPayload::Unrecorded));
                }
            },
        };
        let payload = self.own_payload(self.records.get(slot)?);
        Some(RunInput::of(task.serial.0, &self.run_view(slot)?, payload))
    }

    pub(in crate::state) fn own_payload(&self, run: &Record) -> OwnPayload {
        let recorded = run.has(flag::RUN).then(|| run.body.run_head().own_payload).flatten();
        match recorded.zip(self.records.profile(run.profile)) {
            None => OwnPayload::Unrecorded,
            Some(([], _)) => OwnPayload::Absent,
            Some((bytes, interned)) => OwnPayload::Given {
                bytes: Bytes::copy_from_slice(bytes),
                kind: interned.profile.kind.clone(),
                queue: interned.profile.queue.clone(),
            },
        }
    }

    /// Whether a task has a schedule that will not fire again: it was cancelled, or has no fire time left.
    pub fn has_stopped_firing(&self, task: RecordRef) -> bool {
        let cancelled = self.record(task).is_some_and(|record| record.has(flag::CANCEL));
        self.records.series(task.slot).is_some_and(|series| {
            series.recurrence.is_some()
                && series.next_run_at.is_none()
                && (cancelled || !series.awaits_run_end)
        })
    }
}
