//! Translates cron expressions into DTask schedules with the same fire times. The dialects are
//! Vixie cron with cronie's extensions, and Go's robfig/cron, which Dkron and Kubernetes use.

use dtask_core::spec::cron::CronExpression;
use dtask_core::spec::zone;
use dtask_proto::v1;
use xxhash_rust::xxh3::xxh3_64;

/// The lowest and highest value of each field, from second to day of week.
const RANGES: [(u32, u32); 6] = [(0, 59), (0, 59), (0, 23), (1, 31), (1, 12), (0, 6)];
const DAY_OF_MONTH: usize = 3;
const DAY_OF_WEEK: usize = 5;

/// Translates the five fields or the nickname of a crontab entry, unless it is invalid or DTask
/// cannot express it. `seed` selects the value of a random range such as `0~30`.
pub(super) fn vixie(
    fields: &[&str],
    seed: &str,
    notes: &mut Vec<String>,
) -> Result<String, String> {
    let &[minute, hour, day, month, weekday] = fields else { return validated(fields.join(" ")) };
    let original = ["0", minute, hour, day, month, weekday];
    let mut fields = original.map(str::to_owned);
    for (index, field) in fields.iter_mut().enumerate() {
        *field = map_terms(field, |term| {
            let random = random_value(term, index, seed);
            random.or_else(|| without_long_step(term, index)).unwrap_or_else(|| term.to_owned())
        });
    }
    // A day field that starts with `*` must match together with the other day field.
    let days = [fields[DAY_OF_MONTH].as_str(), fields[DAY_OF_WEEK].as_str()];
    let needs_both = |days: [&str; 2]| days.iter().any(|field| field.starts_with('*'));
    if needs_both([day, weekday]) && !needs_both(days) {
        return Err(format!(
            "the day fields `{day}` and `{weekday}` must both match, and DTask cannot express that \
             with a step that is longer than its field"
        ));
    }
    let (before, after) = (original[1..].join(" "), validated(fields[1..].join(" "))?);
    if before.contains('~') {
        notes.push(format!(
            "cronie picks a random value for `~`; `{before}` is imported as the fixed `{after}`"
        ));
    } else if before != after {
        notes.push(long_step_note(&before, &after));
    }
    refuse_extensions(day, weekday)?;
    Ok(after)
}

/// Splits a leading `CRON_TZ=ZONE` or `TZ=ZONE` from a robfig/cron schedule.
pub(super) fn split_zone(schedule: &str) -> (Option<&str>, &str) {
    let schedule = schedule.trim();
    let rest = schedule.strip_prefix("CRON_TZ=").or_else(|| schedule.strip_prefix("TZ="));
    match rest.and_then(|rest| rest.split_once(char::is_whitespace)) {
        Some((zone, rest)) => (Some(zone), rest.trim_start()),
        None => (None, schedule),
    }
}

/// Translates a robfig/cron schedule that has `field_count` fields (5, or 6 with seconds) or starts
/// with `@`. Only the schedule's fields are set in the result.
pub(super) fn robfig(
    schedule: &str,
    field_count: usize,
    timezone: &str,
    notes: &mut Vec<String>,
) -> Result<v1::TaskSpec, String> {
    if let Some(period) = schedule.strip_prefix("@every ") {
        // The library rounds down to whole seconds, with a minimum of one.
        let seconds = (go_duration(period.trim())? / 1_000).max(1);
        return Ok(v1::TaskSpec { every: Some(seconds * 1_000), ..v1::TaskSpec::default() });
    }
    let cron_expr = match schedule.starts_with('@') {
        true => schedule.to_owned(),
        false => robfig_fields(schedule, field_count, notes)?,
    };
    // The library always follows real time when the clocks change. DTask's default does so only if
    // the minute or the hour starts with `*`.
    let needs_dst_rules = !parse(&cron_expr)?.follows_real_time() && timezone != zone::UTC;
    let mut task = v1::TaskSpec { cron_expr, timezone: timezone.to_owned(), ..Default::default() };
    if needs_dst_rules {
        (task.dst_gap, task.dst_fold) = (v1::DstGap::Skip.into(), v1::DstFold::Both.into());
    }
    Ok(task)
}

fn robfig_fields(schedule: &str, count: usize, notes: &mut Vec<String>) -> Result<String, String> {
    let given: Vec<_> = schedule.split_whitespace().collect();
    if given.len() != count {
        let first = if count == RANGES.len() { "second" } else { "minute" };
        return Err(format!(
            "the schedule {schedule:?} has {} fields, but it must have {count}, starting with the \
             {first}",
            given.len()
        ));
    }
    let first = RANGES.len() - count;
    let mut fields = vec!["0".to_owned(); first];
    let mut has_long_step = false;
    for (index, field) in (first..).zip(given) {
        let field = map_terms(&field.replace('?', "*"), |term| {
            let shortened = without_long_step(term, index);
            has_long_step |= shortened.is_some();
            shortened.unwrap_or_else(|| term.to_owned())
        });
        let matches_all = field.split(',').any(|term| matches!(term, "*" | "*/1"));
        let is_day = matches!(index, DAY_OF_MONTH | DAY_OF_WEEK);
        fields.push(if is_day && matches_all { "*".to_owned() } else { field });
    }
    // With `*/2` in one day field, the library fires when either day field matches, while DTask
    // requires both. An explicit range has the library's meaning.
    if fields[DAY_OF_MONTH] != "*" && fields[DAY_OF_WEEK] != "*" {
        for index in [DAY_OF_MONTH, DAY_OF_WEEK] {
            let (low, high) = RANGES[index];
            fields[index] = fields[index].replace('*', &format!("{low}-{high}"));
        }
    }
    refuse_extensions(&fields[DAY_OF_MONTH], &fields[DAY_OF_WEEK])?;
    let translated = fields[first..].join(" ");
    if has_long_step {
        notes.push(long_step_note(schedule, &translated));
    }
    Ok(translated)
}

fn map_terms(field: &str, map: impl FnMut(&str) -> String) -> String {
    field.split(',').map(map).collect::<Vec<_>>().join(",")
}

/// The only value that a term matches if its step is longer than the field, as in `*/60`.
fn without_long_step(term: &str, index: usize) -> Option<String> {
    let (low, high) = RANGES[index];
    let (range, step) = term.split_once('/')?;
    if step.parse::<u32>().ok()? <= high - low {
        return None;
    }
    let start = range.split('-').next()?;
    Some(if start == "*" { low.to_string() } else { start.to_owned() })
}

fn long_step_note(before: &str, after: &str) -> String {
    format!(
        "a step that is longer than its field matches only its first value, so `{before}` is \
         imported as `{after}`, which has the same fire times. Use `every` for a fixed interval"
    )
}

/// A value in cronie's random range `LOW~HIGH`, where both limits are optional.
fn random_value(term: &str, index: usize, seed: &str) -> Option<String> {
    let (low, high) = term.split_once('~')?;
    let limit =
        |text: &str, default| if text.is_empty() { Some(default) } else { text.parse().ok() };
    let (low, high): (u32, u32) = (limit(low, RANGES[index].0)?, limit(high, RANGES[index].1)?);
    // Prefer a day that every month has.
    let high = if index == DAY_OF_MONTH && low <= 28 { high.min(28) } else { high };
    let choices = u64::from(high.checked_sub(low)?) + 1;
    Some((u64::from(low) + xxh3_64(format!("{index} {seed}").as_bytes()) % choices).to_string())
}

/// Refuses Quartz syntax. DTask accepts it and neither dialect does, so the job would run on days on
/// which it never has.
fn refuse_extensions(day: &str, weekday: &str) -> Result<(), String> {
    if day.contains(['L', 'l', 'W', 'w', '?']) || weekday.contains(['L', 'l', '#', '?']) {
        return Err(format!(
            "the old scheduler does not support `L`, `W`, `#` or `?` in the day fields `{day}` and \
             `{weekday}`, so its days are unknown. Import a plain schedule, and then edit `cron_expr`"
        ));
    }
    Ok(())
}

fn parse(expression: &str) -> Result<CronExpression, String> {
    CronExpression::parse(expression)
        .map_err(|error| format!("the schedule is invalid: {} ({})", error.detail, error.hint))
}

fn validated(expression: String) -> Result<String, String> {
    parse(&expression)?;
    Ok(expression)
}

/// Parses a non-negative duration in Go's syntax, such as `1.5h` or `1h30m0s`, into milliseconds.
pub(super) fn go_duration(text: &str) -> Result<i64, String> {
    let invalid = || format!("{text:?} is not a duration such as 90s, 1.5h or 1h30m");
    let is_numeric = |c: char| c.is_ascii_digit() || c == '.';
    let mut rest = text.strip_prefix('+').unwrap_or(text);
    if rest == "0" {
        return Ok(0);
    }
    let mut millis = 0.0;
    loop {
        let (number, tail) = rest.split_at(rest.find(|c| !is_numeric(c)).ok_or_else(invalid)?);
        let (unit, tail) = tail.split_at(tail.find(is_numeric).unwrap_or(tail.len()));
        let unit = match unit {
            "ns" => 1e-6,
            "us" | "\u{b5}s" | "\u{3bc}s" => 1e-3,
            "ms" => 1.0,
            "s" => 1e3,
            "m" => 60e3,
            "h" => 3_600e3,
            _ => return Err(invalid()),
        };
        millis += number.parse::<f64>().map_err(|_| invalid())? * unit;
        rest = tail;
        if rest.is_empty() {
            return Ok(millis.round() as i64);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn step_longer_than_its_field_matches_the_first_value() {
        let translate = |text: &str| vixie(&text.split(' ').collect::<Vec<_>>(), "", &mut vec![]);
        for (given, expected) in [
            ("*/60 * * * *", "0 * * * *"),
            ("0 */24 * * *", "0 0 * * *"),
            ("5-59/90,30 0 */31 */12 *", "5,30 0 1 1 *"),
            ("0 0 * * */7", "0 0 * * 0"),
            ("*/59 0 */2 * 1", "*/59 0 */2 * 1"),
        ] {
            assert_eq!(translate(given).as_deref(), Ok(expected));
        }
        assert!(translate("0 0 */31 * mon").is_err_and(|it| it.contains("must both match")));
    }

    #[test]
    fn robfig_day_fields_keep_their_meaning() {
        for (given, expected) in [
            ("0 9 */2 * 1", "0 9 1-31/2 * 1"),
            ("0 9 */2 * *", "0 9 */2 * *"),
            ("0 9 1,* * 1", "0 9 * * 1"),
            ("0 ? ? * 2-6", "0 * * * 2-6"),
            ("*/60 9 1 * */2", "0 9 1 * 0-6/2"),
        ] {
            let task = robfig(given, 5, "UTC", &mut vec![]).expect(given);
            assert_eq!(task.cron_expr, expected);
        }
    }

    #[test]
    fn syntax_that_only_dtask_accepts_is_refused() {
        for text in ["0 9 L * *", "0 9 15W * *", "0 9 * * 5L", "0 9 * * 1#2", "0 9 ? * 2"] {
            let fields = Vec::from_iter(text.split(' '));
            let is_refused = |error: String| error.contains("does not support");
            assert!(vixie(&fields, "", &mut vec![]).is_err_and(is_refused), "{text}");
            let translated = robfig(text, 5, "UTC", &mut vec![]);
            assert_eq!(translated.is_err_and(is_refused), !text.contains('?'), "{text}");
        }
        assert!(vixie(&["0", "9", "*", "JUL", "WED"], "", &mut vec![]).is_ok());
    }

    #[test]
    fn go_durations_are_parsed() {
        for (text, millis) in [("1.5h", 5_400_000), ("1h30m0s", 5_400_000), (".5s1500us", 502)] {
            assert_eq!(go_duration(text), Ok(millis), "{text}");
        }
        for text in ["", "5", "1d", "-1s", "h", "1.2.3s"] {
            assert!(go_duration(text).is_err(), "{text}");
        }
    }
}
