//! Explains why an expression failed to parse when it carries text from a crontab line or another
//! scheduler: a comment, a zone, a command. The field parser would blame an unrelated field.

use alloc::format;
use alloc::string::String;

use super::error::CronError;
use super::field::{CronField, CronFieldKind, split_fields};
use crate::limits::CRON_CHARS_MAX;
use crate::spec::zone;

/// Returns a more precise error for an expression that is known to be invalid, if there is one.
pub(super) fn diagnose(source: &str) -> Option<CronError> {
    if source.len() > CRON_CHARS_MAX {
        return None;
    }
    let words = split_fields(source);
    let error = |span, detail: &str, hint: &str| {
        Some(CronError { part: None, span, detail: detail.into(), hint: String::from(hint) })
    };
    let &(start, first) = words.first()?;
    if first.starts_with(['"', '\'', '“', '‘']) {
        return error(
            start..source.len(),
            "the expression contains quotation marks",
            "remove them",
        );
    }
    if first.starts_with("cron(") {
        let detail = "cron(…) is the notation of Amazon EventBridge";
        let hint = "remove cron( and ), put 0 in front for the second, and write weekdays as names";
        return error(start..source.len(), detail, hint);
    }
    for (index, &(at, word)) in words.iter().enumerate() {
        if word.starts_with('#') {
            return error(at..source.len(), "the expression contains a comment", "remove it");
        }
        let follows_fields = index >= if first.starts_with('@') { 1 } else { 5 };
        let assigned = word.strip_prefix("CRON_TZ=").or_else(|| word.strip_prefix("TZ="));
        let trailing = || (follows_fields && zone::find("timezone", word).is_ok()).then_some(word);
        if let Some(name) = assigned.or_else(trailing) {
            let hint = format!("remove {word} and set timezone to {name}");
            return error(at..at + word.len(), "the expression contains a time zone", &hint);
        }
        let is_path = ["/", "./", "~/"].iter().any(|prefix| word.starts_with(prefix));
        // A single unknown word is more likely a misspelled weekday.
        let is_program = words.len() > 7
            && word.starts_with(char::is_alphabetic)
            && CronField::parse(CronFieldKind::DayOfWeek, word).is_err();
        if follows_fields && (is_path || is_program) {
            let hint = "remove it; the command belongs in the payload";
            return error(at..source.len(), "the expression is followed by a command", hint);
        }
    }
    None
}
