//! Parses the rows of a list: splits each row into cells, and finds its dates and its name.

use std::collections::BTreeMap;

use clap::ValueEnum;
use dtask_core::spec::calendars::WEEKDAYS;
use jiff::civil::Date;

use super::condition::is_in;
use super::{one_line, printable};

const MONTHS: [&str; 12] = [
    "january",
    "february",
    "march",
    "april",
    "may",
    "june",
    "july",
    "august",
    "september",
    "october",
    "november",
    "december",
];
/// In the header of its column or between two dates, these words make the second date the last day
/// of a range.
const RANGE_WORDS: [&str; 7] = ["to", "through", "until", "end", "-", "–", ".."];
/// A date that repeats every year has this year, which is a leap year.
pub(super) const EVERY_YEAR: i16 = 0;
/// Limits the time and memory for one row.
const ROW_BYTES_MAX: usize = 4096;

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum DateOrder {
    /// Day, month, year
    Dmy,
    /// Month, day, year
    Mdy,
}

/// How a file orders day and month.
#[derive(Default)]
pub(super) struct Order {
    given: Option<DateOrder>,
    /// For each separator in dates, the order that dates such as `25/12/2027` show, or `None` if
    /// they disagree.
    shown: BTreeMap<char, Option<DateOrder>>,
}

/// One row of the file, split into cells.
pub(super) struct Line {
    pub number: u32,
    pub cells: Vec<String>,
    /// The character after each cell but the last.
    pub separators: Vec<char>,
}

pub(super) fn is_comment(line: &str) -> bool {
    line.trim_start_matches([' ', '\t', '"']).starts_with('#')
}

/// The rows of a file, without its comments.
pub(super) fn lines(text: &str) -> impl Iterator<Item = Result<Line, String>> {
    let mut lines = text.lines().zip(1_u32..);
    std::iter::from_fn(move || {
        let (line, number) = lines.find(|(line, _)| !is_comment(line))?;
        let line = split(line, number, &mut lines.by_ref().map(|(line, _)| line));
        Some(line.map_err(|error| format!("line {number}: {error}")))
    })
}

impl Order {
    pub(super) fn of(text: &str, given: Option<DateOrder>) -> Self {
        let mut shown = BTreeMap::new();
        for cell in lines(text).map_while(Result::ok).flat_map(|line| line.cells) {
            // A date inside a title or a name may follow another convention.
            let words = words(&cell).into_iter().filter(|it| !is_weekday(it) && !is_range_word(it));
            for word in words.take_while(|word| starts_with_digit(word)) {
                let word = word.trim_end_matches([':', ',']);
                let Some(separator) = separator(word) else { continue };
                let parts: Result<Vec<u32>, _> = word.split(separator).map(str::parse).collect();
                let order = match parts.as_deref() {
                    Ok([13..=31, 1..=12, 1900..=9999]) => Some(DateOrder::Dmy),
                    Ok([1..=12, 13..=31, 1900..=9999]) => Some(DateOrder::Mdy),
                    _ => continue,
                };
                let known = shown.entry(separator).or_insert(order);
                *known = order.filter(|_| *known == order);
            }
        }
        Self { given, shown }
    }
}

impl Line {
    /// The cells if only `separator` divides them.
    pub(super) fn columns(&self, separator: char) -> Vec<String> {
        let mut columns = Vec::<String>::new();
        for (cell, before) in
            self.cells.iter().zip([&separator].into_iter().chain(&self.separators))
        {
            match columns.last_mut() {
                Some(last) if *before != separator => *last += &format!("{before}{cell}"),
                _ => columns.push(cell.clone()),
            }
        }
        columns.iter().map(|it| it.trim().to_owned()).collect()
    }

    /// Joins the two cells of each unquoted `March 26, 2027`, and returns whether there was one.
    pub(super) fn join_years(&mut self) -> bool {
        let count = self.cells.len();
        for index in (1..count).rev() {
            let year = self.cells[index].split_whitespace().next().unwrap_or_default();
            let before: Vec<_> = self.cells[index - 1].split_whitespace().collect();
            let [.., one, two] = before[..] else { continue };
            let is_date = date(&format!("{one} {two} {year}"), &Order::default()) != Ok(None);
            if self.separators[index - 1] == ','
                && year.len() >= 4
                && starts_with_digit(year)
                && is_date
            {
                let rest = self.cells.remove(index);
                self.cells[index - 1] += &format!(", {rest}");
                self.separators.remove(index - 1);
            }
        }
        self.cells.len() < count
    }
}

/// Splits a row at commas, semicolons and tabs. A quoted cell can continue in the `next` lines.
fn split<'a>(
    line: &'a str,
    number: u32,
    next: &mut dyn Iterator<Item = &'a str>,
) -> Result<Line, String> {
    let (mut cells, mut separators) = (Vec::new(), Vec::new());
    let (mut cell, mut is_quoted) = (String::new(), false);
    let (mut line, mut bytes) = (line, line.len());
    while bytes <= ROW_BYTES_MAX {
        let mut chars = line.chars().peekable();
        while let Some(c) = chars.next() {
            match c {
                '"' if is_quoted && chars.next_if_eq(&'"').is_some() => cell.push(c),
                '"' if is_quoted || cell.trim().is_empty() => is_quoted = !is_quoted,
                ',' | ';' | '\t' if !is_quoted => {
                    cells.push(std::mem::take(&mut cell));
                    separators.push(c);
                }
                _ => cell.push(c),
            }
        }
        if !is_quoted {
            cells.push(cell);
            return Ok(Line { number, cells, separators });
        }
        line = next.next().ok_or("a quotation mark is not closed; close it or remove it")?;
        bytes += line.len() + 1;
        cell.push(' ');
    }
    Err(format!("the row is longer than {ROW_BYTES_MAX} bytes; put each date in its own row"))
}

pub(super) struct Row {
    pub dates: Vec<Date>,
    /// The row's other text.
    pub name: String,
    /// The weekdays before a date or in a cell of their own, from 0 for Monday.
    weekdays: Vec<usize>,
    /// A word joins the dates into a range.
    is_joined: bool,
    /// The text starts like the end of a range, as in `2027-12-24 to 31`.
    is_cut: bool,
    /// The cells of the first and the last date.
    pub first_column: usize,
    column: usize,
}

impl Row {
    /// Whether the row's text has a further date, such as one in brackets or without a year. A
    /// date in a comment does not count.
    pub(super) fn has_unread_date(&self, line: &Line, header: &[String]) -> bool {
        let mut later = header.iter().zip(&line.cells).skip(self.column + 1);
        let year = self.dates.first().map_or(EVERY_YEAR, |day| day.year());
        let is_other_day = |cell: &String| {
            let day = date(&format!("{cell} {year}"), &Order::default());
            matches!(day, Ok(Some(day)) if !self.dates.contains(&day))
        };
        later.any(|(title, cell)| names_an_end(title) && starts_like_a_date(cell))
            || line.cells.iter().any(is_other_day)
            || mentions_a_date(&self.name, &self.dates) && !line.cells[0].contains(" # ")
    }

    /// Whether the row names weekdays, but not that of any of its dates. A yearly date has none.
    pub(super) fn has_wrong_weekday(&self) -> bool {
        let fits = |date: &Date| {
            let weekday = date.weekday().to_monday_zero_offset() as usize;
            date.year() != EVERY_YEAR && self.weekdays.contains(&weekday)
        };
        !self.weekdays.is_empty() && !self.dates.iter().any(fits)
    }

    /// The first and the last day that the row closes.
    pub(super) fn days(&self, line: &Line, header: &[String]) -> Result<(Date, Date), String> {
        let is_range = self.is_joined || header.get(self.column).is_some_and(|it| names_an_end(it));
        match self.dates[..] {
            [day] if !self.is_cut => Ok((day, day)),
            [_, _] if is_range && line.cells.iter().any(|cell| cell.contains("00:00")) => {
                let advice = "remove the times, and end the range on its last closed day";
                Err(format!("a range that ends at midnight is ambiguous; {advice}"))
            }
            [first, last] if is_range && first <= last && first.year() > 0 => Ok((first, last)),
            // A range can wrap around New Year, but a long one is more probably reversed.
            [first, last]
                if is_range
                    && [first.year(), last.year()] == [EVERY_YEAR; 2]
                    && (first <= last || first.month() - last.month() > 6) =>
            {
                Ok((first, last))
            }
            _ => {
                let advice = "write one date in each row, or a range as 2027-12-24 to 2027-12-31";
                Err(format!("the dates are not a range; {advice}"))
            }
        }
    }
}

/// Splits a cell at spaces, and around the sign in a range such as `12-24..12-31`.
fn words(cell: &str) -> Vec<&str> {
    let is_date = |text| date(text, &Order::default()) != Ok(None);
    let mut words = Vec::new();
    for word in cell.split_whitespace() {
        let range = ["..", "–"].into_iter().find_map(|sign| Some((sign, word.split_once(sign)?)));
        match range {
            Some((sign, (first, last))) if is_date(first) && starts_with_digit(last) => {
                words.extend([first, sign, last]);
            }
            _ => words.push(word),
        }
    }
    words
}

pub(super) fn row(cells: &[String], order: &Order) -> Result<Row, String> {
    let (mut dates, mut texts, mut is_joined, mut column) =
        (Vec::<Date>::new(), Vec::new(), false, 0);
    let (mut first_column, mut is_comment, mut weekdays) = (None, false, Vec::new());
    for (index, cell) in cells.iter().enumerate() {
        let words = words(cell);
        let (mut rest, mut text) = (&words[..], Vec::<&str>::new());
        while let [word, ..] = *rest {
            let mut found = None;
            // A date inside a title, such as "Updated 2027-01-05", or after ` # ` closes nothing.
            is_comment |= word == "#" && !dates.is_empty() && index == 0;
            if !is_comment && (!dates.is_empty() || text.iter().all(|word| is_weekday(word))) {
                for count in [1, 3].into_iter().filter(|count| *count <= rest.len()) {
                    if found.is_none() {
                        found = date(&rest[..count].join(" "), order)?.map(|date| (date, count));
                    }
                }
            }
            let is_time = word.contains(':') && starts_with_digit(word);
            if let Some((date, _)) = found {
                weekdays.extend(text.iter().filter_map(|word| weekday(word)));
                text.retain(|word| !is_weekday(word));
                let has_word = !dates.is_empty() && text.pop_if(|it| is_range_word(it)).is_some();
                // A row can repeat a date, with or without its year.
                let known = dates.iter().position(|it| is_same_day(*it, date));
                match known {
                    Some(known) => dates[known] = date.max(dates[known]),
                    None => dates.push(date),
                }
                is_joined |= has_word && known.is_none();
                first_column.get_or_insert(index);
                if known.is_none_or(|known| known + 1 == dates.len()) {
                    column = index;
                }
            } else if !is_time || dates.is_empty() {
                text.push(word);
            } else if !word.trim_matches(['0', ':', '.']).is_empty() {
                let advice = "remove it, or add a window to the calendar file";
                return Err(format!("a list closes whole days, but has the time {word}; {advice}"));
            }
            rest = &rest[found.map_or(1, |(_, count)| count)..];
        }
        weekdays.extend(weekday(&text.join(" ")));
        texts.extend(Some(text.join(" ")).filter(|text| !text.is_empty() && !is_weekday(text)));
    }
    let name = texts.join(", ");
    let is_cut = name.split_once([' ', ',']).is_some_and(|(word, rest)| {
        let end = rest.split([' ', ',']).next().unwrap_or_default();
        let is_dash = matches!(word, "-" | "–");
        let is_day = starts_with_digit(end) && !(is_dash && end.contains(char::is_alphabetic));
        is_range_word(word) && (is_day || !is_dash && starts_like_a_date(rest))
    });
    let name = one_line(name.trim_start_matches(['-', '–', '#', ' ']), usize::MAX);
    Ok(Row {
        dates,
        name,
        weekdays,
        is_joined,
        is_cut,
        first_column: first_column.unwrap_or(0),
        column,
    })
}

fn is_same_day(one: Date, two: Date) -> bool {
    let is_yearly = one.year() == EVERY_YEAR || two.year() == EVERY_YEAR;
    one == two || is_yearly && (one.month(), one.day()) == (two.month(), two.day())
}

/// Whether a title or a name contains a date with a year, other than the `known` ones.
pub(super) fn mentions_a_date(text: &str, known: &[Date]) -> bool {
    let words = text.split(|c: char| !c.is_ascii_alphanumeric() && !"-/.".contains(c));
    let words: Vec<_> = words.filter(|word| !word.is_empty()).collect();
    let texts =
        words.iter().map(|it| (*it).to_owned()).chain(words.windows(3).map(|it| it.join(" ")));
    texts.filter(|text| text.split(|c: char| !c.is_ascii_digit()).any(|it| it.len() >= 4)).any(
        |text| {
            let read =
                |order| date(&text, &Order { given: Some(order), ..Order::default() }).ok()?;
            let dates = [DateOrder::Dmy, DateOrder::Mdy].map(read);
            dates != [None; 2] && !dates.iter().flatten().any(|it| known.contains(it))
        },
    )
}

pub(super) fn mentions_a_year(text: &str) -> bool {
    text.split(|c: char| !c.is_ascii_digit()).any(|number| year(number).is_some())
}

pub(super) fn year(text: &str) -> Option<i16> {
    text.trim().parse().ok().filter(|year| (1900..3000).contains(year))
}

/// Whether a text has a month's name next to the number of a day.
pub(super) fn mentions_a_day(text: &str) -> bool {
    let words: Vec<_> =
        text.split(|c: char| !c.is_alphanumeric()).filter(|it| !it.is_empty()).collect();
    let day = |pair: &[&str]| date(&format!("{} 2000", pair.join(" ")), &Order::default());
    words.windows(2).any(|pair| matches!(day(pair), Ok(Some(_))))
}

/// Whether a text has a date without a year, such as `04-19` or `19-04`.
pub(super) fn mentions_a_yearly_date(text: &str) -> bool {
    let orders =
        [DateOrder::Dmy, DateOrder::Mdy].map(|it| Order { given: Some(it), ..Order::default() });
    let mut words =
        text.split(|c: char| !c.is_ascii_digit() && c != '-').filter(|it| it.len() == 5);
    words.any(|word| orders.iter().any(|order| matches!(date(word, order), Ok(Some(_)))))
}

fn separator(date: &str) -> Option<char> {
    date.chars().find(|c| "-/.".contains(*c))
}

/// `None` if the text does not look like a date. Fails if it is invalid or ambiguous.
fn date(text: &str, order: &Order) -> Result<Option<Date>, String> {
    if !text.contains(|c: char| c.is_ascii_digit()) {
        return Ok(None);
    }
    let shown = separator(text).and_then(|it| *order.shown.get(&it)?);
    let order = order.given;
    let text = text.trim_end_matches([':', ',']);
    let text = text.split_once("T00:00").map_or(text, |(date, _)| date);
    let parts = text.split(['-', '/', '.', ',', ' ']).filter(|part| !part.is_empty());
    let parts: Vec<_> = parts.take(4).map(str::to_lowercase).collect();
    let is_month = |part: &str, month: &str| part.len() >= 3 && month.starts_with(part);
    let month = |part: &str| (1..).zip(MONTHS).find(|it| is_month(part, it.1)).map(|it| it.0);
    let number = |part: &str| {
        let digits = ["st", "nd", "rd", "th"].iter().find_map(|end| part.strip_suffix(end));
        digits.unwrap_or(part).parse::<u32>().ok()
    };
    let ambiguous = || {
        format!("{text} is ambiguous; pass --date-order dmy or mdy, or write dates as 2027-12-25")
    };
    let numbers: Option<Vec<_>> = parts.iter().map(|it| number(it).or_else(|| month(it))).collect();
    let named = parts.iter().position(|part| month(part).is_some());
    let (year, month, day) = match (numbers.as_deref(), named) {
        (_, None) if text.contains(' ') => return Ok(None),
        (Some(&[all]), None) if text.len() == 8 => (all / 10_000, all / 100 % 100, all % 100),
        (Some(&[month, day]), None) if text.len() == 5 && text.contains('-') => match order {
            Some(DateOrder::Dmy) => (0, day, month),
            None if shown == Some(DateOrder::Dmy) && day <= 12 && day != month => {
                return Err(ambiguous());
            }
            Some(DateOrder::Mdy) | None => (0, month, day),
        },
        (Some(&[year, month, day]), _) if parts[0].len() == 4 && year >= 100 => (year, month, day),
        (Some(&[one, two, year]), _) => {
            let is_day_first = match (named, order.or(shown)) {
                _ if year < 100 && order.is_none() => return Err(ambiguous()),
                (Some(position), _) => position > 0,
                // Dots usually mean day first, so one row must not turn the others around.
                (None, Some(DateOrder::Mdy))
                    if order.is_none() && text.contains('.') && two <= 12 && one != two =>
                {
                    return Err(ambiguous());
                }
                (None, Some(order)) => order == DateOrder::Dmy,
                (None, None) if text.contains('.') || one > 12 || two > 12 || one == two => {
                    two <= 12
                }
                (None, None) => return Err(ambiguous()),
            };
            let year = if year < 100 { 2000 + year } else { year };
            if is_day_first { (year, two, one) } else { (year, one, two) }
        }
        _ => return Ok(None),
    };
    let is_year = parts.len() == 2 || (1900..=9999).contains(&year);
    let date = Date::new(year as i16, month.min(99) as i8, day.min(99) as i8).ok();
    let invalid = || format!("{} is not a valid date; write it as 2027-12-25", printable(text));
    date.filter(|_| is_year).map(Some).ok_or_else(invalid)
}

/// Whether a header's cell names the last day of a range. A cell with digits is a title.
pub(super) fn names_an_end(cell: &str) -> bool {
    let words = || cell.split(|c: char| !c.is_alphabetic());
    // `Moved to` names another day.
    let is_plain = words().all(|word| is_in("|to|date|day|valid|closed|holiday|inclusive", word));
    let is_end = |word: &str| is_range_word(word) && (is_plain || !is_in("to", word));
    is_in("last day|last date", cell)
        || words().any(is_end) && !cell.contains(|c: char| c.is_ascii_digit())
}

fn starts_with_digit(text: &str) -> bool {
    text.starts_with(|c: char| c.is_ascii_digit())
}

/// Tells a date that cannot be read, such as `1 January`, from a title such as `2027 holidays`.
pub(super) fn starts_like_a_date(text: &str) -> bool {
    let is_day = |word: &str| {
        starts_with_digit(word) && !word.parse().is_ok_and(|it: u32| (1900..=9999).contains(&it))
    };
    let mut words = text.split([' ', ',']).skip_while(|word| word.is_empty() || is_weekday(word));
    let first = words.next().unwrap_or_default().trim_end_matches('.').to_lowercase();
    let is_month = first.len() >= 3 && MONTHS.iter().any(|month| month.starts_with(&first));
    let is_years = first.len() <= 9 && first.split(['-', '/']).next().is_some_and(|it| !is_day(it));
    is_day(&first) && !is_years || is_month && words.next().is_some_and(is_day)
}

fn is_range_word(word: &str) -> bool {
    RANGE_WORDS.iter().any(|it| word.eq_ignore_ascii_case(it))
}

fn is_weekday(word: &str) -> bool {
    weekday(word).is_some()
}

fn weekday(word: &str) -> Option<usize> {
    let word = word.trim_end_matches([',', '.']).to_lowercase();
    WEEKDAYS.iter().position(|day| word.len() >= 3 && day.starts_with(&word))
}
