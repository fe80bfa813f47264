//! Predicts which runs a change of a calendar moves, because its author may not expect that.

use dtask_core::spec::calendars::{Calendars, Position};
use dtask_core::time::Timestamp;
use dtask_proto::v1;
use dtask_server::convert::calendars::position;
use dtask_server::convert::edit::spec_of;

use super::calls;
use crate::client::Client;
use crate::failure::Failure;
use crate::show::schedule::{calendar_fires, time};
use crate::task::schedules::schedules_of;

/// The most schedules that one change names.
const NAMED_MAX: usize = 20;

/// Names the schedules whose next run moves if the calendar `current` becomes `wanted`.
pub(crate) async fn moved_runs(
    client: &Client,
    current: &v1::Calendar,
    wanted: &v1::Calendar,
) -> Result<Vec<String>, Failure> {
    if current.schedule_count == 0 {
        return Ok(Vec::new());
    }
    let now = calls::cluster_time(client).await?;
    let (mut before, mut lines) = (Calendars::new(), Vec::new());
    calls::insert(&mut before, &current.name, current)?;
    let mut after = Calendars::new();
    calls::insert(&mut after, &current.name, wanted)?;
    for task in schedules_of(client, "").await? {
        // The list has no payloads, without which a task of a built-in type is not valid.
        let spec = v1::TaskSpec { r#type: "any".into(), steps: Vec::new(), ..spec_of(&task)? };
        if !calls::names_of(&spec).any(|name| name == current.name) {
            continue;
        }
        for name in calls::names_of(&spec) {
            if !before.contains_key(&*name)
                && let Some(other) = calls::fetch(client, &name).await?
            {
                calls::insert(&mut before, &name, &other)?;
                calls::insert(&mut after, &name, &other)?;
            }
        }
        let fires = calendar_fires(&spec, &before).zip(calendar_fires(&spec, &after));
        let Some(next) = task.next_run_at else { continue };
        let Some((old, new)) = fires else {
            lines.push(format!("cannot check whether the next run of {} moves", task.id));
            continue;
        };
        let next = Timestamp::from_micros(next);
        let position = position_of(&task).unwrap_or_default();
        let [old, new] =
            [old.resumed(next, &position), new.resumed(next, &position).replan(now, None)]
                .map(|mut fires| fires.next_open(Timestamp::MAX).map(|fire| fire.at));
        let show =
            |at: Option<Timestamp>| at.map_or("none".into(), |at| time(&spec, at.as_micros()));
        if old != new {
            lines.push(format!(
                "the next run of {} moves from {} to {}",
                task.id,
                show(old),
                show(new)
            ));
        }
    }
    if lines.len() > NAMED_MAX {
        let more = lines.split_off(NAMED_MAX).len();
        lines.push(format!("the next runs of {more} more schedules move too"));
    }
    Ok(lines)
}

/// The schedule's position, if its calendars move fire times.
pub(super) fn position_of(task: &v1::Task) -> Option<Position> {
    position::read(task.calendar_position.as_deref()?)
}
