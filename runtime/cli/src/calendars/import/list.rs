//! Reads a list of dates: plain text, or CSV as a spreadsheet saves it. Each row has a date or a
//! range, and the rest of the row is its name.

use super::closures::Closures;
use super::row::{EVERY_YEAR, Line, Order, lines, mentions_a_day, row, starts_like_a_date};
use super::table::Table;
use super::{day_of, printable};
use crate::import::check_count;

/// Limits the memory for rows before the first date. The last ones are checked.
const TITLES_MAX: usize = 100;

pub(super) fn read(text: &str, closures: &mut Closures<'_>) -> Result<(), String> {
    check_count(text.lines().count()).map_err(|failure| failure.message)?;
    let order = Order::of(text, closures.args.date_order);
    let (mut table, mut titles) = (None, Vec::<Line>::new());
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
                let has_year = name.split(|c: char| !c.is_ascii_digit()).any(|it| it.len() == 4);
                let problem = match mentions_a_day(&name) && !has_year {
                    true => "has a day without a year; write it as 2027-12-25",
                    false => "has no date such as 2027-12-25",
                };
                return Err(at_line(format!("{name:?} {problem}")));
            } else if !name.is_empty() {
                closures.note(&name, "skipped as a title or header");
                titles.drain(..titles.len().saturating_sub(TITLES_MAX));
                titles.push(line);
            }
            continue;
        }
        let header = titles.last().map_or(&[][..], |title| &title.cells);
        let (first, last) = parsed.days(&line, header).map_err(at_line)?;
        let table = match &mut table {
            Some(table) => table,
            None => table.insert(Table::new(&titles, &line, parsed.first_column, closures)?),
        };
        if !table.selects(&line, &parsed.name, (first == last).then_some(first), closures)? {
            continue;
        }
        closures.review(&name, &parsed.name);
        if parsed.has_unread_date(&line, header) {
            let message = "only one date or range of a row is closed, but these rows have more";
            closures.advise(&format!("line {number}"), message);
        }
        if parsed.has_wrong_weekday() {
            let message = "these rows name another weekday than that of their date; check the year";
            closures.advise(&format!("line {number}"), message);
        }
        if first.year() == EVERY_YEAR {
            closures.close_yearly(first, last, &name)?;
        } else {
            closures.lists(day_of(first));
            closures.close_days(day_of(first), day_of(last), &name)?;
        }
    }
    let advice = "pass an iCalendar file, or a list with a date such as 2027-12-25 in each row";
    table.ok_or_else(|| format!("it has no events or dates; {advice}"))?.finish(closures);
    Ok(())
}
