//! The error with which a node or a worker refuses to change a journal.

use alloc::boxed::Box;

/// Why a journal cannot be changed. The attempt ends with this error.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JournalError {
    pub message: Box<str>,
    pub retryable: bool,
    /// The run diverges instead of failing, because an operator can repair the cause.
    pub diverged: bool,
}

impl JournalError {
    pub fn permanent(message: impl Into<Box<str>>) -> Self {
        Self { message: message.into(), retryable: false, diverged: false }
    }

    pub fn transient(message: &str) -> Self {
        Self { retryable: true, ..Self::permanent(message) }
    }

    /// The error for a write that no correct worker sends.
    pub fn malformed() -> Self {
        Self::permanent(
            "the worker sent an invalid journal write; please report this bug in its SDK",
        )
    }
}
