//! Lists upcoming fire times and due times of all tasks in one order, and explains cron
//! expressions.
//!
//! The node has an index of each task's next time, and later ones are computed here, outside its
//! event loop. Schedules are fetched only as far as the page reaches, so their total number does
//! not matter unless the range starts far in the future.

use std::collections::BTreeMap;
use std::iter::Peekable;
use std::sync::Arc;

use dtask_client::api::{ApiError, when};
use dtask_core::api::{DuePosition, Request, TaskFilter};
use dtask_core::id::Serial;
use dtask_core::spec::cron::{
    AnnotatedFire, AnnotatedFires, CronSchedule, DstEffect, EXCLUDED_MAX, LocalTime, check,
    end_of_excluded, explain,
};
use dtask_core::spec::schedule;
use dtask_core::spec::schedule::ParsedRule;
use dtask_core::spec::zone::UTC;
use dtask_core::spec::{DstFold, DstGap, FieldError, RecurrenceRule};
use dtask_core::spec::{ExcludedDate, ScheduleDetails};
use dtask_core::state::view::{TaskView, WaitCode};
use dtask_core::time::Timestamp;
use dtask_proto::v1;

use crate::convert::spec::{dst_policies, invalid_fields};
use crate::service::calendars::{CalendarsNow, ShownFires, has_calendars};
use crate::service::page::PagePosition;
use crate::service::replies::{TaskPage, UpcomingPage};
use crate::service::{Api, page};

const TASKS_MAX: usize = 100;
/// The most schedules that one request examines. Beyond that the response is partial.
const SCHEDULES_MAX: usize = 20_000;
/// Tasks that are fetched from the node at a time.
const STEP: u32 = 1_000;
const COUNT_DEFAULT: u32 = 5;
const COUNT_MAX: u32 = 1_000;

impl Api {
    pub(in crate::service) async fn fires(
        &self,
        mut request: v1::ListFiresRequest,
    ) -> Result<v1::ListFiresResponse, ApiError> {
        let limit = page::size(request.page_size)? as usize;
        let token = std::mem::take(&mut request.page_token);
        let (from, to) = (request.from.take(), request.to.take());
        request.page_size = None;
        let fingerprint = page::fingerprint(&request);
        let after = match PagePosition::read(&token, fingerprint)? {
            Some(PagePosition::NextRun(time)) => Some(time),
            Some(_) | None => None,
        };
        let from = from.map(Timestamp::from_micros).max(after.map(|(at, _)| at));
        let to = to.map(Timestamp::from_micros);
        let _permit = self.scans.enter(self.context.principal(), 1).await;
        let mut queue = FireQueue { from, ..FireQueue::default() };
        let mut ahead = UpcomingTasks { api: self, stale: request.stale, cursor: None, fetched: 0 };
        let mut more = request.task_id.is_empty();
        if !more {
            let named = self.live_tasks(&request.task_id, request.stale).await?;
            queue.add_all(named, self).await?;
        }
        let mut response = v1::ListFiresResponse::default();
        let mut last = None;
        loop {
            // Tasks that are not fetched yet come after the cursor, so fetch until the earliest
            // known time is not after it.
            while more && queue.starts_after(ahead.cursor) {
                if ahead.fetched >= SCHEDULES_MAX {
                    (more, response.partial) = (false, true);
                    break;
                }
                let (tasks, capped) = ahead.fetch(limit).await?;
                response.partial |= capped;
                queue.add_all(tasks, self).await?;
                more = ahead.cursor.is_some_and(|(at, _)| to.is_none_or(|to| at < to));
            }
            if let Some((_, (_, FireSource::Cron(..) | FireSource::WithCalendars(_)))) =
                queue.tasks.first_key_value()
            {
                self.take_turn().await;
            }
            let Some((time, fire)) = queue.next() else { break };
            if to.is_some_and(|to| time.0 >= to) {
                break;
            }
            if after.is_some_and(|after| time <= after) {
                continue;
            }
            if response.fires.len() == limit {
                let place = last.map(|last| PagePosition::NextRun(last).token(fingerprint));
                response.next_page_token = place.unwrap_or_default();
                break;
            }
            response.fires.push(fire);
            last = Some(time);
        }
        Ok(response)
    }

    async fn live_tasks(&self, ids: &[String], stale: bool) -> Result<Vec<TaskView>, ApiError> {
        if ids.len() > TASKS_MAX {
            let detail = format!("too many tasks ({})", ids.len());
            return Err(ApiError::invalid(
                "task_id",
                detail,
                format!("specify at most {TASKS_MAX}"),
            ));
        }
        let ids = Some(ids.iter().map(|id| id.as_str().into()).collect());
        let (filter, cursor, limit) = (Box::<TaskFilter>::default(), 0, STEP);
        let request = Request::Tasks { ids, filter, cursor, limit, stale };
        Ok(self.ask_local::<TaskPage>(request).await?.tasks)
    }

    /// Describes a cron expression and lists its next fire times. Only calendars need a leader.
    pub(in crate::service) async fn cron(
        &self,
        mut request: v1::ExplainCronRequest,
    ) -> Result<v1::ExplainCronResponse, ApiError> {
        self.take_turn().await;
        self.qualify(&mut request.calendars.iter_mut().collect::<Vec<_>>());
        let count = request.count.unwrap_or(COUNT_DEFAULT);
        if count > COUNT_MAX {
            let detail = format!("too many fire times ({count})");
            return Err(ApiError::invalid("count", detail, format!("use at most {COUNT_MAX}")));
        }
        let wrong = |mut error: FieldError| {
            // This request has another name for the field.
            if error.field == "cron_expr" {
                error.field = "expr".to_owned();
            }
            invalid_fields(&[error])
        };
        let zone = if request.timezone.is_empty() { UTC } else { &request.timezone };
        let (gap, fold) = dst_policies(request.dst_gap, request.dst_fold)?;
        check(&request.expr).map_err(|error| wrong(error.into()))?;
        let calendars = request.expr.split(';').map(|it| CronSchedule::parse(it, zone, gap, fold));
        let calendars = calendars.collect::<Result<Vec<_>, _>>().map_err(wrong)?;
        let explanation = explain(&request.expr).map_err(|error| wrong(error.into()))?;
        let from = request.from.map_or_else(when::now, Timestamp::from_micros);
        let calendars = calendars.into_iter().map(Arc::new).collect();
        let rule =
            RecurrenceRule::Cron { expr: (*request.expr).into(), zone: zone.into(), gap, fold };
        if let Some((effect, fires)) = self.cron_with_calendars(&request, rule, from).await? {
            let mut listed = Vec::new();
            for (_, fire) in fires.take(count as usize) {
                listed.push(fire);
                self.take_turn().await;
            }
            let explanation = format!("{explanation} {effect}");
            return Ok(v1::ExplainCronResponse { explanation, fires: listed });
        }
        let dates = CronFires::after(from, calendars, &ScheduleDetails::default());
        let fires = dates.take(count as usize).map(|fire| cron_fire(fire, zone));
        Ok(v1::ExplainCronResponse { explanation, fires: fires.collect() })
    }
}

/// Fetches the node's tasks in batches, in the order of their next times.
pub(super) struct UpcomingTasks<'c> {
    pub(in crate::service) api: &'c Api,
    pub(in crate::service) stale: bool,
    /// Where the previous batch ended.
    pub(in crate::service) cursor: Option<DuePosition>,
    pub(in crate::service) fetched: usize,
}

impl UpcomingTasks<'_> {
    /// Returns the next batch, and whether the node skipped some waiting tasks. After the last
    /// batch, the cursor is `None`.
    pub(super) async fn fetch(&mut self, page: usize) -> Result<(Vec<TaskView>, bool), ApiError> {
        let limit = if self.fetched == 0 { page as u32 + 1 } else { STEP };
        let (filter, after, stale) = (Box::<TaskFilter>::default(), self.cursor, self.stale);
        let request = Request::Upcoming { filter, after, limit, stale };
        let UpcomingPage { tasks, next, capped } = self.api.ask_local(request).await?;
        self.fetched += limit as usize;
        // The first read has waited for the leader, which suffices for the rest.
        (self.cursor, self.stale) = (next, true);
        Ok((tasks, capped))
    }
}

/// A cron expression with its time zone and daylight saving policies.
type Expression = (Box<str>, Box<str>, DstGap, DstFold);

/// Merges the fire times of many tasks into one sorted sequence.
#[derive(Default)]
struct FireQueue {
    /// Earlier fire times are omitted.
    from: Option<Timestamp>,
    tasks: BTreeMap<DuePosition, (v1::Fire, FireSource)>,
    /// A cache, because many schedules share an expression and parsing is expensive.
    calendars: BTreeMap<Expression, Option<Arc<CronSchedule>>>,
}

/// Produces a task's fire times after the first.
enum FireSource {
    Once,
    Every(ParsedRule, ScheduleDetails),
    Cron(CronFires, Box<str>),
    WithCalendars(Box<ShownFires>),
}

/// Iterates over the fire times of a schedule's cron expressions, skipping excluded days.
struct CronFires {
    /// The remaining fire times of each expression.
    each: Vec<Peekable<AnnotatedFires<Arc<CronSchedule>>>>,
    calendars: Vec<Arc<CronSchedule>>,
    ends_at: Option<Timestamp>,
    except: Vec<ExcludedDate>,
}

impl CronFires {
    fn after(
        time: Timestamp,
        calendars: Vec<Arc<CronSchedule>>,
        details: &ScheduleDetails,
    ) -> Self {
        let (ends_at, except) = (details.ends_at, details.except.clone());
        let each =
            calendars.iter().map(|it| AnnotatedFires::new(it.clone(), time).peekable()).collect();
        Self { each, calendars, ends_at, except }
    }

    /// Skips past `time`. An expression whose next fire time is already later is not searched
    /// again, because that can span years.
    fn skip_past(&mut self, time: Timestamp) {
        for (marked, calendar) in self.each.iter_mut().zip(&self.calendars) {
            if marked.peek().is_some_and(|fire| fire.at <= time) {
                *marked = AnnotatedFires::new(calendar.clone(), time).peekable();
            }
        }
    }
}

impl Iterator for CronFires {
    type Item = AnnotatedFire;

    fn next(&mut self) -> Option<AnnotatedFire> {
        for _ in 0..EXCLUDED_MAX {
            let first =
                self.each.iter_mut().filter_map(|it| it.peek().map(|fire| fire.at)).min()?;
            if self.ends_at.is_some_and(|end| first > end) {
                return None;
            }
            let zone = self.calendars.first()?.zone();
            let Some(end) = end_of_excluded(first, zone, &self.except) else {
                // A time that two expressions match fires once.
                let all = self.each.iter_mut();
                let same = all.filter_map(|it| it.next_if(|fire| fire.at == first));
                return same.reduce(|first, _| first);
            };
            // Skip the whole excluded day, because an expression may match every second of it.
            self.skip_past(end.plus_micros(-1));
        }
        None
    }
}

impl FireQueue {
    /// Whether every known fire time is after the cursor. This is true before the first batch.
    fn starts_after(&self, place: Option<DuePosition>) -> bool {
        let first = self.tasks.first_key_value().map(|(first, _)| *first);
        first.is_none_or(|first| place.is_none_or(|place| first > place))
    }

    async fn add_all(&mut self, tasks: Vec<TaskView>, api: &Api) -> Result<(), ApiError> {
        let calendars = api.calendars_for(&tasks).await?;
        for task in tasks {
            if task
                .recurrence
                .as_ref()
                .is_some_and(|it| matches!(it.rule, RecurrenceRule::Cron { .. }))
            {
                api.take_turn().await;
            }
            self.add(task, &calendars);
        }
        Ok(())
    }

    /// Adds a task, unless it has no upcoming scheduled time.
    fn add(&mut self, task: TaskView, calendars: &CalendarsNow) {
        let retries = task.wait.as_ref().is_some_and(|wait| wait.code == WaitCode::Backoff);
        let Some(next) = task.next_run_at.filter(|_| task.paused.is_none()) else { return };
        let begin = self.from.map_or(next, |from| from.max(next));
        if has_calendars(&task) {
            // A schedule does not fire while one of its calendars or its time zone is unknown.
            let Some(mut fires) = calendars.upcoming(&task) else { return };
            self.from.iter().for_each(|from| fires.skip_through(from.clamped().plus_micros(-1)));
            if let Some(mut fires) = task.recurrence.and_then(|it| ShownFires::new(fires, &it.rule))
                && let Some(first) = fires.next()
            {
                self.insert(&task.id, task.serial, first, FireSource::WithCalendars(fires.into()));
            }
            return;
        }
        let schedule = task.recurrence.map(|recurrence| (recurrence.rule, recurrence.details));
        let (first, clock) = match schedule {
            None if retries || next < begin => return,
            None => (utc_fire(next), FireSource::Once),
            Some((rule @ RecurrenceRule::Every { .. }, details)) => {
                let Ok(clockwork) = ParsedRule::new(&rule) else { return };
                let clock = schedule::FireTimes::new(&clockwork, &details);
                // A schedule that counts from the end of a run has no known time after the next.
                let following = || clock.next_after(next, begin.plus_micros(-1));
                let first = if next >= begin { Some(next) } else { following() };
                let Some(first) = first else { return };
                (utc_fire(first), FireSource::Every(clockwork, details))
            }
            Some((RecurrenceRule::Cron { expr, zone, gap, fold }, details)) => {
                let calendars = expr.split(';').map(|expr| self.calendar(expr, &zone, gap, fold));
                // This version does not know the time zone, so list only the stored fire time.
                let Some(calendars) = calendars.collect::<Option<Vec<_>>>() else {
                    return self.insert(
                        &task.id,
                        task.serial,
                        (next, utc_fire(next).1),
                        FireSource::Once,
                    );
                };
                let mut dates = CronFires::after(begin.plus_micros(-1), calendars, &details);
                let Some(first) = dates.next() else { return };
                ((first.at, cron_fire(first, &zone)), FireSource::Cron(dates, zone))
            }
        };
        self.insert(&task.id, task.serial, first, clock);
    }

    /// The parsed expression, or `None` if this version cannot parse it.
    fn calendar(
        &mut self,
        expr: &str,
        zone: &str,
        gap: DstGap,
        fold: DstFold,
    ) -> Option<Arc<CronSchedule>> {
        let key = (expr.into(), zone.into(), gap, fold);
        let calendar = self.calendars.entry(key).or_insert_with_key(|key| {
            CronSchedule::parse(&key.0, &key.1, key.2, key.3).ok().map(Arc::new)
        });
        calendar.clone()
    }

    fn insert(
        &mut self,
        id: &str,
        serial: u64,
        (at, fire): (Timestamp, v1::Fire),
        clock: FireSource,
    ) {
        let fire = v1::Fire { task_id: id.to_owned(), ..fire };
        self.tasks.insert((at, Serial(serial)), (fire, clock));
    }

    /// Removes and returns the earliest fire time.
    fn next(&mut self) -> Option<(DuePosition, v1::Fire)> {
        let ((at, serial), (fire, mut clock)) = self.tasks.pop_first()?;
        let following = match &mut clock {
            FireSource::Once => None,
            FireSource::Every(clockwork, details) => {
                schedule::FireTimes::new(clockwork, details).next_after(at, at).map(utc_fire)
            }
            FireSource::WithCalendars(fires) => fires.next(),
            FireSource::Cron(dates, zone) => {
                dates.next().map(|fire| (fire.at, cron_fire(fire, zone)))
            }
        };
        if let Some(following) = following {
            self.insert(&fire.task_id, serial.0, following, clock);
        }
        Some(((at, serial), fire))
    }
}

/// A fire time in UTC, for a task without a cron expression.
fn utc_fire(at: Timestamp) -> (Timestamp, v1::Fire) {
    let LocalTime { local, abbreviation } = LocalTime::of(at, &jiff::tz::TimeZone::UTC);
    let fire = v1::Fire {
        at: Some(at.as_micros()),
        local,
        abbreviation,
        timezone: UTC.to_owned(),
        ..v1::Fire::default()
    };
    (at, fire)
}

fn cron_fire(fire: AnnotatedFire, zone: &str) -> v1::Fire {
    let mark = match fire.mark {
        None => v1::FireMark::Unspecified,
        Some(DstEffect::Moved) => v1::FireMark::Moved,
        Some(DstEffect::FirstPass) => v1::FireMark::FirstPass,
        Some(DstEffect::SecondPass) => v1::FireMark::SecondPass,
        Some(DstEffect::Skipped) => v1::FireMark::Skipped,
    };
    v1::Fire {
        at: (fire.mark != Some(DstEffect::Skipped)).then_some(fire.at.as_micros()),
        local: fire.reading.local,
        abbreviation: fire.reading.abbreviation,
        timezone: zone.to_owned(),
        mark: mark.into(),
        named: fire.named,
        ..v1::Fire::default()
    }
}
