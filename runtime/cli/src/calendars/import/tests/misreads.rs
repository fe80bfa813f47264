//! Tests files that are valid but easy to misread, and legitimate files that resemble them.

use super::*;

#[track_caller]
fn list(flags: &str, text: &str) -> Output {
    import(flags, &[text.as_bytes()]).expect(text)
}

/// One row for each of the first `count` days of 2029.
fn rows(count: i64, row: impl Fn(Date) -> String) -> String {
    (0..count).map(|n| row(date_of(day_of(date(2029, 1, 1)) + n)) + "\n").collect()
}

fn is_may_day(day: Date) -> bool {
    (day.month(), day.day()) == (5, 1)
}

#[test]
fn table_of_all_days_is_refused_until_a_column_selects_rows() {
    for [yes, no] in [["2", "0"], ["TRUE", "FALSE"], ["x", ""], ["Feiertag", "Werktag"]] {
        let row = |day| format!("{day};a, b;{}", if is_may_day(day) { yes } else { no });
        let table = format!("Date;Note;Off\n{}", rows(365, row));
        assert_refused("", &table, "--where");
        for column in ["off", "3"] {
            let output = list(&format!("--where {column}={yes}"), &table);
            assert_eq!(output.closed, [format!("2029-05-01 a, b, {yes}")]);
        }
        assert_refused("--where of=1", &table, "no file has the column \"of\"");
    }
}

#[test]
fn table_with_a_flag_regions_or_types_is_refused_until_the_column_is_decided() {
    for (table, column, value) in [
        ("date,holiday\n2027-05-03,yes\n2027-05-04,no", "holiday", "yes"),
        ("2027-05-03,1\n2027-05-04,0", "2", "1"),
        ("Date,State\n2027-05-03,qld\n2027-05-04,vic", "State", "qld"),
        ("Date,Type\n2027-05-03,public\n2027-05-04,school", "Type", "public"),
    ] {
        let option = format!("--where {column}=");
        assert_eq!(decided(table, &option, &format!("--accept {column}")).closed.len(), 2);
        assert_eq!(list(&format!("{option}{value}"), table).closed.len(), 1);
    }
    let states = "Date,Type,State\n2027-05-03,public,qld\n2027-05-04,public,vic";
    assert_refused("--where type=public", states, "--accept State");
    let month = rows(31, |day| format!("{day},{}", if day.day() == 1 { "H" } else { "W" }));
    decided(&month, "one for every day from", "--accept 2029-01-01");
    for text in ["1,2027-05-03,A\n2,2027-05-04,B", "Date,Type\n2027-05-03,Bank\n2027-05-04,Company"]
    {
        assert_eq!(list("", text).closed.len(), 2);
    }
}

#[test]
fn implausible_result_is_refused_until_an_option_confirms_it() {
    let every = |step| {
        rows(300, |day| format!("{day}")).lines().step_by(step).collect::<Vec<_>>().join("\n")
    };
    decided(&every(3), "more than 30 holidays", "--accept 2029");
    assert_has(&list("", &rows(84, |day| format!("{day},Shutdown"))).stderr, &["60 in 2029"]);
    let weekends = "2027-05-01\n2027-05-02\n2027-05-08\n2027-05-09\n2027-05-15";
    for file in [weekends, &ics(&["DTSTART:20270701T090000Z | DURATION:PT2H"])] {
        decided(file, "no whole day from Monday to Friday", "--weekdays mon-sun");
    }
    for gap in ["2027-05-03\n2029-05-03", "2027-05-03\n2072-05-03"] {
        assert_refused("", gap, "--covers-until: 2028");
        assert_eq!(list("--covers-until 2027-12-31", gap).covers_until, "2027-12-31");
    }
    let output = list("--weekdays sun-thu", "2027-05-02\n2027-05-02 Again\n2027-05-07\n05-03");
    assert_has(&output.stderr, &["note: closed working weekdays: 1 in 2026, 2 in 2027"]);
}

#[test]
fn event_from_midnight_to_midnight_closes_dates() {
    let berlin = |start: &str, end: &str| {
        format!("DTSTART;TZID=Europe/Berlin:{start} | DTEND;TZID=Europe/Berlin:{end}")
    };
    for (flags, event) in [
        ("", berlin("20270328T000000", "20270329T000000")),
        ("", berlin("20270328T000000", "20270328T235959")),
        ("", berlin("20270328T000100", "20270328T235900")),
        ("", "DTSTART;TZID=Europe/Berlin:20270328T000000 | DURATION:PT24H".to_owned()),
        ("", "DTSTART:20270328T000000 | DTEND:20270328T235959".to_owned()),
        ("--timezone Asia/Seoul", "DTSTART:20270327T150000Z | DTEND:20270328T150000Z".to_owned()),
    ] {
        assert_eq!(events(flags, &[&event]).closed, ["2027-03-28"], "{event}");
    }
    let series = berlin("20270321T000000", "20270322T000000")
        + " | RRULE:FREQ=WEEKLY;UNTIL=20270410T200000Z | EXDATE:20270320T230000Z";
    assert_eq!(events("", &[&series]).closed, ["2027-03-28", "2027-04-04"]);
    let in_utc = events("--weekdays mon-sun", &["DTSTART:20270301T000000Z | DURATION:P1D"]);
    assert_eq!(in_utc.closed, ["2027-03-01T00:00:00Z 2027-03-02T00:00:00Z"]);
    let holiday = ics(&[ANCHOR, "SUMMARY:A | DTSTART:20270301T230000Z | DURATION:P1D"]);
    decided(&holiday, "closed as windows", "--accept A");
}

#[test]
fn leading_row_with_an_unreadable_date_is_no_title() {
    for cell in ["3-5 January 2027", "Mon 4 Jan", "4 janvier 2027", "46391", "2027年1月4日"] {
        for header in ["", "Holiday,Date\n"] {
            assert_refused("", &format!("{header}Winter,{cell}\nSpring,2027-03-22"), "Winter");
        }
    }
    for rows in [
        "Holiday,Date\nWinter,first Monday\nSpring,2027-03-22",
        "Winter 4 January\n2027-03-22 Spring",
        "Holiday,Date\nWinter,\nSpring,2027-03-22",
        "Winter,early January\nSpring,2027-03-22",
        "Winter,TBD\nSpring,2027-03-22",
        "Winter: 4 January 2027\n2027-03-22 Spring",
    ] {
        assert_refused("", rows, "may be a holiday: Winter");
        assert_eq!(list("--exclude winter", rows).closed, ["2027-03-22 Spring"]);
    }
    decided("Winter,TBD\nSpring,2027-03-22", "(line 1)", "--omit Winter~TBD");
    assert_eq!(list("", "Holidays 2027/28,\nName,Date 2027\nSpring,2027-03-22").closed.len(), 1);
    assert_eq!(list("--omit Name~1st~day", "Name,1st day\nSpring,2027-03-22").closed.len(), 1);
    assert_eq!(list("", "Printed,5 Jan\nName,Date\nSpring,2027-03-22").closed.len(), 1);
}

#[test]
fn selection_sees_the_whole_name() {
    let name = format!("{} north", "x".repeat(200));
    let table = format!("2027-03-01,{name}\n2027-03-02,south");
    let file = ics(&[&format!("DTSTART:20270301 | SUMMARY:{name}"), "DTSTART:20270302"]);
    for file in [table, file] {
        assert_eq!(list("--only north", &file).closed, [format!("2027-03-01 {}", &name[..128])]);
        assert_eq!(list("--exclude north", &file).closed.len(), 1);
    }
}

#[test]
fn type_of_an_event_tells_observances_and_regional_holidays() {
    let file = ics(&[
        "DTSTART:20270301 | SUMMARY:A | DESCRIPTION:National - For everyone",
        "DTSTART:20270302 | SUMMARY:B | DESCRIPTION:State Observance - For some",
        "DTSTART:20270303 | SUMMARY:C | DESCRIPTION:State Holiday - For some",
        "DTSTART:20270304 | SUMMARY:D | DESCRIPTION:Observance of May Day",
    ]);
    let thunderbird = file.replace("Google Inc", "Mozilla.org");
    let output = decided(&thunderbird, "regional holidays: C", "--accept C");
    assert_eq!(output.closed, ["2027-03-01 A", "2027-03-03 C", "2027-03-04 D"]);
    assert_has(&output.stderr, &["--observance): B"]);
    assert_eq!(list("--where type=national", &thunderbird).closed, ["2027-03-01 A"]);
    for other in [&file.replace("Google Inc", "Other"), "2027-03-02,B,Observance"] {
        assert_refused("", other, "file1: closed, but marked as observances");
    }
}

#[test]
fn calendar_whose_events_are_the_open_times_is_refused() {
    let with =
        |kind| ics(&[ANCHOR]).replace("PRODID", &format!("X-CALENDAR-TYPE:{kind}\r\nPRODID"));
    assert_refused("", &with("DEFAULT_CLOSED"), "DEFAULT_CLOSED");
    assert_eq!(list("", &with("DEFAULT_OPEN")).closed.len(), 1);
}

#[test]
fn json_is_refused_by_name() {
    for json in [
        r#"["2027-01-04","2027-03-22","2027-05-03"]"#,
        r#"["2027-01-04","2027-03-22","2027-0"#,
        "[20270104,20270322,20270503]",
        "{\"date\":\"2027-01-04\"}\n{\"date\":\"2027-03-22\"}",
        " {\n  \"events\": []\n}",
    ] {
        assert_refused("", json, "JSON");
    }
    assert_eq!(list("", "[2027]\n2027-01-04").closed, ["2027-01-04"]);
    for text in [
        r#"days = ["2027-01-04","2027-03-22","2027-05-03"]"#,
        "From,To\n2027-03-22,24.3.",
        "March 21, March 22, 2027",
    ] {
        assert_refused("", text, "file1: only one date");
    }
}

#[test]
fn later_revision_of_a_series_deletes_an_edited_occurrence() {
    let edited = "UID:a | SEQUENCE:1 | RECURRENCE-ID:20270308 | DTSTART:20270310";
    for (series, is_closed) in [
        ("SEQUENCE:2 | RRULE:FREQ=WEEKLY;COUNT=3 | EXDATE:20270308", false),
        ("SEQUENCE:2 | RRULE:FREQ=WEEKLY;UNTIL=20270307", false),
        ("SEQUENCE:2 | RRULE:FREQ=WEEKLY;COUNT=3 | STATUS:CANCELLED", false),
        ("SEQUENCE:2 | RRULE:FREQ=WEEKLY;COUNT=3 | EXDATE:20270315", true),
        ("SEQUENCE:2 | RRULE:FREQ=WEEKLY;COUNT=3;INTERVAL=2", true),
        ("SEQUENCE:1 | RRULE:FREQ=WEEKLY;COUNT=3 | EXDATE:20270308", true),
    ] {
        let file = ics(&[ANCHOR, edited, &format!("UID:a | DTSTART:20270301 | {series}")]);
        let output = match series.contains("INTERVAL") {
            true => decided(&file, "moved to other days", "--accept (no~name)"),
            false => list("", &file),
        };
        assert_eq!(output.stdout.contains("2027-03-10"), is_closed, "{series}");
    }
    let edited = "UID:a | RECURRENCE-ID;TZID=Europe/Berlin:20270308T100000 | DTSTART:20270310";
    let cancelled = "UID:a | SEQUENCE:1 | RECURRENCE-ID:20270308T090000Z | STATUS:CANCELLED";
    assert_eq!(events("", &[ANCHOR, edited, cancelled]).closed.len(), 1);
}

#[test]
fn ranges_of_the_web_ui_and_unquoted_dates_are_read() {
    for (text, closed) in [
        ("2027-03-26 .. 2027-03-29 # Easter", "2027-03-26 2027-03-29 Easter"),
        ("2027-03-26 # was 2027-03-25", "2027-03-26 was 2027-03-25"),
        ("2027-03-26..2027-03-29", "2027-03-26 2027-03-29"),
        ("12-24 .. 01-02 # Winter", "12-24 01-02 Winter"),
        ("March 26, 2027 to March 29, 2027, Easter", "2027-03-26 2027-03-29 Easter"),
        ("Easter,Friday, Mar. 26th, 2027", "2027-03-26 Easter"),
        ("2027-05-01,May 1,2027", "2027-05-01 May 1, 2027"),
    ] {
        assert_eq!(list("", text).closed, [closed]);
    }
    assert_refused("", "2027-03-26 .. 29", "not a range");
    assert_refused("", "2027-03-26 to March 29", "not a range");
    assert_refused("", "Printed 25/12/2026\n03/04/2027", "ambiguous");
}

#[test]
fn list_in_one_format_is_read_exactly_or_is_ambiguous() {
    let mut seed = 1_u64;
    let mut random = |count: u64| {
        seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (seed >> 33) % count
    };
    let formats = ["%d/%m/%Y", "%m/%d/%Y", "%-d-%-m-%Y", "%d.%m.%Y", "%B %-d, %Y", "%a, %-d %b %Y"];
    for _ in 0..300 {
        let format = formats[random(6) as usize];
        let separator = [",", ";", "\t"][random(3) as usize];
        let mut days: Vec<_> = (0..=random(4)).map(|_| random(700) as i64).collect();
        days.sort_unstable();
        days.dedup();
        let days: Vec<_> = days.iter().map(|n| date_of(day_of(date(2027, 1, 1)) + n)).collect();
        let row = |day: &Date| format!("N{}{separator}{}\n", day_of(*day), day.strftime(format));
        let text = format!("Name{separator}Date\n{}", days.iter().map(row).collect::<String>());
        let expected: Vec<_> = days.iter().map(|day| format!("{day} N{}", day_of(*day))).collect();
        match import("", &[text.as_bytes()]) {
            Ok(output) => assert_eq!(output.closed, expected, "{text}"),
            Err(error) => {
                assert_has(&error, &["ambiguous"]);
                assert!(days.iter().all(|day| day.day() <= 12), "{text}");
            }
        }
    }
    assert_eq!(
        list("--date-order mdy", "05.03.2027\n12.24.2027").closed,
        ["2027-05-03", "2027-12-24"]
    );
}

#[test]
fn legacy_encoding_is_refused() {
    let event = ics(&["DTSTART:20270503 | SUMMARY:Fête"]);
    for text in ["2027-05-03;Fête\r\n", &event, "PK\x03\x04\0ÿ"] {
        let latin1: Vec<u8> = text.chars().map(|c| c as u8).collect();
        assert_has(&import("", &[&latin1]).expect_err(text), &["save the file as UTF-8"]);
    }
}

#[test]
fn lone_carriage_return_ends_a_row_even_among_line_feeds() {
    for text in ["# Bank\r2027-05-03,A\r2027-05-04,B\n", "2027-05-03,A\r\r\n2027-05-04,B\r\r\n"] {
        let output = import("", &[text.as_bytes()]).expect(text);
        assert_eq!(output.closed, ["2027-05-03 A", "2027-05-04 B"]);
    }
}

#[test]
fn quoted_cells_survive_a_byte_order_mark_and_an_open_quote_hides_no_row() {
    let text =
        "\u{feff}\"A, b\",\"2027-05-03\"\r\n2027-05-04, \"C \"\"d\"\"\r\ne\"\r\n2027-05-05,5\" f";
    let closed = import("", &[text.as_bytes()]).expect(text).closed;
    assert_eq!(closed, ["2027-05-03 A, b", "2027-05-04 C \"d\" e", "2027-05-05 5\" f"]);
    let error = import("", &[b"2027-05-03,\"A\n2027-05-04,B\n"]).expect_err("an open quote");
    assert_has(&error, &["line 1: a quotation mark is not closed"]);
}

#[test]
fn working_weekend_day_is_refused() {
    for name in ["春节 补班", "Working day", "Рабочий день"] {
        let file = ics(&[ANCHOR, &format!("DTSTART:20270206 | SUMMARY:{name}")]);
        for file in [file, format!("2027-01-01\n2027-02-06,{name}")] {
            assert_refused("", &file, &format!("which a calendar cannot add: {name}"));
        }
    }
    let days_off = "2027-01-01\n2027-02-06,Non-working day\n2027-02-07,Нерабочий день";
    assert_eq!(list("", days_off).closed.len(), 3);
    let is_off = |day: Date| day.weekday().to_monday_one_offset() > 5 && day != date(2029, 2, 3);
    let table = rows(365, |day| format!("{day},{}", is_off(day) || is_may_day(day)));
    assert_refused("--where 2=true", &table, "cannot add working days: 2029-02-03");
    assert_has(&list("--where 2=true --omit 2029-02-03", &table).stderr, &["104 closed days"]);
}

#[test]
fn freeze_in_a_time_zone_keeps_its_instants() {
    let freeze = ["DTSTART;TZID=America/New_York:20271220T000000 | DURATION:P3D"];
    let window = "2027-12-20T05:00:00Z 2027-12-23T05:00:00Z";
    assert_eq!(events("--weekdays mon-sun", &freeze).closed, [window]);
    let as_dates = events("--weekdays mon-sun --timezone America/New_York", &freeze);
    assert_eq!(as_dates.closed, ["2027-12-20 2027-12-22"]);
}

#[test]
fn one_row_turns_around_no_other_date_and_no_range_is_reversed() {
    for (text, error) in
        [("01.05.2027\n12.25.2027", "is ambiguous"), ("12-31 to 12-24", "not a range")]
    {
        assert_has(&import("", &[text.as_bytes()]).expect_err(text), &[error]);
    }
}

#[test]
fn address_is_a_title_and_a_file_without_a_numbered_column_is_kept() {
    let address = "Office,100 Main Street\nName,Date\nXmas,2027-12-24";
    assert_eq!(list("", address).closed, ["2027-12-24 Xmas"]);
    let files = ["2027-10-04,Unity", "2027-01-06,Epiphany,BY\n2027-03-08,Women,BE"];
    let output = import("--where 3=BY", &files.map(str::as_bytes)).expect("both are valid");
    assert_eq!(
        Vec::from_iter(output.closed.iter().map(|it| &it[..10])),
        ["2027-01-06", "2027-10-04"]
    );
}

#[test]
fn range_can_have_a_weekday_before_each_date() {
    let output = list("", "Mon 03 May 2027 to Wed 05 May 2027,Fair");
    assert_eq!(output.closed, list("", "2027-05-03 to 2027-05-05,Fair").closed);
}

#[test]
fn weekday_that_does_not_fit_its_date_is_refused() {
    for row in
        ["Friday 25 December 2027,Christmas", "2027-12-25,Fri,Christmas", "Fri 12-25,Christmas"]
    {
        decided(&format!("2027-05-03,May Day\n{row}"), "Christmas (line 2)", "--accept Christmas");
    }
    let right = "Mon 3 May 2027,A\n2027-12-25,Saturday,B\n2027-03-25,Eve of Good Friday";
    assert_eq!(list("", right).closed.len(), 3);
}

#[test]
fn day_without_a_year_is_refused_for_that_reason() {
    for row in ["25 December,Christmas", "Dec 25;Christmas"] {
        assert_refused("", row, "without a year");
    }
    assert_refused("", "25 or 26 December 2027,Christmas", "has no date");
}
