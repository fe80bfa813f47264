//! Starts and stops backfills. Their fire times are counted first, so that a mistyped year gives an
//! error instead of half a million runs.
//!
//! The leader determines where a backfill begins and ends, and this module counts the fire times in
//! between.

use dtask_client::api::Fault;
use dtask_core::ask::{Mutation, Request, Stretch};
use dtask_core::limits;
use dtask_core::spec::draft::check_moment;
use dtask_core::spec::schedule::{Clock, Clockwork};
use dtask_core::state::view::TaskView;
use dtask_core::time::Timestamp;
use dtask_proto::v1;

use super::act::checked;
use crate::convert::spec::wrong_fields;
use crate::convert::views;
use crate::edge::pacing::Turns;
use crate::service::forward::Tasks;
use crate::service::{Api, No};

/// Fire times that are computed between two yields, because this may run on the node's thread.
const TURN: u32 = 100;

/// The number of a backfill's fire times, and the last one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Fires {
    /// Counting stops at one more than the limit.
    count: u32,
    last: Timestamp,
}

impl Api {
    /// Runs a schedule for a range of past fire times, or stops the backfill in progress.
    pub async fn backfill_task(
        &self,
        mut request: v1::BackfillTaskRequest,
    ) -> Result<v1::Task, Fault> {
        self.qualify(&mut [&mut request.id, &mut request.request_id]);
        let begun = self.backfill(&request).await;
        let forward =
            |mut client: Tasks| async move { client.backfill_task(self.signed(request)).await };
        self.or_leader(begun, forward).await
    }

    async fn backfill(&self, asked: &v1::BackfillTaskRequest) -> Result<v1::Task, No> {
        let range = range(asked)?;
        let request = checked(&asked.request_id)?;
        let question = |range| {
            Request::Mutate(Mutation::Backfill {
                id: asked.id.as_str().into(),
                range,
                request: request.clone(),
                retry: asked.retry,
            })
        };
        let Some(range) = range else {
            return self.act_on_live(&asked.id, question(None)).await;
        };
        self.may_look_at(&asked.id).await?;
        let look = question(Some(Stretch { dry_run: true, ..range }));
        let mut task = self.live_view(&asked.id, look).await?;
        let mut counted = fires(&task, &self.turns).await;
        if let Some(Fires { count, last }) = counted
            && count > limits::BACKFILL_FIRES_MAX
        {
            return Err(too_many(last).into());
        }
        if !asked.dry_run {
            task = self.live_view(&asked.id, question(Some(range))).await?;
            // Count again, because another fire time may have passed meanwhile.
            counted = fires(&task, &self.turns).await;
        }
        let mut task = views::task(task);
        if let (Some(backfill), Some(Fires { count, last })) = (&mut task.backfill, counted) {
            backfill.fires = Some(count);
            backfill.last_run_at = Some(last.as_micros());
        }
        Ok(task)
    }
}

/// Validates the request and returns its range, or `None` if it stops the current backfill.
fn range(asked: &v1::BackfillTaskRequest) -> Result<Option<Stretch>, Fault> {
    let from = match (asked.from, asked.stop) {
        (Some(_), true) => {
            let hint = "stop the current backfill first, then start a new one";
            return Err(Fault::invalid("stop", "cannot be combined with a time range", hint));
        }
        (None, false) => {
            let hint = "set the start of the time range, or set `stop` to end the current backfill";
            return Err(Fault::invalid("from", "is required", hint));
        }
        (None, true) if asked.dry_run => {
            return Err(Fault::invalid(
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
        return Err(Fault::invalid("parallel", detail, hint));
    }
    let moment = |field, micros: Option<i64>| {
        let moment = micros.map(Timestamp::from_micros);
        check_moment(field, moment).map_err(|wrong| wrong_fields(&[wrong]))?;
        Ok::<_, Fault>(moment)
    };
    let (from, to) = (moment("from", Some(from))?, moment("to", asked.to)?);
    let (from, to) = (from.unwrap_or_default(), to.unwrap_or(Timestamp::MAX));
    Ok(Some(Stretch { from, to, parallel, dry_run: false }))
}

/// Counts the remaining fire times of a task's backfill, up to one more than the limit.
async fn fires(task: &TaskView, turns: &Turns) -> Option<Fires> {
    let (backfill, recurrence) = (task.backfill?, task.recurrence.as_ref()?);
    turns.wait().await;
    let clockwork = Clockwork::new(&recurrence.rule).ok()?;
    let clock = Clock::new(&clockwork, &recurrence.details);
    let mut fires = Fires { count: 1, last: backfill.next };
    while fires.count <= limits::BACKFILL_FIRES_MAX
        && let Some(next) = clock.next_after(backfill.next, fires.last)
        && next < backfill.end
    {
        fires = Fires { count: fires.count + 1, last: next };
        if fires.count.is_multiple_of(TURN) || !recurrence.details.except.is_empty() {
            turns.wait().await;
        }
    }
    Some(fires)
}

/// `first_beyond` is the first fire time over the limit.
fn too_many(first_beyond: Timestamp) -> Fault {
    let most = limits::BACKFILL_FIRES_MAX;
    let detail = format!("the schedule has more than {most} fire times in this range");
    let hint = format!(
        "end the range at {first_beyond}, which covers {most} fire times, and backfill the rest \
         when those have run"
    );
    Fault::invalid("to", detail, hint)
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use dtask_core::spec::{Details, DstFold, DstGap, Misfire, Overlap, Recurrence, Rule};
    use dtask_core::state::view::{BackfillView, TaskStatus};

    use super::*;
    use crate::service::tests::task;

    const HOUR: i64 = 3_600;

    /// A task with a backfill from `next` to `end`, in seconds.
    fn backfilled(rule: Rule, next: i64, end: i64) -> TaskView {
        let recurrence = Recurrence {
            rule,
            misfire: Misfire::FireOnce,
            catch_up_ms: 1_000,
            overlap: Overlap::Skip,
            details: Details::default(),
        };
        let (next, end) = (Timestamp::from_seconds(next), Timestamp::from_seconds(end));
        let backfill = Some(BackfillView { next, end, parallel: 1 });
        TaskView { recurrence: Some(recurrence), backfill, ..task(TaskStatus::Waiting) }
    }

    #[tokio::test]
    async fn fire_times_are_counted_up_to_the_end_or_to_one_too_many() {
        let every = Rule::Every { period_ms: 60_000, start: None };
        let minutes = Rule::Cron {
            expr: "* * * * *".into(),
            zone: "UTC".into(),
            gap: DstGap::Auto,
            fold: DstFold::Auto,
        };
        for rule in [every, minutes] {
            let most = i64::from(limits::BACKFILL_FIRES_MAX);
            for (end, count, last) in [
                (HOUR, 60, HOUR - 60),
                (HOUR + 1, 61, HOUR),
                (most * 60, most, (most - 1) * 60),
                (i64::from(u32::MAX), most + 1, most * 60),
            ] {
                let counted = fires(&backfilled(rule.clone(), 0, end), &Turns::default()).await;
                let counted = counted.map(|it| (i64::from(it.count), it.last));
                assert_eq!(counted, Some((count, Timestamp::from_seconds(last))), "{rule:?}");
            }
        }
        assert_eq!(fires(&task(TaskStatus::Waiting), &Turns::default()).await, None);
    }

    #[test]
    fn too_large_range_gets_a_hint_with_the_latest_valid_end() {
        let fault = too_many(Timestamp::from_seconds(600_000));
        let wrong = &fault.0.errors[0];
        assert!(wrong.detail.contains("more than 10000"), "{wrong:?}");
        assert!(wrong.hint.contains("1970-01-07T22:40:00"), "{wrong:?}");
    }
}
