//! Looks at the columns of a list: it tells titles from unreadable rows, applies `--where`, and
//! finds a column that says which rows are holidays.

use std::collections::{BTreeMap, BTreeSet};

use jiff::civil::{Date, Weekday};

use super::closures::Closures;
use super::condition::{Condition, fold, is_in};
use super::row::{
    Line, mentions_a_date, mentions_a_day, mentions_a_yearly_date, names_an_end, starts_like_a_date,
};
use super::{day_of, printable, review};

/// A list with a row for this many days of one year has all days, or with a flag all weekdays.
const ALL_DAYS: usize = 360;
const ALL_WEEKDAYS: usize = 240;
/// This many rows for consecutive days suggest a table of all days.
const MONTH: usize = 28;
/// A column with more values is not a flag.
const FLAG_VALUES_MAX: usize = 3;
/// This many ranges of two days, and no single day, suggest that a range ends on an open day.
const TWO_DAY_ROWS: usize = 3;
/// Limits the time for each row. Later columns are not checked for flags.
const COLUMNS_MAX: usize = 64;
const YES: &str = "1|x|y|yes|true|是|ja|oui|sí|si|sim|да";
const NO: &str = "0|n|no|false|否|nein|non|não|нет|open|work|working|workday|working day|weekday";
const REGIONS: &str = "state|states|region|regions|zone|zones|country|province|jurisdiction|\
                       division|country code|countrycode|canton|bundesland|uf|estado|\
                       applicable to|subdivision|subdivisions|county|counties|location|\
                       locations|office|site|city|country_code|state_code|market|exchange";
const TYPES: &str = "type|types|holiday type|holiday_type|holidaytype|day type|day_type|\
                     category|kind|status|typ|tipo";
const DATES: &str = "day|dates|start|from|datum|fecha|data";
const LENGTHS: &str = "days|duration|length|number of days";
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
    two_day_rows: usize,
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
        let mut doubtful = BTreeSet::new();
        // The rows above a header that names the date column are titles, whatever they contain.
        let names_dates = |it: &String| is_in(DATES, it) || fold(it).ends_with("date");
        let top =
            titles.iter().position(|it| it.columns(separator).get(column).is_some_and(names_dates));
        for title in titles[top.unwrap_or(0)..].iter().rev() {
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
                || mentions_a_date(&label, &[])
                || mentions_a_day(&label)
                || mentions_a_yearly_date(&label)
            {
                doubtful.insert((title.number, label.clone()));
            }
            if is_header {
                headers.push((title.number, label));
                header.get_or_insert(cells);
            } else if header.is_none() {
                below.push((title.number, label));
            }
        }
        // A table has one header, and its rows follow directly.
        if header.is_some() {
            doubtful.extend(below);
        }
        if headers.len() > 1 {
            doubtful.extend(headers);
        }
        for (number, label) in doubtful {
            let is_header = top.is_some_and(|top| titles[top].number == number);
            if !is_header && closures.selects(&label, false, |_| None) {
                closures.report.line = Some(number);
                closures.report.lose(&label, "it has no readable date, but may be a holiday");
                closures.report.line = None;
            }
        }
        Ok(Self {
            separator,
            width: header.as_ref().map_or(0, Vec::len),
            header: header.unwrap_or_default(),
            values: Vec::new(),
            days: BTreeMap::new(),
            first_name: None,
            has_names: false,
            two_day_rows: 0,
            omitted_weekends: BTreeSet::new(),
        })
    }

    /// Whether the options select a row. Fails when the selected rows turn out to be all days of a
    /// year.
    pub(super) fn selects(
        &mut self,
        line: &Line,
        name: &str,
        (first, last): (Date, Date),
        closures: &mut Closures<'_>,
    ) -> Result<bool, String> {
        let (cells, day) = (line.columns(self.separator), (first == last).then_some(first));
        self.width = self.width.max(cells.len());
        let has = |it: &Condition| {
            let named = self.header.iter().position(|name| fold(name) == it.column);
            let numbered = it.column.parse::<usize>().ok().and_then(|it| it.checked_sub(1));
            let index = named.or(numbered.filter(|index| *index < self.width))?;
            Some(fold(cells.get(index).map_or("", String::as_str)) == it.value)
        };
        if !closures.selects(name, false, has) {
            self.omitted_weekends.extend(day.filter(is_weekend));
            return Ok(false);
        }
        self.two_day_rows += usize::from(day_of(last) - day_of(first) == 1);
        self.values.resize(self.values.len().max(cells.len()).min(COLUMNS_MAX), BTreeSet::new());
        let cells = cells.iter().map(String::as_str).chain(std::iter::repeat(""));
        for (values, cell) in self.values.iter_mut().zip(cells) {
            if values.len() < review::VALUES_MAX {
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
        let flag = self.values.iter().position(is_flag);
        if flag.is_none() && !(self.has_names && count >= ALL_DAYS) {
            return Ok(true);
        }
        Err(format!(
            "it has rows for most days of {}, and each row would close its day; select the \
             holidays by a column, such as with --where '{}=VALUE'",
            day.year(),
            flag.map_or("COLUMN".to_owned(), |index| self.name(index))
        ))
    }

    /// Whether a column gives a row another number of days than 1.
    pub(super) fn has_length(&self, line: &Line) -> bool {
        let is_other = |cell: &str| {
            let number = cell.split(' ').next().unwrap_or_default().replace(',', ".");
            number.parse::<f32>().is_ok_and(|days| days != 1.0)
        };
        let mut cells = self.header.iter().zip(line.columns(self.separator));
        cells.any(|(name, cell)| is_in(LENGTHS, name) && is_other(&cell))
    }

    /// Doubts the columns that seem to say which rows apply, and a table of other days.
    pub(super) fn finish(self, closures: &mut Closures<'_>) {
        for (index, values) in self.values.iter().enumerate() {
            let name = self.name(index);
            let selects = is_flag(values)
                || is_in(REGIONS, &name) && values.len() > 1
                || is_in(TYPES, &name) && review::are_mixed(values);
            if selects && !closures.selects_by(&(index + 1).to_string()) {
                closures.review_column(&name, values);
            }
        }
        if self.two_day_rows >= TWO_DAY_ROWS
            && self.days.is_empty()
            && let Some(end) = self.header.iter().find(|it| names_an_end(it))
        {
            let message = "no row has a single day, so the first open day may be in the column";
            closures.report.doubt(&printable(end), message);
        }
        let days: Vec<_> = self.days.into_values().flatten().collect();
        let is_daily = |run: &&[Date]| day_of(run[MONTH - 1]) - day_of(run[0]) < MONTH as i64;
        if let Some(run) = days.windows(MONTH).find(is_daily).filter(|_| self.has_names) {
            let message = "each row closes its day, and there is one for every day from";
            closures.report.doubt(&run[0].to_string(), message);
        }
        // A table that closes the weekends around an omitted day marks it as a working day.
        let closed: BTreeSet<_> = days.into_iter().filter(is_weekend).map(day_of).collect();
        for date in self.omitted_weekends {
            let day = day_of(date);
            if !closed.contains(&day)
                && closed.range(day - 14..=day + 14).count() > 4
                && (closures.from..=closures.through).contains(&day)
            {
                closures.report.lose(&date.to_string(), "a calendar cannot add working days");
            }
        }
    }

    /// A column's header, or else its number.
    fn name(&self, index: usize) -> String {
        let name = self.header.get(index).map(|it| printable(it)).filter(|it| !it.is_empty());
        name.unwrap_or_else(|| (index + 1).to_string())
    }
}

fn is_flag(values: &BTreeSet<String>) -> bool {
    let has = |words| values.iter().any(|value| is_in(words, value));
    (2..=FLAG_VALUES_MAX).contains(&values.len()) && (has(NO) || has(YES) && values.contains(""))
}

fn is_weekend(day: &Date) -> bool {
    matches!(day.weekday(), Weekday::Saturday | Weekday::Sunday)
}
