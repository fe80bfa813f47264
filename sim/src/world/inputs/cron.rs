//! S15 for the date fields of cron: draws the meaning of each field, writes it as text, and
//! compares the fire times and the explanation of that text with the meaning.

use dtask_core::rng::Rng;
use dtask_core::spec::cron::{CronSchedule, explain};
use dtask_core::spec::{DstFold, DstGap};
use dtask_core::time::Timestamp;

use crate::check::calendar::{DAY, Month, months};
use crate::check::{Verdict, hold};
use crate::world::names::pick;

const MONTHS: &str =
    "january february march april may june july august september october november december";
const WEEKDAYS: &str = "sunday monday tuesday wednesday thursday friday saturday sunday";
/// The words of an explanation that are compared, apart from numbers and names.
const KEYWORDS: &str = "through last before nearest on if in";
const OF_MONTH: usize = 0;
const MONTH: usize = 1;
const OF_WEEK: usize = 2;
const YEAR: usize = 3;
/// The smallest and the largest value of each of these fields.
const SPANS: [(i64, i64); 4] = [(1, 31), (1, 12), (0, 6), (1970, 2099)];

fn weekday(month: Month, day: i64) -> i64 {
    (month.first + day + 3) % 7
}

/// The day from Monday to Friday that is nearest to `day`.
fn workday_near(month: Month, day: i64) -> Option<i64> {
    let workdays = (1..=month.days).filter(|it| (1..=5).contains(&weekday(month, *it)));
    workdays.min_by_key(|it| (it - day).abs()).filter(|_| day <= month.days)
}

/// One item of a field.
struct Term {
    text: String,
    /// The numbers, names and keywords that describe it.
    words: String,
    /// Whether it selects a value. Both day fields get the day of the month.
    selects: Box<dyn Fn(Month, i64) -> bool>,
}

fn term(text: String, words: String, selects: impl Fn(Month, i64) -> bool + 'static) -> Term {
    Term { text, words, selects: Box::new(selects) }
}

fn name(field: usize, value: i64) -> String {
    let name = match field {
        MONTH => MONTHS.split(' ').nth(value as usize - 1),
        OF_WEEK => WEEKDAYS.split(' ').nth(value as usize),
        _ => None,
    };
    name.map_or(value.to_string(), String::from)
}

fn draw_term(rng: &mut Rng, field: usize) -> Term {
    let mut draw = |low: i64, high: i64| low + rng.below((high - low + 1) as u64) as i64;
    let ((min, max), form) = (SPANS[field], draw(0, 9));
    let from = if draw(0, 3) == 0 { [min, max][draw(0, 1) as usize] } else { draw(min, max) };
    let (word, nth, back) = (name(field, from), draw(1, 5), draw(0, 2) * draw(1, 15));
    let to = draw(from, max + i64::from(field == OF_WEEK && from > 0));
    let step = draw(2, (max - min).min(20));
    let (from, to, step) = match (field, form) {
        (OF_MONTH, 0) => {
            let text = if back == 0 { "L".into() } else { format!("L-{back}") };
            let words = ["last".into(), "before last".into(), format!("{back} before last")];
            let words = words[back.min(2) as usize].clone();
            return term(text, words, move |month, day| day == month.days - back);
        }
        (OF_MONTH, 1) if nth == 1 => {
            let selects = |month: Month, day| Some(day) == workday_near(month, month.days);
            return term("LW".into(), "last monday friday".into(), selects);
        }
        (OF_MONTH, 1 | 2) => {
            let selects = move |month: Month, day| Some(day) == workday_near(month, from);
            return term(format!("{from}W"), format!("monday friday nearest {from}"), selects);
        }
        (OF_WEEK, 0 | 1) => {
            let (text, words) = match form {
                0 => (format!("{from}L"), format!("last {word}")),
                _ => (format!("{from}#{nth}"), format!("{nth} {word}")),
            };
            return term(text, words, move |month, day| {
                let is_week = if form == 0 { month.days - day < 7 } else { (day + 6) / 7 == nth };
                is_week && weekday(month, day) == from
            });
        }
        (_, 0..=4) => (from, from, 1),
        (_, 5 | 6) => (from, to, 1),
        (_, 7) => (from, to, step),
        (_, 8) => (from, max, step),
        _ => (min, max, step),
    };
    let mut write = |value: i64| match (name(field, value), draw(0, 2)) {
        (_, 0) if (field, value, step) == (OF_WEEK, 0, 1) && to > 0 => "7".into(),
        (name, 1) if field == MONTH || field == OF_WEEK => name[..3].to_uppercase(),
        _ => value.to_string(),
    };
    let range = match (from, to) {
        span if span == (min, max) => "*".into(),
        _ if from == to && step == 1 || to == max && step > 1 => write(from),
        _ => format!("{}-{}", write(from), write(to)),
    };
    let words = match (name(field, from), name(field, to)) {
        (first, _) if step > to - from => first,
        (first, last) if step == 1 => format!("{first} through {last}"),
        (first, last) => format!("{step} {first} through {last}"),
    };
    let is_week = field == OF_WEEK;
    let text = if step == 1 { range } else { format!("{range}/{step}") };
    term(text, words, move |month, value| {
        let mut values = (from..=to).step_by(step as usize);
        values.any(|it| if is_week { it % 7 == weekday(month, value) } else { it == value })
    })
}

/// Draws the date fields of an expression that fires at midnight. The workload varies the others.
pub(super) fn s15_expression_means_its_values(rng: &mut Rng) -> Verdict {
    let fields = [OF_MONTH, MONTH, OF_WEEK, YEAR].map(|field| {
        let count = pick(rng, &[0, 0, 1, 1, 2, 3]);
        let mut terms = Vec::from_iter((0..count).map(|_| draw_term(rng, field)));
        terms.retain(|it| it.text != "*" && (count == 1 || !it.text.starts_with('*')));
        terms
    });
    let texts = fields.each_ref().map(|terms| match terms.is_empty() {
        true => "*".into(),
        false => Vec::from_iter(terms.iter().map(|it| &*it.text)).join(","),
    });
    let text = format!("0 0 0 {}", texts.join(" "));
    let needs_both = texts[OF_MONTH].starts_with('*') || texts[OF_WEEK].starts_with('*');
    let has = |field: usize, month: Month, value| {
        fields[field].is_empty() || fields[field].iter().any(|it| (it.selects)(month, value))
    };
    let fires_after = |after: Timestamp| {
        let months = months(after.as_micros() / DAY).take_while(|it| it.year <= SPANS[YEAR].1);
        let months = months.filter(|it| has(YEAR, *it, it.year) && has(MONTH, *it, it.number));
        let days = months.flat_map(|month| (1..=month.days).map(move |day| (month, day)));
        let days = days.filter(|&(month, day)| match needs_both {
            true => has(OF_MONTH, month, day) && has(OF_WEEK, month, day),
            false => has(OF_MONTH, month, day) || has(OF_WEEK, month, day),
        });
        let times = days.map(|(month, day)| Timestamp::from_micros((month.first + day - 1) * DAY));
        times.filter(move |at| *at > after)
    };
    let parsed = CronSchedule::parse(&text, "UTC", DstGap::Auto, DstFold::Auto);
    let ever_fires = fires_after(Timestamp::from_seconds(-1)).next().is_some();
    hold!("S15", parsed.is_ok() == ever_fires, "{text:?} gives {:?}", parsed.as_ref().err());
    let Ok(schedule) = parsed else { return Ok(()) };
    let after = Timestamp::from_seconds(rng.below(100 * 365 * 86_400) as i64);
    let found = Vec::from_iter(schedule.after(after).take(30));
    let is_right = fires_after(after).take(30).eq(found.iter().copied());
    hold!("S15", is_right, "after {after}, {text:?} does not fire at {found:?}");

    let joint = if needs_both && !fields[OF_MONTH].is_empty() { "if" } else { "on" };
    let mut expected = vec!["0", "0"];
    for (field, word) in [(OF_MONTH, "on"), (OF_WEEK, joint), (MONTH, "in"), (YEAR, "in")] {
        expected.extend(fields[field].first().map(|_| word));
        expected.extend(fields[field].iter().map(|it| &*it.words));
    }
    let said = explain(&text).unwrap_or_default().to_lowercase();
    let known = Vec::from_iter([MONTHS, WEEKDAYS, KEYWORDS].iter().flat_map(|it| it.split(' ')));
    let found = said.split(|it: char| !it.is_alphanumeric()).filter_map(|word| {
        let number = word.trim_end_matches(char::is_alphabetic).parse::<i64>();
        number.map(|it| it.to_string()).ok().or(known.contains(&word).then(|| word.into()))
    });
    let is_right = Vec::from_iter(found).join(" ") == expected.join(" ");
    hold!("S15", is_right, "{text:?} is explained as {said:?}, which must have {expected:?}");
    Ok(())
}
