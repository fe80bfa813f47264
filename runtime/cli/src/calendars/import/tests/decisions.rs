//! Tests input that has one right reading, and input that is refused until an option decides.

use super::*;

#[track_caller]
fn closed(flags: &str, text: &str) -> Vec<String> {
    import(flags, &[text.as_bytes()]).expect(text).closed
}

#[test]
fn rule_that_follows_easter_closes_its_days_and_ends_with_the_period() {
    for rule in ["FREQ=YEARLY;BYEASTER=-2", "BYEASTER=-2;INTERVAL=1;FREQ=YEARLY"] {
        let event = format!("DTSTART:20270326 | RRULE:{rule} | EXDATE:20290330");
        let output = events("--through 2030-12-31", &[&event]);
        assert_eq!(output.closed, ["2027-03-26", "2028-04-14", "2030-04-19"]);
        assert_eq!(output.covers_until, "2030-12-31");
    }
    // The earliest and the latest date, and both exceptions of the lunar table.
    for day in [date(2285, 3, 22), date(2038, 4, 25), date(2049, 4, 18), date(2076, 4, 19)] {
        assert_eq!(date_of(rule::easter(day.year())), day);
    }
}

#[test]
fn file_that_stops_in_the_middle_of_a_year_needs_a_decision() {
    let end =
        |flags, text: &str| import_exactly(flags, &[text.as_bytes()]).map(|it| it.covers_until);
    let events = ics(&["DTSTART:20271224", "DTSTART:20280414"]);
    for text in ["2028-05-29", "2027-12-24\n2028-04-14", "2027-12-24\n2028-12-08", &events] {
        let error = end("", text).expect_err(text);
        assert_has(&error, &["file1: the dates stop at 2028-", "--accept 'end of 2028'"]);
        assert_eq!(end("--accept end~of~2028", text).expect(text), "2028-12-31");
        assert_eq!(end("--covers-until 2028-12-10", text).expect(text), "2028-12-10");
    }
    for text in ["2028-12-25", "2028-12-18 to 2029-01-02", "2018-12-23\n2027-11-23\n2028-11-03"] {
        assert_eq!(end("", text).expect(text), "2028-12-31");
    }
    // The unfinished year does not matter if the calendar ends before it.
    assert_eq!(end("--through 2027-12-31", &events).expect("it is cut"), "2027-12-31");
    let both = import_exactly("", &[b"2027-12-24", b"2028-04-14"]).expect("the first ends earlier");
    assert_eq!(both.covers_until, "2027-12-31");
}

#[test]
fn year_in_its_own_column_belongs_to_the_date() {
    for text in [
        "Year,Day,Holiday\n2030,04-19,Spring\n2030,12-24 to 01-02,Winter",
        "Name;Tag;Jahr\nSpring;Fri 04-19;2030\nWinter;12-24..01-02;2030",
        "2030,04-19,Spring\n2030,12-24 to 01-02,Winter",
    ] {
        assert_eq!(closed("", text), ["2030-04-19 Spring", "2030-12-24 2031-01-02 Winter"]);
    }
    assert_refused("", "Year,Day\n2030,02-29", "line 2: 2030-02-29 is not a valid date");
}

#[test]
fn yearly_date_that_may_belong_to_one_year_is_refused() {
    for (text, option) in [
        ("Year,Day,Name\n2030,04-19,A\n,04-22,B", "--accept B"),
        ("2030,04-19,A\n,04-22,B", "--accept B"),
        ("Fiscal year,Day\nFY30,04-19", "--accept FY30"),
        ("Since,Day\n2021,06-19", "--accept 2021"),
        ("04-19,A,2030", "--accept A,~2030"),
        ("Holidays 2030\n04-19,A", "--accept Holidays~2030"),
        ("Holidays 2027\n04-19,Foo\n2027-05-03,Bar", "--accept Holidays~2027"),
        ("2027\n04-19,Foo\n2028-05-03,Bar", "--accept 2027"),
        ("# Holidays 2027\n2027-03-26\n12-25", "--accept #~Holidays~2027"),
        ("# 2030\n04-19,A\n# 2031\n04-11,A", "--accept #~2030"),
        ("04-19,Good Friday", "--accept Good~Friday"),
        (&ics(&["SUMMARY:Easter | DTSTART:20270328 | RRULE:FREQ=YEARLY"]), "--accept Easter"),
    ] {
        let output = decided(text, "in every year", option);
        assert!(output.closed.iter().any(|it| &it[2..3] == "-"), "{text}");
    }
    assert_eq!(closed("", "# Holidays\n2027-03-26\n12-25").len(), 2);
    assert_refused("", "26-03-2027\n01-05", "01-05 is ambiguous");
}

#[test]
fn title_with_a_yearly_date_is_refused() {
    for title in ["2030 04-19 Good Friday", "2030 19-04 Good Friday", "Spring (04-19)"] {
        let option = format!("--omit {}", title.replace(' ', "~"));
        let output = decided(&format!("{title}\n2027-05-03 X"), "may be a holiday", &option);
        assert_eq!(output.closed, ["2027-05-03 X"]);
    }
    assert_eq!(closed("", "Holidays 2027-28\n2027-05-03 X"), ["2027-05-03 X"]);
}

#[test]
fn row_can_repeat_its_date() {
    for text in [
        "Date,Observed,Name\n2027-05-03,2027-05-03,A",
        "Start,End,Name\n2027-05-03,2027-05-03,A",
        "2027-05-03,\"Monday, May 3, 2027\",20270503,A",
        "05-03,2027-05-03,A",
        "2027-05-03,2027-05-03 A",
    ] {
        assert_eq!(closed("", text), ["2027-05-03 A"]);
    }
    assert_eq!(closed("", "2027-05-03,A (3 May 2027)"), ["2027-05-03 A (3 May 2027)"]);
    assert_eq!(
        closed("", "Date,From,To\n2027-05-03,2027-05-03,2027-05-05"),
        ["2027-05-03 2027-05-05"]
    );
    assert_refused("", "2027-05-03 to 2027-05-03,2027-05-05", "not a range");
    assert_refused("", "Date,Moved to\n2027-12-25,2027-12-27", "not a range");
}

#[test]
fn row_whose_length_is_unclear_is_refused() {
    for days in ["3", "0.5"] {
        let text = format!("Date,Days\n2027-05-03,1\n2027-06-01,{days}");
        decided(&text, "whatever the length", &format!("--accept {days}"));
    }
    assert_eq!(closed("", "From,To,Days\n2027-05-03,2027-05-05,3"), ["2027-05-03 2027-05-05 3"]);
    let ends = "Start,End\n2027-05-03,2027-05-04\n2027-06-01,2027-06-02\n2027-07-01,2027-07-02";
    decided(ends, "first open day", "--accept End");
    assert_eq!(closed("", &format!("{ends}\n2027-08-02,2027-08-02")).len(), 4);
}

#[test]
fn selecting_a_marked_row_by_its_mark_decides_it() {
    let text =
        "date,name,type\n2027-12-24,A,holiday\n2027-03-17,B,observance\n2027-10-09,C,working day";
    assert_refused("", text, "optional holidays: B, observance (line 3)");
    assert_refused("--exclude observance", text, "cannot add: C, working day (line 4)");
    assert_eq!(closed("--where type=holiday", text), ["2027-12-24 A, holiday"]);
    assert_eq!(closed("--exclude observance --exclude working", text).len(), 1);
    assert_eq!(closed("--where type=holiday --where type=observance", text).len(), 2);
    let eve = "2027-12-24,Christmas Eve (half day)\n2027-12-27,Christmas\n2027-10-29,Halloween";
    assert_refused("--only christmas", eve, "shortened days: Christmas Eve (half day)");
    assert_eq!(closed("--exclude eve --observance hallo", eve).len(), 2);
}

#[test]
fn row_that_says_that_its_day_is_open_is_refused() {
    for (name, cause) in [
        ("Christmas Eve - office open", "marked as open days"),
        ("Normal business hours", "marked as open days"),
        ("Juneteenth (not closed)", "marked as open days"),
        ("Business as usual", "marked as open days"),
        ("Reduced hours", "marked as shortened days"),
    ] {
        let option = format!("--accept {}", name.replace(' ', "~"));
        decided(&format!("2027-12-24,{name}"), cause, &option);
    }
    for name in ["Office not open", "Non-business day", "Opening of Parliament"] {
        assert_eq!(closed("", &format!("2027-12-24,{name}")).len(), 1);
    }
}

#[test]
fn events_of_several_categories_or_locations_are_refused_until_some_are_selected() {
    for (property, column) in [("CATEGORIES", "type"), ("LOCATION", "location")] {
        let file = ics(&[
            &format!("DTSTART:20270503 | {property}:North"),
            &format!("DTSTART:20270504 | {property}:South"),
        ]);
        assert_eq!(decided(&file, "\"north\"", &format!("--accept {column}")).closed.len(), 2);
        assert_eq!(closed(&format!("--where {column}=north"), &file), ["2027-05-03"]);
    }
}

#[test]
fn option_that_matches_nothing_is_refused() {
    let text = "Date,State\n2027-05-03,qld\n2027-05-04,vic";
    for option in ["--only nws", "--exclude nws", "--observance nws", "--omit nws", "--where 2=nws"]
    {
        assert_refused(&format!("--where 2=qld {option}"), text, "matches nothing");
    }
    assert_eq!(closed("--where 2=qld --exclude vic --accept earlier", text), ["2027-05-03 qld"]);
}

#[test]
fn problem_outside_the_period_needs_no_decision() {
    let old = ["DTSTART:20200301T090000Z", "DTSTART:20201031 | SUMMARY:Halloween", ANCHOR];
    assert_eq!(closed("", &ics(&old)), ["2027-01-01 New Year"]);
    assert_eq!(closed("", "Mon 2020-10-31,Halloween\n2027-01-01"), ["2027-01-01"]);
    assert_refused("", &ics(&[ANCHOR, "DTSTART:20200301 | RRULE:FREQ=HOURLY"]), "--omit");
}

#[test]
fn window_never_depends_on_the_zone_of_the_machine() {
    let file = ics(&[ANCHOR, "SUMMARY:A | DTSTART:20270701T090000 | DURATION:PT1H"]);
    assert_refused("--accept A", &file, "pass --timezone for: A");
    let named = file.replace("PRODID", "X-WR-TIMEZONE:Europe/London\r\nPRODID");
    assert_eq!(closed("", &named)[1], "2027-07-01T08:00:00Z 2027-07-01T09:00:00Z A");
}

#[test]
fn part_of_a_file_that_is_not_read_is_refused() {
    let file = ics(&[ANCHOR, "SUMMARY:A | DTSTART:20270503"]);
    decided(&file.replace("SUMMARY:A", "DTEND 20270506"), "(line 8)", "--omit DTEND~20270506");
    let journal = "BEGIN:VJOURNAL\r\nSUMMARY:B\r\nDTSTART:20270504\r\nEND:VJOURNAL\r\nEND:VCAL";
    decided(&file.replace("END:VCAL", journal), "only events", "--omit B");
    let series = "UID:a | SUMMARY:A | DTSTART:20270301 | RRULE:FREQ=WEEKLY;COUNT=5";
    for change in ["STATUS:CANCELLED", "SUMMARY:A | DTSTART:20270309"] {
        let change = format!("UID:a | RECURRENCE-ID;RANGE=THISANDFUTURE:20270308 | {change}");
        decided(&ics(&[series, &change]), "all later occurrences", "--accept A");
    }
}
