//! Refuses cron expressions whose weekday numbers Quartz reads differently.
//!
//! Quartz and Amazon EventBridge require `?` in one day field, and count weekdays from 1 for Sunday.
//! DTask counts from 1 for Monday, as cron does. Stored schedules keep that meaning, so this check
//! is not part of parsing.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use crate::spec::FieldError;

const WEEKDAYS: [&str; 8] = ["SUN", "MON", "TUE", "WED", "THU", "FRI", "SAT", "SUN"];

/// Fails if a valid expression has `?` for the day of the month, and a weekday as a number.
pub fn check_weekday_numbers(expr: &str) -> Result<(), FieldError> {
    for part in expr.split(';') {
        let fields: Vec<_> = part.split_whitespace().collect();
        if let Some((quartz, cron)) = with_names(&fields, 1).zip(with_names(&fields, 0)) {
            let detail = format!(
                "{:?} is ambiguous, because weekday 1 is Sunday in Quartz and Monday in cron",
                fields.join(" ")
            );
            let hint = format!("write {quartz:?} for Quartz's meaning, or {cron:?} for cron's");
            return Err(FieldError::invalid("cron_expr", detail, hint));
        }
    }
    Ok(())
}

/// The expression with names for its weekday numbers, if `sunday` is the number of Sunday. `None`
/// if it has no `?` or no such number, or a number below `sunday`.
fn with_names(fields: &[&str], sunday: u32) -> Option<String> {
    let day_of_month = if fields.len() == 5 { 2 } else { 3 };
    fields.get(day_of_month).filter(|it| **it == "?")?;
    let weekdays = fields.get(day_of_month + 2)?;
    let (mut named, mut is_weekday) = (String::new(), true);
    for c in weekdays.chars() {
        match c.to_digit(10).filter(|_| is_weekday) {
            Some(number) => named.push_str(WEEKDAYS.get(number.checked_sub(sunday)? as usize)?),
            None => named.push(c),
        }
        is_weekday = c == ',' || is_weekday && !matches!(c, '#' | '/');
    }
    let mut translated = fields.to_vec();
    translated[day_of_month + 2] = &named;
    (named != *weekdays).then(|| translated.join(" "))
}

#[cfg(test)]
mod tests {
    use super::check_weekday_numbers;
    use crate::spec::cron::check;

    #[test]
    fn refusal_shows_both_meanings_as_valid_expressions() {
        for (expr, quartz, cron) in [
            ("0 0 9 ? * 2-6", "0 0 9 ? * MON-FRI", "0 0 9 ? * TUE-SAT"),
            ("0 15 10 ? * 6L", "0 15 10 ? * FRIL", "0 15 10 ? * SATL"),
            ("0 0 9 ? * 6#3 2031", "0 0 9 ? * FRI#3 2031", "0 0 9 ? * SAT#3 2031"),
            ("@daily; 0 9 ? * 1,7", "0 9 ? * SUN,SAT", "0 9 ? * MON,SUN"),
            ("0 9 ? * 5-7", "0 9 ? * THU-SAT", "0 9 ? * FRI-SUN"),
        ] {
            let hint = check_weekday_numbers(expr).expect_err(expr).hint;
            for named in [quartz, cron] {
                assert!(hint.contains(named) && check(named).is_ok(), "{named}: {hint}");
            }
        }
    }

    #[test]
    fn unambiguous_expressions_are_accepted() {
        // Quartz has no weekday 0.
        for expr in
            ["0 9 * * 1-5", "0 0 9 ? * MON#2", "0 0 9 ? * 0-4", "0 0 9 ? * */2", "0 9 1 * ?"]
        {
            assert_eq!(check_weekday_numbers(expr), Ok(()), "{expr}");
        }
    }
}
