//! Replays log entries that release a33e213 wrote, with the results that they had in that release.
//!
//! The nodes of a stopped cluster have snapshots at different indexes, and their last entries may
//! not be committed yet. Replicas therefore stay identical only if converting a snapshot and
//! replaying the entries before it give the same state. Level 1 of `apply` differs from a33e213 in
//! a few decisions, so a converted entry carries a marker, and this module undoes each difference.

use alloc::vec::Vec;

use bytes::Bytes;

use crate::cursor::{Cursor, DecodeError, Put};
use crate::id::Slot;
use crate::member::LEVEL_1;
use crate::spec::{AttemptOutcome, ReasonCode};
use crate::state::changes::Changes;
use crate::state::command::codec::read_command;
use crate::state::command::entry::{EntryHeader, EntryRef};
use crate::state::entry_profiles::EntryProfiles;
use crate::state::index::table::id_hash;
use crate::state::rows::extras::TaskExtras;
use crate::state::rows::meta::DroppedRows;
use crate::state::rows::record::{PackedBody, RunOrigin, flag};
use crate::state::rows::tags::command;
use crate::state::view::RunCause;
use crate::state::{Applied, Close, Command, Refusal, State};

/// The marker, stored in place of the entry's feature level. Earlier releases halt at a level that
/// they do not know, so none of them can apply a converted entry by the wrong rules.
const MARKER: u32 = 0x0a33_e213;

pub(in crate::state) fn is_converted(entry: &[u8]) -> bool {
    EntryHeader::of(entry) == Some(EntryHeader { version: EntryHeader::VERSION, level: MARKER })
}

impl State {
    /// Converts the data of a log entry of a33e213. The result depends on `entry` alone, so all
    /// nodes convert the same entry to the same bytes.
    pub fn convert_legacy_entry(entry: &[u8]) -> Bytes {
        // a33e213 treated an entry that it could not parse like an empty one.
        convert_entry(entry).map(Bytes::from).unwrap_or_default()
    }
}

/// Applies a converted entry. The steps are those of `apply` in a33e213.
pub(in crate::state) fn apply(state: &mut State, index: u64, data: &[u8], changes: &mut Changes) {
    let entry = EntryRef::parse(data).ok();
    state.meta.at = state.meta.at.max(entry.as_ref().map_or(state.meta.at, EntryRef::at));
    state.meta.applied = index;
    let newest = state.outbox.newest();
    state.wake(changes);
    state.evict_dedup_entries();
    if let Some(entry) = &entry {
        let mut table = EntryProfiles::new(entry.profile_bytes());
        state.ignores_quotas = true;
        for command in entry.commands() {
            let answer = match command {
                Ok(command) => apply_legacy_command(state, command, &mut table, newest, changes),
                Err(_) => Applied::Refused(Refusal::Malformed),
            };
            changes.answers.push(answer);
        }
        state.ignores_quotas = false;
        table.release(state);
    }
    for slot in state.records.touched().to_vec() {
        if state.records.get(slot).is_some_and(|record| record.has(flag::TOUCHED)) {
            normalize_legacy_record(state, slot);
        }
    }
    state.records.rehash_touched();
}

fn apply_legacy_command(
    state: &mut State,
    mut command: Command<'_>,
    table: &mut EntryProfiles<'_>,
    newest: u64,
    changes: &mut Changes,
) -> Applied {
    match &mut command {
        // The id of a deleted task stayed reserved.
        Command::Create(create) if is_reserved(state, create.id) => {
            return Applied::Refused(Refusal::IdConflict);
        }
        Command::Close(close) if close.outcome == AttemptOutcome::Interrupted => {
            return requeue_at_back(state, close, changes).unwrap_or_else(Applied::Refused);
        }
        // With `overlap: skip`, every unfinished run caused a skip, also a manual one.
        Command::Fire(fire) if has_exclusive_run(state, fire.target.slot) => {
            fire.skip = fire.skip.or(Some(ReasonCode::Overlap.as_str()));
        }
        // A manual run never waited for the other runs of its task.
        Command::Trigger { rerun, .. } | Command::Rerun { rerun, .. } => rerun.concurrent = true,
        Command::HistoryStored { epoch, through } => {
            // No other database could take over, not even an empty one.
            if *epoch != 0 && state.meta.epoch != 0 && state.meta.epoch != *epoch {
                return Applied::Refused(Refusal::Stale);
            }
            // The counters started again from zero after each gap.
            if (state.outbox.stored()..=newest).contains(through) {
                state.meta.dropped = DroppedRows::default();
            }
        }
        _ => {}
    }
    let answer = state.apply_command(&command, table, newest, changes);
    if let Command::Rerun { archived, .. } | Command::DeleteArchived { archived, .. } = &command {
        forget_first_spec(state, archived.id);
    }
    answer
}

fn is_reserved(state: &State, id: &str) -> bool {
    state.slot_of(id.as_bytes()).is_some()
        || state.ids.finished(id_hash(state.key, id.as_bytes())).is_some()
}

/// Returns whether the task in `slot` forbids overlapping runs and has an unfinished one.
fn has_exclusive_run(state: &State, slot: Slot) -> bool {
    state.records.series(slot).is_some_and(|it| !it.allows_overlap() && !it.live.is_empty())
}

/// Closes an interrupted attempt. Its run goes to the back of the queue, without a backoff.
fn requeue_at_back(
    state: &mut State,
    close: &Close<'_>,
    changes: &mut Changes,
) -> Result<Applied, Refusal> {
    let sequence = state.meta.next_sequence;
    let answer = state.close(close, changes)?;
    if let Applied::Closed { target, retried: true, .. } = answer {
        state.edit(target.slot).unlink();
        state.meta.next_sequence = sequence;
        state.admit(target.slot, None, changes);
    }
    Ok(answer)
}

/// A task that was loaded from history kept no hash of its original spec.
fn forget_first_spec(state: &mut State, id: &str) {
    let Some(slot) = state.slot_of(id.as_bytes()) else { return };
    if state.records.extras(slot).is_some() {
        state.edit(slot).extras(|extras| *extras = TaskExtras::default());
    }
}

/// Removes from a touched record what a snapshot of a33e213 could not have stored.
fn normalize_legacy_record(state: &mut State, slot: Slot) {
    if state.records.series(slot).is_some()
        && let Some(run) = state.edit(slot).series().and_then(|task| task.last_run.as_mut())
    {
        (run.token, run.started_at, run.finished_at) = (None, None, None);
        run.cause = legacy_cause(run.cause);
    }
    mark_concurrent_runs(state, slot);
    if state.records.require(slot).is_some_and(|it| it.has(flag::RUN) && it.is_done()) {
        rewrite_run(state, slot, false);
        adopt_attempts(state, slot);
    }
}

/// Sets `concurrent` on those queued runs of the task in `slot` that level 1 would hold back
/// behind another run, and clears it on all others. In a33e213 these manual runs did not wait.
pub(in crate::state) fn mark_concurrent_runs(state: &mut State, slot: Slot) {
    let Some(task) = state.records.series(slot) else { return };
    let exclusive = !task.allows_overlap();
    let has_started =
        |run: Slot| state.records.require(run).is_some_and(|record| record.attempts > 0);
    let runs: Vec<_> = task.live.values().map(|&run| (run, has_started(run))).collect();
    let any_started = runs.iter().any(|(_, started)| *started);
    for (position, (run, started)) in runs.into_iter().enumerate() {
        rewrite_run(state, run, exclusive && !started && (any_started || position > 0));
    }
}

/// Rewrites a run's cause and `concurrent` flag. The body keeps its length and is a digest row
/// of its own, so the record takes no change number.
fn rewrite_run(state: &mut State, slot: Slot, concurrent: bool) {
    let Some(record) = state.records.require(slot) else { return };
    let head = record.body.run_head();
    let cause = legacy_cause(head.cause);
    if (head.concurrent, head.cause) == (concurrent, cause) {
        return;
    }
    let body = PackedBody::run(
        head.parent,
        head.number,
        RunOrigin { cause, ..head.origin() },
        head.reason,
    );
    let body = if concurrent { body.concurrent() } else { body };
    state.edit(slot).replace_body_untouched(body);
}

/// When the first run of a one-off task became a record of its own, all its attempts moved to
/// that record. Level 1 moves only the last one.
fn adopt_attempts(state: &mut State, slot: Slot) {
    let Some(record) = state.records.require(slot) else { return };
    let (run, chain) = (record.reference(slot), state.attempts.chain(record.last_token));
    let left: Vec<u64> =
        chain.filter(|(_, attempt)| attempt.slot != slot).map(|(token, _)| token).collect();
    for token in left {
        state.move_attempt(token, run);
    }
}

/// a33e213 recorded a manual retry as a trigger with `retry_of` set.
fn legacy_cause(cause: RunCause) -> RunCause {
    if cause == RunCause::Retry { RunCause::Trigger } else { cause }
}

fn convert_entry(entry: &[u8]) -> Result<Vec<u8>, DecodeError> {
    let mut from = Cursor::new(entry);
    let mut out = Vec::with_capacity(entry.len());
    match from.u8()? {
        EntryHeader::VERSION => out.put_u8(EntryHeader::VERSION),
        other => return Err(DecodeError::Version(other)),
    }
    let _level = from.u32()?;
    out.put_u32(MARKER);
    out.put_time(from.time()?);
    let profiles = from.u16()?;
    out.put_u16(profiles);
    for _ in 0..profiles {
        out.put_bytes(from.bytes()?);
    }
    let commands = from.u32()?;
    out.put_u32(commands);
    for _ in 0..commands {
        put_command(&mut out, from.bytes()?);
    }
    from.end()?;
    Ok(out)
}

/// Appends a command of a33e213 in the encoding of level 1.
fn put_command(out: &mut Vec<u8>, command: &[u8]) {
    match (command.first(), command.split_last_chunk::<8>()) {
        // The node's range of feature levels was added at the end.
        (Some(&command::SET_ADDRESSES), _) => {
            out.put_bytes(&[command, &LEVEL_1.to_le_bytes(), &LEVEL_1.to_le_bytes()].concat());
        }
        // The optional last run, which precedes the final 8 bytes, gained a fencing token and two
        // optional times. A command without a last run decodes as it is.
        (Some(&command::ARCHIVED), Some((front, as_of))) if read_command(command).is_err() => {
            out.put_bytes(&[front, &[0; 10], as_of].concat());
        }
        _ => out.put_bytes(command),
    }
}
