//! Encodes a command as a tag followed by its fields.

use alloc::vec::Vec;

pub use super::decode::read_command;
use super::durable::{put_suspension, put_write};
use super::limits::put_limits;
use crate::cursor::Put;
use crate::id::{InstanceId, RecordRef};
use crate::spec::codec::put_recurrence;
use crate::spec::error_class;
use crate::spec::workflows::upstream::put_archived_upstreams;
use crate::state::rows::codec::{put_backfill, put_lease, put_run};
use crate::state::rows::grants::{put_bulk, put_grant};
use crate::state::rows::tags::{archived, command, fire, priority, rerun, start};
use crate::state::{
    ArchivedTaskRef, Close, Command, Create, Fire, ProgressRef, RequestId, Rerun, RerunKind,
    SkippedFires, Start, Update,
};

pub fn put_command(out: &mut Vec<u8>, command: &Command<'_>) {
    match command {
        Command::Create(create) => put_create(out, create),
        Command::Open(open) => {
            out.put_u8(command::OPEN);
            put_record(out, open.target);
            out.put_u16(open.attempt);
            out.put_u64(open.instance.0);
        }
        Command::Close(close) => put_close(out, close),
        Command::Fire(fire) => put_fire(out, fire),
        Command::Reschedule(reschedule) => {
            match &reschedule.hold {
                None => out.put_u8(command::RESCHEDULE),
                Some(reason) => {
                    out.put_u8(command::HOLD);
                    out.put_text(reason);
                }
            }
            put_record(out, reschedule.target);
            out.put_u32(reschedule.revision);
            out.put_time(reschedule.from);
            out.put_time(reschedule.to);
            reschedule.position.put_trailing(out);
        }
        Command::HistoryStored { epoch, through } => {
            out.put_u8(command::HISTORY_STORED);
            out.put_u64(*epoch);
            out.put_u64(*through);
        }
        Command::Cancel { target, key } => {
            out.put_u8(command::CANCEL);
            put_record(out, *target);
            out.put_option(*key, put_request_id);
        }
        Command::TimeOut { token, target } => {
            out.put_u8(command::TIME_OUT);
            out.put_u64(token.0);
            put_record(out, *target);
        }
        Command::Trigger { target, rerun } => {
            out.put_u8(command::TRIGGER);
            put_record(out, *target);
            put_rerun(out, *rerun);
        }
        Command::Rerun { archived, rerun } => {
            put_archived(out, archived, archived::RERUN, |out| put_rerun(out, *rerun))
        }
        Command::DeleteArchived { archived, cancel } => {
            put_archived(out, archived, archived::DELETE, |out| out.put_flag(*cancel))
        }
        Command::Revive { archived, next } => {
            put_archived(out, archived, archived::REVIVE, |out| out.put_time(*next))
        }
        Command::Claim { request, content } => {
            out.put_u8(command::CLAIM);
            out.put_text(request);
            out.put_u64(*content);
        }
        Command::Delete { target, cancel } => {
            out.put_u8(command::DELETE);
            put_record(out, *target);
            out.put_flag(*cancel);
        }
        Command::RegisterInstance { instance, name, lease_ms } => {
            out.put_u8(command::REGISTER_INSTANCE);
            out.put_u64(instance.0);
            out.put_text(name);
            put_lease(out, *lease_ms);
        }
        Command::RetireInstance { instance } => {
            out.put_u8(command::RETIRE_INSTANCE);
            out.put_u64(instance.0);
        }
        Command::HistoryDropped { through } => {
            out.put_u8(command::HISTORY_DROPPED);
            out.put_u64(*through);
        }
        Command::SetAddresses { node, grpc, http, levels } => {
            out.put_u8(command::SET_ADDRESSES);
            out.put_u64(node.0);
            out.put_text(grpc);
            out.put_text(http);
            out.put_u32(levels.min);
            out.put_u32(levels.max);
        }
        Command::Update(update) => put_update(out, update),
        Command::Backfill(backfill) => {
            out.put_u8(command::BACKFILL);
            put_record(out, backfill.target);
            out.put_u32(backfill.revision);
            out.put_option(backfill.cursor.as_ref(), put_backfill);
            out.put_option(backfill.key, put_request_id);
        }
        Command::Pause { target, note } => {
            out.put_u8(command::PAUSE);
            put_record(out, *target);
            out.put_text(note);
        }
        Command::Resume { target, resume_point } => {
            out.put_u8(command::RESUME);
            put_record(out, *target);
            put_skip_tag(out, resume_point.as_ref().map(|it| it.skipped));
            if let Some(resume_point) = resume_point {
                out.put_u32(resume_point.revision);
                out.put_option(resume_point.next, Vec::put_time);
                put_skipped_fires(out, resume_point.skipped);
                resume_point.position.put_trailing(out);
            }
        }
        Command::SetQueuePause { queue, pause } => {
            out.put_u8(command::SET_QUEUE_PAUSE);
            out.put_text(queue);
            out.put_option(*pause, Vec::put_text);
        }
        Command::SkipAhead => out.put_u8(command::SKIP_AHEAD),
        Command::Limit { queue, new } => {
            out.put_u8(command::LIMIT);
            out.put_text(queue);
            put_limits(out, new);
        }
        Command::SetGrant { name, grant } => {
            out.put_u8(command::SET_GRANT);
            out.put_text(name);
            out.put_option(grant.as_deref(), put_grant);
        }
        Command::Settings(update) => {
            out.put_u8(command::SETTINGS);
            update.put(out);
        }
        Command::Fault { fault, active, text } => {
            out.put_u8(command::FAULT);
            fault.put(out);
            out.put_flag(*active);
            out.put_text(text);
        }
        Command::Trouble(notice) => {
            out.put_u8(command::TROUBLE);
            notice.put(out);
        }
        Command::Erase { id, serial } => {
            out.put_u8(command::ERASE);
            out.put_text(id);
            out.put_u64(serial.0);
        }
        Command::Observe(entry) => {
            out.put_u8(command::OBSERVE);
            entry.put(out);
        }
        Command::Begin { target, workers } => {
            out.put_u8(command::BEGIN);
            put_record(out, *target);
            out.put_list(workers, |out, name| out.put_text(name));
        }
        Command::Save { token, data } => {
            out.put_u8(command::SAVE);
            out.put_u64(token.0);
            out.put_bytes(data);
        }
        Command::Write(write) => {
            out.put_u8(command::WRITE);
            put_write(out, write);
        }
        Command::SendEvent(event) => {
            out.put_u8(command::SEND_EVENT);
            put_record(out, event.target);
            out.put_option(event.run, |out, run| out.put_u32(run.0));
            out.put_text(event.name);
            out.put_bytes(event.value);
            out.put_flag(event.if_waiting);
            out.put_option(event.key, put_request_id);
        }
        Command::SetCalendar(change) => {
            out.put_u8(command::SET_CALENDAR);
            change.put(out);
        }
        Command::OnBehalfOf(by) => {
            out.put_u8(command::ON_BEHALF_OF);
            out.put_option(*by, |out, by| {
                out.put_text(by.name);
                out.put_option(by.hash, |out, hash| out.raw(&hash));
                if let Some(bulk) = by.bulk {
                    put_bulk(out, bulk);
                }
            });
        }
        Command::RaiseLevel(raise) => {
            out.put_u8(command::RAISE_LEVEL);
            out.put_u32(raise.to);
            out.put_text(raise.release);
            out.put_u16(u16::try_from(raise.members.len()).unwrap_or(u16::MAX));
            for member in &raise.members {
                out.put_u64(member.0);
            }
        }
    }
}

fn put_create(out: &mut Vec<u8>, create: &Create<'_>) {
    out.put_u8(command::CREATE);
    out.put_text(create.id);
    out.put_text(create.name);
    out.put_bytes(create.payload);
    out.put_u16(create.profile);
    let flag = |is_set: bool, bit: u8| if is_set { bit } else { 0 };
    out.put_u8(
        create.priority
            | flag(create.is_resend, priority::RESEND)
            | flag(create.is_id_generated, priority::GENERATED)
            | flag(!create.trace.is_empty(), priority::TRACED)
            | flag(create.absent_as_of.is_some(), priority::ABSENT),
    );
    if !create.trace.is_empty() {
        out.put_text(create.trace);
    }
    if let Some(as_of) = create.absent_as_of {
        out.put_u64(as_of);
    }
    put_instance(out, create.open);
    put_start(out, &create.start);
    put_archived_upstreams(out, &create.archived_upstreams);
}

fn put_update(out: &mut Vec<u8>, update: &Update<'_>) {
    out.put_u8(command::UPDATE);
    put_record(out, update.target);
    out.put_u32(update.revision);
    out.put_text(update.name);
    out.put_bytes(update.payload);
    out.put_u16(update.profile);
    out.put_u8(update.priority);
    put_start(out, &update.start);
    put_skip_tag(out, update.skipped);
    if let Some(skipped) = update.skipped {
        put_skipped_fires(out, skipped);
    }
}

/// Writes whether a command skips fire times: 0 if not, 1 if so, and 2 if the first has moved.
fn put_skip_tag(out: &mut Vec<u8>, skipped: Option<SkippedFires>) {
    out.put_u8(skipped.map_or(0, |it| 1 + u8::from(it.moved_from.is_some())));
}

fn put_skipped_fires(out: &mut Vec<u8>, passed: SkippedFires) {
    out.put_time(passed.due);
    out.put_u32(passed.also_missed);
    if let Some(from) = passed.moved_from {
        out.put_time(from);
    }
}

fn put_start(out: &mut Vec<u8>, start: &Start) {
    match start {
        Start::Ready => out.put_u8(start::READY),
        Start::At(at) => {
            out.put_u8(start::AT);
            out.put_time(*at);
        }
        Start::Recurring { recurrence, next, position } => {
            out.put_u8(start::RECURRING);
            put_recurrence(out, recurrence);
            out.put_option(*next, Vec::put_time);
            if recurrence.details.calendar.is_some() {
                position.put(out);
            }
        }
    }
}

/// Encodes a command on an archived task. The operation's tag and fields follow the id and serial.
fn put_archived(
    out: &mut Vec<u8>,
    archived: &ArchivedTaskRef<'_>,
    tag: u8,
    put_operation: impl FnOnce(&mut Vec<u8>),
) {
    out.put_u8(command::ARCHIVED);
    out.put_text(archived.id);
    out.put_u64(archived.serial.0);
    out.put_u8(tag);
    put_operation(out);
    out.put_text(archived.name);
    out.put_bytes(archived.payload);
    out.put_u16(archived.profile);
    out.put_u8(archived.priority);
    out.put_option(archived.at, Vec::put_time);
    out.put_option(archived.recurrence.as_deref(), put_recurrence);
    out.put_time(archived.created_at);
    out.put_time(archived.finished_at);
    out.put_u8(archived.status as u8);
    out.put_u32(archived.revision);
    out.put_u32(archived.runs);
    out.put_option(archived.last_success_at, Vec::put_time);
    out.put_option(archived.last_failure_at, Vec::put_time);
    out.put_u32(archived.failures);
    out.put_option(archived.last_run.as_ref(), put_run);
    out.put_u64(archived.as_of);
    if !archived.trace.is_empty() || !archived.progress.is_empty() {
        out.put_text(archived.trace);
    }
    if !archived.progress.is_empty() {
        out.put_option(archived.progress.counted_runs, Vec::put_u32);
        out.put_option(archived.progress.phase, Vec::put_time);
        archived.progress.position.put_trailing(out);
    }
}

fn put_request_id(out: &mut Vec<u8>, key: RequestId<'_>) {
    out.put_text(key.request);
    out.put_u64(key.content);
    out.put_flag(key.is_resend);
}

fn put_rerun(out: &mut Vec<u8>, rerun: Rerun<'_>) {
    if let Some(original) = rerun.original {
        out.put_u8(rerun::ORIGINAL);
        out.put_u32(original.run.0);
        out.put_time(original.scheduled_for);
        out.put_option(original.payload, Vec::put_bytes);
        out.put_u32(original.revision);
        if let Some(from) = original.moved_from {
            out.put_u8(rerun::MOVED);
            out.put_time(from);
        }
        if !original.journal.is_empty() {
            out.put_u8(rerun::JOURNAL);
            out.put_bytes(original.journal);
        }
    }
    if !rerun.archived_upstreams.is_empty() {
        out.put_u8(rerun::ARCHIVED_UPSTREAMS);
        out.put_bytes(rerun.archived_upstreams);
    }
    if rerun.concurrent || rerun.payload.is_some() {
        out.put_u8(rerun::OWN);
        out.put_flag(rerun.concurrent);
        out.put_option(rerun.payload, Vec::put_bytes);
    }
    put_rerun_kind(out, rerun.kind);
    out.put_option(rerun.key, put_request_id);
    put_instance(out, rerun.open);
}

pub(crate) fn put_rerun_kind(out: &mut Vec<u8>, kind: RerunKind) {
    match kind {
        RerunKind::Trigger => out.put_u8(rerun::TRIGGER),
        RerunKind::RetryLatest => out.put_u8(rerun::RETRY_LATEST),
        RerunKind::Retry(run) => {
            out.put_u8(rerun::RETRY);
            out.put_u32(run.0);
        }
    }
}

fn put_close(out: &mut Vec<u8>, close: &Close<'_>) {
    out.put_u8(command::CLOSE);
    out.put_u32(close.slot.0);
    out.put_u64(close.token.0);
    error_class::put_with_tag(out, close.outcome as u8, close.error_class);
    out.put_option(close.started_at, Vec::put_time);
    out.put_option(close.finished_at, Vec::put_time);
    out.put_option(close.exit_code, Vec::put_i32);
    out.put_flag(close.retryable);
    out.put_bytes(close.output);
    out.put_text(close.error);
    out.put_bytes(close.tail);
    if close.has_details() {
        // This form never has 8 bytes, which distinguishes it from the one below.
        out.put_option(close.again_after_ms, Vec::put_u64);
        out.put_flag(close.retry_exactly);
        out.put_option(close.progress, ProgressRef::put);
        if let Some(suspension) = close.suspension {
            put_suspension(out, suspension);
        }
    } else if let Some(after) = close.again_after_ms {
        out.put_u64(after);
    }
}

fn put_fire(out: &mut Vec<u8>, fire: &Fire<'_>) {
    out.put_u8(command::FIRE);
    put_record(out, fire.target);
    out.put_u32(fire.revision);
    out.put_time(fire.fire_time);
    out.put_option(fire.next, Vec::put_time);
    out.put_option(fire.skip, Vec::put_text);
    out.put_u32(fire.also_missed);
    put_instance(out, fire.open);
    // The last parts are optional, so entries from before backfills stay valid.
    if let Some(from) = fire.moved_from {
        out.put_u8(fire::MOVED);
        out.put_time(from);
    }
    if fire.is_backfill {
        out.put_u8(fire::BACKFILL);
    } else if let Some(step) = &fire.calendar {
        out.put_u8(fire::CALENDAR);
        step.put(out);
    }
}

fn put_record(out: &mut Vec<u8>, record: RecordRef) {
    out.put_u32(record.slot.0);
    out.put_u64(record.serial.0);
}

fn put_instance(out: &mut Vec<u8>, instance: Option<InstanceId>) {
    out.put_option(instance, |out, instance| out.put_u64(instance.0));
}
