//! Reads an iCalendar file (RFC 5545) with `calcard`, and decides which of its events count.

use std::collections::{BTreeSet, HashMap};

use calcard::icalendar::{
    ICalendar, ICalendarComponent as Component, ICalendarComponentType as Kind, ICalendarEntry,
    ICalendarParameterName, ICalendarProperty as Property, ICalendarStatus,
};
use calcard::{Entry, Parser};

use super::closures::Closures;
use super::condition::{Condition, fold};
use super::event::{Event, Occurrence, Zones, text};
use super::{DAY_SECONDS, one_line, printable, review, rule};

/// Limits the parser's memory, which is far larger than a file of tiny values.
const VALUES_MAX: usize = 1_000_000;
/// The parser copies a parameter's name for each of its values, so parameters must end by here.
const PARAMETER_BYTES_MAX: usize = 512;
/// A description that starts with at most this many words, such as `State Holiday`, names a type.
const TYPE_WORDS_MAX: usize = 5;
/// Two events of one name that are further apart are the holidays of different years.
const MOVE_DAYS_MAX: i64 = 300;

pub(super) fn is_icalendar(text: &str) -> bool {
    let is_begin = |it: &str| it.eq_ignore_ascii_case("BEGIN:V");
    text.lines().any(|line| line.trim_start().get(..7).is_some_and(is_begin))
}

pub(super) fn read(text: &str, closures: &mut Closures<'_>) -> Result<(), String> {
    if text.bytes().filter(|byte| b"\n,;".contains(byte)).count() > VALUES_MAX {
        return Err(format!("it has more than {VALUES_MAX} values; export a shorter period"));
    }
    let text = check_lines(text, closures)?;
    let mut parser = Parser::new(&text);
    loop {
        match parser.entry() {
            Entry::ICalendar(calendar) => read_calendar(&calendar, closures)?,
            Entry::Eof => return Ok(()),
            _ => return Err("it has parts that are not iCalendar; export it again".to_owned()),
        }
    }
}

/// Unfolds the lines, and finds the damage that the parser would pass over in silence.
fn check_lines(text: &str, closures: &mut Closures<'_>) -> Result<String, String> {
    let (mut checked, mut open) = (String::new(), Vec::<String>::new());
    let mut lines = text.lines().zip(1_u32..).peekable();
    while let Some((first, number)) = lines.next() {
        let mut line = first.to_owned();
        while let Some((more, _)) = lines.next_if(|(next, _)| next.starts_with([' ', '\t'])) {
            line += &more[1..];
        }
        let (line, upper) = (line.trim(), line.trim().to_ascii_uppercase());
        let (name, value) = upper.split_once(':').unwrap_or_default();
        match name {
            _ if line.is_empty() => continue,
            "BEGIN" if value != "VEVENT" || open.is_empty() || open == ["VCALENDAR"] => {
                open.push(value.to_owned());
            }
            "END" if open.last().is_some_and(|it| it == value) => drop(open.pop()),
            "BEGIN" | "END" => {
                let line = printable(line);
                return Err(format!(
                    "line {number}: {line} is out of place; export the file again"
                ));
            }
            _ if name.is_empty() || open.is_empty() => {
                closures.report.line = Some(number);
                closures.report.lose(&printable(line), "it is not iCalendar");
                closures.report.line = None;
                continue;
            }
            _ if name.starts_with("RRULE") => {
                if let Some(text) = rule::replacement(value) {
                    checked += &format!("RRULE;VALUE=TEXT:{text}\n");
                    continue;
                }
            }
            _ => {}
        }
        let is_long = line.rfind('=').is_some_and(|at| at > PARAMETER_BYTES_MAX);
        checked += &line
            [..if is_long { line.floor_char_boundary(PARAMETER_BYTES_MAX) } else { line.len() }];
        checked += "\n";
    }
    match open.pop() {
        Some(kind) => Err(format!("it ends before END:{}; download it again", printable(&kind))),
        None => Ok(checked),
    }
}

fn read_calendar(calendar: &ICalendar, closures: &mut Closures<'_>) -> Result<(), String> {
    let Some(root) = calendar.components.first() else { return Ok(()) };
    if text(root, "X-CALENDAR-TYPE").trim().eq_ignore_ascii_case("DEFAULT_CLOSED") {
        return Err("its type is DEFAULT_CLOSED, so its events are the only open times, which a \
            calendar cannot express; list the closed times in a calendar of type DEFAULT_OPEN"
            .to_owned());
    }
    let mut zones = Zones::new(calendar, text(root, "X-WR-TIMEZONE"), closures);
    zones.are_freezes |= text(root, "X-CALENDAR-TYPE").trim().eq_ignore_ascii_case("DEFAULT_OPEN");
    let is_cancellation = text(root, "METHOD").eq_ignore_ascii_case("CANCEL");

    // The latest revision of each event, and the RECURRENCE-IDs that replace parts of each series.
    let (mut latest, mut replaced) = (HashMap::new(), HashMap::<_, Vec<_>>::new());
    for event in calendar.components.iter().filter(|it| it.component_type == Kind::VEvent) {
        let Some(uid) = event.uid() else { continue };
        let known = latest.entry((uid, zones.instance(event))).or_insert(event);
        *known = std::cmp::max_by_key(*known, event, |it| sequence(it));
        replaced.entry(uid).or_default().extend(event.property(&Property::RecurrenceId));
    }
    let (mut expanded, mut columns) = (HashMap::new(), [BTreeSet::new(), BTreeSet::new()]);
    for event in &calendar.components {
        let is_other =
            matches!(event.component_type, Kind::VTodo | Kind::VJournal | Kind::VFreebusy);
        if !is_other && event.component_type != Kind::VEvent {
            continue;
        }
        let marks = Marks::of(root, event);
        if !closures.selects(&marks.name, marks.is_observance, |it| marks.has(it)) {
            continue;
        }
        let name = printable(&marks.name);
        let newest = event.uid().and_then(|uid| latest.get(&(uid, zones.instance(event))));
        let newer = newest.filter(|newest| sequence(event) < sequence(newest));
        let id = event.property(&Property::RecurrenceId);
        // The series of an edited occurrence, if the series was changed afterwards.
        let revised = id.and(event.uid()).and_then(|uid| latest.get(&(uid, None)).copied());
        let revised = revised.filter(|series| sequence(series) > sequence(event));
        let series = event.uid().filter(|_| zones.instance(event).is_none());
        let replaced = series.and_then(|uid| replaced.get(uid)).map_or(&[][..], Vec::as_slice);

        let (count, mut occurrence) = (closures.count, Occurrence::Present);
        let parsed = if is_cancellation || is_cancelled(event) || revised.is_some_and(is_cancelled)
        {
            closures.report.note(&name, "omitted as cancelled");
            continue;
        } else if is_other {
            Err("only events (VEVENT) close time".to_owned())
        } else if newer.is_some_and(|newer| is_revision(newer, event)) {
            closures.report.note(&name, "replaced by a later revision");
            continue;
        } else if newer.is_some() {
            Err("another event has the same UID and a higher SEQUENCE".to_owned())
        } else if text(event, "X-APPLE-SPECIAL-DAY") == "ALTERNATE-WORKDAY" {
            Err("a calendar cannot add working days".to_owned())
        } else {
            if let Some((series, id)) = revised.zip(id) {
                let series = expanded.entry(series.uid()).or_insert_with(|| {
                    let mut series = Event::new(series, "", &[], &zones, closures).ok()?;
                    let continues = series.expand_rules(closures).ok()??;
                    Some((series, continues))
                });
                if let Some((series, continues)) = series {
                    occurrence = series.find(id, *continues, &zones, closures);
                }
            }
            if matches!(occurrence, Occurrence::Deleted) {
                closures.report.note(&name, "omitted, because a later revision deleted it");
                continue;
            }
            closures.spend(replaced.len() as i64)?;
            Event::new(event, &name, replaced, &zones, closures)
        };
        match parsed {
            Ok(parsed) => parsed.close(closures)?,
            Err(_) if ends_before(event, closures.from) => continue,
            Err(reason) => {
                closures.report.lose(&name, &reason);
                continue;
            }
        }
        let mut ids = id.into_iter().chain(replaced.iter().copied());
        if ids.any(|id| id.has_parameter(&ICalendarParameterName::Range)) {
            closures.report.doubt(&name, "a change to all later occurrences applies to only one");
        }
        if closures.count == count {
            continue;
        } else if matches!(occurrence, Occurrence::Unmatched) {
            closures.report.doubt(&name, "closed, but its series was later moved to other days");
        }
        marks.review(root, event, closures);
        for (values, value) in columns.iter_mut().zip([marks.categories.join(","), marks.location])
        {
            if values.len() < review::VALUES_MAX {
                values.insert(value);
            }
        }
    }
    let [types, locations] = columns;
    if review::are_mixed(&types) {
        closures.review_column("type", &types);
    }
    if locations.len() > 1 && !zones.are_freezes {
        closures.review_column("location", &locations);
    }
    Ok(())
}

/// What a publisher says about an event, other than its time.
struct Marks {
    name: String,
    categories: Vec<String>,
    /// The type at the start of the description.
    label: String,
    location: String,
    is_observance: bool,
}

impl Marks {
    fn of(root: &Component, event: &Component) -> Self {
        let (product, description) = (text(root, "PRODID"), text(event, "DESCRIPTION"));
        let label = description.lines().next().and_then(|it| it.split(" - ").next()).map(fold);
        let label = label.filter(|it| it.split(' ').count() <= TYPE_WORDS_MAX).unwrap_or_default();
        let categories = event.entries.iter().filter(|it| it.name == Property::Categories);
        let categories = categories.flat_map(|it| &it.values).filter_map(|it| it.as_text());
        Self {
            name: one_line(text(event, "SUMMARY"), usize::MAX),
            categories: categories.map(fold).collect(),
            location: fold(text(event, "LOCATION")),
            is_observance: product.contains("Google") && is_observance(description)
                || product.contains("Mozilla") && label.ends_with("observance"),
            label,
        }
    }

    fn has(&self, Condition { column, value, .. }: &Condition) -> Option<bool> {
        match column.as_str() {
            "type" => Some(self.label == *value || self.categories.contains(value)),
            "location" => Some(self.location == *value),
            _ => None,
        }
    }

    /// Doubts an event that is closed, if its publisher may not count it as a holiday.
    fn review(&self, root: &Component, event: &Component, closures: &mut Closures<'_>) {
        let (is_google, description) =
            (text(root, "PRODID").contains("Google"), text(event, "DESCRIPTION"));
        // The UID of Google's holidays starts with a date. Old files have no descriptions.
        let is_holiday = is_google && event.uid().is_some_and(|uid| uid.find('_') == Some(8));
        let is_apple = !text(root, "X-APPLE-REGION").is_empty();
        let is_unmarked = is_apple || is_holiday && description.is_empty();
        if is_google && description.starts_with("Public holiday in") {
            if !closures.selects_by("type") {
                closures.review(&self.name, "regional");
            }
            return;
        } else if is_unmarked && closures.args.only.is_empty() {
            let message = "closed, but the publisher does not mark which are only observances";
            closures.report.doubt(&printable(&self.name), message);
        }
        if !self.is_observance {
            let texts = self.categories.iter().chain([&self.label, &self.name]);
            texts.for_each(|text| closures.review(&self.name, text));
        }
    }
}

/// Some publishers give different holidays one UID, and count them in SEQUENCE.
fn is_revision(newer: &Component, older: &Component) -> bool {
    let [one, two] = [newer, older].map(|it| it.property(&Property::Dtstart).and_then(day));
    let is_near = one.zip(two).is_none_or(|(one, two)| (one - two).abs() <= MOVE_DAYS_MAX);
    is_cancelled(newer) || one == two || is_near && text(newer, "SUMMARY") == text(older, "SUMMARY")
}

/// Whether an event certainly ends before `first`, in any time zone.
fn ends_before(event: &Component, first: i64) -> bool {
    let is_before = |entry: &ICalendarEntry| match entry.name {
        Property::Dtstart | Property::Dtend => day(entry).is_some_and(|day| day + 1 < first),
        Property::Rrule | Property::Rdate | Property::Duration => false,
        _ => true,
    };
    event.property(&Property::Dtstart).is_some() && event.entries.iter().all(is_before)
}

fn day(entry: &ICalendarEntry) -> Option<i64> {
    let time = entry.values.first()?.as_partial_date_time()?.to_date_time()?;
    Some(time.date_time.and_utc().timestamp().div_euclid(DAY_SECONDS))
}

fn is_cancelled(event: &Component) -> bool {
    event.status() == Some(&ICalendarStatus::Cancelled)
}

/// In every language, an observance's second line points to "Google Calendar Settings > Holidays".
fn is_observance(description: &str) -> bool {
    let (kind, advice) = description.split_once('\n').unwrap_or((description, ""));
    kind == "Observance"
        || advice.contains("Google") && advice.contains('>') && !advice.contains('<')
}

fn sequence(event: &Component) -> i64 {
    let value = event.property(&Property::Sequence).and_then(|it| it.values.first());
    value.and_then(|value| value.as_integer()).unwrap_or(0)
}
