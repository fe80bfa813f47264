//! The names of calls and events, and the full names of entries.

use alloc::borrow::Cow;
use alloc::format;
use alloc::string::String;

use sha2::{Digest, Sha256};

use super::error::JournalError;
use super::fingerprint::leading;
use crate::limits;

/// The size of the `~` and the hash that end a shortened name.
const HASH_BYTES: usize = 17;

/// The event that the entry with this full name waits for.
pub fn event_of(entry: &str) -> &str {
    let own = entry.rsplit_once('/').map_or(entry, |(_, own)| own);
    own.split_once('#').map_or(own, |(event, _)| event)
}

/// Whether `entry` is inside the loop, or other scope, with the full name `scope`.
pub fn is_below(entry: &str, scope: &str) -> bool {
    entry.strip_prefix(scope).is_some_and(|rest| rest.starts_with('/'))
}

/// The full name of the timer after a step's failed try with this number.
pub fn retry_timer(step: &str, number: u32) -> String {
    format!("{step}/retry-{number}")
}

/// The step that the timer with this full name delays. The name of a sleep has an odd number of
/// parts.
pub fn step_of_timer(timer: &str) -> Option<&str> {
    timer.rsplit_once('/').map(|(step, _)| step).filter(|_| timer.matches('/').count() % 2 == 1)
}

fn is_reserved(c: char) -> bool {
    c == '/' || c == '#' || c.is_control()
}

/// Turns any name that is not empty into one that [`check_name`] accepts, and keeps a valid one.
pub fn escape_name(name: &str) -> Cow<'_, str> {
    let max = limits::CALL_NAME_BYTES_MAX;
    if name.len() <= max && !name.contains(is_reserved) {
        return Cow::Borrowed(name);
    }
    let mut escaped = String::new();
    for c in name.chars().take(max + 1) {
        if is_reserved(c) || c == '%' {
            escaped.extend(c.encode_utf8(&mut [0; 4]).bytes().map(|byte| format!("%{byte:02X}")));
        } else {
            escaped.push(c);
        }
    }
    if escaped.len() > max {
        escaped.truncate(escaped.floor_char_boundary(max - HASH_BYTES));
        escaped += &format!("~{:016x}", leading(&Sha256::digest(name)[..8]));
    }
    Cow::Owned(escaped)
}

/// Checks the name of a call or of an event. The error says what a name must be.
pub fn check_name(name: &str) -> Result<(), String> {
    let max = limits::CALL_NAME_BYTES_MAX;
    if (1..=max).contains(&name.len()) && !name.contains(is_reserved) {
        return Ok(());
    } else if name.is_empty() {
        return Err("the name \"\" is invalid; use at least 1 character".into());
    }
    let shown = &name[..name.floor_char_boundary(max)];
    Err(format!(
        "the name {shown:?} is invalid; use 1 to {max} bytes without `/`, `#` or control characters"
    ))
}

pub fn check_full_name(name: &str) -> Result<(), JournalError> {
    let max = limits::ENTRY_NAME_BYTES_MAX;
    if name.len() > max {
        let shown = &name[..name.floor_char_boundary(max)];
        return Err(JournalError::permanent(format!(
            "the name `{shown}` and its loops exceed {max} bytes; use shorter names"
        )));
    }
    let is_valid = !name.is_empty() && !name.contains(char::is_control);
    if is_valid { Ok(()) } else { Err(JournalError::malformed()) }
}
