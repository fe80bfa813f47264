//! Fuzzes calendars: their files and API messages, their import with options, and their stored
//! texts. The properties are stated one by one. `calendar_models` writes the iCalendar files and
//! lists whose closed days are known.

use std::collections::BTreeSet;

use arbitrary::Unstructured;
use dtask_cli::fuzzing::{import_calendar, read_calendars, write_calendar};
use dtask_core::member::LEVEL_4;
use dtask_core::spec::calendars::{Calendar, Move, StoredCalendar};
use dtask_core::state::command::entry::{EntryBuilder, EntryRef};
use dtask_core::state::{Command, SetCalendar};
use dtask_core::time::Timestamp;
use dtask_proto::v1;
use dtask_server::convert::calendars::{check, position, view};
use jiff::civil::Date;
use prost::Message as _;

use crate::requests::refused;
use crate::{calendar_models, meter};

const NOW: Timestamp = Timestamp::from_seconds(1_800_000_000);
/// `dtask apply` looks for an open day from the real date on, and this target from a fixed one.
const NEVER_OPEN: &str = "the calendar closes all of the next";
/// The memory allowed per input byte: `,` is a cell of a row, or a value of a property.
const FACTOR: usize = 1_000;
/// Counts as input, because one range can close 2,000 days with a name of 512 bytes each.
const RANGE_BYTES: usize = 4_096;

/// A closed date or window, and its name.
pub(crate) type Closures = BTreeSet<(String, String)>;

/// The first byte selects the parser.
pub(crate) fn run(data: &[u8]) {
    let Some((&kind, bytes)) = data.split_first() else { return };
    match kind % 6 {
        0 => read_calendars("calendar.yaml", bytes).iter().flatten().for_each(check_calendar),
        1 => v1::Calendar::decode(bytes).iter().for_each(check_calendar),
        2 => selection(bytes),
        3 => _ = calendar_models::list(&mut Unstructured::new(bytes)),
        4 => _ = calendar_models::events(&mut Unstructured::new(bytes)),
        _ => stored_text(&String::from_utf8_lossy(bytes)),
    }
}

/// An accepted calendar closes exactly the days of its ranges, and survives a log entry and an
/// export.
fn check_calendar(given: &v1::Calendar) {
    let checked = meter::bounded(given.encoded_len() + RANGE_BYTES, FACTOR, || check(given, NOW));
    let calendar = match checked {
        Ok(calendar) => calendar,
        Err(fault) => return refused(fault),
    };
    let days = given.dates.iter().flat_map(|it| days_of(it).map(|day| (day, &*it.name)));
    let closed = calendar.dates().iter().map(|it| (it.date.to_string(), &*it.name));
    assert_eq!(BTreeSet::from_iter(closed), BTreeSet::from_iter(days));

    let change = SetCalendar { name: "a".into(), calendar: Some(calendar.clone()), revision: None };
    let (command, mut builder) =
        (Command::SetCalendar(Box::new(change)), EntryBuilder::new(LEVEL_4, NOW));
    builder.push(&command);
    let entry = builder.finish();
    let entry = EntryRef::parse(&entry).expect("it was just written");
    assert_eq!(Vec::from_iter(entry.commands()), [Ok(command)]);

    let stored = StoredCalendar { calendar, revision: 1, updated_at: NOW, end_is_ignored: false };
    let text = write_calendar(&view("a", &stored)).expect("a valid calendar can be exported");
    if let Some(again) = applied(&text) {
        assert_eq!(again, stored.calendar, "{text}");
    }
}

/// The days of a valid range. A yearly one is counted in a leap year, and wraps around.
fn days_of(range: &v1::ClosedDate) -> impl Iterator<Item = String> {
    let (first, last) = (range.date.trim(), range.through.trim());
    let last = if last.is_empty() { first } else { last };
    let year = if first.len() == "12-25".len() { "2024-" } else { "" };
    std::iter::successors(Some(first.to_owned()), move |day| {
        let date: Date = format!("{year}{day}").parse().expect("the date was accepted");
        (day != last)
            .then(|| date.tomorrow().expect("it ends").to_string()[year.len()..].to_owned())
    })
}

/// The one calendar that `dtask apply` reads from a file that DTask has written.
fn applied(file: &str) -> Option<Calendar> {
    match read_calendars("calendar.yaml", file.as_bytes()).as_deref() {
        Ok([calendar]) => Some(check(calendar, NOW).expect("it was valid")),
        Err(error) if error.contains(NEVER_OPEN) => None,
        other => panic!("{other:?}\n{file}"),
    }
}

/// What an import closes, or `None` if that is everything. Its output has no control characters.
pub(crate) fn imported(file: &[u8], options: &[&str]) -> Result<Option<Closures>, String> {
    // A rule can take more memory, up to the limit on the days of all rules.
    let has_rule = String::from_utf8_lossy(file).to_ascii_uppercase().contains("FREQ");
    let import = || import_calendar(file, options, "Europe/Paris", NOW);
    let factor = if has_rule { 100 * FACTOR } else { FACTOR };
    let result = meter::bounded(file.len() + RANGE_BYTES, factor, import);
    let calendar = match result {
        Ok(text) => {
            assert!(!text.contains(|c: char| c.is_control() && c != '\n'), "{text:?}");
            applied(&text)
        }
        Err(error) if error.contains("the input closes no day") => {
            return Ok(Some(Closures::new()));
        }
        Err(error) if error.contains(NEVER_OPEN) => None,
        Err(error) => return Err(error),
    };
    Ok(calendar.map(|calendar| {
        let dates = calendar.dates().iter().map(|it| (it.date.to_string(), it.name.to_string()));
        let windows = calendar.windows().iter();
        dates.chain(windows.map(|it| (window(it.from, it.until), it.name.to_string()))).collect()
    }))
}

pub(crate) fn window(from: Timestamp, until: Timestamp) -> String {
    format!("{from} to {until}")
}

/// `--only` and `--exclude` divide a file's closures between them. The first line has their text,
/// the second has other options, and the rest is the file.
fn selection(bytes: &[u8]) {
    let mut parts = bytes.splitn(3, |byte| *byte == b'\n');
    let [text, options] =
        [(); 2].map(|()| String::from_utf8_lossy(parts.next().unwrap_or_default()));
    let file = parts.next().unwrap_or_default();
    // Further selections would overlap.
    let is_selection =
        ["--only", "--exclude", "--observance"].iter().any(|it| options.contains(it));
    if is_selection {
        return;
    }
    let import = |more: Option<&str>| {
        imported(file, &Vec::from_iter(options.split_whitespace().chain(more))).ok().flatten()
    };
    let Some(all) = import(None) else { return };
    let [only, others] = ["only", "exclude"].map(|it| import(Some(&format!("--{it}={text}"))));
    if let Some((only, others)) = only.zip(others) {
        assert_eq!(&only | &others, all);
    }
}

/// The position of a schedule and the record of a moved run survive a round trip.
fn stored_text(text: &str) {
    if let Some(read) = position::read(text).filter(|it| !it.is_empty()) {
        assert_eq!(position::write(&read).and_then(|it| position::read(&it)), Some(read));
    }
    let own = (NOW, Move { first: NOW, last: NOW, count: 2, cause: text.to_owned() });
    for (at, moved) in Move::from_detail(text).into_iter().chain([own]) {
        // No schedule fires before 1970.
        if [at, moved.first, moved.last].iter().all(|it| it.as_micros() >= 0) {
            assert_eq!(Move::from_detail(&moved.detail(at)), Some((at, moved)));
        }
    }
}
