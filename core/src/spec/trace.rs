//! The W3C trace context that a submit can store with its task. It is not part of the task's
//! definition, and no decision depends on it.

use alloc::boxed::Box;
use alloc::format;

use super::error::{FieldError, excerpt};
use crate::limits::TRACESTATE_BYTES_MAX;

/// The length of a `traceparent` of version 00.
const PARENT_BYTES: usize = 55;
const EXAMPLE: &str = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";

/// A `traceparent` directly followed by its `tracestate`. Empty if the task has no trace context.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TraceContext(Box<str>);

impl TraceContext {
    pub const BYTES_MAX: usize = PARENT_BYTES + TRACESTATE_BYTES_MAX;

    /// Validates the two W3C headers, which are both empty for a task without a trace context. A
    /// later version of `traceparent` is reduced to version 00, as the standard asks. Fails if a
    /// value is malformed or too long, or if `state` is given without `parent`.
    pub fn parse(parent: &str, state: &str) -> Result<Self, FieldError> {
        if parent.is_empty() && state.is_empty() {
            return Ok(Self::default());
        }
        if parent.is_empty() {
            let hint = "set traceparent too, or remove tracestate";
            return Err(FieldError::invalid("tracestate", "requires traceparent", hint));
        }
        let Some(fields) = fields_of(parent) else {
            let detail = format!("{:?} is not a valid W3C traceparent", excerpt(parent));
            let hint = format!("use lower-case hex digits and nonzero ids, as in {EXAMPLE}");
            return Err(FieldError::invalid("traceparent", detail, hint));
        };
        if state.len() > TRACESTATE_BYTES_MAX {
            let detail =
                format!("is {} bytes, but the limit is {TRACESTATE_BYTES_MAX}", state.len());
            return Err(FieldError::invalid("tracestate", detail, "remove its last entries"));
        }
        if !state.bytes().all(|byte| (b' '..=b'~').contains(&byte)) {
            let detail = "may contain only printable ASCII characters";
            return Err(FieldError::invalid("tracestate", detail, "remove the other characters"));
        }
        Ok(Self(format!("00{fields}{state}").into()))
    }

    /// Wraps the result of an earlier [`Self::as_stored`].
    pub fn from_stored(text: &str) -> Self {
        Self(text.into())
    }

    /// The form in which the log, snapshots and history store it.
    pub fn as_stored(&self) -> &str {
        &self.0
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The value of the `traceparent` header, or empty.
    pub fn parent(&self) -> &str {
        self.0.get(..PARENT_BYTES).unwrap_or("")
    }

    /// The value of the `tracestate` header, or empty.
    pub fn state(&self) -> &str {
        self.0.get(PARENT_BYTES..).unwrap_or("")
    }
}

/// The part of a valid `traceparent` from the end of its version to the end of its flags.
fn fields_of(parent: &str) -> Option<&str> {
    let (known, rest) = parent.split_at_checked(PARENT_BYTES)?;
    let mut parts = known.split('-');
    let mut hex = |digits: usize| {
        let is_hex = |part: &&str| part.bytes().all(|it| matches!(it, b'0'..=b'9' | b'a'..=b'f'));
        parts.next().filter(|part| part.len() == digits).filter(is_hex)
    };
    let (version, trace, span, _flags) = (hex(2)?, hex(32)?, hex(16)?, hex(2)?);
    let is_zero = |id: &str| id.bytes().all(|digit| digit == b'0');
    let is_rest_allowed = rest.is_empty() || version != "00" && rest.starts_with('-');
    (version != "ff" && is_rest_allowed && !is_zero(trace) && !is_zero(span)).then(|| &known[2..])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn valid_context_keeps_both_values() {
        let trace = TraceContext::parse(EXAMPLE, "a=1,b=2").expect("valid");
        assert_eq!((trace.parent(), trace.state()), (EXAMPLE, "a=1,b=2"));
        assert_eq!(TraceContext::from_stored(trace.as_stored()), trace);
        assert!(TraceContext::parse("", "").expect("valid").is_empty());
    }

    #[test]
    fn later_version_is_reduced_to_version_zero() {
        let later = format!("cc{}-more", &EXAMPLE[2..]);
        assert_eq!(TraceContext::parse(&later, "").expect("valid").parent(), EXAMPLE);
    }

    #[test]
    fn malformed_values_name_their_field() {
        let field =
            |parent: &str, state: &str| TraceContext::parse(parent, state).expect_err(parent).field;
        for parent in [
            EXAMPLE.to_uppercase(),
            format!("{EXAMPLE}-more"),
            format!("ff{}", &EXAMPLE[2..]),
            format!("{}é", &EXAMPLE[..54]),
            EXAMPLE.replace("00f067aa0ba902b7", "0000000000000000"),
            EXAMPLE.replace("4bf92f3577b34da6a3ce929d0e0e4736", &"0".repeat(32)),
        ] {
            assert_eq!(field(&parent, ""), "traceparent");
        }
        assert_eq!(field("", "a=1"), "tracestate");
        assert_eq!(field(EXAMPLE, "a=1\r\nb: 2"), "tracestate");
        assert_eq!(field(EXAMPLE, &"a".repeat(TRACESTATE_BYTES_MAX + 1)), "tracestate");
    }
}
