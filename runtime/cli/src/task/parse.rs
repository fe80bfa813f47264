//! Parses option values: durations, enum names and numbers.

use dtask_core::spec::FieldError;
use dtask_core::spec::text::parse_duration_ms;
use dtask_proto::json::{Named, names};

pub(crate) fn duration_ms(field: &str, text: Option<&String>) -> Result<Option<i64>, FieldError> {
    text.map(|text| parse_ms(field, text)).transpose()
}

pub(super) fn parse_ms(field: &str, text: &str) -> Result<i64, FieldError> {
    parse_duration_ms(field, text).map(|ms| i64::try_from(ms).unwrap_or(i64::MAX))
}

/// Parses the name of an enum value into its protobuf number, or 0 if it is absent.
pub(crate) fn enum_value<E: Named>(field: &str, word: Option<&String>) -> Result<i32, FieldError> {
    let Some(word) = word else { return Ok(0) };
    names::number::<E>(word).map_err(|detail| FieldError::invalid(field, detail, ""))
}

pub(crate) fn number(field: &str, text: Option<&str>, max: u32) -> Result<Option<u32>, FieldError> {
    let parse = |text: &str| {
        text.parse().map_err(|_| {
            let hint = format!("use a value from 0 to {max}");
            FieldError::invalid(field, format!("`{text}` is not a non-negative integer"), hint)
        })
    };
    text.map(parse).transpose()
}
