//! Keeps a durable run from continuing until an operator has decided what it may repeat.

use alloc::format;
use alloc::string::String;

use crate::id::{RecordRef, Slot, Token};
use crate::limits;
use crate::spec::{AttemptOutcome, StopReason};
use crate::state::rows::record::Phase;
use crate::state::{Changes, Close, State};

/// The error of the open attempt of a run that is held.
const INTERRUPTED: &str = "interrupted by a restore";

/// Keeps a run from starting, and returns the warning.
pub(super) fn hold_run(
    state: &mut State,
    run: RecordRef,
    is_manual: bool,
    why: &str,
) -> Option<String> {
    let record = state.record(run)?;
    // The task became a workflow before this run started, so the run has repeated nothing.
    if record.phase == Phase::Running && state.records.profile_at(run.slot)?.profile.has_steps() {
        return None;
    }
    let (token, changes) = (Token(record.last_token), &mut Changes::default());
    let warning = if is_manual {
        state.stop(run.slot, run, StopReason::Cancelled, changes);
        format!("a restore cancelled a manual run because {why}")
    } else {
        let note = format!("paused by a restore because {why}");
        add_pause_note(state, state.task_of(run)?, &note, changes)?;
        format!("{note}; cancel the run, or resume the task")
    };
    interrupt(state, run.slot, token, changes);
    Some(warning)
}

/// Pauses a task, and keeps the note of an earlier pause after the new one.
fn add_pause_note(
    state: &mut State,
    task: RecordRef,
    note: &str,
    changes: &mut Changes,
) -> Option<()> {
    let earlier = state.task_brief(task)?.paused.filter(|pause| !pause.note.is_empty());
    let note = earlier.map_or_else(|| note.into(), |it| format!("{note}; {}", it.note));
    let note = &note[..note.floor_char_boundary(limits::NOTE_BYTES_MAX)];
    state.pause(task, note, changes).ok().map(drop)
}

/// Ends an attempt if it is open, without using a retry. A pause would not keep the leader from
/// sending it to its worker again.
pub(super) fn interrupt(state: &mut State, slot: Slot, token: Token, changes: &mut Changes) {
    let close = Close {
        slot,
        token,
        outcome: AttemptOutcome::Interrupted,
        started_at: None,
        finished_at: Some(state.at()),
        exit_code: None,
        retryable: true,
        output: &[],
        error: INTERRUPTED,
        tail: &[],
        again_after_ms: None,
        retry_exactly: false,
        error_class: "",
        progress: None,
        suspension: None,
    };
    // The token of an attempt that has already ended is refused.
    state.close(&close, changes).ok();
}
