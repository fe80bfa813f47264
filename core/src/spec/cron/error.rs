//! The error for an invalid cron expression.

use alloc::string::String;
use core::ops::Range;

use super::field::CronFieldKind;
use crate::spec::error::{FieldError, InvalidReason};

/// A syntax error in a cron expression.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CronError {
    /// The invalid field, or `None` if the error concerns the whole expression.
    pub part: Option<CronFieldKind>,
    /// The byte range of the error in the expression.
    pub span: Range<usize>,
    /// The problem, including the field's name and position.
    pub detail: String,
    pub hint: String,
}

impl From<CronError> for FieldError {
    fn from(error: CronError) -> Self {
        Self::invalid("cron_expr", error.detail, error.hint).with_reason(InvalidReason::CronInvalid)
    }
}
