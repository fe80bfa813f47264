//! What a caller is told, and what a function tells.

use std::fmt;
use std::time::Duration;

use dtask_core::spec::FieldError;
use dtask_process::work::TaskError;
use dtask_runtime::api::{Fault, spec};

/// An error from a [`Client`](crate::Client) or a [`Worker`](crate::Worker).
///
/// Match on [`Error::reason`] in code. The `Display` text is meant for people and may change.
#[derive(Clone, Debug)]
pub struct Error {
    reason: String,
    message: String,
}

impl Error {
    pub(crate) fn new(reason: &str, message: impl fmt::Display) -> Self {
        Self { reason: reason.to_owned(), message: message.to_string() }
    }

    pub(crate) fn setup(message: impl fmt::Display) -> Self {
        Self::new("SETUP", message)
    }

    pub(crate) fn refused(Fault(error): Fault) -> Self {
        let hints = error.errors.iter().map(|field| &*field.hint).filter(|hint| !hint.is_empty());
        let words: Vec<&str> = [&*error.detail].into_iter().chain(hints).collect();
        Self::new(&error.reason, words.join("; "))
    }

    pub(crate) fn field(wrong: FieldError) -> Self {
        Self::refused(spec::wrong_fields(&[wrong]))
    }

    /// Returns the machine-readable error reason.
    ///
    /// This is either one of the cluster's reasons, such as `NOT_FOUND`, `ID_CONFLICT` or
    /// `OUTCOME_UNKNOWN` (see `docs/reference/errors.md`), or one of these:
    ///
    /// - `UNREACHABLE`: no scheduler node responded, and the request was not applied.
    /// - `TASK_FAILED`, `TASK_CANCELLED`, `TASK_SKIPPED`: the task finished without a result.
    /// - `SETUP`: an option or environment variable is invalid, a system call failed, or the
    ///   cluster rejected the worker.
    pub fn reason(&self) -> &str {
        &self.reason
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl std::error::Error for Error {}

/// The error type of a handler.
///
/// The `?` operator and `.into()` convert any error or string into a retryable failure. Use
/// [`Failure::for_good`] for a failure that should not be retried.
#[derive(Debug)]
pub struct Failure(pub(crate) TaskError);

impl Failure {
    /// Creates a non-retryable failure with the message `why`. The run fails even if it has retries
    /// left.
    pub fn for_good(why: impl fmt::Display) -> Self {
        Self(TaskError::fatal(why.to_string()))
    }

    /// Ends this attempt and requests a new one after `wait`, without using up a retry. The run
    /// keeps its saved checkpoint.
    pub fn again_after(wait: Duration) -> Self {
        Self(TaskError::again_after(wait))
    }
}

impl<E: Into<Box<dyn std::error::Error>>> From<E> for Failure {
    fn from(error: E) -> Self {
        let error = error.into();
        let causes = std::iter::successors(Some(&*error), |&error| error.source());
        Self(TaskError::retry(causes.map(ToString::to_string).collect::<Vec<_>>().join(": ")))
    }
}
