//! Converts enum numbers and durations between the API and `dtask_core`.

use dtask_core::spec::FieldError;

/// Decodes a protobuf enum field. Returns `None` if it is unspecified or unrecognized, and adds an
/// error to `unknown` in the second case.
pub(super) fn decode_enum<W: TryFrom<i32>, T>(
    field: &str,
    number: i32,
    convert: fn(W) -> Option<T>,
    unknown: &mut Vec<FieldError>,
) -> Option<T> {
    match W::try_from(number) {
        Ok(value) => convert(value),
        Err(_) => {
            let detail = format!("this node does not recognize the value {number}");
            unknown.push(FieldError::invalid(
                field,
                detail,
                "upgrade the node, or omit this field",
            ));
            None
        }
    }
}

/// Converts milliseconds to the API's signed type. Validated durations are far below its maximum.
pub(super) fn millis(ms: u64) -> i64 {
    i64::try_from(ms).unwrap_or(i64::MAX)
}
