//! The encoding of the main replicated rows, which the digest hashes and snapshots store. Derived
//! fields, such as links and heap positions, are omitted.

use alloc::boxed::Box;
use alloc::vec::Vec;

use super::attempt_details::AttemptDetails;
use super::attempts::{Attempt, AttemptEnd};
use super::dedup::{DedupEntry, PartitionId};
use super::extras::{RetainedPayload, TaskExtras};
use super::instances::Instance;
use super::record::{NONE, PackedBody, Phase, Record, flag};
use super::schedules::{MissedFire, Notified, RunSeries};
use super::tags::{self, phase, series};
use crate::cursor::{Cursor, DecodeError, Put};
use crate::id::{InstanceId, NodeId, RunNumber, Slot, Token};
use crate::member::{FeatureLevels, NodeInfo};
use crate::spec::ScheduleDetails;
use crate::spec::calendars::Position;
use crate::spec::codec::{put_recurrence, read_outcome, read_recurrence};
use crate::state::view::{BackfillView, PauseView, RunView, TaskStatus};
use crate::time::Timestamp;

/// The parts of a record's row that are kept in other tables. A plain task has neither.
#[derive(Clone, Copy, Default)]
pub(crate) struct SideRows<'a> {
    pub(crate) series: Option<&'a RunSeries>,
    pub(crate) extras: Option<&'a TaskExtras>,
}

/// Appends a record's row, without its body, profile and retained payloads.
pub(crate) fn put_record(
    out: &mut Vec<u8>,
    slot: Slot,
    record: &Record,
    SideRows { series: schedule, extras }: SideRows<'_>,
) {
    out.put_fixed::<58>(|out| {
        out.put_u32(slot.0);
        out.put_u64(record.serial);
        out.put_u64(record.change);
        out.put_time(record.created_at);
        out.put_time(record.updated_at);
        out.put_time(record.scheduled_for);
        out.put_u64(record.last_token);
        out.put_u16(record.attempts);
        out.put_u16(record.failures);
        out.put_u8(record.priority);
        out.put_u8(record.flags & flag::STORED);
    });
    match record.phase {
        Phase::Waiting { until, backoff, position: _ } => {
            out.put_u8(phase::WAITING);
            out.put_time(until);
            out.put_flag(backoff);
        }
        Phase::Ready { sequence, prev: _, next: _ } => {
            out.put_u8(phase::READY);
            out.put_u64(sequence);
        }
        Phase::Running => out.put_u8(phase::RUNNING),
        Phase::Scheduled => out.put_u8(phase::SCHEDULED),
        Phase::Done(status) => {
            out.put_u8(phase::DONE);
            out.put_u8(status as u8);
        }
        Phase::Held => out.put_u8(phase::HELD),
        Phase::BehindKey => out.put_u8(phase::BEHIND_KEY),
    }
    if let Some(schedule) = schedule {
        put_schedule(out, schedule);
    }
    if let Some(extras) = extras {
        put_extras(out, extras);
    }
}

pub(crate) type RecordRow = (Slot, Record, Option<RunSeries>, Option<TaskExtras>);

/// Reads what [`put_record`] wrote. The caller must fill in the retained payloads.
pub(crate) fn read_record(from: &mut Cursor<'_>) -> Result<RecordRow, DecodeError> {
    let slot = Slot(from.u32()?);
    let mut record = Record {
        serial: from.u64()?,
        change: from.u64()?,
        created_at: from.time()?,
        updated_at: from.time()?,
        scheduled_for: from.time()?,
        last_token: from.u64()?,
        attempts: from.u16()?,
        failures: from.u16()?,
        priority: from.u8()?,
        flags: from.u8()?,
        body: PackedBody::default(),
        phase: Phase::Running,
        profile: NONE,
    };
    if record.flags & !flag::STORED != 0 || record.priority > 9 {
        return Err(DecodeError::Range("a record"));
    }
    record.phase = match from.u8()? {
        phase::WAITING => {
            Phase::Waiting { until: from.time()?, backoff: from.flag()?, position: NONE }
        }
        phase::READY => Phase::Ready { sequence: from.u64()?, prev: Slot::NONE, next: Slot::NONE },
        phase::RUNNING => Phase::Running,
        phase::SCHEDULED => Phase::Scheduled,
        phase::DONE => Phase::Done(read_status(from)?),
        phase::HELD => Phase::Held,
        phase::BEHIND_KEY => Phase::BehindKey,
        other => return Err(DecodeError::Tag("a phase", other)),
    };
    let schedule = if record.has(flag::RECURRING) { Some(read_schedule(from)?) } else { None };
    let extras = if record.has(flag::EXTRAS) { Some(read_extras(from)?) } else { None };
    Ok((slot, record, schedule, extras))
}

/// Flags in the high bits of the number of retained payloads, for the optional debounce fields.
const BURST_START: u16 = 0x8000;
const DEBOUNCE_EXEMPT: u16 = 0x4000;
/// The time of the latest edit follows. Level 2.
const EDITED_AT: u16 = 0x2000;

fn put_extras(out: &mut Vec<u8>, extras: &TaskExtras) {
    out.put_option(extras.paused.as_ref(), put_pause);
    out.put_u32(extras.edits);
    out.put_option(extras.first_spec, Vec::put_u64);
    let since = if extras.burst_start.is_some() { BURST_START } else { 0 };
    let asked = if extras.debounce_exempt { DEBOUNCE_EXEMPT } else { 0 };
    let edited = if extras.edited_at.is_some() { EDITED_AT } else { 0 };
    out.put_u16(extras.retained.len() as u16 | since | asked | edited);
    for kept in &extras.retained {
        out.put_u128(kept.hash);
        out.put_u16(kept.runs.len() as u16);
        for run in &kept.runs {
            out.put_u32(*run);
        }
    }
    for at in [extras.burst_start, extras.edited_at].into_iter().flatten() {
        out.put_time(at);
    }
}

fn read_extras(from: &mut Cursor<'_>) -> Result<TaskExtras, DecodeError> {
    let (paused, edits) = (from.option(read_pause)?, from.u32()?);
    let first_spec = from.option(Cursor::u64)?;
    let marked = from.u16()?;
    let retained = (0..marked & !(BURST_START | DEBOUNCE_EXEMPT | EDITED_AT)).map(|_| {
        let hash = from.u128()?;
        let runs = (0..from.u16()?).map(|_| from.u32()).collect::<Result<Vec<_>, _>>()?;
        if runs.is_empty() {
            Err(DecodeError::Range("a kept payload"))
        } else {
            Ok(RetainedPayload { payload: Box::default(), hash, runs })
        }
    });
    let retained = retained.collect::<Result<_, _>>()?;
    let burst_start = if marked & BURST_START != 0 { Some(from.time()?) } else { None };
    let edited_at = if marked & EDITED_AT != 0 { Some(from.time()?) } else { None };
    let debounce_exempt = marked & DEBOUNCE_EXEMPT != 0;
    Ok(TaskExtras { paused, edits, edited_at, first_spec, retained, burst_start, debounce_exempt })
}

fn put_pause(out: &mut Vec<u8>, pause: &PauseView) {
    out.put_time(pause.since);
    out.put_text(&pause.note);
}

fn read_pause(from: &mut Cursor<'_>) -> Result<PauseView, DecodeError> {
    Ok(PauseView { since: from.time()?, note: from.text()?.into() })
}

pub(crate) fn put_queue_pause(out: &mut Vec<u8>, queue: &str, pause: &PauseView) {
    out.put_text(queue);
    put_pause(out, pause);
}

pub(crate) fn put_resumed(out: &mut Vec<u8>, queue: &str, at: Timestamp) {
    out.put_text(queue);
    out.put_time(at);
}

pub(crate) fn read_queue_pause(
    from: &mut Cursor<'_>,
) -> Result<(Box<str>, PauseView), DecodeError> {
    Ok((from.text()?.into(), read_pause(from)?))
}

/// Flags in a schedule's first byte for the fields of [`Notified`]. Level 2.
const NOTIFIED_MISSED: u8 = 0x40;
const NOTIFIED_OVERLAP: u8 = 0x80;
/// The start of the failure streak follows the number of failures. Level 2.
const STREAK_START: u8 = 0x20;
/// An interval's phase follows the latest fire time. Level 3.
const PHASE: u8 = 0x10;
/// A missed fire time follows the latest run. Level 4.
const MISSED: u8 = 0x08;
/// The reason of a hold follows the position. Level 5.
const HELD: u8 = 0x04;

fn put_schedule(out: &mut Vec<u8>, schedule: &RunSeries) {
    let Notified { missed, overlap } = schedule.notified;
    let flags = (u8::from(missed) * NOTIFIED_MISSED)
        | (u8::from(overlap) * NOTIFIED_OVERLAP)
        | (u8::from(schedule.streak_start.is_some()) * STREAK_START)
        | (u8::from(schedule.phase.is_some()) * PHASE)
        | (u8::from(schedule.missed_before_closure.is_some()) * MISSED)
        | (u8::from(schedule.hold.is_some()) * HELD);
    out.put_u8(
        flags
            | match (&schedule.recurrence, schedule.backfill) {
                (None, _) => series::ONE_OFF,
                (Some(_), None) => series::SCHEDULE,
                // The backfill cursor follows at the end of the row.
                (Some(_), Some(_)) => series::BACKFILLING,
            },
    );
    if let Some(recurrence) = &schedule.recurrence {
        put_recurrence(out, recurrence);
    }
    out.put_u32(schedule.revision);
    out.put_option(schedule.next_run_at, Vec::put_time);
    out.put_option(schedule.last_fire_time, Vec::put_time);
    if let Some(phase) = schedule.phase {
        out.put_time(phase);
    }
    out.put_u32(schedule.runs);
    out.put_option(schedule.last_success_at, Vec::put_time);
    out.put_option(schedule.last_failure_at, Vec::put_time);
    out.put_u32(schedule.failures);
    if let Some(start) = schedule.streak_start {
        out.put_time(start);
    }
    out.put_option(schedule.last_run.as_ref(), put_run);
    if let Some(MissedFire { fire_time, skipped_at }) = schedule.missed_before_closure {
        out.put_time(fire_time);
        out.put_time(skipped_at);
    }
    if is_detailed(schedule) {
        out.put_u32(schedule.counted);
        out.put_flag(schedule.awaits_run_end);
    }
    if schedule.calendar_rule().is_some() {
        schedule.position.put(out);
    }
    if let Some(reason) = &schedule.hold {
        out.put_text(reason);
    }
    if let (Some(_), Some(cursor)) = (&schedule.recurrence, &schedule.backfill) {
        put_backfill(out, cursor);
    }
}

pub(crate) fn put_backfill(out: &mut Vec<u8>, cursor: &BackfillView) {
    out.put_time(cursor.next);
    out.put_time(cursor.end);
    out.put_u32(cursor.parallel);
}

pub(crate) fn read_backfill(from: &mut Cursor<'_>) -> Result<BackfillView, DecodeError> {
    Ok(BackfillView { next: from.time()?, end: from.time()?, parallel: from.u32()? })
}

/// Whether the schedule has optional details, and so its row has the fields that track them.
fn is_detailed(schedule: &RunSeries) -> bool {
    schedule.recurrence.as_ref().is_some_and(|it| it.details != ScheduleDetails::default())
}

/// A flag in the cause byte of a run's view: its original time follows. Level 4.
const MOVED: u8 = 0x80;

pub(crate) fn put_run(out: &mut Vec<u8>, run: &RunView) {
    out.put_u32(run.run.0);
    out.put_u8(run.cause as u8 | run.moved_from.map_or(0, |_| MOVED));
    if let Some(from) = run.moved_from {
        out.put_time(from);
    }
    out.put_time(run.scheduled_for);
    out.put_u8(run.status as u8);
    out.put_text(&run.reason);
    out.put_u16(run.attempts);
    out.put_u32(run.retry_of.map_or(0, |run| run.0));
    out.put_u64(run.token.map_or(0, |token| token.0));
    out.put_option(run.started_at, Vec::put_time);
    out.put_option(run.finished_at, Vec::put_time);
}

pub(crate) fn read_run(from: &mut Cursor<'_>) -> Result<RunView, DecodeError> {
    let (run, tag) = (RunNumber(from.u32()?), from.u8()?);
    Ok(RunView {
        run,
        cause: tags::cause(tag & !MOVED).ok_or(DecodeError::Tag("a cause", tag))?,
        moved_from: if tag & MOVED != 0 { Some(from.time()?) } else { None },
        scheduled_for: from.time()?,
        status: read_status(from)?,
        reason: from.text()?.into(),
        attempts: from.u16()?,
        retry_of: Some(from.u32()?).filter(|&run| run > 0).map(RunNumber),
        token: Some(from.u64()?).filter(|&token| token > 0).map(Token),
        started_at: from.option(Cursor::time)?,
        finished_at: from.option(Cursor::time)?,
    })
}

fn read_schedule(from: &mut Cursor<'_>) -> Result<RunSeries, DecodeError> {
    let first = from.u8()?;
    let kind = first & !(NOTIFIED_MISSED | NOTIFIED_OVERLAP | STREAK_START | PHASE | MISSED | HELD);
    if kind > series::BACKFILLING {
        return Err(DecodeError::Tag("a schedule", kind));
    }
    let recurrence = if kind != series::ONE_OFF { Some(read_recurrence(from)?) } else { None };
    let revision = from.u32()?;
    let mut schedule = RunSeries::new(recurrence, from.option(Cursor::time)?);
    schedule.revision = revision;
    schedule.notified =
        Notified { missed: first & NOTIFIED_MISSED != 0, overlap: first & NOTIFIED_OVERLAP != 0 };
    schedule.last_fire_time = from.option(Cursor::time)?;
    schedule.phase = if first & PHASE != 0 { Some(from.time()?) } else { None };
    schedule.runs = from.u32()?;
    schedule.last_success_at = from.option(Cursor::time)?;
    schedule.last_failure_at = from.option(Cursor::time)?;
    schedule.failures = from.u32()?;
    schedule.streak_start = if first & STREAK_START != 0 { Some(from.time()?) } else { None };
    schedule.last_run = from.option(read_run)?;
    if first & MISSED != 0 {
        schedule.missed_before_closure =
            Some(MissedFire { fire_time: from.time()?, skipped_at: from.time()? });
    }
    if is_detailed(&schedule) {
        (schedule.counted, schedule.awaits_run_end) = (from.u32()?, from.flag()?);
    }
    if schedule.calendar_rule().is_some() {
        schedule.position = Position::read(from)?;
    }
    schedule.hold = if first & HELD != 0 { Some(from.text()?.into()) } else { None };
    schedule.backfill = if kind == series::BACKFILLING { Some(read_backfill(from)?) } else { None };
    Ok(schedule)
}

pub(crate) fn read_status(from: &mut Cursor<'_>) -> Result<TaskStatus, DecodeError> {
    from.u8().and_then(|tag| tags::status(tag).ok_or(DecodeError::Tag("a status", tag)))
}

pub(crate) fn put_attempt(out: &mut Vec<u8>, token: u64, attempt: &Attempt) {
    out.put_fixed::<55>(|out| {
        out.put_u64(token);
        out.put_u32(attempt.slot.0);
        out.put_u64(attempt.serial);
        out.put_u16(attempt.number);
        out.put_u64(attempt.instance.0);
        out.put_time(attempt.opened_at);
        out.put_u8(attempt.stop.map_or(0, |why| why as u8));
        out.put_u64(attempt.change);
        out.put_u64(attempt.previous);
    });
    out.put_option(attempt.result.as_deref(), |out, result| {
        out.put_u8(result.outcome as u8);
        out.put_option(result.started_at, Vec::put_time);
        out.put_option(result.finished_at, Vec::put_time);
        out.put_option(result.exit_code, Vec::put_i32);
        out.put_text(result.error());
        out.put_bytes(result.output());
        out.put_bytes(result.tail());
    });
    let details = attempt.result.as_deref().map_or(&[][..], |result| result.split().1);
    if attempt.ready_at().is_some() || !details.is_empty() {
        out.put_time(attempt.ready_at);
        out.raw(details);
    }
}

pub(crate) fn read_attempt(from: &mut Cursor<'_>) -> Result<(u64, Attempt), DecodeError> {
    let token = from.u64()?;
    let mut attempt = Attempt {
        slot: Slot(from.u32()?),
        serial: from.u64()?,
        number: from.u16()?,
        instance: InstanceId(from.u64()?),
        opened_at: from.time()?,
        stop: match from.u8()? {
            0 => None,
            tag => Some(tags::stop(tag).ok_or(DecodeError::Tag("a stop", tag))?),
        },
        change: from.u64()?,
        previous: from.u64()?,
        result: from.option(read_result)?,
        ready_at: from.trailing(Cursor::time)?.unwrap_or_default(),
    };
    if let Some(result) = &mut attempt.result {
        result.add_details(from.trailing(AttemptDetails::read)?.unwrap_or_default());
    }
    Ok((token, attempt))
}

fn read_result(from: &mut Cursor<'_>) -> Result<Box<AttemptEnd>, DecodeError> {
    let outcome = read_outcome(from)?;
    let times = (from.option(Cursor::time)?, from.option(Cursor::time)?);
    let exit_code = from.option(Cursor::i32)?;
    let texts = (from.text()?, from.bytes()?, from.bytes()?);
    Ok(Box::new(AttemptEnd::new(outcome, times, exit_code, texts)))
}

pub(crate) fn put_instance(out: &mut Vec<u8>, id: InstanceId, known: &Instance) {
    out.put_u64(id.0);
    out.put_text(&known.name);
    out.put_flag(known.retired);
    put_lease(out, known.lease_ms);
}

pub(crate) fn put_member(out: &mut Vec<u8>, node: NodeId, member: &NodeInfo) {
    out.put_u64(node.0);
    out.put_text(&member.grpc);
    out.put_text(&member.http);
    out.put_u32(member.levels.min);
    out.put_u32(member.levels.max);
}

pub(crate) fn read_member(from: &mut Cursor<'_>) -> Result<(NodeId, NodeInfo), DecodeError> {
    let (node, grpc, http) = (NodeId(from.u64()?), from.text()?.into(), from.text()?.into());
    let levels = FeatureLevels { min: from.u32()?, max: from.u32()? };
    Ok((node, NodeInfo { grpc, http, levels }))
}

pub(crate) fn put_dedup_entry(out: &mut Vec<u8>, number: u64, ended: &DedupEntry) {
    out.put_fixed::<50>(|out| {
        out.put_u64(number);
        out.put_u64(ended.id);
        out.put_u64(ended.spec);
        out.put_u64(ended.serial);
        out.put_time(ended.created_at);
        out.put_time(ended.finished_at);
        out.put_u8(ended.status as u8);
        out.put_flag(ended.deleted);
    });
    if ended.partition != PartitionId::SHARED {
        ended.partition.put_around(out, |_| ());
    }
}

pub(crate) fn read_dedup_entry(from: &mut Cursor<'_>) -> Result<(u64, DedupEntry), DecodeError> {
    let number = from.u64()?;
    let ended = DedupEntry {
        id: from.u64()?,
        spec: from.u64()?,
        serial: from.u64()?,
        created_at: from.time()?,
        finished_at: from.time()?,
        status: read_status(from)?,
        deleted: from.flag()?,
        partition: PartitionId::read_rest(from.trailing(Cursor::u16)?.unwrap_or(0), from)?,
    };
    Ok((number, ended))
}

/// Appends a lease duration unless it is 0. It must be the last field, because older data omits it.
pub(crate) fn put_lease(out: &mut Vec<u8>, lease_ms: u32) {
    if lease_ms > 0 {
        out.put_u32(lease_ms);
    }
}

/// Reads what [`put_lease`] wrote, or 0 if the field is absent.
pub(crate) fn read_lease(from: &mut Cursor<'_>) -> Result<u32, DecodeError> {
    match from.remaining() {
        0 => Ok(0),
        _ => from
            .u32()
            .and_then(|ms| if ms > 0 { Ok(ms) } else { Err(DecodeError::Range("a lease")) }),
    }
}
