//! Requests to the cluster's `CalendarService`.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use dtask_client::Services;
use dtask_core::client::ResendPolicy;
use dtask_core::namespace;
use dtask_core::spec::calendars::{Calendars, StoredCalendar};
use dtask_core::time::Timestamp;
use dtask_proto::v1;

use crate::client::Client;
use crate::failure::{Failure, code};
use crate::files::calendar::checked;

pub(super) fn not_found(name: &str) -> Failure {
    Failure::new(code::NOT_FOUND, format!("calendar {name:?} not found"))
        .hint("`dtask calendar list` shows the calendars, and `dtask apply` creates one")
}

/// Lists the calendars without their dates and windows.
pub(crate) async fn list(client: &Client) -> Result<v1::ListCalendarsResponse, Failure> {
    let send =
        async |mut to: Services| to.calendars.list_calendars(v1::ListCalendarsRequest {}).await;
    client.call(ResendPolicy::Read, send).await
}

/// Fetches a calendar, or returns `None` if it does not exist.
pub(crate) async fn fetch(client: &Client, name: &str) -> Result<Option<v1::Calendar>, Failure> {
    let request = v1::GetCalendarRequest { name: name.to_owned() };
    let send = async |mut to: Services| to.calendars.get_calendar(request.clone()).await;
    match client.call(ResendPolicy::Read, send).await {
        Err(failure) if failure.code == code::NOT_FOUND => Ok(None),
        result => result.map(Some),
    }
}

/// Replaces a calendar that still has `revision`, or creates it if that is 0.
pub(crate) async fn put(
    client: &Client,
    calendar: &v1::Calendar,
    revision: u32,
) -> Result<v1::Calendar, Failure> {
    let request =
        v1::PutCalendarRequest { calendar: Some(calendar.clone()), revision: Some(revision) };
    let send = async |mut to: Services| to.calendars.put_calendar(request.clone()).await;
    client.call(ResendPolicy::SameId, send).await
}

/// Deletes a calendar. "Not found" on a resend counts as success, because the request whose reply
/// was lost may have deleted it.
pub(crate) async fn delete(client: &Client, name: &str) -> Result<v1::Calendar, Failure> {
    let request = v1::DeleteCalendarRequest { name: name.to_owned() };
    let is_resend = AtomicBool::new(false);
    let send = async |mut to: Services| {
        is_resend.store(to.is_resend, Ordering::Relaxed);
        to.calendars.delete_calendar(request.clone()).await
    };
    match client.call(ResendPolicy::SameId, send).await {
        Err(gone) if gone.code == code::NOT_FOUND => match is_resend.load(Ordering::Relaxed) {
            true => Ok(v1::Calendar { name: name.to_owned(), ..v1::Calendar::default() }),
            false => Err(not_found(name)),
        },
        result => result,
    }
}

/// The names of a task's calendars, as its validated schedule has them.
pub(crate) fn names_of(spec: &v1::TaskSpec) -> impl Iterator<Item = String> {
    spec.calendars.iter().map(|name| namespace::qualify(namespace::of(&spec.id), name))
}

/// Adds a calendar to those from which fire times are computed.
pub(crate) fn insert(
    calendars: &mut Calendars,
    name: &str,
    calendar: &v1::Calendar,
) -> Result<(), Failure> {
    let (revision, updated_at) = (calendar.revision, crate::now());
    let stored = StoredCalendar {
        calendar: checked(calendar)?,
        revision,
        updated_at,
        end_is_ignored: calendar.end_is_ignored,
    };
    calendars.insert(name.into(), Arc::new(stored));
    Ok(())
}

/// Fetches a task's calendars, and fails if one does not exist. Most tasks need no request.
pub(crate) async fn of_task(client: &Client, spec: &v1::TaskSpec) -> Result<Calendars, Failure> {
    let mut calendars = Calendars::new();
    for name in names_of(spec) {
        let calendar = fetch(client, &name).await?.ok_or_else(|| not_found(&name))?;
        insert(&mut calendars, &name, &calendar)?;
    }
    Ok(calendars)
}

/// Adds the calendars that a task names, that `calendars` lacks and that exist.
pub(super) async fn add_missing(
    client: &Client,
    spec: &v1::TaskSpec,
    calendars: &mut Calendars,
) -> Result<(), Failure> {
    for name in names_of(spec) {
        if !calendars.contains_key(&*name)
            && let Some(calendar) = fetch(client, &name).await?
        {
            insert(calendars, &name, &calendar)?;
        }
    }
    Ok(())
}

/// The time at which the leader would plan an edit.
pub(super) async fn cluster_time(client: &Client) -> Result<Timestamp, Failure> {
    let cluster = crate::cluster::status(client).await?;
    let now = cluster.now.map_or_else(crate::now, Timestamp::from_micros);
    Ok(now.max(Timestamp::from_micros(cluster.at)))
}
