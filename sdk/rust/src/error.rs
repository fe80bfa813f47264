//! What a caller is told, and what a function tells.

use std::fmt;
use std::time::Duration;

use dtask_core::spec::FieldError;
use dtask_process::work::TaskError;
use dtask_runtime::api::{Fault, spec};

/// Why a call, or a worker, did not succeed.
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

    /// For programs: one of the cluster's reasons (`NOT_FOUND`, `ID_CONFLICT`, `OUTCOME_UNKNOWN` and
    /// the others of docs/reference/task.md), or
    ///
    /// - `UNREACHABLE`: no scheduler answered, and nothing was done;
    /// - `TASK_FAILED`, `TASK_CANCELLED`, `TASK_SKIPPED`: it ended without a result;
    /// - `SETUP`: an option, a variable or the machine is not as it must be.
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

/// Why a function has no result. `?` makes one of any error or text, and that may be retried.
#[derive(Debug)]
pub struct Failure(pub(crate) TaskError);

impl Failure {
    /// Another attempt is pointless.
    pub fn for_good(why: impl fmt::Display) -> Self {
        Self(TaskError::fatal(why.to_string()))
    }

    /// Not now: the run goes on after `wait`, and that costs no retry.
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
