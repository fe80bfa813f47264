//! Keeps replacing two calendars while a schedule follows each. An acknowledged calendar must be
//! read back, one in use must not be deleted (S128), and closed times must not fire (S126).
//!
//! Every version of a calendar closes the same times, so the checks need not know which version the
//! leader had. The ledger checks that.

use bytes::Bytes;
use dtask_core::frame::Assignment;
use dtask_core::spec::ReasonCode;
use dtask_proto::v1;
use dtask_worker::{HandlerError, Handlers, TaskError, TaskHandle};

use super::client::{FeatureClient, task};
use crate::check::{Verdict, hold};
use crate::shells::coverage;
use crate::shells::params::RunParams;
use crate::shells::request::ClientRequest;
use crate::shells::worker::Script;

const DATED: &str = "dated";
/// The name of the calendar that closes the day of the run, and the id of its schedule.
const HOLIDAY: &str = "holiday";
/// The same for the calendar that closes [`WINDOWS`] short periods.
const FREEZE: &str = "freeze";
const WINDOWS: i64 = 8;
/// The length of each window and of the open time after it, in microseconds.
const WINDOW: i64 = 4_000_000;
/// The days on which runs take place, which are both Sundays.
const RUN_DAYS: [&str; 2] = ["2026-03-29", "2026-10-25"];

/// One calendar, as its client knows it.
struct Versions {
    name: &'static str,
    /// Every version that was sent. The log may have any of them, in any order.
    sent: Vec<v1::Calendar>,
    /// The newest one in a reply.
    newest: v1::Calendar,
}

pub(super) async fn run(client: &mut FeatureClient) -> Verdict {
    let mut calendars = [FREEZE, HOLIDAY].map(|name| Versions {
        name,
        sent: Vec::new(),
        newest: v1::Calendar::default(),
    });
    for calendar in &mut calendars {
        calendar.replace(client).await?;
        let name = calendar.name.to_owned();
        let (cron_expr, calendars) = ("*/2 * * * * *".to_owned(), vec![name.clone()]);
        client.submit(&[v1::TaskSpec { cron_expr, calendars, ..task(name, DATED, 0) }]).await;
    }
    while client.has_faults() {
        client.sleep(2_000).await;
        let calendar = &mut calendars[client.rng.below(2) as usize];
        match client.rng.below(3) {
            0 => calendar.replace(client).await?,
            1 => calendar.read(client).await?,
            _ => s128_calendar_in_use_is_kept(client, calendar.name).await?,
        }
    }
    for calendar in &mut calendars {
        calendar.read(client).await?;
        s126_closed_times_are_skipped(client, calendar.name).await?;
        client.send(&ClientRequest::Cancel(calendar.name.to_owned())).await;
    }
    Ok(())
}

impl Versions {
    /// Stores a new version, which has its number as its owner.
    async fn replace(&mut self, client: &mut FeatureClient) -> Verdict {
        let mut calendar = v1::Calendar {
            name: self.name.to_owned(),
            owner: format!("v{}", self.sent.len()),
            weekdays: ["mon", "sun"].map(String::from).into(),
            ..Default::default()
        };
        if self.name == FREEZE {
            let starts = (0..WINDOWS).map(|index| client.cluster.draw.epoch + 2 * index * WINDOW);
            calendar.windows.extend(starts.map(|from| v1::ClosedWindow {
                from: Some(from),
                until: Some(from + WINDOW),
                name: "release".to_owned(),
            }));
        } else if client.rng.chance(1, 2) {
            calendar.weekdays.retain(|day| day != "sun");
        } else {
            let closed = |day: &str| v1::ClosedDate { date: day.to_owned(), ..Default::default() };
            calendar.dates.extend(RUN_DAYS.map(closed));
        }
        self.sent.push(calendar.clone());
        let owner = calendar.owner.clone();
        let request = v1::PutCalendarRequest { calendar: Some(calendar), revision: None };
        let stored = client.call_until_ok(&request).await;
        hold!("S128", stored.owner == owner, "{request:?} is answered {stored:?}");
        self.s128_reply_is_a_current_version(stored)
    }

    async fn read(&mut self, client: &mut FeatureClient) -> Verdict {
        let name = self.name.to_owned();
        match client.call(&v1::GetCalendarRequest { name }).await {
            Ok(found) => {
                client.hit(coverage::CALENDAR_READ_BACK);
                self.s128_reply_is_a_current_version(found)
            }
            Err(reason) => {
                hold!("S128", reason != "NOT_FOUND", "{:?} is not found", self.newest);
                Ok(())
            }
        }
    }

    /// S128: a reply has a version that was sent, and none older than an earlier reply has.
    fn s128_reply_is_a_current_version(&mut self, found: v1::Calendar) -> Verdict {
        let is_sent = self.sent.iter().any(|sent| {
            (&sent.name, &sent.owner, &sent.weekdays, &sent.dates, &sent.windows)
                == (&found.name, &found.owner, &found.weekdays, &found.dates, &found.windows)
        });
        hold!("S128", is_sent, "no client has sent {found:?}");
        let newest = &self.newest;
        let is_current = found.revision > newest.revision
            || found.revision == newest.revision && found.owner == newest.owner;
        hold!("S128", is_current, "{found:?} is returned after {newest:?}");
        self.newest = found;
        Ok(())
    }
}

async fn s128_calendar_in_use_is_kept(client: &mut FeatureClient, name: &str) -> Verdict {
    let reply = client.call(&v1::DeleteCalendarRequest { name: name.to_owned() }).await;
    hold!("S128", reply.is_err(), "calendar {name} is deleted while a schedule names it");
    if reply.is_err_and(|reason| reason == "CALENDAR_IN_USE") {
        client.hit(coverage::CALENDAR_KEPT);
    }
    Ok(())
}

/// Whether the calendar `name` closes a fire time.
fn is_closed(draw: &RunParams, name: &str, time: i64) -> bool {
    let period = (time - draw.epoch).div_euclid(WINDOW);
    name == HOLIDAY || (0..2 * WINDOWS).contains(&period) && period % 2 == 0
}

/// S126: a schedule's runs list each closed time as skipped, and no open time as closed.
async fn s126_closed_times_are_skipped(client: &mut FeatureClient, name: &str) -> Verdict {
    let request = v1::ListRunsRequest { task_id: name.to_owned(), ..Default::default() };
    for run in client.call_until_ok(&request).await.runs {
        let is_listed_as_closed = run.status() == v1::TaskStatus::Skipped
            && ReasonCode::of_skipped(&run.reason) == Some(ReasonCode::Closed)
            && run.reason.contains(name);
        let is_closed = is_closed(&client.cluster.draw, name, run.scheduled_for);
        hold!("S126", is_listed_as_closed == is_closed, "closed is {is_closed} for {run:?}");
        if is_closed {
            let is_day = name == HOLIDAY;
            client.hit(if is_day { coverage::CLOSED_DAY } else { coverage::CLOSED_WINDOW });
        }
    }
    Ok(())
}

pub(super) fn register(handlers: Handlers, script: &Script) -> Result<Handlers, HandlerError> {
    script.register(handlers, DATED, run_task)
}

async fn run_task(script: Script, handle: TaskHandle) -> Result<Bytes, TaskError> {
    {
        let mut books = script.books();
        let verdict = s126_only_open_times_run(&books.draw, &handle.assignment);
        books.record_verdict(verdict);
        books.seen.hit(coverage::OPEN_TIME_RAN);
    }
    script.run(handle).await
}

fn s126_only_open_times_run(draw: &RunParams, given: &Assignment) -> Verdict {
    let Assignment { task_id, scheduled_for, .. } = given;
    let is_closed = is_closed(draw, task_id, scheduled_for.as_micros());
    hold!("S126", !is_closed, "{task_id} runs for the closed time {scheduled_for}");
    Ok(())
}
