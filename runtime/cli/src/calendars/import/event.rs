//! Finds the days or windows that one iCalendar event closes.
//!
//! `calcard` expands each rule in local time, and the bundled time zone database then converts the
//! result. Exceptions are applied here, because `calcard` matches them without regard to the UID. A
//! *local time* is in seconds since 1970-01-01 00:00 on the event's clock.

use std::collections::{BTreeMap, BTreeSet};

use calcard::common::PartialDateTime;
use calcard::icalendar::timezone::TzResolver;
use calcard::icalendar::{
    ICalendar, ICalendarComponent as Component, ICalendarDuration, ICalendarEntry,
    ICalendarFrequency as Frequency, ICalendarPeriod, ICalendarProperty as Property,
    ICalendarRecurrenceRule as Rule, ICalendarValue as Value,
};
use dtask_core::spec::zone;
use jiff::tz::{Offset, TimeZone};

use super::closures::Closures;
use super::rule::{day_values, easter, expand, is_supported};
use super::{DAY_SECONDS, date_of, day_of, printable};

/// `calcard` searches up to the year 10,000 for a rule that never matches.
const FRUITLESS_DAYS: i64 = 3_000_000;
/// A rule without a match in this many further days is taken to have none.
const PROBE_DAYS: i64 = 3_000;
/// An event that starts or ends this close to midnight, such as at 23:59, has the whole day.
const SLACK_SECONDS: i64 = 60;
/// A longer event with times stays a window, which does not count against the limit on dates.
const WHOLE_DAYS_MAX: i64 = 100;

/// The time zones of one file.
pub(super) struct Zones<'a> {
    aliases: TzResolver<&'a str>,
    /// The zone of times that have none.
    default: TimeZone,
    /// Neither the file nor `--timezone` names the default zone, so it is this machine's.
    is_guessed: bool,
    /// The zone in which a time in UTC can be midnight. It is never this machine's.
    home: Option<TimeZone>,
    /// The file or the options show that the events are freezes, and not holidays.
    pub(super) are_freezes: bool,
}

/// A date or time as the file has it.
#[derive(Clone)]
struct Moment {
    local: i64,
    is_date: bool,
    zone: Option<TimeZone>,
}

/// Days on the wall clock, which can have 23 or 25 hours, and then exact seconds.
#[derive(Clone, Copy)]
struct Length {
    days: i64,
    seconds: i64,
}

/// What a series says about one of its occurrences.
pub(super) enum Occurrence {
    Present,
    /// An EXDATE names it, or the series ends before it.
    Deleted,
    /// The series has moved to other days.
    Unmatched,
}

pub(super) struct Event<'a> {
    name: &'a str,
    start: i64,
    zone: TimeZone,
    is_all_day: bool,
    /// Outlook marks the event as all-day.
    is_marked: bool,
    is_freeze: bool,
    is_zone_guessed: bool,
    /// The zone in which an occurrence from midnight to midnight closes dates.
    home: Option<TimeZone>,
    length: Length,
    /// Each rule with the last local time of its UNTIL.
    rules: Vec<(&'a Rule, Option<i64>)>,
    /// The days after Easter, for each rule that follows it.
    easter: Vec<i64>,
    /// The occurrences of DTSTART and RDATE, by their local time.
    listed: BTreeMap<i64, Length>,
    excluded_days: BTreeSet<i64>,
    /// Unix times, because a local time that the clocks skip has a second name.
    excluded_times: BTreeSet<i64>,
}

impl<'a> Zones<'a> {
    pub(super) fn new(calendar: &'a ICalendar, named: &str, closures: &Closures<'_>) -> Self {
        let named = zone::find("", named).ok().filter(|_| closures.args.timezone.is_none());
        let given = closures.args.timezone.as_ref().map(|_| closures.zone.clone());
        let home = given.or_else(|| named.clone().filter(|zone| *zone != TimeZone::UTC));
        let is_guessed = home.is_none() && named.is_none();
        let default = named.unwrap_or_else(|| closures.zone.clone());
        let are_freezes = closures.args.weekdays == ["mon-sun"];
        Self { aliases: calendar.build_tz_resolver(), default, is_guessed, home, are_freezes }
    }

    /// The Unix time of the occurrence that an event replaces in its series.
    pub(super) fn instance(&self, event: &Component) -> Option<i64> {
        let entry = event.property(&Property::RecurrenceId)?;
        let time = entry.values.first()?.as_partial_date_time()?.to_date_time()?;
        let local = time.date_time.and_utc().timestamp();
        if let Some(offset) = time.offset {
            return Some(local - i64::from(offset.local_minus_utc()));
        }
        let zone = entry.tz_id().and_then(|id| self.known(id));
        Some(instant(local, zone.as_ref().unwrap_or(&self.default)))
    }

    fn known(&self, id: &str) -> Option<TimeZone> {
        zone::find("", id).ok().or_else(|| {
            let alias = self.aliases.resolve(id).and_then(|zone| zone.name());
            // For an unknown "(UTC+01:00) City", `calcard` guesses a zone without daylight saving.
            let alias = alias.filter(|name| !(id.starts_with('(') && name.starts_with("Etc/GMT")));
            zone::find("", &alias?).ok()
        })
    }

    fn find(&self, id: &str, closures: &mut Closures<'_>) -> Result<TimeZone, String> {
        zone::find("", id).or_else(|_| {
            let given = || closures.args.timezone.as_ref().map(|_| self.default.clone());
            let zone = self.known(id).or_else(given);
            let id = printable(id);
            let zone = zone.ok_or(format!("the time zone {id:?} is unknown (pass --timezone)"))?;
            let label = format!("{id} as {}", zone::canonical_name(&zone));
            closures.report.note(&label, "time zones read");
            Ok(zone)
        })
    }

    fn moment(
        &self,
        entry: &ICalendarEntry,
        value: Option<&PartialDateTime>,
        closures: &mut Closures<'_>,
    ) -> Result<Moment, String> {
        let invalid = || format!("{} is not a valid date or time", entry.name.as_str());
        let (value, time) =
            value.and_then(|it| Some((it, it.to_date_time()?))).ok_or_else(invalid)?;
        let zone = match (time.offset, entry.tz_id()) {
            (Some(offset), _) => {
                let offset = Offset::from_seconds(offset.local_minus_utc());
                Some(TimeZone::fixed(offset.map_err(|_| invalid())?))
            }
            (None, Some(id)) if value.has_time() => Some(self.find(id, closures)?),
            (None, _) => None,
        };
        Ok(Moment { local: time.date_time.and_utc().timestamp(), is_date: !value.has_time(), zone })
    }
}

impl<'a> Event<'a> {
    /// Fails with the reason why the event cannot be carried over. `replaced` has the
    /// RECURRENCE-IDs of the events that replace some of its occurrences.
    pub(super) fn new(
        event: &'a Component,
        name: &'a str,
        replaced: &[&'a ICalendarEntry],
        zones: &Zones<'_>,
        closures: &mut Closures<'_>,
    ) -> Result<Self, String> {
        let mut read = |property| {
            let moment = event.property(&property).map(|entry| {
                let value = entry.values.first().and_then(Value::as_partial_date_time);
                zones.moment(entry, value, closures)
            });
            moment.transpose()
        };
        let start = read(Property::Dtstart)?.ok_or("it has no DTSTART")?;
        let end = read(Property::Dtend)?;
        let is_marked = text(event, "X-MICROSOFT-CDO-ALLDAYEVENT").eq_ignore_ascii_case("TRUE");
        let zone = start.zone.clone().unwrap_or_else(|| zones.default.clone());
        let duration = event.property(&Property::Duration).map(|entry| entry.values.first());
        let (mut length, on_clock) = match (end, duration) {
            (Some(end), _) => {
                (Length::between(&start, &end, &zone), end.local_in(&zone) - start.local)
            }
            (None, Some(Some(Value::Duration(it)))) => (Length::of(it), it.as_seconds()),
            (None, Some(_)) => return Err("DURATION is not valid".to_owned()),
            (None, None) => (Length { days: 0, seconds: 0 }, 0),
        };
        let has_whole_days = is_marked || start.zone.is_none() && on_clock % DAY_SECONDS == 0;
        let is_all_day = start.is_date || start.local % DAY_SECONDS == 0 && has_whole_days;
        if on_clock < 0 || on_clock == 0 && !is_all_day {
            return Err("it does not end after it starts".to_owned());
        } else if is_all_day {
            let days = ((on_clock + DAY_SECONDS - 1) / DAY_SECONDS).max(1);
            length = Length { days, seconds: 0 };
        }
        let home = if zones.are_freezes {
            // A freeze has the same instants for all schedules, unless --timezone asks for dates.
            zones.home.clone().filter(|_| closures.args.timezone.is_some())
        } else if zone == TimeZone::UTC && start.zone.is_some() {
            zones.home.clone()
        } else {
            Some(zone.clone())
        };
        let days = whole_days(start.local, start.local + on_clock);
        if let Some((first, last)) = days.filter(|_| !is_all_day && home.as_ref() == Some(&zone)) {
            // Each occurrence has whole days, also if the clocks change during one of them.
            length = Length { days: last - first + 1, seconds: 0 };
        }
        let mut parsed = Self {
            name,
            start: start.local,
            zone,
            is_all_day,
            is_marked,
            is_freeze: zones.are_freezes,
            is_zone_guessed: start.zone.is_none() && zones.is_guessed,
            home,
            length,
            rules: Vec::new(),
            easter: Vec::new(),
            listed: BTreeMap::from([(start.local, length)]),
            excluded_days: BTreeSet::new(),
            excluded_times: BTreeSet::new(),
        };
        if event.property(&Property::RecurrenceId).is_none() {
            for entry in event.entries.iter().chain(replaced.iter().copied()) {
                for value in entry.values.iter().filter(|it| it.as_text() != Some("")) {
                    parsed.add_recurrence(entry, value, zones, closures)?;
                }
            }
        }
        Ok(parsed)
    }

    fn add_recurrence(
        &mut self,
        entry: &ICalendarEntry,
        value: &'a Value,
        zones: &Zones<'_>,
        closures: &mut Closures<'_>,
    ) -> Result<(), String> {
        let mut read = |value| zones.moment(entry, value, closures);
        match (&entry.name, value) {
            (Property::Rrule, Value::RecurrenceRule(rule)) if is_supported(rule) => {
                let until = rule.until.as_ref().map(|until| read(Some(until))).transpose()?;
                let last = |it: Moment| self.local(&it) + i64::from(it.is_date) * (DAY_SECONDS - 1);
                let until = until.map(last);
                if until.is_some_and(|until| until < self.start) {
                    return Err("its RRULE ends before it starts".to_owned());
                }
                self.rules.push((rule, until));
            }
            (Property::Rrule | Property::Exrule, _) => {
                let days = value.as_text().filter(|_| entry.name == Property::Rrule);
                let unsupported =
                    || format!("its {} is invalid or not supported", entry.name.as_str());
                self.easter.push(days.and_then(|it| it.parse().ok()).ok_or_else(unsupported)?);
            }
            (Property::Rdate, Value::Period(period)) if !self.is_all_day => {
                let (start, length) = match period {
                    ICalendarPeriod::Duration { start, duration } => {
                        (read(Some(start))?, Length::of(duration))
                    }
                    ICalendarPeriod::Range { start, end } => {
                        let start = read(Some(start))?;
                        (start.clone(), Length::between(&start, &read(Some(end))?, &self.zone))
                    }
                };
                self.listed.insert(self.local(&start), length);
            }
            (Property::Rdate, _) => {
                let start = read(value.as_partial_date_time())?;
                let time = if start.is_date { self.start.rem_euclid(DAY_SECONDS) } else { 0 };
                self.listed.insert(self.local(&start) + time, self.length);
            }
            (Property::Exdate | Property::RecurrenceId, _) => {
                let moment = read(value.as_partial_date_time())?;
                let local = self.local(&moment);
                match moment.is_date || self.is_all_day {
                    true => self.excluded_days.insert(local.div_euclid(DAY_SECONDS)),
                    false => self.excluded_times.insert(instant(local, &self.zone)),
                };
            }
            _ => {}
        }
        Ok(())
    }

    /// Exchange names a day of an all-day series by its midnight in the author's zone, which it
    /// may convert to UTC. Others end a series in the last minute of its last day in UTC.
    fn local(&self, moment: &Moment) -> i64 {
        let here = moment.local_in(&self.zone);
        if !self.is_all_day {
            here
        } else if moment.zone != Some(TimeZone::UTC)
            || moment.local % DAY_SECONDS >= DAY_SECONDS - 60
        {
            moment.local
        } else if here % DAY_SECONDS == 0 || moment.local % 60 != 0 {
            here
        } else {
            (moment.local + DAY_SECONDS / 2 - 1).div_euclid(DAY_SECONDS) * DAY_SECONDS
        }
    }

    /// Adds the occurrences of the rules up to the end of the period. Returns whether there are
    /// later ones, or `None` if a rule is invalid. Fails if a limit is exceeded.
    pub(super) fn expand_rules(
        &mut self,
        closures: &mut Closures<'_>,
    ) -> Result<Option<bool>, String> {
        let horizon = (closures.through + 1) * DAY_SECONDS - 1;
        let mut continues = !self.easter.is_empty();
        for days in std::mem::take(&mut self.easter) {
            closures.spend((horizon - self.start) / DAY_SECONDS)?;
            let (first, time) =
                (self.start.div_euclid(DAY_SECONDS), self.start.rem_euclid(DAY_SECONDS));
            let years = date_of(first).year()..=date_of(closures.through).year();
            let days = years.map(|year| easter(year) + days).filter(|day| *day >= first);
            self.listed.extend(days.map(|day| (day * DAY_SECONDS + time, self.length)));
        }
        for (rule, until) in std::mem::take(&mut self.rules) {
            let end = until.map_or(horizon, |until| until.min(horizon));
            closures.spend((end - self.start) / DAY_SECONDS)?;
            let Some(starts) = expand(rule, self.start, end) else { return Ok(None) };
            if starts.is_empty() && end > self.start {
                let later = expand(rule, self.start, end + PROBE_DAYS * DAY_SECONDS);
                let is_fruitless = later.is_none_or(|later| later.is_empty());
                closures.spend(if is_fruitless { FRUITLESS_DAYS } else { PROBE_DAYS })?;
            }
            continues |= until.is_none_or(|until| until > horizon)
                && rule.count.is_none_or(|count| starts.len() < count as usize);
            self.listed.extend(starts.into_iter().map(|start| (start, self.length)));
        }
        Ok(Some(continues))
    }

    /// Looks up a RECURRENCE-ID in an expanded series, which `continues` after the period or not.
    pub(super) fn find(
        &self,
        id: &ICalendarEntry,
        continues: bool,
        zones: &Zones<'_>,
        closures: &mut Closures<'_>,
    ) -> Occurrence {
        let value = id.values.first().and_then(Value::as_partial_date_time);
        let Ok(moment) = zones.moment(id, value, closures) else { return Occurrence::Present };
        let day = self.local(&moment).div_euclid(DAY_SECONDS);
        let next = self.listed.range(day * DAY_SECONDS..).next().map(|(start, _)| *start);
        match next.filter(|start| start.div_euclid(DAY_SECONDS) == day) {
            _ if self.excluded_days.contains(&day) => Occurrence::Deleted,
            Some(at) if self.excluded_times.contains(&instant(at, &self.zone)) => {
                Occurrence::Deleted
            }
            Some(_) => Occurrence::Present,
            None if next.is_none() && !continues => Occurrence::Deleted,
            None if day > closures.through => Occurrence::Present,
            None => Occurrence::Unmatched,
        }
    }

    /// Fails if a limit is exceeded.
    pub(super) fn close(mut self, closures: &mut Closures<'_>) -> Result<(), String> {
        if self.is_fixed_yearly(closures.today) {
            let date = date_of(self.start.div_euclid(DAY_SECONDS));
            return closures.close_yearly(date, date, self.name);
        }
        let Some(continues) = self.expand_rules(closures)? else {
            closures.report.lose(self.name, "its RRULE is invalid");
            return Ok(());
        };
        for (&start, &Length { days, seconds }) in &self.listed {
            let day = start.div_euclid(DAY_SECONDS);
            let from = instant(start, &self.zone);
            if self.excluded_days.contains(&day) || self.excluded_times.contains(&from) {
                continue;
            }
            let until = instant(start + days * DAY_SECONDS, &self.zone) + seconds;
            let dates = match &self.home {
                _ if self.is_all_day => Some((day, day + days - 1)),
                Some(home) if *home == self.zone && seconds == 0 => {
                    whole_days(start, start + days * DAY_SECONDS)
                }
                Some(home) => whole_days(local_at(from, home), local_at(until, home)),
                None => None,
            };
            if let Some((first, last)) = dates {
                if !continues {
                    closures.lists(first, last);
                }
                if !self.is_all_day && closures.admits(first, last) {
                    closures.report.note(self.name, "whole days in a time zone became dates");
                }
                closures.close_days(first, last, self.name)?;
            } else if closures.admits(day, day + days + seconds / DAY_SECONDS + 1) {
                self.review_window(until - from, closures);
                closures.close_window(from, until, self.name)?;
            }
        }
        closures.is_cut |= continues;
        Ok(())
    }

    /// Doubts a window that seems to be a holiday: it has whole days, give or take an hour.
    fn review_window(&self, seconds: i64, closures: &mut Closures<'_>) {
        let stretched = seconds + 3600;
        let has_days = stretched >= DAY_SECONDS && stretched % DAY_SECONDS <= 2 * 3600;
        if self.is_zone_guessed {
            closures.report.refuse(self.name, "times have no zone; pass --timezone for");
        } else if (self.is_marked || has_days) && !self.is_freeze {
            let message = "closed as windows, which do not change business days; to close dates, \
                pass the --timezone in which they start at midnight";
            closures.report.doubt(self.name, message);
        }
    }

    /// Whether the event closes the same date in every year from today on.
    fn is_fixed_yearly(&self, today: i64) -> bool {
        let [(rule, None)] = self.rules[..] else { return false };
        let first = date_of(self.start.div_euclid(DAY_SECONDS));
        let months: Vec<_> = rule.bymonth.iter().map(|it| it.month() as i8).collect();
        let has_date = months == [first.month()] && rule.bymonthday == [first.day()];
        let has_no_day = rule.bymonthday.is_empty() && months.iter().all(|it| *it == first.month());
        let values = rule.bymonth.len() + rule.bymonthday.len();
        (has_date || has_no_day)
            && values == day_values(rule)
            && (rule.freq, rule.interval.unwrap_or(1), rule.count) == (Frequency::Yearly, 1, None)
            && (self.is_all_day, self.length.days, self.listed.len()) == (true, 1, 1)
            && self.excluded_days.is_empty()
            && self.easter.is_empty()
            && day_of(first) < today + 365
    }
}

impl Moment {
    fn local_in(&self, zone: &TimeZone) -> i64 {
        let Some(own) = self.zone.as_ref().filter(|own| *own != zone) else { return self.local };
        local_at(instant(self.local, own), zone)
    }
}

impl Length {
    fn of(duration: &ICalendarDuration) -> Self {
        let days = i64::from(duration.weeks) * 7 + i64::from(duration.days);
        Self { days, seconds: duration.as_seconds() - days * DAY_SECONDS }
    }

    fn between(start: &Moment, end: &Moment, zone: &TimeZone) -> Self {
        let at = |it: &Moment| instant(it.local, it.zone.as_ref().unwrap_or(zone));
        Self { days: 0, seconds: at(end) - at(start) }
    }
}

/// As in RFC 5545, a repeated time is the first one, and a skipped time has the earlier offset.
fn instant(local: i64, zone: &TimeZone) -> i64 {
    let time = zone.to_timestamp(Offset::UTC.to_datetime(stamp(local)));
    time.unwrap_or(stamp(local)).as_second()
}

fn local_at(instant: i64, zone: &TimeZone) -> i64 {
    instant + i64::from(zone.to_offset(stamp(instant)).seconds())
}

/// The first and the last day between two local times, if both are midnight.
fn whole_days(start: i64, end: i64) -> Option<(i64, i64)> {
    let (first, next) =
        (start.div_euclid(DAY_SECONDS), (end + SLACK_SECONDS).div_euclid(DAY_SECONDS));
    let is_whole =
        start - first * DAY_SECONDS <= SLACK_SECONDS && end <= next * DAY_SECONDS + SLACK_SECONDS;
    (is_whole && (1..=WHOLE_DAYS_MAX).contains(&(next - first))).then_some((first, next - 1))
}

fn stamp(second: i64) -> jiff::Timestamp {
    let limit = if second < 0 { jiff::Timestamp::MIN } else { jiff::Timestamp::MAX };
    jiff::Timestamp::from_second(second).unwrap_or(limit)
}

/// The first value of a property as text, or nothing.
pub(super) fn text<'a>(component: &'a Component, name: &str) -> &'a str {
    let entry = component.entries.iter().find(|it| it.name.as_str().eq_ignore_ascii_case(name));
    entry.and_then(|entry| entry.values.first()?.as_text()).unwrap_or_default()
}
