//! Tests of the file format of calendars.

use dtask_core::rng::Rng;

use super::*;
use crate::files::{SourceFile, read};

fn source(text: &str) -> SourceFile {
    SourceFile { name: "a.yaml".to_owned(), text: text.to_owned() }
}

#[track_caller]
fn parsed(text: &str) -> v1::Calendar {
    let found = read::definitions(&[source(text)]);
    found.unwrap_or_else(|wrong| panic!("{wrong}\n{text}")).calendars.remove(0)
}

#[test]
fn calendar_and_task_share_a_file_and_a_name() {
    let text = "- {calendar: a, dates: [12-25, {date: 2089-04-01, name: Easter}]}\n\
                - {id: a, type: x, cron_expr: '@daily', calendars: [a]}";
    let found = read::definitions(&[source(text)]).expect("both are valid");
    let dates: Vec<_> = found.calendars[0].dates.iter().map(|it| &*it.date).collect();
    assert_eq!((dates, found.tasks.len()), (vec!["12-25", "2089-04-01"], 1));
}

#[test]
fn window_times_are_local_to_the_timezone() {
    let text = "calendar: a\ntimezone: Europe/London\n\
                windows: [{from: 2089-07-01T18:00, until: 2089-12-01}]";
    let window = Value::from(window_fields(&parsed(text).windows[0]));
    assert_eq!(window["from"], "2089-07-01T17:00:00Z");
    assert_eq!(window["until"], "2089-12-01T00:00:00Z");
}

#[test]
fn error_names_the_line_of_the_entry() {
    let window = "windows:\n- {from: 2089-01-01T00:00Z, until: 2089-01-02T00:00Z}\n";
    for (fields, expected) in [
        ("dates:\n- 12-25\n- 2089-02-30\n", "a.yaml:4: dates[1]: \"2089-02-30\" is not a valid"),
        ("dates:\n- 12-25\n- date: 12-26\n  nmae: b\n", "a.yaml:5: dates[1].nmae: unknown field"),
        ("dates:\n- {date: 2089-01-02, through: 2089-01-01}\n", "a.yaml:3: dates[0]: 2089-01-02"),
        ("dates:\n- 20891225\n", "a.yaml:3: dates[0]"),
        ("dates:\n- {date: 2089-01-01, through: 9999-01-01}\n", "a.yaml:3: dates[0]: has more"),
        ("dates:\n", "a.yaml:2: dates: expected a list"),
        ("weekdays: []\n", "a.yaml:2: weekdays: must not be empty"),
        ("weekdays: [mo]\n", "a.yaml:2: weekdays: \"mo\" is not a weekday"),
        ("timezone: Europe/Londn\n", "a.yaml:2: timezone"),
        ("timezone: Asia/Tokyo\ndates: [12-25]\n", "a.yaml:2: timezone: has no effect without"),
        ("date: [12-25]\n", "did you mean `dates`?"),
        ("dates: [{date: 01-01, through: 12-31}]\n", "a.yaml:1: calendar: the calendar closes all"),
        (
            "---\ncalendar: a\n",
            "a.yaml:3: the name \"a\" is already used by the calendar at a.yaml:1",
        ),
        ("id: b\ntype: x\n", "did you mean `calendars`?"),
        (
            &format!("{window}- from: 2089-01-01T00:00Z\n  until: 2089-01-02T06:00\n"),
            "a.yaml:5: windows[1].until",
        ),
        (
            &format!("{window}- {{from: 2089-01-02T00:00Z, until: 2089-01-01T00:00Z}}"),
            "a.yaml:4: windows[1]: ",
        ),
    ] {
        let failure =
            read::definitions(&[source(&format!("calendar: a\n{fields}"))]).expect_err(fields);
        assert!(failure.to_string().contains(expected), "{fields}\n{failure}");
    }
}

#[test]
fn item_of_a_list_cannot_empty_a_calendar() {
    let listed = r#"{"name":"a","dates":[],"windows":[],"revision":2,"date_count":8}"#;
    let failure = read::definitions(&[source(listed)]).expect_err("its dates are missing");
    assert!(failure.hint.contains("dtask calendar get"), "{failure}");
}

#[test]
fn single_task_cannot_be_a_calendar() {
    let failure = read::one(&source("calendar: a\n")).expect_err("it is a calendar");
    assert!(failure.hint.contains("dtask apply -f"), "{failure}");
}

#[test]
fn document_joins_ranges_and_omits_defaults() {
    let text = "calendar: a\nweekdays: [mon, tue, wed, thu, fri]\ndates:\n- 12-25\n\
                - {date: 2089-04-01, name: Easter}\n- {date: 2089-04-02, name: Easter}";
    let expected = "calendar: a\ndates:\n- 12-25\n\
                    - date: '2089-04-01'\n  through: '2089-04-02'\n  name: Easter\n";
    assert_eq!(document(&parsed(text)).expect("it is YAML"), expected);
}

/// A calendar as the cluster returns it, with dates that cluster around month ends and leap days.
fn generated(rng: &mut Rng) -> v1::Calendar {
    const NAMES: [&str; 8] = ["", "", "Easter", "no", "12:30", "a: b #c", "1e3", "Noël '🎄'"];
    let name = |rng: &mut Rng| NAMES[rng.below(8) as usize].to_owned();
    let mut dates = Vec::new();
    for _ in 0..rng.below(30) {
        let start = ["2088-02-26", "2089-02-26", "2088-12-28"][rng.below(3) as usize];
        let days = jiff::Span::new().days(rng.below(7) as i64);
        let day = start.parse::<Date>().expect(start) + days;
        let date = day.to_string().split_off(if rng.chance(1, 2) { 5 } else { 0 });
        dates.push(v1::ClosedDate { date, through: String::new(), name: name(rng) });
    }
    dates.sort_by_key(|it| (it.date.len(), it.date.clone()));
    let mut windows = Vec::new();
    for _ in 0..rng.below(4) {
        let from = rng.below(1 << 51) as i64;
        let until = Some(from + 1 + rng.below(1 << 38) as i64);
        windows.push(v1::ClosedWindow { from: Some(from), until, name: name(rng) });
    }
    v1::Calendar {
        name: ["bank", "2026", "shop/no"][rng.below(3) as usize].to_owned(),
        owner: name(rng),
        weekdays: WEEKDAYS.iter().filter(|_| rng.chance(2, 3)).map(|it| it[..3].into()).collect(),
        dates,
        windows,
        covers_until: ["", "forever", "2090-06-30"][rng.below(3) as usize].to_owned(),
        ..v1::Calendar::default()
    }
}

#[test]
fn any_calendar_round_trips_as_a_file_and_as_a_response() {
    for seed in 0..300 {
        let calendar = generated(&mut Rng::new(seed));
        let file = document(&calendar).expect("it is YAML");
        let response = serde_json::to_string(&calendar).expect("it is JSON");
        for text in [&file, &response] {
            let read = parsed(text);
            assert_eq!(read.name, calendar.name, "{text}");
            assert_eq!(checked(&read).expect(text), checked(&calendar).expect(text), "{text}");
        }
    }
}
