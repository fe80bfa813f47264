//! What is wrong with a piece of a spec: the field, the fault with its number, the remedy.

use alloc::string::String;
use core::fmt;

/// One fault of a submitted spec. The caller's move.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FieldError {
    /// The kind of fault, in a word of docs/reference/errors.md.
    pub reason: InvalidReason,
    /// Which field, as callers know it (`cron_expr`, `priority`, …); inside a cron expression, the
    /// part (`cron_expr: hour`).
    pub field: String,
    /// What is wrong, lower case, with the offending value and the bound.
    pub detail: String,
    /// What to write instead.
    pub hint: String,
}

/// The reasons of docs/reference/errors.md that a spec alone can have.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum InvalidReason {
    /// A cron expression does not parse, or names no moment.
    CronInvalid,
    /// No such time zone.
    TimezoneUnknown,
    /// A payload above its bound.
    PayloadTooLarge,
    /// Steps come after each other in a circle.
    StepCycle,
    /// Any other field.
    FieldInvalid,
}

impl InvalidReason {
    /// As it stands in replies.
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
    /// A fault that has no reason of its own.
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

    /// The same fault under another reason.
    #[must_use]
    pub fn because(mut self, reason: InvalidReason) -> Self {
        self.reason = reason;
        self
    }
}

impl fmt::Display for FieldError {
    /// One line: field, detail, hint.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.field, self.detail)?;
        if !self.hint.is_empty() {
            write!(f, " ({})", self.hint)?;
        }
        Ok(())
    }
}

impl core::error::Error for FieldError {}

/// As much of a wrong word as a fault repeats: it may have megabytes.
pub(super) fn shown(word: &str) -> &str {
    &word[..word.floor_char_boundary(200)]
}
