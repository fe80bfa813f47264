//! Validates the ids, names and timestamps in client requests.

use alloc::format;

use super::error::FieldError;
use super::text::out_of_range;
use crate::limits;
use crate::time::Timestamp;

/// Validates an id against the pattern in docs/reference/task.md.
pub fn check_id(field: &str, id: &str) -> Result<(), FieldError> {
    let hint =
        "use 1 to 128 letters, digits and the characters . _ : -, starting with a letter or digit";
    if id.is_empty() {
        return Err(FieldError::invalid(field, "must not be empty", hint));
    }
    let first = id.starts_with(|c: char| c.is_ascii_alphanumeric());
    let fits = |c: char| first && u8::try_from(c).is_ok_and(is_id_byte);
    // The fold avoids a branch per byte, which the CPU would mispredict on UUIDs.
    if !id.bytes().fold(first, |all, byte| all & is_id_byte(byte))
        && let Some((at, c)) = id.char_indices().find(|(_, c)| !fits(*c))
    {
        let detail = format!("{c:?} at position {} is not allowed", at + 1);
        return Err(FieldError::invalid(field, detail, hint));
    }
    if id.len() > limits::NAME_CHARS_MAX {
        return Err(too_long(field, id.len()));
    }
    Ok(())
}

const fn is_id_byte(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() | (byte == b'.') | (byte == b'_') | (byte == b':') | (byte == b'-')
}

/// Checks that an optional time is in the range that every client can display.
pub fn check_time(field: &str, time: Option<Timestamp>) -> Result<(), FieldError> {
    match time {
        Some(time) if !Timestamp::VALID_RANGE.contains(&time) => {
            Err(out_of_range(field, format!("{time}")))
        }
        Some(_) | None => Ok(()),
    }
}

/// Refuses excess length, control characters and surrounding spaces. An empty name is valid.
pub fn check_name(field: &str, name: &str) -> Result<(), FieldError> {
    if name.len() <= limits::NAME_CHARS_MAX && name.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Ok(());
    }
    let chars = name.chars().count();
    if chars > limits::NAME_CHARS_MAX {
        return Err(too_long(field, chars));
    }
    if let Some(at) = name.chars().position(|c| c.is_control() || c == '\u{feff}') {
        return Err(FieldError::invalid(
            field,
            format!("the character at position {} is a control character", at + 1),
            "use printable characters",
        ));
    }
    if name.trim().len() != name.len() {
        return Err(FieldError::invalid(
            field,
            "must not begin or end with a space",
            "remove the space",
        ));
    }
    Ok(())
}

pub(super) fn required_name<'a>(field: &str, name: &'a str) -> Result<&'a str, FieldError> {
    if name.is_empty() {
        let hint = "set the task type, such as exec";
        return Err(FieldError::invalid(field, "must not be empty", hint));
    }
    check_name(field, name).map(|()| name)
}

fn too_long(field: &str, chars: usize) -> FieldError {
    let max = limits::NAME_CHARS_MAX;
    FieldError::invalid(
        field,
        format!("has {chars} characters, but the limit is {max}"),
        "use a shorter value",
    )
}

/// Whether `name` can name a tag or label. `<<` is excluded because YAML uses it to merge maps.
pub(super) fn is_key(name: &str) -> bool {
    !name.is_empty() && !name.contains('=') && name != "<<"
}
