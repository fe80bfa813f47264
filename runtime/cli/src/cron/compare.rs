//! `dtask cron compare`, which lists the schedules that fire at other times under this binary's
//! time zone database than under a running node's.
//!
//! The node's database is read through `ExplainCron`. A few requests find the period in which a
//! zone's offsets differ, and only that period is searched for changed fire times.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::ops::RangeInclusive;

use clap::Args;
use dtask_core::client::ResendPolicy;
use dtask_core::spec::ExcludedDate;
use dtask_core::spec::cron::{CronUnion, LocalTime, end_of_excluded};
use dtask_core::spec::text::format_time_in;
use dtask_core::spec::zone;
use dtask_core::time::Timestamp;
use dtask_proto::v1;
use dtask_server::convert::spec::dst_policies;
use jiff::tz::{Offset, TimeZone};
use serde::Serialize;

use crate::client::Client;
use crate::failure::{Failure, code};
use crate::show::out::{Printer, counted, table};
use crate::task::runs::time_option;

const SECOND: i64 = 1_000_000;
const DAY: i64 = 86_400 * SECOND;
const DAYS_COMPARED: i64 = 366;
/// The most fire times that `ExplainCron` returns.
const PAGE: u32 = 1_000;
const MOVED_BY_CALENDARS: &str =
    "calendars move its fire times; compare `dtask cron next --calendar NAME` with `dtask fires`";

/// `dtask cron compare`
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  ./new/dtask cron compare --server 10.0.0.1:7100

Run it with the new binary before an upgrade. It compares 366 days of fire times, and exits with \
status 1 if it lists a schedule.")]
pub(crate) struct CompareArgs {
    /// Compare fire times after this time, such as 2026-03-01T09:00:00Z or +30d (default: now)
    #[arg(long, value_name = "TIME", allow_hyphen_values = true)]
    from: Option<String>,
    /// Maximum number of fire times to compare for each schedule, rounded up to a multiple of 1000.
    /// The default covers a schedule that fires every minute
    #[arg(long, value_name = "N", default_value_t = 540_000)]
    #[arg(value_parser = clap::value_parser!(u32).range(1..))]
    limit: u32,
}

/// The output of `dtask cron compare`.
#[derive(Debug, Serialize)]
struct Comparison {
    /// The node whose database was compared.
    server: String,
    /// The version of this binary's database.
    tzdata: &'static str,
    from: String,
    to: String,
    schedules: usize,
    timezones: usize,
    differing_timezones: Vec<String>,
    changes: Vec<ChangedSchedule>,
}

#[derive(Debug, Serialize)]
struct ChangedSchedule {
    id: String,
    cron_expr: String,
    timezone: String,
    #[serde(flatten)]
    change: Change,
}

#[derive(Clone, Debug, Serialize)]
#[serde(tag = "change", rename_all = "snake_case")]
enum Change {
    /// The first fire times that differ. One is absent if the schedule has ended on that side.
    Moved { cluster: Option<String>, this_binary: Option<String> },
    /// This binary cannot evaluate the schedule, usually because it does not know the zone.
    Unsupported { error: String },
    /// The schedule has more fire times than `--limit`. It is unchanged until this time.
    Undetermined { equal_until: String },
}

impl CompareArgs {
    pub(crate) async fn run(&self, client: &Client, out: &Printer) -> Result<(), Failure> {
        let from = time_option("from", self.from.as_ref())?;
        let from = from.unwrap_or_else(|| crate::now().as_micros());
        let year = from..=from.saturating_add(DAYS_COMPARED * DAY);
        if [from, *year.end()].map(Timestamp::from_micros).iter().any(|at| at.clamped() != *at) {
            let text = self.from.as_deref().unwrap_or_default();
            let hint = "use a time in the years 1 to 9997";
            return Err(Failure::usage(format!("from: {text} is out of range")).hint(hint));
        }
        // Nodes can differ during an upgrade, so the first one that responds gets every question.
        fires(client, request("@daily", zone::UTC, from, 1)).await?;
        let server = client.last_server().unwrap_or_default();
        let node = client.for_node(server.clone());
        let zones = schedules_by_zone(client).await?;
        let mut comparison = Comparison {
            server,
            tzdata: zone::tzdata_version(),
            from: Timestamp::from_micros(from).to_string(),
            to: Timestamp::from_micros(*year.end()).to_string(),
            schedules: zones.values().map(Vec::len).sum(),
            timezones: zones.len(),
            differing_timezones: Vec::new(),
            changes: Vec::new(),
        };
        for (name, schedules) in zones {
            let period = match zone::find("timezone", &name) {
                Ok(own) => differing_period(&node, &name, &own, &year).await?,
                Err(_) => Some(year.clone()),
            };
            let Some(period) = period else { continue };
            comparison.differing_timezones.push(name);
            comparison
                .changes
                .extend(changed_schedules(&node, schedules, &period, self.limit).await?);
        }
        out.show(&comparison, Comparison::text)?;
        match comparison.changes.is_empty() {
            true => Ok(()),
            false => Err(Failure::quiet(code::TASK_FAILED)),
        }
    }
}

impl Comparison {
    fn text(&self) -> String {
        let Self { server, tzdata, differing_timezones, changes, .. } = self;
        let head = format!(
            "compared {} in {} for {DAYS_COMPARED} days: this binary (tzdata {tzdata}) and {server}",
            counted(self.schedules, "cron schedule"),
            counted(self.timezones, "time zone"),
        );
        if differing_timezones.is_empty() {
            return format!("{head}\nno time zone differs");
        }
        let head = format!("{head}\ntime zones that differ: {}", differing_timezones.join(", "));
        if changes.is_empty() {
            return format!("{head}\nno fire time changes");
        }
        let rows = changes.iter().map(|it| {
            let (cluster, own) = match it.change.clone() {
                Change::Moved { cluster, this_binary } => (cluster, this_binary),
                Change::Unsupported { error } => (None, Some(error)),
                Change::Undetermined { equal_until } => (
                    None,
                    Some(format!("equal until {equal_until}; raise --limit to compare more")),
                ),
            };
            let [cluster, own] = [cluster, own].map(|cell| cell.unwrap_or_else(|| "-".to_owned()));
            [it.id.clone(), it.cron_expr.clone(), it.timezone.clone(), cluster, own]
        });
        let header = ["TASK", "CRON", "TIME ZONE", "FIRST CHANGE: CLUSTER", "THIS BINARY"];
        format!("{head}\n{}", table(header, rows))
    }
}

/// Lists the cron schedules that have not ended. No other task depends on a time zone database.
async fn schedules_by_zone(client: &Client) -> Result<BTreeMap<String, Vec<v1::Task>>, Failure> {
    let mut zones = BTreeMap::<_, Vec<_>>::new();
    for task in crate::task::schedules::schedules_of(client, "").await? {
        if task.cron_expr.is_some() {
            zones.entry(task.timezone.clone()).or_default().push(task);
        }
    }
    Ok(zones)
}

/// Returns the part of `year` outside which the node has the same offsets as `own`, if any differ.
///
/// Offsets are sampled twice a day, and in the seconds around each transition of `own`. Only a pair
/// of transitions within 12 hours that `own` lacks could remain unnoticed.
async fn differing_period(
    node: &Client,
    name: &str,
    own: &TimeZone,
    year: &RangeInclusive<i64>,
) -> Result<Option<RangeInclusive<i64>>, Failure> {
    let (from, to) = (*year.start() - DAY, *year.end() + DAY);
    let count = 2 * (DAYS_COMPARED as u32 + 2);
    let mut samples = fires(node, request("0 0,12 * * *", name, from, count)).await?;
    let start = jiff::Timestamp::from_microsecond(from).unwrap_or(jiff::Timestamp::MAX);
    let transitions = own.following(start).map(|it| it.timestamp().as_microsecond());
    for at in transitions.take_while(|at| *at <= to) {
        samples.extend(fires(node, request("* * * * * *", name, at - 2 * SECOND, 2)).await?);
    }
    let differing = samples.iter().filter_map(|fire| {
        fire.at.filter(|at| LocalTime::of(Timestamp::from_micros(*at), own).local != fire.local)
    });
    // The margin covers the time between samples, and fire times that a transition moves.
    let period = differing.clone().min().zip(differing.max());
    Ok(period.map(|(first, last)| (first - DAY).max(*year.start())..=(last + DAY).min(*year.end())))
}

/// Compares the schedules of one zone. Those with equal rules share one search.
async fn changed_schedules(
    node: &Client,
    mut schedules: Vec<v1::Task>,
    period: &RangeInclusive<i64>,
    limit: u32,
) -> Result<Vec<ChangedSchedule>, Failure> {
    schedules.sort_by(|a, b| a.id.cmp(&b.id));
    let (mut known, mut changed) = (BTreeMap::new(), Vec::new());
    for task in &schedules {
        let moves = task.business_day.is_some()
            || matches!(task.on_closed(), v1::OnClosed::Next | v1::OnClosed::Previous);
        let (expr, policies) = (task.cron_expr(), (task.dst_gap, task.dst_fold));
        let change = match known.entry((expr, policies, task.starts_at, task.ends_at, &task.except))
        {
            // The expression alone does not give the days on which such a schedule fires.
            _ if moves => &mut Some(Change::Unsupported { error: MOVED_BY_CALENDARS.to_owned() }),
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => entry.insert(first_change(node, task, period, limit).await?),
        };
        changed.extend(change.clone().map(|change| ChangedSchedule {
            id: task.id.clone(),
            cron_expr: expr.to_owned(),
            timezone: task.timezone.clone(),
            change,
        }));
    }
    Ok(changed)
}

/// Finds the first fire time of `task` in `period` on which the node and this binary disagree.
async fn first_change(
    node: &Client,
    task: &v1::Task,
    period: &RangeInclusive<i64>,
    limit: u32,
) -> Result<Option<Change>, Failure> {
    let (gap, fold) = dst_policies(task.dst_gap, task.dst_fold)?;
    let calendar = match CronUnion::parse(task.cron_expr(), &task.timezone, gap, fold) {
        Ok(calendar) => calendar,
        Err(error) => return Ok(Some(Change::Unsupported { error: error.detail })),
    };
    let except = task.except.iter().map(|date| ExcludedDate::parse("except", date));
    let except = except.collect::<Result<Vec<_>, _>>()?;
    let is_active = |at: &i64| task.ends_at.is_none_or(|end| *at <= end);
    let show = |at, zone: &TimeZone| format_time_in(Timestamp::from_micros(at), zone);
    // `equal` is the last fire time of both sides, and `listed` the last one that the node returned.
    let mut equal = task.starts_at.map_or(*period.start(), |at| (at - 1).max(*period.start()));
    let mut listed = equal;
    for _ in 0..limit.div_ceil(PAGE) {
        let (dst_gap, dst_fold) = (task.dst_gap, task.dst_fold);
        let ask = request(task.cron_expr(), &task.timezone, listed, PAGE);
        let page = fires(node, v1::ExplainCronRequest { dst_gap, dst_fold, ..ask }).await?;
        // `None` follows the node's last fire time.
        let end = (page.len() < PAGE as usize).then_some(None);
        for fire in page.iter().filter_map(with_offset).map(Some).chain(end) {
            listed = fire.as_ref().map_or(listed, |(at, _)| *at);
            let fire = fire.filter(|(at, _)| is_active(at));
            if fire.as_ref().is_some_and(|(at, zone)| is_excluded(*at, zone, &except)) {
                continue;
            }
            let theirs = fire.as_ref().map(|(at, _)| *at);
            let own = calendar.next_except(Timestamp::from_micros(equal), &except);
            let own = own.map(Timestamp::as_micros).filter(is_active);
            let Some(next) = theirs.into_iter().chain(own).min().filter(|at| at <= period.end())
            else {
                return Ok(None);
            };
            if theirs != own {
                let cluster = fire.map(|(at, zone)| show(at, &zone));
                let this_binary = own.map(|at| show(at, calendar.zone()));
                return Ok(Some(Change::Moved { cluster, this_binary }));
            }
            equal = next;
        }
    }
    Ok(Some(Change::Undetermined { equal_until: show(equal, calendar.zone()) }))
}

fn is_excluded(at: i64, zone: &TimeZone, except: &[ExcludedDate]) -> bool {
    end_of_excluded(Timestamp::from_micros(at), zone, except).is_some()
}

/// A fire time, with the node's offset at that time as a zone. `None` if a transition skips it.
fn with_offset(fire: &v1::Fire) -> Option<(i64, TimeZone)> {
    let at = fire.at?;
    let local = Offset::UTC.to_timestamp(fire.local.parse().ok()?).ok()?;
    let seconds = i32::try_from((local.as_microsecond() - at) / SECOND).ok()?;
    Some((at, Offset::from_seconds(seconds).ok()?.to_time_zone()))
}

fn request(expr: &str, zone: &str, after: i64, count: u32) -> v1::ExplainCronRequest {
    v1::ExplainCronRequest {
        expr: expr.to_owned(),
        timezone: zone.to_owned(),
        from: Some(after),
        count: Some(count),
        ..v1::ExplainCronRequest::default()
    }
}

/// Asks a node for the fire times of an expression.
async fn fires(node: &Client, request: v1::ExplainCronRequest) -> Result<Vec<v1::Fire>, Failure> {
    let send =
        async |mut to: dtask_client::Services| to.overview.explain_cron(request.clone()).await;
    Ok(node.call(ResendPolicy::Read, send).await?.fires)
}
