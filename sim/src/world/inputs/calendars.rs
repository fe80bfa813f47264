//! S65 for calendars as users write them, with ranges of weekdays and dates.

use dtask_core::limits::{CALENDAR_DATES_MAX, CALENDAR_WINDOWS_MAX};
use dtask_core::rng::Rng;
use dtask_core::spec::ExcludedDate;
use dtask_core::spec::calendars::{CalendarDraft, ClosedWindow, DateDraft};
use dtask_core::time::Timestamp;

use crate::check::calendar::{DAY, Month};
use crate::check::{Verdict, hold};
use crate::world::names::pick;

const WEEKDAYS: [&str; 7] = ["mon", "Tuesday", "WED", "thu", " fri", "saturday", "Sun"];
/// 2027-12-01. The ranges from here on include the end of a year and February 29.
const FIRST_DAY: i64 = 21_153;

/// A calendar within its limits has exactly the weekdays and dates of its ranges. Any other is
/// refused for the field that is wrong.
pub(super) fn s65_ranges_mean_their_days(rng: &mut Rng) -> Verdict {
    let (weekday, weekdays) = (rng.below(7) as usize, 1 + rng.below(7) as usize);
    let range = [format!("{}-{}", WEEKDAYS[weekday], WEEKDAYS[(weekday + weekdays - 1) % 7])];
    let bits = (weekday..weekday + weekdays).map(|day| 1 << (day % 7)).sum::<u8>();

    let (is_yearly, first) = (rng.chance(1, 3), FIRST_DAY + rng.below(100) as i64);
    let max = CALENDAR_DATES_MAX as i64;
    let days = pick(rng, &if is_yearly { [1, 2, 40, 90, 90] } else { [0, 1, 90, max, max + 1] });
    let date = |day| {
        let date = Month::of(day).date(day);
        ExcludedDate { year: if is_yearly { 0 } else { date.year }, ..date }
    };
    let [from, through] = [first, first + days - 1].map(|day| date(day).to_string());

    let count = pick(rng, &[0, 0, 1, 1, CALENDAR_WINDOWS_MAX, CALENDAR_WINDOWS_MAX + 1]);
    let (now, length) = (Timestamp::from_micros((FIRST_DAY - 30) * DAY), pick(rng, &[0, 1, 1, 1]));
    let windows = (0..count as i64).map(|start| {
        let from = now.plus_micros(start);
        ClosedWindow { from, until: from.plus_micros(length), name: "".into() }
    });
    let draft = CalendarDraft {
        weekdays: &range,
        dates: vec![DateDraft { date: &from, through: &through, name: "" }],
        windows: windows.collect(),
        ..CalendarDraft::default()
    };
    let expected = if !(1..=max).contains(&days) {
        Err("dates".to_owned())
    } else if count > CALENDAR_WINDOWS_MAX || count > 0 && length == 0 {
        Err("windows".to_owned())
    } else {
        let mut dates = Vec::from_iter((first..first + days).map(date));
        dates.sort();
        Ok((bits, dates, count))
    };
    let found = draft.check(now).map_err(|it| it.field.to_string()).map(|it| {
        (it.weekdays, Vec::from_iter(it.dates().iter().map(|it| it.date)), it.windows().len())
    });
    hold!("S65", found == expected, "{range:?}, {from} through {through} give {found:?}");
    Ok(())
}
