//! `dtask calendar import`: converts iCalendar files and lists of dates into a calendar file for
//! `dtask apply` (docs/guides/calendar-import.md).
//!
//! `ics` and `list` read the two formats. `event` finds the occurrences of an iCalendar event, and
//! `rule` expands its rules. `row` parses the rows of a list, and `table` looks at its columns.
//! `condition` parses `--where`. `closures` collects the result, `review` looks for signs that it
//! is wrong, and `report` refuses it until the caller has decided each of them. A *day* is a local
//! date, counted from 1970-01-01.

mod closures;
mod condition;
mod event;
mod ics;
mod list;
mod report;
mod review;
mod row;
mod rule;
mod table;
#[cfg(test)]
mod tests;

use std::path::PathBuf;

use clap::{Args, FromArgMatches as _};
use dtask_core::spec::draft::check_id;
use dtask_core::time::Timestamp;
use jiff::SignedDuration;
use jiff::civil::{Date, date};

use self::closures::Closures;
use crate::failure::Failure;
use crate::files::input;
use crate::import::{Rendered, local_zone};
use crate::show::out;

const DAY_SECONDS: i64 = 86_400;
const EPOCH: Date = date(1970, 1, 1);

/// `dtask calendar import`
#[derive(Args, Debug, Default)]
pub(crate) struct CalendarImportArgs {
    /// Name of the calendar
    name: String,
    /// iCalendar files or lists of dates, or - for standard input (at most 16 MiB each)
    #[arg(value_name = "FILE", required = true)]
    files: Vec<PathBuf>,
    /// Working weekdays, such as sun-thu or mon,wed,fri [default: mon-fri]
    #[arg(long, value_name = "DAYS", value_delimiter = ',')]
    weekdays: Vec<String>,
    /// Time zone of event times that have none, or an unknown one [default: the file's zone]
    #[arg(long, value_name = "ZONE")]
    timezone: Option<String>,
    /// Import only events whose name contains this text, in any case; can be repeated
    #[arg(long, value_name = "TEXT")]
    only: Vec<String>,
    /// Omit events whose name contains this text; can be repeated
    #[arg(long, value_name = "TEXT")]
    exclude: Vec<String>,
    /// Import only rows with this value in a column, given by its header or number, or events of
    /// this type, as in type=holiday; can be repeated
    #[arg(long = "where", value_name = "COLUMN=VALUE")]
    conditions: Vec<condition::Condition>,
    /// Also import the observances whose name contains this text; can be repeated
    #[arg(long, value_name = "TEXT")]
    observance: Vec<String>,
    /// Accept that this event or row cannot be imported; can be repeated. The error names each one
    #[arg(long, value_name = "NAME")]
    omit: Vec<String>,
    /// Import this doubtful event, row, column or year as it is; can be repeated. The error names
    /// each one
    #[arg(long, value_name = "NAME")]
    accept: Vec<String>,
    /// First day to import [default: January 1 of last year]
    #[arg(long, value_name = "DATE")]
    from: Option<Date>,
    /// Last day to import [default: December 31 in 5 years]
    #[arg(long, value_name = "DATE")]
    through: Option<Date>,
    /// Last day for which the dates are complete, or forever [default: derived from the files]
    #[arg(long, value_name = "DATE")]
    covers_until: Option<String>,
    /// Order of day and month in a list's dates, such as 03/04/2027
    #[arg(long, value_name = "ORDER")]
    date_order: Option<row::DateOrder>,
}

impl CalendarImportArgs {
    /// Writes the calendar file to standard output and the notes to standard error.
    pub(crate) fn run(&self) -> Result<(), Failure> {
        let files = self.files.iter().map(|path| {
            let bytes = input::read_bytes(path, input::MAX_BYTES).map_err(Failure::usage)?;
            Ok((input::name_of(path), bytes))
        });
        let Rendered { file, messages } = self.import(files, &local_zone(), crate::now())?;
        let written = out::raw(file.as_bytes());
        messages.iter().for_each(|message| out::note(message));
        written
    }

    /// Converts `files`, each of which is a name and the content.
    fn import(
        &self,
        files: impl IntoIterator<Item = Result<(String, Vec<u8>), Failure>>,
        local_zone: &str,
        now: Timestamp,
    ) -> Result<Rendered, Failure> {
        check_id("NAME", &self.name).map_err(|error| {
            Failure::from(error).hint("pass the calendar's name, such as bank, before the files")
        })?;
        let mut closures = Closures::new(self, local_zone, now)?;
        for file in files {
            let (name, bytes) = file?;
            closures.report.file.clone_from(&name);
            read(&bytes, &mut closures)
                .map_err(|error| Failure::usage(format!("{name}: {error}")))?;
        }
        closures.render()
    }
}

/// Imports one file with these command-line options, for the fuzz targets.
pub(crate) fn import_bytes(
    bytes: &[u8],
    options: &[&str],
    zone: &str,
    now: Timestamp,
) -> Result<Rendered, Failure> {
    let args = CalendarImportArgs::augment_args(clap::Command::new("import"))
        .try_get_matches_from(["import", "imported", "input"].iter().chain(options))
        .and_then(|matches| CalendarImportArgs::from_arg_matches(&matches))
        .map_err(|error| Failure::usage(error.to_string()))?;
    args.import([Ok(("input".to_owned(), bytes.to_vec()))], zone, now)
}

fn read(bytes: &[u8], closures: &mut Closures<'_>) -> Result<(), String> {
    let text = input::decode(bytes).map_err(|error| error.to_string())?;
    // No row or property has a use for a carriage return, so each one ends a line.
    let text = text.replace("\r\n", "\n").replace('\r', "\n");
    match ics::is_icalendar(&text) {
        true => ics::read(&text, closures),
        false if is_json(&text) => Err("it is JSON, which is not supported; use the publisher's \
            iCalendar or CSV file, or write one date on each line with jq -r"
            .to_owned()),
        false => list::read(&text, closures),
    }
}

/// Also recognizes JSON Lines and a download that was cut short, but not a title in brackets.
fn is_json(text: &str) -> bool {
    let mut chars = text.chars().filter(|c| !c.is_whitespace());
    matches!(chars.next(), Some('[' | '{'))
        && (matches!(chars.next(), Some('"' | '{'))
            || serde_json::from_str::<serde::de::IgnoredAny>(text).is_ok())
}

fn day_of(date: Date) -> i64 {
    date.duration_since(EPOCH).as_secs() / DAY_SECONDS
}

fn date_of(day: i64) -> Date {
    EPOCH.saturating_add(SignedDuration::from_secs(day.saturating_mul(DAY_SECONDS)))
}

/// Text from a file as one printable line that is short enough for a name.
fn printable(text: &str) -> String {
    one_line(text, dtask_core::limits::NAME_CHARS_MAX)
}

fn one_line(text: &str, chars_max: usize) -> String {
    let is_space = |c: char| c.is_whitespace() || c.is_control() || c == '\u{feff}';
    let words = text.split(is_space).filter(|word| !word.is_empty());
    let chars = words.flat_map(|word| word.chars().chain([' ']));
    chars.take(chars_max).collect::<String>().trim_end().to_owned()
}
