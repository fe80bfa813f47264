//! Checks the fire times of schedules and the runs that they create (S15).

use dtask_core::id::RecordRef;
use dtask_core::limits;
use dtask_core::spec::{Profile, ReasonCode};
use dtask_core::state::view::RunCause;
use dtask_core::state::{Applied, Fire, SkippedFires};
use dtask_core::stored_text::TOO_MANY_RUNS;
use dtask_core::time::Timestamp;

use super::details::due_by;
use super::policy::s15_misfire_policy_is_followed;
use super::{EntryContext, FinalStatus, Ledger, LedgerEvent, LedgerRecord, RecordKind};
use crate::check::{Violation, hold};

/// Whether a fire time that is still due at `at` counts as missed.
pub(super) fn is_missed(time: Timestamp, at: Timestamp) -> bool {
    at.since(time).as_millis() >= dtask_core::limits::FIRE_ON_TIME_MS.into()
}

impl Ledger {
    pub(super) fn fire(
        &mut self,
        entry: EntryContext<'_>,
        fire: &Fire<'_>,
        answer: Applied,
    ) -> Result<LedgerEvent, Violation> {
        let serial = fire.target.serial.0;
        let Applied::Fired { run, opened } = answer else {
            return self.count_refusal((serial, fire.fire_time.as_micros().unsigned_abs()), answer);
        };
        self.s44_no_fire_while_paused(serial)?;
        self.touched.tasks.insert(serial);
        let skip = self.classify_skip(fire);
        let overlap_reason = if self.skips_for_overlap(serial) { "overlap" } else { TOO_MANY_RUNS };
        let (id, profile, overlaps) =
            self.s15_fire_time_matches_calendar(entry, fire, serial, run)?;
        self.s155_fire_time_is_covered(entry, fire)?;
        self.fire_with_calendars(fire)?;
        let skips = fire.skip.is_some() || overlaps;
        hold!(
            "S15",
            skips == run.is_none(),
            "{id} fires at {}, missed {}, overlapped {overlaps}: its run is {run:?}",
            fire.fire_time,
            fire.skip.is_some()
        );
        if let Some(run) = run {
            let kind = RecordKind::Run { parent: serial };
            self.add(run, id, kind, profile, fire.fire_time)?;
            let owner = self.records.get(&serial).and_then(LedgerRecord::recurrence);
            let due_by = owner.map_or(fire.fire_time, |owner| due_by(owner, fire.fire_time));
            if let Some(run) = self.records.get_mut(&run.serial.0) {
                (run.due_by, run.visible.moved_from) = (due_by, fire.moved_from);
                (run.visible.cause, run.visible.scheduled_for) =
                    (RunCause::Schedule, fire.fire_time);
            }
            self.add_run(serial, run.serial.0);
            if let Some(token) = opened {
                self.open(entry, run, token, fire.open.unwrap_or_default())?;
            }
            self.displace_runs(serial, run.serial.0, entry.at);
        } else {
            let step = fire.calendar.as_ref().filter(|_| fire.skip == Some("closed"));
            let closed = step.map(|it| format!("closed by {}", it.closure));
            let why = closed.as_deref().or(fire.skip).unwrap_or(overlap_reason);
            let Fire { fire_time: due, moved_from, also_missed, .. } = *fire;
            self.add_skipped_run(serial, SkippedFires { due, moved_from, also_missed }, why);
        }
        if let Some(skip) = skip {
            self.expect_skip_notification(skip);
        }
        self.advance_schedule(serial, fire.next, run.is_some(), entry.at);
        if Some(fire.fire_time) <= self.skips_through {
            return Ok(LedgerEvent::SkippedAhead);
        }
        Ok(LedgerEvent::Fired { skipped: run.is_none() })
    }

    /// S15: each fire time matches the calendar and is consumed once, in order and not early, and
    /// none is silently omitted. Returns the task's id and profile, and whether unfinished runs
    /// cause a skip.
    fn s15_fire_time_matches_calendar(
        &mut self,
        entry: EntryContext<'_>,
        fire: &Fire<'_>,
        serial: u64,
        run: Option<RecordRef>,
    ) -> Result<(Box<str>, Profile, bool), Violation> {
        let overlaps = self.skips_for_overlap(serial);
        let Some(record) = self.records.get_mut(&serial) else {
            return Err(Violation::new("S15", format!("unknown {serial} fires")));
        };
        let (id, revision) = (record.id.clone(), record.revision);
        hold!("S13", record.done.is_none(), "{id} fires after {:?}", record.done);
        hold!(
            "S34",
            revision == fire.revision,
            "{id} fires by revision {}, and has {revision}",
            fire.revision
        );
        let RecordKind::Recurring { recurrence, timetable, next, consumed, unfinished, .. } =
            &mut record.kind
        else {
            return Err(Violation::new("S15", format!("{id} fires and does not recur")));
        };
        let fired_before = std::mem::replace(&mut record.fired_at, entry.at);
        let (time, after) = (fire.fire_time, fire.next);
        if is_missed(time, entry.at) {
            self.flows.caught_up_at = entry.at;
        }
        hold!("S15", *next == Some(time), "{id} fires at {time}; its next is {next:?}");
        hold!("S15", consumed.insert(time), "{id} fires twice at {time}");
        hold!("S16", entry.at >= time, "{id} fires at {}, before {time}", entry.at);
        hold!(
            "S15",
            fire.skip != Some(ReasonCode::Moved.as_str()),
            "{id}: the correct time {time} is moved"
        );
        let ahead = self.skips_through.filter(|through| time <= *through);
        // A skip that was planned just before the cluster skipped ahead keeps its reason.
        let was_planned =
            matches!(fire.skip, Some("misfire" | "closed")) && Some(fired_before) <= ahead;
        hold!(
            "S15",
            ahead.is_some() == (fire.skip == Some("paused")) || was_planned,
            "{id} takes {time} as {:?}; the cluster skipped what it missed up to {:?}",
            fire.skip,
            self.skips_through
        );
        if let (Some(timetable), Some(after)) = (&*timetable, after) {
            hold!("S15", after > time, "{id}: {after} does not follow {time}");
            hold!(
                "S15",
                timetable.is_fire_time(after),
                "{id}: {timetable:?} does not name {after}"
            );
            let between = timetable.between(time, after);
            hold!(
                "S15",
                between == u64::from(fire.also_missed),
                "{id}: {between} fire times between {time} and {after}, {} accounted for",
                fire.also_missed
            );
            match ahead {
                Some(through) => {
                    let last = timetable.last_between(time, after).unwrap_or(time);
                    hold!("S15", last <= through, "{id} skips {last} for a pause until {through}");
                }
                // S126 has the misfire policy of a schedule with calendars.
                None if recurrence.details.calendar.is_some() => {}
                None => {
                    s15_misfire_policy_is_followed(&id, recurrence, timetable, entry.at, fire)?;
                }
            }
        }
        if fire.also_missed > 0 {
            hold!("S15", run.is_none(), "{id}: a run stands for {} others", fire.also_missed);
        }
        if let (Some(timetable), None, false) = (&*timetable, after, recurrence.details.from_finish)
        {
            let left = timetable.between(time, Timestamp::MAX);
            hold!(
                "S15",
                left == u64::from(fire.also_missed),
                "{id}: {left} fire times are left after {time}, {} accounted for",
                fire.also_missed
            );
        }
        let overlaps = overlaps || unfinished.len() >= limits::UNFINISHED_RUNS_MAX;
        Ok((id, record.profile.clone(), overlaps))
    }

    pub(super) fn set_closing(&mut self, serial: u64, end: FinalStatus, at: Timestamp) {
        if let Some(LedgerRecord {
            kind: RecordKind::Recurring { closing, next, backfill, .. },
            keeps_phase,
            ..
        }) = self.records.get_mut(&serial)
        {
            if end == FinalStatus::Cancelled {
                *backfill = None;
            }
            if next.take().is_some() {
                *keeps_phase = true;
            }
            *closing = Some(end);
        }
        self.close_if_over(serial, at);
    }
}
