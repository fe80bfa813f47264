//! Looks at the columns of a list: it tells titles from unreadable rows, applies `--where`, and
//! finds a column that says which rows are holidays.

use std::collections::{BTreeMap, BTreeSet};

use jiff::civil::{Date, Weekday};

use super::closures::Closures;
use super::condition::{Condition, fold};
use super::row::{Line, mentions_a_date, mentions_a_day, starts_like_a_date};
use super::{day_of, printable, review};

/// A list with a row for this many days of one year has all days, or with a flag all weekdays.
const ALL_DAYS: usize = 360;
const ALL_WEEKDAYS: usize = 240;
/// This many rows for consecutive days suggest a table of all days.
const MONTH: usize = 28;
/// A column with more values is not a flag.
const FLAG_VALUES_MAX: usize = 3;
/// Limits the time for each row. Later columns are not checked for flags.
const COLUMNS_MAX: usize = 64;
const YES: &str = "1|x|y|yes|true|是|ja|oui|sí|si|sim|да";
const NO: &str = "0|n|no|false|否|nein|non|não|нет|open|work|working|workday|working day|weekday";
const REGIONS: &str = "state|states|region|regions|zone|zones|country|province|jurisdiction|\
                       division|country code|countrycode|canton|bundesland|uf|estado|applicable to";
const LENGTHS: &str = "days|duration|length|number of days";
const DOUBTFUL_TITLES: &str = "skipped as titles, but may be holidays with an unreadable date";
const NO_DATE: &str = "|tba|tbc|tbd|n/a|?|-";

pub(super) struct Table {
    /// Other separators are part of a column's text.
    separator: char,
    header: Vec<String>,
    /// The most columns that the header or a row so far has.
    width: usize,
    /// Some of the values that each column has in the selected rows.
    values: Vec<BTreeSet<String>>,
    /// For each year, the days that a selected row closes by itself.
    days: BTreeMap<i16, BTreeSet<Date>>,
    first_name: Option<String>,
    has_names: bool,
    omitted_weekends: BTreeSet<Date>,
}

impl Table {
    /// `titles` precede `first`, which is the first row with a date. Fails if one of them is a row
    /// whose date cannot be read.
    pub(super) fn new(
        titles: &[Line],
        first: &Line,
        date_cell: usize,
        closures: &mut Closures<'_>,
    ) -> Result<Self, String> {
        let sample = titles.last().filter(|it| it.cells.len() > 1).unwrap_or(first);
        let is_shared = |it: &char| sample.separators.contains(it) && first.separators.contains(it);
        let separator = ['\t', ';'].into_iter().find(is_shared).unwrap_or(',');
        let column = first.separators[..date_cell].iter().filter(|it| **it == separator).count();
        let width = first.columns(separator).len();
        let (mut header, mut headers, mut below) = (None, Vec::new(), Vec::new());
        for title in titles.iter().rev() {
            let cells = title.columns(separator);
            let label = printable(&title.cells.join(" "));
            let filled = cells.iter().filter(|it| !it.is_empty()).count();
            let is_row = filled > 1 && cells.len() > column;
            let cell = cells.get(column).filter(|_| is_row).map_or("", String::as_str);
            let is_date = starts_like_a_date(cell) && cell.len() > 2;
            // A header can start with a digit too, as in `1st day`.
            // So can an address, as in `100 Main Street`.
            let has_digits = cell.bytes().filter(u8::is_ascii_digit).count() > 2;
            let is_one_number =
                cell.split(|c: char| !c.is_ascii_digit()).filter(|it| !it.is_empty()).count() == 1
                    && cell.contains(char::is_alphabetic);
            let is_sure = has_digits && !is_one_number || mentions_a_day(cell);
            if is_date && is_sure && header.is_none() && cells.len() >= width {
                let (number, cell) = (title.number, printable(cell));
                return Err(format!(
                    "line {number}: {cell:?} in the row {label:?} is not a date; write it as \
                     2027-12-25, or a range as 2027-12-24 to 2027-12-31"
                ));
            }
            let is_header = is_row && !is_date && !is_in(NO_DATE, cell);
            let has_month = cell.split(' ').any(|word| mentions_a_day(&format!("1 {word}")));
            if is_row && !is_header
                || has_month
                || mentions_a_date(&label)
                || mentions_a_day(&label)
            {
                closures.advise(&label, DOUBTFUL_TITLES);
            }
            if is_header {
                headers.push(label);
                header.get_or_insert(cells);
            } else if header.is_none() {
                below.push(label);
            }
        }
        // A table has one header, and its rows follow directly.
        if header.is_some() {
            below.iter().for_each(|label| closures.advise(label, DOUBTFUL_TITLES));
        }
        if headers.len() > 1 {
            headers.iter().for_each(|label| closures.advise(label, DOUBTFUL_TITLES));
        }
        Ok(Self {
            separator,
            width: header.as_ref().map_or(0, Vec::len),
            header: header.unwrap_or_default(),
            values: Vec::new(),
            days: BTreeMap::new(),
            first_name: None,
            has_names: false,
            omitted_weekends: BTreeSet::new(),
        })
    }

    /// Whether the options select a row. `day` is its date, unless it has a range. Fails when the
    /// selected rows turn out to be all days of a year.
    pub(super) fn selects(
        &mut self,
        line: &Line,
        name: &str,
        day: Option<Date>,
        closures: &mut Closures<'_>,
    ) -> Result<bool, String> {
        let cells = line.columns(self.separator);
        self.width = self.width.max(cells.len());
        let has = |it: &Condition| {
            let named = self.header.iter().position(|name| fold(name) == it.column);
            let numbered = it.column.parse::<usize>().ok().and_then(|it| it.checked_sub(1));
            let index = named.or(numbered.filter(|index| *index < self.width))?;
            Some(fold(cells.get(index).map_or("", String::as_str)) == it.value)
        };
        if !closures.meets_conditions(name, has) {
            self.omitted_weekends.extend(day.filter(is_weekend));
            return Ok(false);
        } else if !closures.selects(name, false) {
            return Ok(false);
        }
        self.values.resize(self.values.len().max(cells.len()).min(COLUMNS_MAX), BTreeSet::new());
        let cells = cells.iter().map(String::as_str).chain(std::iter::repeat(""));
        for (values, cell) in self.values.iter_mut().zip(cells) {
            if values.len() <= FLAG_VALUES_MAX {
                values.insert(fold(cell));
            }
        }
        self.has_names |= self.first_name.get_or_insert_with(|| name.to_owned()) != name;
        let Some(day) = day else { return Ok(true) };
        let days = self.days.entry(day.year()).or_default();
        let count = if days.insert(day) { days.len() } else { 0 };
        if count < ALL_WEEKDAYS || !closures.args.conditions.is_empty() {
            return Ok(true);
        }
        let flag = self.values.iter().position(is_flag).map(|index| self.option(index));
        if flag.is_none() && !(self.has_names && count >= ALL_DAYS) {
            return Ok(true);
        }
        Err(format!(
            "it has rows for most days of {}, and each row would close its day; select the \
             holidays by a column, such as with {}",
            day.year(),
            flag.as_deref().unwrap_or("--where COLUMN=VALUE")
        ))
    }

    /// Warns about columns that seem to say which rows apply.
    pub(super) fn finish(self, closures: &mut Closures<'_>) {
        let is_selected = !(closures.args.only.is_empty() && closures.args.conditions.is_empty());
        for (index, values) in self.values.iter().enumerate() {
            let name = self.header.get(index).map_or("", String::as_str);
            if is_flag(values) || values.len() > 1 && !is_selected && is_in(REGIONS, name) {
                let message = "rows are closed whatever their flag or region; to select some, pass";
                closures.advise(&self.option(index), message);
            } else if is_in(LENGTHS, name) && values.iter().any(|it| is_several(it)) {
                let message = "a length does not extend a row's date; write ranges instead of";
                closures.advise(&printable(name), message);
            }
        }
        let days: Vec<_> = self.days.into_values().flatten().collect();
        let is_daily = |run: &&[Date]| day_of(run[MONTH - 1]) - day_of(run[0]) < MONTH as i64;
        if let Some(run) = days.windows(MONTH).find(is_daily).filter(|_| self.has_names) {
            let message =
                "each row closes its day (see --where), and it has one for every day from";
            closures.advise(&run[0].to_string(), message);
        }
        // A table that closes the weekends around an omitted day marks it as a working day.
        let closed: BTreeSet<_> = days.into_iter().filter(is_weekend).map(day_of).collect();
        let message = format!("weekend days are {}", review::WORKING_DAYS);
        for date in self.omitted_weekends {
            let day = day_of(date);
            if !closed.contains(&day) && closed.range(day - 14..=day + 14).count() > 4 {
                closures.advise(&date.to_string(), &message);
            }
        }
    }

    /// The option that selects by a column, with the column's values.
    fn option(&self, index: usize) -> String {
        let name = self.header.get(index).map(|it| printable(it)).filter(|it| !it.is_empty());
        let name = name.unwrap_or_else(|| (index + 1).to_string());
        let values: Vec<_> = self.values[index].iter().map(|it| printable(it)).collect();
        format!("--where '{name}=VALUE', where the values include {values:?}")
    }
}

fn is_in(words: &str, text: &str) -> bool {
    let text = fold(text);
    words.split('|').any(|word| word == text)
}

fn is_flag(values: &BTreeSet<String>) -> bool {
    let has = |words| values.iter().any(|value| is_in(words, value));
    (2..=FLAG_VALUES_MAX).contains(&values.len()) && (has(NO) || has(YES) && values.contains(""))
}

fn is_several(length: &str) -> bool {
    length.split(' ').next().and_then(|it| it.parse::<u32>().ok()).is_some_and(|count| count > 1)
}

fn is_weekend(day: &Date) -> bool {
    matches!(day.weekday(), Weekday::Saturday | Weekday::Sunday)
}
