//! The validation error for one field of a task definition.

use alloc::string::String;
use core::fmt;

/// An invalid field in a client's request, with advice on how to fix it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FieldError {
    pub reason: InvalidReason,
    /// The field's name in the API, such as `cron_expr` or `priority`.
    pub field: String,
    /// The problem in lower case, with the offending value and the limit.
    pub detail: String,
    /// Advice on how to fix the error. May be empty.
    pub hint: String,
}

/// The error reasons of docs/reference/errors.md that validation can produce.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum InvalidReason {
    /// A cron expression does not parse or never matches.
    CronInvalid,
    TimezoneUnknown,
    PayloadTooLarge,
    StepCycle,
    /// Any other validation error.
    FieldInvalid,
}

impl InvalidReason {
    /// The reason's code in API responses.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::CronInvalid => "CRON_INVALID",
            Self::TimezoneUnknown => "TIMEZONE_UNKNOWN",
            Self::PayloadTooLarge => "PAYLOAD_TOO_LARGE",
            Self::StepCycle => "STEP_CYCLE",
            Self::FieldInvalid => "FIELD_INVALID",
        }
    }
}

impl FieldError {
    pub fn invalid(
        field: impl Into<String>,
        detail: impl Into<String>,
        hint: impl Into<String>,
    ) -> Self {
        Self {
            reason: InvalidReason::FieldInvalid,
            field: field.into(),
            detail: detail.into(),
            hint: hint.into(),
        }
    }

    #[must_use]
    pub fn with_reason(mut self, reason: InvalidReason) -> Self {
        self.reason = reason;
        self
    }
}

impl fmt::Display for FieldError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.field, self.detail)?;
        if !self.hint.is_empty() {
            write!(f, " ({})", self.hint)?;
        }
        Ok(())
    }
}

impl core::error::Error for FieldError {}

/// Truncates an invalid value for an error message, since it can be megabytes long.
pub(super) fn excerpt(word: &str) -> &str {
    &word[..word.floor_char_boundary(200)]
}
