//! Shows the fire times of a schedule with calendars, and describes what those do to it.

use dtask_client::api::ApiError;
use dtask_core::namespace;
use dtask_core::spec::calendars::{CalendarFire, CalendarFires, CalendarRule, DatesEnd, OnClosed};
use dtask_core::spec::cron::{CronUnion, LocalTime};
use dtask_core::spec::schedule::ParsedRule;
use dtask_core::spec::{Misfire, Overlap, Recurrence, RecurrenceRule, ScheduleDetails};
use dtask_core::time::Timestamp;
use dtask_proto::v1;
use jiff::tz::TimeZone;

use crate::convert::calendars;
use crate::convert::spec::invalid_fields;
use crate::service::Api;

/// Iterates over fire times as the API shows them, including the closed ones. It ends with the
/// calendars' dates, because later fire times are held.
pub(in crate::service) struct ShownFires {
    fires: CalendarFires,
    end: Option<DatesEnd>,
    zone: TimeZone,
    zone_name: Box<str>,
}

impl ShownFires {
    /// `None` unless `rule` is a cron rule that this version can parse.
    pub(in crate::service) fn new(fires: CalendarFires, rule: &RecurrenceRule) -> Option<Self> {
        let RecurrenceRule::Cron { expr, zone: name, gap, fold } = rule else { return None };
        let zone = CronUnion::parse(expr, name, *gap, *fold).ok()?.zone().clone();
        Some(Self { end: fires.dates_end(), fires, zone, zone_name: name.clone() })
    }
}

impl Iterator for ShownFires {
    type Item = (Timestamp, v1::Fire);

    fn next(&mut self) -> Option<Self::Item> {
        let CalendarFire { at, closure, moved, moved_from: _ } = self.fires.next()?;
        if self.end.as_ref().is_some_and(|end| at >= end.from) {
            return None;
        }
        let LocalTime { local, abbreviation } = LocalTime::of(at, &self.zone);
        let show = |time| LocalTime::of(time, &self.zone).local;
        let fire = v1::Fire {
            at: closure.is_none().then_some(at.as_micros()),
            local,
            abbreviation,
            timezone: self.zone_name.to_string(),
            closed_by: closure.map(|it| it.to_string()).unwrap_or_default(),
            moved: moved.map(|it| it.describe(show)).unwrap_or_default(),
            ..v1::Fire::default()
        };
        Some((at, fire))
    }
}

impl Api {
    /// If the request names calendars, returns the sentences that describe their effect, and the
    /// fire times of a schedule that is created at `from`. `rule` has been validated.
    pub(in crate::service) async fn cron_with_calendars(
        &self,
        request: &v1::ExplainCronRequest,
        rule: RecurrenceRule,
        from: Timestamp,
    ) -> Result<Option<(String, ShownFires)>, ApiError> {
        let Some(own) = calendars::rule_of(request, &rule)? else { return Ok(None) };
        own.names.iter().try_for_each(|name| self.context.check_id(name))?;
        let calendars = self.calendars(false).await?;
        let missing = own.missing(&calendars).unwrap_or_default().to_owned();
        let mut effect = describe(&own);
        let parsed = ParsedRule::new(&rule).map_err(|error| invalid_fields(&[error]))?;
        let details = ScheduleDetails { calendar: Some(own), ..ScheduleDetails::default() };
        let (misfire, overlap) = (Misfire::Skip, Overlap::Skip);
        let recurrence = Recurrence { rule, misfire, catch_up_ms: 0, overlap, details };
        let fires = CalendarFires::new(&recurrence, &parsed, &calendars)
            .and_then(|fires| ShownFires::new(fires.starting(from.clamped()), &recurrence.rule));
        let fires = fires.ok_or_else(|| {
            let detail = format!("calendar {missing} does not exist");
            ApiError::invalid("calendars", detail, "`dtask calendar list` shows the calendars")
        })?;
        if let Some(DatesEnd { calendar, last_day, .. }) = &fires.end {
            effect +=
                &format!(" Calendar {calendar} ends on {last_day}, and holds later fire times.");
        }
        Ok(Some((effect, fires)))
    }
}

fn describe(rule: &CalendarRule) -> String {
    let names = rule.names.iter().map(|name| namespace::local_name(namespace::of(name), name));
    let names = names.collect::<Vec<_>>().join(" or ");
    let day = match rule.business_day {
        None => String::new(),
        Some(-1) => "Only on the last business day of the month. ".to_owned(),
        Some(day @ ..0) => format!("Only on business day {} from the end of the month. ", -day),
        Some(day) => format!("Only on business day {day} of the month. "),
    };
    let effect = match rule.on_closed {
        OnClosed::Skip => "is skipped",
        OnClosed::Next => "moves to the next open day",
        OnClosed::Previous => "moves to the previous open day",
    };
    format!("{day}A fire time that calendar {names} closes {effect}.")
}
