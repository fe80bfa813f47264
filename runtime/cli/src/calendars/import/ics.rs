//! Reads an iCalendar file (RFC 5545) with `calcard`, and decides which of its events count.

use std::collections::HashMap;
use std::num::NonZeroU16;

use calcard::icalendar::{
    ICalendar, ICalendarComponent as Component, ICalendarComponentType as Kind,
    ICalendarProperty as Property, ICalendarStatus,
};
use calcard::{Entry, Parser};

use super::closures::Closures;
use super::condition::{Condition, fold};
use super::event::{Event, Occurrence, Zones, text};
use super::{one_line, printable};

/// Limits the parser's memory, which is far larger than a file of tiny values.
const VALUES_MAX: usize = 1_000_000;
/// The parser copies a parameter's name for each of its values, so parameters must end by here.
const PARAMETER_BYTES_MAX: usize = 512;
/// A description that starts with at most this many words, such as `State Holiday`, names a type.
const TYPE_WORDS_MAX: usize = 5;
const RULE_PARTS: &str = "FREQ UNTIL BYSECOND BYMINUTE BYHOUR BYDAY BYMONTHDAY BYYEARDAY BYWEEKNO \
     BYMONTH BYSETPOS WKST";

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
                closures.warn(&format!("line {number}"), "ignored, because it is not iCalendar");
                continue;
            }
            // A rule that is text is reported as unsupported.
            _ if name.starts_with("RRULE") && !value.split_terminator(';').all(is_rule_part) => {
                checked += "RRULE;VALUE=TEXT:unsupported\n";
                continue;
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

/// The parser would drop a part such as `BYEASTER=0`, and read `COUNT=-1` as 1.
fn is_rule_part(part: &str) -> bool {
    match part.trim().split_once('=').unwrap_or((part, "")) {
        ("COUNT" | "INTERVAL", value) => value.parse::<NonZeroU16>().is_ok(),
        (name, _) => name.starts_with("X-") || RULE_PARTS.split(' ').any(|it| it == name),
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
    let mut expanded = HashMap::new();
    for event in &calendar.components {
        let name = printable(text(event, "SUMMARY"));
        let newest = event.uid().and_then(|uid| latest.get(&(uid, zones.instance(event))));
        let id = event.property(&Property::RecurrenceId);
        // The series of an edited occurrence, if the series was changed afterwards.
        let revised = id.and(event.uid()).and_then(|uid| latest.get(&(uid, None)).copied());
        let revised = revised.filter(|series| sequence(series) > sequence(event));
        if matches!(event.component_type, Kind::VTodo | Kind::VJournal | Kind::VFreebusy) {
            closures.warn(&name, "not carried over, because only events (VEVENT) close time");
        } else if event.component_type != Kind::VEvent {
            continue;
        } else if newest.is_some_and(|newest| sequence(event) < sequence(newest)) {
            closures.warn(&name, "omitted, because a later revision has the same UID");
        } else if is_cancellation || is_cancelled(event) || revised.is_some_and(is_cancelled) {
            closures.note(&name, "omitted as cancelled");
        } else if text(event, "X-APPLE-SPECIAL-DAY") == "ALTERNATE-WORKDAY" {
            closures.warn(&name, "not carried over, because a calendar cannot add working days");
        } else if is_selected(root, event, &name, closures) {
            if let Some((series, id)) = revised.zip(id) {
                let series = expanded.entry(series.uid()).or_insert_with(|| {
                    let mut series = Event::new(series, "", &[], &zones, closures).ok()?;
                    let continues = series.expand_rules(closures).ok()??;
                    Some((series, continues))
                });
                match series
                    .as_ref()
                    .map(|(it, continues)| it.find(id, *continues, &zones, closures))
                {
                    Some(Occurrence::Deleted) => {
                        closures.note(&name, "omitted, because a later revision deleted it");
                        continue;
                    }
                    Some(Occurrence::Unmatched) => {
                        closures
                            .advise(&name, "closed, but its series was later moved to other days");
                    }
                    Some(Occurrence::Present) | None => {}
                }
            }
            let series = event.uid().filter(|_| zones.instance(event).is_none());
            let replaced = series.and_then(|uid| replaced.get(uid)).map_or(&[][..], Vec::as_slice);
            closures.spend(replaced.len() as i64)?;
            match Event::new(event, &name, replaced, &zones, closures) {
                Ok(event) => event.close(closures)?,
                Err(reason) => closures.warn(&name, &format!("not carried over, because {reason}")),
            }
        }
    }
    Ok(())
}

/// Applies the options to an event, and warns if its publisher does not count it as a holiday.
fn is_selected(
    root: &Component,
    event: &Component,
    name: &str,
    closures: &mut Closures<'_>,
) -> bool {
    let (product, description) = (text(root, "PRODID"), text(event, "DESCRIPTION"));
    let is_google = product.contains("Google");
    let label = description.lines().next().and_then(|it| it.split(" - ").next()).map(fold);
    let label = label.filter(|it| it.split(' ').count() <= TYPE_WORDS_MAX).unwrap_or_default();
    let is_observance = is_google && is_observance(description)
        || product.contains("Mozilla") && label.ends_with("observance");
    let categories = event.entries.iter().filter(|it| it.name == Property::Categories);
    let categories = categories.flat_map(|it| &it.values).filter_map(|it| it.as_text());
    let types: Vec<_> = categories.map(fold).chain([label]).collect();
    let has = |it: &Condition| (it.column == "type").then(|| types.contains(&it.value));
    let summary = one_line(text(event, "SUMMARY"), usize::MAX);
    if !closures.meets_conditions(name, has) || !closures.selects(&summary, is_observance) {
        return false;
    }
    // The UID of Google's holidays starts with a date. Old files have no descriptions.
    let is_holiday = is_google && event.uid().is_some_and(|uid| uid.find('_') == Some(8));
    let is_apple = !text(root, "X-APPLE-REGION").is_empty();
    let is_unmarked = is_apple || is_holiday && description.is_empty();
    if is_google && description.starts_with("Public holiday in") {
        closures.warn(name, "closed, but a holiday only in some regions (see --exclude)");
    } else if is_unmarked && closures.args.only.is_empty() {
        closures.warn(name, "closed, but these may include observances (see --only)");
    }
    if !is_observance {
        types.iter().chain([&summary]).for_each(|text| closures.review(name, text));
    }
    true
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
