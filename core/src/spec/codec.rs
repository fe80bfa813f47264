//! The binary encoding of profiles and recurrences. It is canonical: equal values have equal bytes,
//! so the bytes can be compared and hashed instead of the values.

use alloc::boxed::Box;
use alloc::vec::Vec;

use super::calendars::CalendarRule;
use super::tags::{self, HAS_CALENDARS, HAS_DETAILS, marker};
use crate::cursor::{Cursor, DecodeError, Put};
use crate::limits;
use crate::spec::{
    AttemptOutcome, Backoff, Conditions, Debounce, DstFold, DstGap, ExcludedDate, Misfire, Overlap,
    Profile, Recurrence, RecurrenceRule, RetryPolicy, ScheduleDetails, TaskMetadata,
};

pub fn put_profile(out: &mut Vec<u8>, profile: &Profile) {
    let retry = &profile.retry;
    out.put_text(&profile.kind);
    out.put_text(&profile.queue);
    out.put_u16(retry.max_retries);
    out.put_u8(retry.backoff.tag());
    out.put_u64(retry.backoff_base_ms);
    out.put_u64(retry.backoff_max_ms);
    out.put_u64(profile.run_timeout_ms);
    let exits = &retry.no_retry_exit[..retry.no_retry_exit.len().min(usize::from(u16::MAX))];
    out.put_u16(exits.len() as u16);
    for &code in exits {
        out.put_i32(code);
    }
    let Profile { key, debounce, conditions, about: TaskMetadata { owner, tags }, .. } = profile;
    // The tail is omitted if it is empty, as in profiles written before these fields existed.
    if has_tail(profile) {
        out.put_text(owner);
        if !key.is_empty() {
            out.put_text(marker::KEY);
            out.put_text(key);
        }
        if let Some(debounce) = debounce {
            out.put_text(marker::DEBOUNCE);
            put_debounce(out, *debounce);
        }
        for (name, value) in tags {
            out.put_text(name);
            out.put_text(value);
        }
        if let Some(conditions) = conditions {
            out.put_text(marker::CONDITIONS);
            conditions.put(out);
        }
    }
}

/// Decodes a profile, which must span all of `bytes`.
pub fn read_profile(bytes: &[u8]) -> Result<Profile, DecodeError> {
    let mut from = Cursor::new(bytes);
    let kind = from.text()?.into();
    let queue = from.text()?.into();
    let max_retries = from.u16()?;
    let backoff = Backoff::from_tag(from.u8()?)?;
    let backoff_base_ms = from.u64()?;
    let backoff_max_ms = from.u64()?;
    let run_timeout_ms = from.u64()?;
    let exits = usize::from(from.u16()?);
    let mut no_retry_exit = Vec::with_capacity(exits.min(from.remaining() / 4));
    for _ in 0..exits {
        no_retry_exit.push(from.i32()?);
    }
    let retry =
        RetryPolicy { max_retries, backoff, backoff_base_ms, backoff_max_ms, no_retry_exit };
    let (about, key, debounce, conditions) = Default::default();
    let mut profile =
        Profile { kind, queue, retry, run_timeout_ms, key, debounce, about, conditions };
    from.trailing(|from| read_tail(from, &mut profile))?;
    Ok(profile)
}

fn has_tail(profile: &Profile) -> bool {
    let Profile { key, debounce, conditions, about: TaskMetadata { owner, tags }, .. } = profile;
    !owner.is_empty()
        || !tags.is_empty()
        || !key.is_empty()
        || debounce.is_some()
        || conditions.is_some()
}

fn put_debounce(out: &mut Vec<u8>, debounce: Debounce) {
    match debounce {
        Debounce::BufferOne => out.put_u8(tags::debounce::BUFFER_ONE),
        Debounce::BufferLatest { postpone_max_ms } => {
            out.put_u8(tags::debounce::BUFFER_LATEST);
            out.put_option(postpone_max_ms, Vec::put_u64);
        }
    }
}

fn read_debounce(from: &mut Cursor<'_>) -> Result<Debounce, DecodeError> {
    Ok(match from.u8()? {
        tags::debounce::BUFFER_ONE => Debounce::BufferOne,
        tags::debounce::BUFFER_LATEST => {
            Debounce::BufferLatest { postpone_max_ms: from.option(Cursor::u64)? }
        }
        other => return Err(DecodeError::Tag("a debounce", other)),
    })
}

fn read_tail(from: &mut Cursor<'_>, profile: &mut Profile) -> Result<(), DecodeError> {
    let Profile { key, debounce, conditions, about: TaskMetadata { owner, tags }, .. } = profile;
    *owner = from.text()?.into();
    while from.remaining() > 0 {
        let name = from.text()?;
        if name == marker::KEY && tags.is_empty() && key.is_empty() && debounce.is_none() {
            *key = from.text()?.into();
            continue;
        }
        if name == marker::DEBOUNCE && tags.is_empty() && debounce.is_none() {
            *debounce = Some(read_debounce(from)?);
            continue;
        }
        if name == marker::CONDITIONS {
            *conditions = Some(Conditions::read(from)?);
            return from.end();
        }
        if tags.last().is_some_and(|(last, _)| **last >= *name) {
            return Err(DecodeError::Range("the order of tags"));
        }
        tags.push((name.into(), from.text()?.into()));
    }
    if has_tail(profile) { Ok(()) } else { Err(DecodeError::Trailing) }
}

pub fn put_recurrence(out: &mut Vec<u8>, recurrence: &Recurrence) {
    match &recurrence.rule {
        RecurrenceRule::Every { period_ms, start } => {
            out.put_u8(tags::rule::EVERY);
            out.put_u64(*period_ms);
            out.put_option(*start, Vec::put_time);
        }
        RecurrenceRule::Cron { expr, zone, gap, fold } => {
            out.put_u8(tags::rule::CRON);
            out.put_text(expr);
            out.put_text(zone);
            out.put_u8(gap.tag());
            out.put_u8(fold.tag());
        }
    }
    out.put_u8(recurrence.misfire.tag());
    out.put_u64(recurrence.catch_up_ms);
    let detailed = recurrence.details != ScheduleDetails::default();
    let overlap = recurrence.overlap.tag();
    out.put_u8(overlap | if detailed { HAS_DETAILS } else { 0 });
    if detailed {
        put_details(out, &recurrence.details);
    }
}

fn put_details(out: &mut Vec<u8>, details: &ScheduleDetails) {
    out.put_option(details.starts_at, Vec::put_time);
    out.put_option(details.ends_at, Vec::put_time);
    let days = &details.except[..details.except.len().min(limits::EXCEPT_MAX)];
    out.put_u16(days.len() as u16);
    for day in days {
        day.put(out);
    }
    out.put_option(details.max_runs, Vec::put_u32);
    out.put_option(details.pause_after_failures, Vec::put_u32);
    out.put_u64(details.jitter_ms);
    match &details.calendar {
        Some(rule) => {
            out.put_u8(HAS_CALENDARS);
            rule.put(out);
        }
        None => out.put_flag(details.from_finish),
    }
}

fn read_details(from: &mut Cursor<'_>) -> Result<ScheduleDetails, DecodeError> {
    let (starts_at, ends_at) = (from.option(Cursor::time)?, from.option(Cursor::time)?);
    let days = usize::from(from.u16()?);
    if days > limits::EXCEPT_MAX {
        return Err(DecodeError::Range("excluded days"));
    }
    let mut except = Vec::with_capacity(days);
    for _ in 0..days {
        except.push(ExcludedDate::read(from)?);
    }
    let (max_runs, pause_after_failures) = (from.option(Cursor::u32)?, from.option(Cursor::u32)?);
    let (jitter_ms, flags) = (from.u64()?, from.u8()?);
    let (from_finish, calendar) = match flags {
        0 | 1 => (flags == 1, None),
        HAS_CALENDARS => (false, Some(Box::new(CalendarRule::read(from)?))),
        other => return Err(DecodeError::Tag("a flag", other)),
    };
    let details = ScheduleDetails {
        starts_at,
        ends_at,
        except,
        max_runs,
        pause_after_failures,
        jitter_ms,
        from_finish,
        calendar,
    };
    // Default details are never encoded, which keeps the encoding canonical.
    if details == ScheduleDetails::default() {
        Err(DecodeError::Range("details"))
    } else {
        Ok(details)
    }
}

pub fn read_recurrence(from: &mut Cursor<'_>) -> Result<Recurrence, DecodeError> {
    let rule = match from.u8()? {
        tags::rule::EVERY => {
            RecurrenceRule::Every { period_ms: from.u64()?, start: from.option(Cursor::time)? }
        }
        tags::rule::CRON => read_cron(from)?,
        other => return Err(DecodeError::Tag("a rule", other)),
    };
    let misfire = Misfire::from_tag(from.u8()?)?;
    let catch_up_ms = from.u64()?;
    let overlap = from.u8()?;
    let detailed = overlap & HAS_DETAILS != 0;
    let overlap = Overlap::from_tag(overlap & !HAS_DETAILS)?;
    let details = if detailed { read_details(from)? } else { ScheduleDetails::default() };
    Ok(Recurrence { rule, misfire, catch_up_ms, overlap, details })
}

fn read_cron(from: &mut Cursor<'_>) -> Result<RecurrenceRule, DecodeError> {
    let expr: Box<str> = from.text()?.into();
    let zone = from.text()?.into();
    let gap = DstGap::from_tag(from.u8()?)?;
    let fold = DstFold::from_tag(from.u8()?)?;
    Ok(RecurrenceRule::Cron { expr, zone, gap, fold })
}

/// Decodes an outcome, whose tag is its discriminant.
pub fn read_outcome(from: &mut Cursor<'_>) -> Result<AttemptOutcome, DecodeError> {
    use AttemptOutcome::{Cancelled, Failed, Interrupted, Lost, Succeeded, TimedOut};
    let tag = from.u8()?;
    let all = [Succeeded, Failed, TimedOut, Lost, Cancelled, Interrupted];
    all.into_iter().find(|outcome| *outcome as u8 == tag).ok_or(DecodeError::Tag("an outcome", tag))
}
