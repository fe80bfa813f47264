//! Decodes a command from the bytes that `codec` writes.

use alloc::boxed::Box;

use super::durable::{SendEvent, read_suspension, read_write};
use super::limits::read_limits;
use crate::cursor::{Cursor, DecodeError};
use crate::id::{InstanceId, NodeId, RecordRef, RunNumber, Serial, Slot, Token};
use crate::limits;
use crate::member::FeatureLevels;
use crate::spec::SettingsUpdate;
use crate::spec::TraceContext;
use crate::spec::calendars::Position;
use crate::spec::codec::{read_outcome, read_recurrence};
use crate::spec::error_class;
use crate::spec::workflows::upstream::read_archived_upstreams;
use crate::state::ProgressRef;
use crate::state::rows::codec::{read_backfill, read_lease, read_run, read_status};
use crate::state::rows::grants::{read_bulk, read_grant, read_hash};
use crate::state::rows::settings::ClusterFault;
use crate::state::rows::tags::{archived, command, fire, priority, rerun, start};
use crate::state::rows::troubles::TroubleNotice;
use crate::state::rows::waits::WaitEntry;
use crate::state::view::ScheduleProgress;
use crate::state::{
    ArchivedTaskRef, Backfill, CalendarStep, Close, Command, Create, Fire, Open, OriginalRun,
    PrincipalRef, RaiseLevel, RequestId, Rerun, RerunKind, ResumePoint, SetCalendar, SkippedFires,
    Start, Update,
};

/// Fails unless `bytes` is exactly one valid command.
pub fn read_command(bytes: &[u8]) -> Result<Command<'_>, DecodeError> {
    let mut from = Cursor::new(bytes);
    let command = match from.u8()? {
        command::CREATE => Command::Create(read_create(&mut from)?),
        command::OPEN => Command::Open(Open {
            target: read_record(&mut from)?,
            attempt: from.u16()?,
            instance: InstanceId(from.u64()?),
        }),
        command::CLOSE => Command::Close(read_close(&mut from)?),
        command::FIRE => Command::Fire(read_fire(&mut from)?),
        command::HISTORY_STORED => {
            Command::HistoryStored { epoch: from.u64()?, through: from.u64()? }
        }
        command::CANCEL => {
            Command::Cancel { target: read_record(&mut from)?, key: from.option(read_request_id)? }
        }
        command::TIME_OUT => {
            Command::TimeOut { token: Token(from.u64()?), target: read_record(&mut from)? }
        }
        command::TRIGGER => {
            Command::Trigger { target: read_record(&mut from)?, rerun: read_rerun(&mut from)? }
        }
        command::DELETE => {
            Command::Delete { target: read_record(&mut from)?, cancel: from.flag()? }
        }
        command::REGISTER_INSTANCE => Command::RegisterInstance {
            instance: InstanceId(from.u64()?),
            name: from.text()?,
            lease_ms: read_lease(&mut from)?,
        },
        command::RETIRE_INSTANCE => Command::RetireInstance { instance: InstanceId(from.u64()?) },
        command::SET_ADDRESSES => Command::SetAddresses {
            node: NodeId(from.u64()?),
            grpc: from.text()?,
            http: from.text()?,
            levels: FeatureLevels { min: from.u32()?, max: from.u32()? },
        },
        command::HISTORY_DROPPED => Command::HistoryDropped { through: from.u64()? },
        command::ARCHIVED => read_archived_command(&mut from)?,
        command::CLAIM => Command::Claim { request: from.text()?, content: from.u64()? },
        command::RAISE_LEVEL => {
            let (to, release, count) = (from.u32()?, from.text()?, from.u16()?);
            let members = (0..count).map(|_| from.u64().map(NodeId)).collect::<Result<_, _>>()?;
            Command::RaiseLevel(RaiseLevel { to, release, members })
        }
        command::UPDATE => Command::Update(Box::new(read_update(&mut from)?)),
        command::PAUSE => Command::Pause { target: read_record(&mut from)?, note: from.text()? },
        command::RESUME => Command::Resume {
            target: read_record(&mut from)?,
            resume_point: read_skip(&mut from, read_resume_point)?,
        },
        command::SET_QUEUE_PAUSE => {
            Command::SetQueuePause { queue: from.text()?, pause: from.option(Cursor::text)? }
        }
        command::SET_GRANT => {
            Command::SetGrant { name: from.text()?, grant: from.option(read_grant)?.map(Box::new) }
        }
        command::ON_BEHALF_OF => Command::OnBehalfOf(from.option(read_principal)?),
        command::BEGIN => Command::Begin {
            target: read_record(&mut from)?,
            workers: from.list(limits::STEPS_MAX, Cursor::text)?,
        },
        command::SAVE => Command::Save { token: Token(from.u64()?), data: from.bytes()? },
        command::WRITE => Command::Write(Box::new(read_write(&mut from)?)),
        command::SEND_EVENT => Command::SendEvent(SendEvent {
            target: read_record(&mut from)?,
            run: from.option(Cursor::u32)?.map(RunNumber),
            name: from.text()?,
            value: from.bytes()?,
            if_waiting: from.flag()?,
            key: from.option(read_request_id)?,
        }),
        command::SET_CALENDAR => Command::SetCalendar(Box::new(SetCalendar::read(&mut from)?)),
        command::SKIP_AHEAD => Command::SkipAhead,
        command::SETTINGS => Command::Settings(Box::new(SettingsUpdate::read(&mut from)?)),
        command::FAULT => Command::Fault {
            fault: ClusterFault::read(&mut from)?,
            active: from.flag()?,
            text: from.text()?,
        },
        command::TROUBLE => Command::Trouble(Box::new(TroubleNotice::read(&mut from)?)),
        command::ERASE => Command::Erase { id: from.text()?, serial: Serial(from.u64()?) },
        command::OBSERVE => Command::Observe(Box::new(WaitEntry::read(&mut from)?)),
        tag @ (command::RESCHEDULE | command::HOLD) => Command::Reschedule(super::Reschedule {
            hold: (tag == command::HOLD).then(|| from.text().map(Box::from)).transpose()?,
            target: read_record(&mut from)?,
            revision: from.u32()?,
            from: from.time()?,
            to: from.time()?,
            position: Position::read_trailing(&mut from)?,
        }),
        command::LIMIT => Command::Limit { queue: from.text()?, new: read_limits(&mut from)? },
        command::BACKFILL => Command::Backfill(Backfill {
            target: read_record(&mut from)?,
            revision: from.u32()?,
            cursor: from.option(read_backfill)?,
            key: from.option(read_request_id)?,
        }),
        other => return Err(DecodeError::Tag("a command", other)),
    };
    from.end()?;
    Ok(command)
}

fn read_principal<'a>(from: &mut Cursor<'a>) -> Result<PrincipalRef<'a>, DecodeError> {
    let (name, hash) = (from.text()?, from.option(read_hash)?);
    Ok(PrincipalRef { name, hash, bulk: from.trailing(read_bulk)? })
}

fn read_create<'a>(from: &mut Cursor<'a>) -> Result<Create<'a>, DecodeError> {
    let (id, name) = (from.text()?, from.text()?);
    let (payload, profile, priority) = (from.bytes()?, from.u16()?, from.u8()?);
    Ok(Create {
        id,
        name,
        payload,
        profile,
        priority: priority & !priority::FLAGS,
        is_id_generated: priority & priority::GENERATED != 0,
        is_resend: priority & priority::RESEND != 0,
        trace: if priority & priority::TRACED == 0 { "" } else { read_trace(from)? },
        absent_as_of: if priority & priority::ABSENT == 0 { None } else { Some(from.u64()?) },
        open: read_instance(from)?,
        start: read_start(from)?,
        archived_upstreams: from.trailing(read_archived_upstreams)?.unwrap_or_default(),
    })
}

/// Reads a trace context. An empty one is never written.
fn read_trace<'a>(from: &mut Cursor<'a>) -> Result<&'a str, DecodeError> {
    let trace = from.text()?;
    let fits = (1..=TraceContext::BYTES_MAX).contains(&trace.len());
    if fits { Ok(trace) } else { Err(DecodeError::Range("a trace context")) }
}

fn read_update<'a>(from: &mut Cursor<'a>) -> Result<Update<'a>, DecodeError> {
    Ok(Update {
        target: read_record(from)?,
        revision: from.u32()?,
        name: from.text()?,
        payload: from.bytes()?,
        profile: from.u16()?,
        priority: from.u8()?,
        start: read_start(from)?,
        skipped: read_skip(from, read_skipped_fires)?,
    })
}

fn read_start(from: &mut Cursor<'_>) -> Result<Start, DecodeError> {
    Ok(match from.u8()? {
        start::READY => Start::Ready,
        start::AT => Start::At(from.time()?),
        start::RECURRING => {
            let (recurrence, next) = (Box::new(read_recurrence(from)?), from.option(Cursor::time)?);
            let position = recurrence.details.calendar.as_ref().map(|_| Position::read(from));
            Start::Recurring {
                recurrence,
                next,
                position: position.transpose()?.unwrap_or_default(),
            }
        }
        other => return Err(DecodeError::Tag("a start", other)),
    })
}

/// Reads the tag that says whether a command skips fire times, and then calls `read` if it does.
fn read_skip<T>(
    from: &mut Cursor<'_>,
    read: fn(&mut Cursor<'_>, bool) -> Result<T, DecodeError>,
) -> Result<Option<T>, DecodeError> {
    match from.u8()? {
        0 => Ok(None),
        tag @ (1 | 2) => read(from, tag == 2).map(Some),
        other => Err(DecodeError::Tag("skipped fire times", other)),
    }
}

fn read_resume_point(from: &mut Cursor<'_>, has_moved: bool) -> Result<ResumePoint, DecodeError> {
    let (revision, next) = (from.u32()?, from.option(Cursor::time)?);
    let skipped = read_skipped_fires(from, has_moved)?;
    Ok(ResumePoint { revision, next, skipped, position: Position::read_trailing(from)? })
}

fn read_skipped_fires(from: &mut Cursor<'_>, has_moved: bool) -> Result<SkippedFires, DecodeError> {
    let (due, also_missed) = (from.time()?, from.u32()?);
    Ok(SkippedFires { due, moved_from: has_moved.then(|| from.time()).transpose()?, also_missed })
}

fn read_archived_command<'a>(from: &mut Cursor<'a>) -> Result<Command<'a>, DecodeError> {
    let (id, serial) = (from.text()?, Serial(from.u64()?));
    let past = |from: &mut Cursor<'a>| read_archived(id, serial, from).map(Box::new);
    Ok(match from.u8()? {
        archived::RERUN => Command::Rerun { rerun: read_rerun(from)?, archived: past(from)? },
        archived::DELETE => Command::DeleteArchived { cancel: from.flag()?, archived: past(from)? },
        archived::REVIVE => Command::Revive { next: from.time()?, archived: past(from)? },
        other => return Err(DecodeError::Tag("a deed", other)),
    })
}

fn read_archived<'a>(
    id: &'a str,
    serial: Serial,
    from: &mut Cursor<'a>,
) -> Result<ArchivedTaskRef<'a>, DecodeError> {
    let mut task = ArchivedTaskRef {
        id,
        serial,
        name: from.text()?,
        payload: from.bytes()?,
        profile: from.u16()?,
        priority: from.u8()?,
        at: from.option(Cursor::time)?,
        recurrence: from.option(read_recurrence)?.map(Box::new),
        created_at: from.time()?,
        finished_at: from.time()?,
        status: read_status(from)?,
        revision: from.u32()?,
        runs: from.u32()?,
        last_success_at: from.option(Cursor::time)?,
        last_failure_at: from.option(Cursor::time)?,
        failures: from.u32()?,
        last_run: from.option(read_run)?,
        as_of: from.u64()?,
        trace: "",
        progress: ScheduleProgress::default(),
    };
    // The trace context is empty only if progress follows it.
    let Some(trace) = from.trailing(Cursor::text)? else { return Ok(task) };
    let progress = from.trailing(|from| {
        Ok(ScheduleProgress {
            counted_runs: from.option(Cursor::u32)?,
            phase: from.option(Cursor::time)?,
            position: Position::read_trailing(from)?,
        })
    })?;
    if trace.len() > TraceContext::BYTES_MAX
        || progress.as_ref().map_or(trace.is_empty(), |it| it.is_empty())
    {
        return Err(DecodeError::Range("an archived task"));
    }
    (task.trace, task.progress) = (trace, progress.unwrap_or_default());
    Ok(task)
}

fn read_rerun<'a>(from: &mut Cursor<'a>) -> Result<Rerun<'a>, DecodeError> {
    let (mut tag, mut concurrent, mut payload) = (from.u8()?, false, None);
    let mut archived_upstreams: &[u8] = &[];
    let mut original = None;
    if tag == rerun::ORIGINAL {
        original = Some(OriginalRun {
            run: RunNumber(from.u32()?),
            scheduled_for: from.time()?,
            payload: from.option(Cursor::bytes)?,
            revision: from.u32()?,
            moved_from: None,
            journal: &[],
        });
        tag = from.u8()?;
    }
    if let Some(original) = original.as_mut().filter(|_| tag == rerun::MOVED) {
        (original.moved_from, tag) = (Some(from.time()?), from.u8()?);
    }
    if let Some(original) = original.as_mut().filter(|_| tag == rerun::JOURNAL) {
        (original.journal, tag) = (from.bytes()?, from.u8()?);
        if original.journal.is_empty() {
            return Err(DecodeError::Range("a reused journal"));
        }
    }
    if tag == rerun::ARCHIVED_UPSTREAMS {
        (archived_upstreams, tag) = (from.bytes()?, from.u8()?);
        if archived_upstreams.is_empty() {
            return Err(DecodeError::Range("what is recalled"));
        }
    }
    if tag == rerun::OWN {
        (concurrent, payload) = (from.flag()?, from.option(Cursor::bytes)?);
        tag = from.u8()?;
    }
    let kind = match tag {
        rerun::TRIGGER => RerunKind::Trigger,
        rerun::RETRY_LATEST => RerunKind::RetryLatest,
        rerun::RETRY => RerunKind::Retry(RunNumber(from.u32()?)),
        other => return Err(DecodeError::Tag("a wish", other)),
    };
    let (key, open) = (from.option(read_request_id)?, read_instance(from)?);
    Ok(Rerun { kind, key, open, concurrent, payload, archived_upstreams, original })
}

fn read_close<'a>(from: &mut Cursor<'a>) -> Result<Close<'a>, DecodeError> {
    let (slot, token) = (Slot(from.u32()?), Token(from.u64()?));
    let (outcome, error_class) = error_class::read_with_tag(from, read_outcome)?;
    let mut close = Close {
        slot,
        token,
        outcome,
        started_at: from.option(Cursor::time)?,
        finished_at: from.option(Cursor::time)?,
        exit_code: from.option(Cursor::i32)?,
        retryable: from.flag()?,
        output: from.bytes()?,
        error: from.text()?,
        tail: from.bytes()?,
        again_after_ms: None,
        retry_exactly: false,
        error_class,
        progress: None,
        suspension: None,
    };
    if matches!(from.remaining(), 0 | 8) {
        return Ok(Close { again_after_ms: from.trailing(Cursor::u64)?, ..close });
    }
    close.again_after_ms = from.option(Cursor::u64)?;
    close.retry_exactly = from.flag()?;
    close.progress = from.option(ProgressRef::read)?;
    close.suspension = from.trailing(read_suspension)?;
    if close.has_details() { Ok(close) } else { Err(DecodeError::Trailing) }
}

fn read_fire<'a>(from: &mut Cursor<'a>) -> Result<Fire<'a>, DecodeError> {
    let mut fire = Fire {
        target: read_record(from)?,
        revision: from.u32()?,
        fire_time: from.time()?,
        next: from.option(Cursor::time)?,
        skip: from.option(Cursor::text)?,
        also_missed: from.u32()?,
        open: read_instance(from)?,
        is_backfill: false,
        calendar: None,
        moved_from: None,
    };
    let mut tag = from.trailing(Cursor::u8)?;
    if tag == Some(fire::MOVED) {
        (fire.moved_from, tag) = (Some(from.time()?), from.trailing(Cursor::u8)?);
    }
    match tag {
        None => {}
        Some(fire::BACKFILL) => fire.is_backfill = true,
        Some(fire::CALENDAR) => fire.calendar = Some(Box::new(CalendarStep::read(from)?)),
        Some(other) => return Err(DecodeError::Tag("a fire time", other)),
    }
    Ok(fire)
}

fn read_record(from: &mut Cursor<'_>) -> Result<RecordRef, DecodeError> {
    Ok(RecordRef { slot: Slot(from.u32()?), serial: Serial(from.u64()?) })
}

fn read_instance(from: &mut Cursor<'_>) -> Result<Option<InstanceId>, DecodeError> {
    from.option(|from| from.u64().map(InstanceId))
}

fn read_request_id<'a>(from: &mut Cursor<'a>) -> Result<RequestId<'a>, DecodeError> {
    Ok(RequestId { request: from.text()?, content: from.u64()?, is_resend: from.flag()? })
}
