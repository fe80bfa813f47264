//! Reads a list of dates: plain text, or CSV as a spreadsheet saves it. Each row has a date or a
//! range, and the rest of the row is its name.

use jiff::civil::Date;

use super::closures::Closures;
use super::condition::is_in;
use super::row::{
    EVERY_YEAR, Line, Order, Row, is_comment, lines, mentions_a_day, mentions_a_year, row,
    starts_like_a_date, year,
};
use super::table::Table;
use super::{day_of, printable};
use crate::import::check_count;

/// Limits the memory for rows before the first date. The last ones are checked.
const TITLES_MAX: usize = 100;
const YEAR: &str = "year|yr|yyyy|calendar year|jahr|année|annee|año|ano|anno|jaar|rok|år|год|年";

pub(super) fn read(text: &str, closures: &mut Closures<'_>) -> Result<(), String> {
    check_count(text.lines().count()).map_err(|failure| failure.message)?;
    let order = Order::of(text, closures.args.date_order);
    let (mut table, mut titles) = (None, Vec::<Line>::new());
    let (mut has_years, mut has_yearly) = (false, false);
    for line in lines(text) {
        let mut line = line?;
        let number = line.number;
        let at_line = |error: String| format!("line {number}: {error}");
        let mut parsed = row(&line.cells, &order).map_err(at_line)?;
        if parsed.dates.is_empty() && line.join_years() {
            parsed = row(&line.cells, &order).map_err(at_line)?;
        }
        let name = printable(&parsed.name);
        if parsed.dates.is_empty() {
            if table.is_some() && !name.is_empty() || starts_like_a_date(&name) {
                let problem = match mentions_a_day(&name) && !mentions_a_year(&name) {
                    true => "has a day without a year; write it as 2027-12-25",
                    false => "has no date such as 2027-12-25",
                };
                return Err(at_line(format!("{name:?} {problem}")));
            } else if !name.is_empty() {
                closures.report.note(&name, "skipped as a title or header");
                titles.drain(..titles.len().saturating_sub(TITLES_MAX));
                titles.push(line);
            }
            continue;
        }
        let header = titles.last().map_or(&[][..], |title| &title.cells);
        let (mut first, mut last) = parsed.days(&line, header).map_err(at_line)?;
        let date_cell = parsed.first_column;
        if first.year() == EVERY_YEAR
            && let Some((index, year)) = year_cell(&line, header, &parsed)
        {
            let mut cells = line.cells.clone();
            cells[index].clear();
            parsed = row(&cells, &order).map_err(at_line)?;
            let in_year = |date: Date, year: i16| {
                let invalid = |_| format!("{year}-{} is not a valid date", date.strftime("%m-%d"));
                date.with().year(year).build().map_err(invalid).map_err(at_line)
            };
            (first, last) = (in_year(first, year)?, in_year(last, year + i16::from(last < first))?);
            (parsed.dates, has_years) = (vec![first, last], true);
        }
        let (name, is_yearly) = (printable(&parsed.name), first.year() == EVERY_YEAR);
        let table = match &mut table {
            Some(table) => table,
            None => table.insert(Table::new(&titles, &line, date_cell, closures)?),
        };
        if !table.selects(&line, &parsed.name, (first, last), closures)? {
            continue;
        }
        let count = closures.count;
        closures.report.line = Some(number);
        if is_yearly {
            has_yearly = true;
            closures.close_yearly(first, last, &name)?;
        } else {
            closures.lists(day_of(first), day_of(last));
            closures.close_days(day_of(first), day_of(last), &name)?;
        }
        if closures.count > count {
            closures.review(&parsed.name, &parsed.name);
            // A spreadsheet saves a year that spans several rows only in the first of them.
            let may_have_year = has_years
                || mentions_a_year(&parsed.name)
                || header.iter().any(|it| it.split([' ', '_']).any(|word| is_in(YEAR, word)));
            let doubts = [
                (is_yearly && may_have_year, "closed in every year, but may belong to one year"),
                (
                    parsed.has_unread_date(&line, header),
                    "only one date or range of a row is closed",
                ),
                (parsed.has_wrong_weekday(), "the weekday does not fit the date; check its year"),
                (
                    first == last && table.has_length(&line),
                    "one day is closed, whatever the length",
                ),
            ];
            for (_, message) in doubts.into_iter().filter(|(applies, _)| *applies) {
                closures.report.doubt(&name, message);
            }
        }
        closures.report.line = None;
    }
    if has_yearly {
        let comments = text.lines().filter(|line| is_comment(line)).map(printable);
        let titles = titles.iter().map(|title| printable(&title.cells.join(" ")));
        if let Some(heading) = titles.chain(comments).find(|it| mentions_a_year(it)) {
            let message =
                "a date without a year is closed in every year, but this heading names one";
            closures.report.doubt(&heading, message);
        }
    }
    let advice = "pass an iCalendar file, or a list with a date such as 2027-12-25 in each row";
    table.ok_or_else(|| format!("it has no events or dates; {advice}"))?.finish(closures);
    Ok(())
}

/// The cell that has the year of a row's dates, and that year. Without a header, it must be right
/// before the dates, because a later one can be the year in which the holiday was introduced.
fn year_cell(line: &Line, header: &[String], parsed: &Row) -> Option<(usize, i16)> {
    let index = match header.iter().position(|it| is_in(YEAR, it)) {
        Some(index) => index,
        None => parsed.first_column.checked_sub(1).filter(|_| header.len() < 2)?,
    };
    Some((index, year(line.cells.get(index)?)?))
}
