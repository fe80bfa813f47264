//! Predicts for a dry run how the leader will plan an edit of a schedule with calendars.

use dtask_core::spec::calendars::{CalendarFires, Calendars, Position, ScheduleEdit};
use dtask_core::spec::{Recurrence, Schedule};
use dtask_core::time::Timestamp;
use dtask_proto::v1;
use dtask_server::convert::edit::spec_of;
use dtask_server::convert::spec::new_task;

use super::calls;
use super::effects::position_of;
use crate::client::Client;
use crate::failure::Failure;
use crate::show::schedule::{Timing, calendar_fires};

/// The timing of `current` after an edit to `wanted`, whose calendars are in `calendars`. `None`
/// unless calendars are involved. Fails if they close every fire time, or if the edit would drop or
/// repeat a moved run.
pub(crate) async fn predict_edit(
    client: &Client,
    current: &v1::Task,
    wanted: &v1::TaskSpec,
    calendars: &Calendars,
) -> Result<Option<Timing>, Failure> {
    if current.calendars.is_empty() && wanted.calendars.is_empty() {
        return Ok(None);
    }
    let before = spec_of(current)?;
    let Some((old, new)) = recurrence(&before).zip(recurrence(wanted)) else { return Ok(None) };
    let now = calls::cluster_time(client).await?;
    let paused = current.paused.is_some();
    if old.same_fire_times(&new) {
        return Ok(current.next_run_at.map(|next| Timing { now, next: Some(next), paused }));
    }
    let mut calendars = calendars.clone();
    calls::add_missing(client, &before, &mut calendars).await?;
    let stored = position_of(current).unwrap_or_default();
    // A paused schedule shows no next run, but its position has one.
    let next = stored.next().filter(|_| current.finished_at.is_none());
    let pending = calendar_fires(&before, &calendars).zip(next);
    let pending = pending.map(|(fires, next)| fires.resumed(next, &stored));
    let edit = ScheduleEdit::new((&new, &old), pending, Some(&stored), now);
    let fires = calendar_fires(wanted, &calendars);
    let placed = fires.clone().map(|it| edit.place(it));
    placed.iter().try_for_each(CalendarFires::check_opens).map_err(Failure::usage)?;
    let plain = || Timing::predicted(wanted, now, false, &calendars).next;
    let (next, position) = match &placed {
        Some(placed) => (placed.peek(), placed.position().clone()),
        None => (plain().map(Timestamp::from_micros), Position::default()),
    };
    edit.check(next, &position, || fires).map_err(Failure::usage)?;
    Ok(Some(Timing { now, next: next.map(Timestamp::as_micros), paused }))
}

fn recurrence(spec: &v1::TaskSpec) -> Option<Box<Recurrence>> {
    match new_task(spec.clone(), String::new).ok()?.schedule {
        Schedule::Recurring(recurrence) => Some(recurrence),
        Schedule::Now | Schedule::At(_) => None,
    }
}
