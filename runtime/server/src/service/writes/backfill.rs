//! Starts and stops backfills. The leader determines where a backfill begins and ends. This module
//! first counts the fire times in between, so that a mistyped year gives an error instead of half a
//! million runs.

use dtask_client::api::ApiError;
use dtask_core::api::{BackfillRange, Mutation, Request};
use dtask_core::limits;
use dtask_core::spec::draft::check_time;
use dtask_core::spec::schedule::{FireTimes, ParsedRule};
use dtask_core::state::view::TaskView;
use dtask_core::time::Timestamp;
use dtask_proto::v1;

use crate::convert::spec::invalid_fields;
use crate::convert::views;
use crate::service::calendars::CalendarsNow;
use crate::service::idempotency::checked_request_id;
use crate::service::{Api, NotServed};

/// Fire times that are computed between two yields, because other connections share the thread.
const YIELD_EVERY: u32 = 100;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct FireCount {
    /// Counting stops at one more than the limit.
    count: u32,
    last: Timestamp,
}

impl Api {
    /// Runs a schedule for a range of past fire times, or stops the backfill in progress.
    pub(in crate::service) async fn backfill_task(
        &self,
        asked: &v1::BackfillTaskRequest,
    ) -> Result<v1::Task, NotServed> {
        let range = range(asked)?;
        let request = checked_request_id(&asked.request_id)?;
        let mutation = |range| {
            Request::Mutate(Mutation::Backfill {
                id: asked.id.as_str().into(),
                range,
                request: request.clone(),
                retry: asked.retry,
            })
        };
        let Some(range) = range else {
            return self.mutate_live(&asked.id, mutation(None)).await;
        };
        self.check_task_scope(&asked.id).await?;
        let dry_run = mutation(Some(BackfillRange { dry_run: true, ..range }));
        let mut task = self.mutate_live_view(&asked.id, dry_run).await?;
        let calendars = self.calendars_for(std::slice::from_ref(&task)).await?;
        let mut counted = count_fires(&task, &calendars, || self.take_turn()).await;
        if let Some(FireCount { count, last }) = counted
            && count > limits::BACKFILL_FIRES_MAX
        {
            return Err(too_many(last).into());
        }
        if !asked.dry_run {
            task = self.mutate_live_view(&asked.id, mutation(Some(range))).await?;
            // Count again, because another fire time may have passed meanwhile.
            counted = count_fires(&task, &calendars, || self.take_turn()).await;
        }
        let mut task = views::task(task);
        if let (Some(backfill), Some(FireCount { count, last })) = (&mut task.backfill, counted) {
            backfill.fires = Some(count);
            backfill.last_run_at = Some(last.as_micros());
        }
        Ok(task)
    }
}

/// Validates the request and returns its range, or `None` if it stops the current backfill.
fn range(asked: &v1::BackfillTaskRequest) -> Result<Option<BackfillRange>, ApiError> {
    let from = match (asked.from, asked.stop) {
        (Some(_), true) => {
            let hint = "stop the current backfill first, then start a new one";
            return Err(ApiError::invalid("stop", "cannot be combined with a time range", hint));
        }
        (None, false) => {
            let hint = "set the start of the time range, or set `stop` to end the current backfill";
            return Err(ApiError::invalid("from", "is required", hint));
        }
        (None, true) if asked.dry_run => {
            return Err(ApiError::invalid(
                "dry_run",
                "requires a time range and cannot be combined with `stop`",
                "omit `stop`",
            ));
        }
        (None, true) => return Ok(None),
        (Some(from), false) => from,
    };
    let parallel = asked.parallel.unwrap_or(1);
    if !(1..=limits::BACKFILL_PARALLEL_MAX).contains(&parallel) {
        let hint = format!("use a value from 1 to {}", limits::BACKFILL_PARALLEL_MAX);
        let detail = format!("{parallel} is not a valid number of parallel runs");
        return Err(ApiError::invalid("parallel", detail, hint));
    }
    let moment = |field, micros: Option<i64>| {
        let moment = micros.map(Timestamp::from_micros);
        check_time(field, moment).map_err(|wrong| invalid_fields(&[wrong]))?;
        Ok::<_, ApiError>(moment)
    };
    let (from, to) = (moment("from", Some(from))?, moment("to", asked.to)?);
    let (from, to) = (from.unwrap_or_default(), to.unwrap_or(Timestamp::MAX));
    Ok(Some(BackfillRange { from, to, parallel, dry_run: false }))
}

/// Counts the remaining open fire times of a task's backfill, up to one more than the limit.
async fn count_fires<F: Future>(
    task: &TaskView,
    calendars: &CalendarsNow,
    take_turn: impl Fn() -> F,
) -> Option<FireCount> {
    let (backfill, recurrence) = (task.backfill?, task.recurrence.as_ref()?);
    take_turn().await;
    let clockwork = ParsedRule::new(&recurrence.rule).ok()?;
    let clock = FireTimes::new(&clockwork, &recurrence.details);
    let mut open = calendars.fires(task).map(|fires| fires.after(backfill.next));
    let mut next_after = |last| match &mut open {
        Some(open) => open.next_open(backfill.end).map(|fire| fire.at),
        None => clock.next_after(backfill.next, last),
    };
    let details = &recurrence.details;
    let is_slow = !details.except.is_empty() || details.calendar.is_some();
    let mut fires = FireCount { count: 1, last: backfill.next };
    while fires.count <= limits::BACKFILL_FIRES_MAX
        && let Some(next) = next_after(fires.last)
        && next < backfill.end
    {
        fires = FireCount { count: fires.count + 1, last: next };
        if fires.count.is_multiple_of(YIELD_EVERY) || is_slow {
            take_turn().await;
        }
    }
    Some(fires)
}

/// `first_beyond` is the first fire time over the limit.
fn too_many(first_beyond: Timestamp) -> ApiError {
    let most = limits::BACKFILL_FIRES_MAX;
    let detail = format!("the schedule has more than {most} fire times in this range");
    let hint = format!(
        "end the range at {first_beyond}, which covers {most} fire times, and backfill the rest \
         when those have run"
    );
    ApiError::invalid("to", detail, hint)
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use dtask_core::spec::{
        DstFold, DstGap, Misfire, Overlap, Recurrence, RecurrenceRule, ScheduleDetails,
    };
    use dtask_core::state::view::{BackfillView, TaskStatus};

    use super::*;
    use crate::service::tests::task;

    const HOUR: i64 = 3_600;

    /// A task with a backfill from `next` to `end`, in seconds.
    fn backfilled(rule: RecurrenceRule, next: i64, end: i64) -> TaskView {
        let recurrence = Recurrence {
            rule,
            misfire: Misfire::FireOnce,
            catch_up_ms: 1_000,
            overlap: Overlap::Skip,
            details: ScheduleDetails::default(),
        };
        let (next, end) = (Timestamp::from_seconds(next), Timestamp::from_seconds(end));
        let backfill = Some(BackfillView { next, end, parallel: 1 });
        TaskView { recurrence: Some(recurrence), backfill, ..task(TaskStatus::Waiting) }
    }

    #[tokio::test]
    async fn fire_times_are_counted_up_to_the_end_or_to_one_too_many() {
        let every = RecurrenceRule::Every { period_ms: 60_000, start: None };
        let minutes = RecurrenceRule::Cron {
            expr: "* * * * *".into(),
            zone: "UTC".into(),
            gap: DstGap::Auto,
            fold: DstFold::Auto,
        };
        let none = CalendarsNow::default();
        for rule in [every, minutes] {
            let most = i64::from(limits::BACKFILL_FIRES_MAX);
            for (end, count, last) in [
                (HOUR, 60, HOUR - 60),
                (HOUR + 1, 61, HOUR),
                (most * 60, most, (most - 1) * 60),
                (i64::from(u32::MAX), most + 1, most * 60),
            ] {
                let counted =
                    count_fires(&backfilled(rule.clone(), 0, end), &none, || async {}).await;
                let counted = counted.map(|it| (i64::from(it.count), it.last));
                assert_eq!(counted, Some((count, Timestamp::from_seconds(last))), "{rule:?}");
            }
        }
        assert_eq!(count_fires(&task(TaskStatus::Waiting), &none, || async {}).await, None);
    }

    #[test]
    fn too_large_range_gets_a_hint_with_the_latest_valid_end() {
        let error = too_many(Timestamp::from_seconds(600_000));
        let wrong = &error.0.errors[0];
        assert!(wrong.detail.contains("more than 10000"), "{wrong:?}");
        assert!(wrong.hint.contains("1970-01-07T22:40:00"), "{wrong:?}");
    }
}
