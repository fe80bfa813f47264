//! Tests the import of iCalendar files and lists, through the command's arguments and its output.

mod decisions;
mod misreads;

use clap::Parser;

use super::*;

#[derive(Parser)]
struct Command {
    #[command(flatten)]
    args: CalendarImportArgs,
}

/// The entries of a calendar file, each as one line, and the standard error of its import.
#[derive(Debug)]
struct Output {
    closed: Vec<String>,
    covers_until: String,
    stdout: String,
    stderr: String,
}

/// Like [`import_exactly`], but accepts that the few dates of a test fill their year.
fn import(flags: &str, files: &[&[u8]]) -> Result<Output, String> {
    let accepted = (2020..2040).map(|year| format!(" --accept end~of~{year}"));
    import_exactly(&(flags.to_owned() + &accepted.collect::<String>()), files)
}

/// Imports on 2027-01-01, on a machine in Tokyo. In `flags`, `~` is a space inside a value.
fn import_exactly(flags: &str, files: &[&[u8]]) -> Result<Output, String> {
    let flags = flags.split_whitespace().map(|word| word.replace('~', " "));
    let words = ["import", "bank", "-"].map(str::to_owned).into_iter().chain(flags);
    let args = Command::try_parse_from(words).expect("valid arguments").args;
    let files = files.iter().zip(1..).map(|(bytes, n)| Ok((format!("file{n}"), bytes.to_vec())));
    let rendered = args.import(files, "Asia/Tokyo", Timestamp::from_seconds(1_798_761_600));
    let Rendered { file, messages } = rendered.map_err(|failure| failure.to_string())?;
    let calendar = input::yaml_documents(&file).expect("YAML").remove(0).value;
    let line = |entry: &serde_json::Value| match entry.as_object() {
        Some(fields) => fields.values().filter_map(|it| it.as_str()).collect::<Vec<_>>().join(" "),
        None => entry.as_str().expect("a date").to_owned(),
    };
    let lists = ["dates", "windows"].into_iter().filter_map(|list| calendar[list].as_array());
    Ok(Output {
        closed: lists.flatten().map(line).collect(),
        covers_until: calendar["covers_until"].as_str().unwrap_or_default().to_owned(),
        stdout: file,
        stderr: messages.join("\n"),
    })
}

/// An iCalendar file. In each event, ` | ` separates the lines.
fn ics(events: &[&str]) -> String {
    let event = |it: &&str| format!("BEGIN:VEVENT | {it} | END:VEVENT | ");
    let events: String = events.iter().map(event).collect();
    format!("BEGIN:VCALENDAR | PRODID:-//Google Inc//EN | {events}END:VCALENDAR | ")
        .replace(" | ", "\r\n")
}

#[track_caller]
fn events(flags: &str, events: &[&str]) -> Output {
    import(flags, &[ics(events).as_bytes()]).expect("a valid file")
}

#[track_caller]
fn assert_has(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.contains(part), "{part:?} is missing from:\n{text}");
    }
}

#[track_caller]
fn assert_refused(flags: &str, file: &str, cause: &str) {
    assert_has(&import(flags, &[file.as_bytes()]).expect_err(cause), &[cause]);
}

/// The import fails for `cause` and suggests `option`, with which it succeeds.
#[track_caller]
fn decided(file: &str, cause: &str, option: &str) -> Output {
    let error = import("", &[file.as_bytes()]).expect_err(file);
    assert_has(&error.replace('\'', ""), &[cause, &option.replace('~', " ")]);
    import(option, &[file.as_bytes()]).expect(file)
}

const ANCHOR: &str = "DTSTART:20270101 | SUMMARY:New Year";

#[test]
fn every_spelling_of_an_all_day_event_closes_exactly_its_days() {
    let outlook =
        "X-MICROSOFT-CDO-ALLDAYEVENT:TRUE | DTSTART;TZID=GMT Standard Time:20270328T000000";
    for event in [
        "DTSTART;VALUE=DATE:20270328 | DTEND;VALUE=DATE:20270329",
        "DTSTART;VALUE=DATE:20270328 | DTEND;VALUE=DATE:20270328",
        "DTSTART;VALUE=DATE:20270328",
        "DTSTART:20270328 | DURATION:P1D",
        "DTSTART;VALUE=DATE:20270328T000000Z | DTEND;VALUE=DATE:20270329T000000Z",
        "DTSTART:20270328T000000 | DTEND:20270329T000000",
        &format!("{outlook} | DTEND;TZID=GMT Standard Time:20270329T000000"),
        &format!("{outlook} | DTEND;TZID=GMT Standard Time:20270328T235900"),
    ] {
        assert_eq!(events("", &[event]).closed, ["2027-03-28"], "{event}");
    }
    let output = events("", &["DTSTART:20271224 | DTEND:20280103 | SUMMARY:Break"]);
    assert_eq!(output.closed, ["2027-12-24 2028-01-02 Break"]);
    assert_eq!(output.covers_until, "2027-12-31");
}

#[test]
fn timed_events_become_windows_in_their_zone() {
    let cases = [
        ("", "DTSTART:20270701T090000Z", "09"),
        ("", "DTSTART;TZID=America/New_York:20270701T090000", "13"),
        ("", "DTSTART;TZID=\"W. Europe Standard Time\":20270701T090000", "07"),
        ("--timezone Europe/London", "DTSTART:20270701T090000", "08"),
        ("--timezone Europe/London", "DTSTART;TZID=Customized Time Zone:20270701T090000", "08"),
    ];
    for (flags, start, hour) in cases {
        let flags = format!("{flags} --weekdays mon-fri");
        let output = events(&flags, &[&format!("{start} | DURATION:PT30M")]);
        assert_eq!(output.closed, [format!("2027-07-01T{hour}:00:00Z 2027-07-01T{hour}:30:00Z")]);
        assert_eq!(output.covers_until, "");
    }
}

#[test]
fn weekly_window_keeps_its_local_time_and_includes_its_utc_until() {
    let event = "DTSTART;TZID=Europe/Berlin:20270321T023000 | DURATION:PT1H | \
                 RRULE:FREQ=WEEKLY;UNTIL=20270411T003000Z | EXDATE:20270404T003000Z";
    let expected = [
        "2027-03-21T01:30:00Z 2027-03-21T02:30:00Z",
        "2027-03-28T01:30:00Z 2027-03-28T02:30:00Z",
        "2027-04-11T00:30:00Z 2027-04-11T01:30:00Z",
    ];
    assert_eq!(events("--weekdays mon-fri", &[event]).closed, expected);
    let without_gap = events("--weekdays mon-fri", &[&format!("{event},20270328T013000Z")]);
    assert_eq!(without_gap.closed, [expected[0], expected[2]]);
}

#[test]
fn last_day_of_an_exchange_series_is_closed_in_any_zone() {
    let event = "DTSTART;VALUE=DATE:20270701 | RRULE:FREQ=WEEKLY;UNTIL=20270707T230000Z";
    for flags in ["--timezone Europe/London", "--timezone America/Denver"] {
        assert_eq!(events(flags, &[event]).closed, ["2027-07-01", "2027-07-08"]);
    }
    let event = "DTSTART;VALUE=DATE:20270701 | RRULE:FREQ=DAILY;UNTIL=20270702T235959Z";
    assert_eq!(events("--timezone Europe/Berlin", &[event]).closed, ["2027-07-01", "2027-07-02"]);
}

#[test]
fn only_an_endless_fixed_date_repeats_every_year() {
    let closed = |event: &str| events("--from 2027-01-01 --through 2029-12-31", &[event]);
    for rule in ["FREQ=YEARLY", "FREQ=YEARLY;INTERVAL=1;BYMONTH=7;BYMONTHDAY=4"] {
        let output = closed(&format!("DTSTART:19700704 | RRULE:{rule}"));
        assert_eq!((output.closed, &*output.covers_until), (vec!["07-04".to_owned()], ""));
    }
    let cases = [
        ("20270704 | RRULE:FREQ=YEARLY;COUNT=2", "2027-07-04 2028-07-04", "2028"),
        ("20270704 | RRULE:FREQ=YEARLY;UNTIL=20280704", "2027-07-04 2028-07-04", "2028"),
        ("20270704 | RRULE:FREQ=YEARLY;INTERVAL=2", "2027-07-04 2029-07-04", "2029"),
        ("20270704 | RRULE:FREQ=YEARLY | EXDATE:20280704", "2027-07-04 2029-07-04", "2029"),
        ("20290704 | RRULE:FREQ=YEARLY", "2029-07-04", "2029"),
        (
            "20270704 | RDATE;VALUE=DATE:20270801,20280801",
            "2027-07-04 2027-08-01 2028-08-01",
            "2028",
        ),
        (
            "19701126 | RRULE:FREQ=YEARLY;BYMONTH=11;BYDAY=4TH",
            "2027-11-25 2028-11-23 2029-11-22",
            "2029",
        ),
    ];
    for (event, dates, year) in cases {
        let output = closed(&format!("DTSTART:{event}"));
        assert_eq!(output.closed.join(" "), dates, "{event}");
        assert_eq!(output.covers_until, format!("{year}-12-31"), "{event}");
    }
}

#[test]
fn coverage_ends_with_the_file_that_ends_first() {
    let rule = ics(&["DTSTART:20270531 | RRULE:FREQ=YEARLY;BYMONTH=5;BYDAY=-1MO"]);
    let with =
        |flags, list: &str| import(flags, &[rule.as_bytes(), list.as_bytes()]).expect("valid");
    assert_eq!(with("", "12-25").covers_until, "2032-12-31");
    assert_eq!(with("", "2028-04-14").covers_until, "2028-12-31");
    assert_eq!(with("", "2027-04-14\n2028-01-03").covers_until, "2028-01-03");
    let old = import("", &[rule.as_bytes(), b"2020-04-10"]).expect_err("an old list");
    assert_has(&old, &["have run out", "--covers-until: 2020-12-31"]);
    assert_eq!(with("--through 2027-12-31", "2028-04-14").covers_until, "2027-12-31");
    assert_eq!(with("--covers-until 2030-06-30", "2020-04-10").covers_until, "2030-06-30");
}

#[test]
fn replaced_and_cancelled_occurrences_affect_only_their_own_series() {
    let output = events(
        "--omit Old",
        &[
            "UID:a | SUMMARY:A | RECURRENCE-ID;TZID=Pacific/Auckland:20270308T000000 | \
             DTSTART:20270310 | SEQUENCE:3",
            "UID:a | SUMMARY:A | RECURRENCE-ID:20270315 | DTSTART:20270315 | STATUS:CANCELLED",
            "UID:a | SUMMARY:A | DTSTART:20270301 | RRULE:FREQ=WEEKLY;COUNT=3",
            "UID:b | SUMMARY:B | DTSTART:20270308 | RRULE:FREQ=WEEKLY;COUNT=2 | SEQUENCE:1",
            "UID:b | SUMMARY:Old | DTSTART:20270401",
            "UID:b | SUMMARY:B | DTSTART:20270402",
        ],
    );
    assert_eq!(output.closed, ["2027-03-01 A", "2027-03-08 B", "2027-03-10 A", "2027-03-15 B"]);
    assert_has(&output.stderr, &["cancelled: A", "higher SEQUENCE: Old", "later revision: B"]);
    assert_eq!(
        events("", &["UID:x | DTSTART:20270301", "UID:x | DTSTART:20270401"]).closed.len(),
        2
    );
}

#[test]
fn observances_stay_open_unless_they_are_named() {
    let file = [
        "DTSTART:20271031 | SUMMARY:Halloween | DESCRIPTION:Observance\\nSee the settings",
        "DTSTART:20271224 | SUMMARY:Heiligabend | DESCRIPTION:Gedenktag\\nGoogle Kalender > Feiertage",
        "DTSTART:20270101 | SUMMARY:New Year’s Day | DESCRIPTION:Public holiday",
        "DTSTART:20270802 | SUMMARY:Summer | DESCRIPTION:Public holiday in Scotland",
    ];
    let output = decided(&ics(&file), "regional holidays: Summer", "--accept Summer");
    assert_eq!(output.closed, ["2027-01-01 New Year’s Day", "2027-08-02 Summer"]);
    assert_has(&output.stderr, &["--observance): Halloween; Heiligabend"]);
    let output = events("--observance HEILIG --exclude summer", &file);
    assert_eq!(output.closed, ["2027-01-01 New Year’s Day", "2027-12-24 Heiligabend"]);
    let old = ics(&["UID:20271029_a@google.com | DTSTART:20271029 | SUMMARY:Fair"]);
    decided(&old, "does not mark which are only observances: Fair", "--accept Fair");
    assert_eq!(import("--only fai", &[old.as_bytes()]).expect("selected").closed.len(), 1);
    assert_eq!(events("--only year's --only hallo", &file).closed, ["2027-01-01 New Year’s Day"]);
}

#[test]
fn folded_and_escaped_names_survive_any_line_ending() {
    let file = ics(&["DTSTART:2027\r\n\t0714 | SUMMARY;LANGUAGE=fr:F~te\\, \"a\": b\\;\\nc\\\\"]);
    for ending in ["\r\n", "\n"] {
        let file = file.replace("\r\n", ending);
        let (head, tail) = file.split_once('~').expect("the marker");
        let inside = [head.as_bytes(), b"\xc3", ending.as_bytes(), b" \xaa", tail.as_bytes()];
        assert_has(&import("", &[&inside.concat()]).expect_err("half a character"), &["UTF-8"]);
        let folded = format!("{head}ê{ending} {tail}").repeat(2);
        let output = import("", &[folded.as_bytes()]).expect("two calendars in a row");
        assert_eq!(output.closed, ["2027-07-14 Fête, \"a\": b; c\\"]);
    }
}

#[test]
fn event_that_cannot_be_imported_is_refused_until_it_is_named() {
    for (event, reason) in [
        ("DTEND:20270301", "no DTSTART"),
        ("DTSTART:20270230", "DTSTART is not a valid date"),
        ("DTSTART:20270301 | DTEND:20270201", "does not end after"),
        ("DTSTART:20270301T090000Z", "does not end after"),
        ("DTSTART:20270301 | DURATION:long", "DURATION is not valid"),
        ("DTSTART;TZID=(UTC+01:00) Nowhere:20270301T090000 | DURATION:PT1H", "DTSTART"),
        ("DTSTART;TZID=\"(UTC+01:00) Nowhere\":20270301T090000 | DURATION:PT1H", "--timezone"),
        ("DTSTART:20270301 | RRULE:FREQ=YEARLY;BYEASTER=0;COUNT=2", "RRULE"),
        ("DTSTART:20270301 | RRULE:RSCALE=CHINESE;FREQ=YEARLY", "RRULE"),
        ("DTSTART:20270301 | RRULE:FREQ=SECONDLY", "RRULE"),
        ("DTSTART:20270301 | RRULE:FREQ=YEARLY;COUNT=-1", "RRULE"),
        ("DTSTART:20270301 | RRULE:FREQ=YEARLY;UNTIL=20270228", "ends before it starts"),
        ("DTSTART:20270301 | RRULE:FREQ=MONTHLY;BYDAY=MO,1FR", "RRULE"),
        ("DTSTART:20270301 | RRULE:FREQ=YEARLY;BYMONTH=13", "RRULE"),
        ("DTSTART:20270301 | RRULE:FREQ=YEARLY | EXDATE:soon", "EXDATE"),
        ("DTSTART:20270301 | X-APPLE-SPECIAL-DAY:ALTERNATE-WORKDAY", "working days"),
    ] {
        let file = ics(&[ANCHOR, &format!("SUMMARY:Odd | {event}")]);
        assert_eq!(decided(&file, reason, "--omit Odd").closed, ["2027-01-01 New Year"], "{event}");
        assert_refused("--accept Odd", &file, reason);
    }
}

#[test]
fn damaged_empty_and_oversized_input_is_refused() {
    let whole = ics(&[ANCHOR, ANCHOR]);
    assert_refused("", whole.trim_end_matches("END:VCALENDAR\r\n"), "ends before END:VCALENDAR");
    assert_refused("", &whole.replacen("END:VEVENT\r\n", "", 1), "line 6: BEGIN:VEVENT is out of");
    assert_refused("", "<html>Sign in</html>", "no events or dates");
    assert_refused("", &ics(&["DTSTART:20200101"]), "closes no day or time from 2026-01-01");
    assert_refused("--weekdays mon-fry", &whole, "not a weekday");
    assert_refused("", &ics(&["DTSTART:20270101 | DURATION:P400D"]), "closes all of the next");
    assert_refused("", &ics(&["DTSTART:20270101 | DURATION:P4294967295W"]), "2000 closed days");
    assert_refused("", &ics(&["DTSTART:20270101T000000Z | DURATION:PT4294967295H"]), "windows");
    let daily = "DTSTART:20270101T090000Z | DURATION:PT1H | RRULE:FREQ=DAILY";
    assert_refused("", &ics(&[daily]), "500 closed windows");
    let ancient = "DTSTART:00010101 | RRULE:FREQ=YEARLY;INTERVAL=900";
    assert_refused("", &ics(&[ancient; 6]), "limit of 4000000 days");
    assert_refused("", &ics(&[&format!("X:{}", ",".repeat(1_000_000))]), "1000000 values");
}

#[test]
fn lists_are_read_as_people_and_spreadsheets_write_them() {
    for (flags, list) in [
        ("", "# Bank\n\n2027-04-03 Spring, day\n"),
        (
            "",
            "\u{feff}sep=;\r\nUpdated 2027-01-05;\r\nDate;Name\r\n03.04.2027;Spring, day\r\n;\r\n",
        ),
        ("", "\"Spring,\nday\",\"Saturday, April 3, 2027\"\n"),
        ("", "2027/4/3 00:00:00\tSat\tSpring, day"),
        ("", "3rd Apr 2027 - Spring, day"),
        ("--date-order dmy", "03/04/2027,\"Spring, day\""),
        ("--date-order mdy", "4/3/27,Spring,day"),
    ] {
        let output = import(flags, &[list.as_bytes()]).expect(list);
        assert_eq!(output.closed, ["2027-04-03 Spring, day"], "{list}");
    }
    for list in ["2027-12-24 to 2027-12-31 Break", "Start,End\n12/24/2027,12/31/2027,Break"] {
        assert_eq!(
            import("", &[list.as_bytes()]).expect(list).closed,
            ["2027-12-24 2027-12-31 Break"]
        );
    }
    assert_eq!(import("", &[b"02-29\n20270326 Good Friday"]).expect("a list").closed.len(), 2);
}

#[test]
fn list_with_a_doubtful_row_is_refused() {
    assert_refused("", "25/12/2027\n03/04/2027\n12/26/2027", "line 2: 03/04/2027 is ambiguous");
    assert_refused("", "27-12-25", "ambiguous");
    assert_refused("--date-order mdy", "25/12/2027", "not a valid date");
    assert_refused("", "2027-02-29", "line 1: 2027-02-29 is not a valid date");
    assert_refused("", "2027-01-01\n46381,Christmas", "line 2: \"46381, Christmas\" has no date");
    assert_refused("", "Date,Observed\n2027-12-25,2027-12-27", "not a range");
    assert_refused("", "Date,Name,Last modified\n2027-01-01,New Year,2027-03-01", "not a range");
    assert_refused("", "Holidays 2027 to 2028\n2027-12-25,2027-12-28,Christmas", "not a range");
    assert_refused("", "Start,End\n2027-12-23 00:00,2027-12-24 00:00", "ends at midnight");
    assert_refused("", "2027-12-24 to 31 Shutdown", "not a range");
    assert_refused("", "2027-12-27 - 31,Winter", "not a range");
    for first in ["1 January,New Year", "Jan 1,New Year", "46388,New Year", "01.05.;Maifeiertag"] {
        assert_refused("", &format!("{first}\n2027-12-25,Christmas"), "line 1");
    }
    assert_refused("", "2027-12-24/2027-12-31 Shutdown\n2028-01-01", "line 1");
    assert_refused("", "2027-12-24 13:00 Half day", "has the time 13:00");
    assert_refused("", "2027-01-01,\"New Year\n2027-12-25,Christmas", "not closed");
}
