//! The error with which a node or a worker refuses to change a journal.

use alloc::boxed::Box;

/// Why a journal cannot be changed. The attempt fails with this error.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JournalError {
    pub message: Box<str>,
    pub retryable: bool,
}

impl JournalError {
    pub fn permanent(message: impl Into<Box<str>>) -> Self {
        Self { message: message.into(), retryable: false }
    }

    /// The error for a write that no correct worker sends.
    pub fn malformed() -> Self {
        Self::permanent(
            "the worker sent an invalid journal write; please report this bug in its SDK",
        )
    }
}
