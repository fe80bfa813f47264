//! The errors that clients and workers return, and the failures that handlers return.

use std::any::type_name;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use dtask_client::SendError;
use dtask_client::api::{ApiError, Reason};
use dtask_worker::TaskError;

use crate::{Accepted, time};

/// An error from a [`Client`](crate::Client) or a [`Worker`](crate::Worker).
///
/// Match on [`Error::kind`] or the more specific [`Error::reason`] in code. The `Display` text is
/// meant for people and may change.
#[derive(Clone, Debug)]
pub struct Error {
    reason: String,
    message: String,
    fields: Box<[InvalidField]>,
    retry_after: Option<Duration>,
    batch: Option<Arc<[Result<Accepted, Error>]>>,
    error_class: Option<Box<str>>,
    /// A handler has submitted its own task.
    pub(crate) is_own_task: bool,
}

/// The category of an [`Error`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum ErrorKind {
    /// The request is invalid, or a value cannot be converted to or from JSON.
    Invalid,
    /// The task, run or attempt does not exist.
    NotFound,
    /// The state of the task or the cluster does not allow the request.
    Conflict,
    /// A limit or quota has been reached. Try again after [`Error::retry_after`].
    Busy,
    /// The cluster or its history database is unavailable, and the request had no effect.
    Unavailable,
    /// The request may or may not have taken effect. Repeat a submission with the same id.
    OutcomeUnknown,
    /// The access token is invalid or does not allow the request.
    Denied,
    /// The task finished with a failure.
    TaskFailed,
    /// The task was cancelled.
    TaskCancelled,
    /// The task was skipped.
    TaskSkipped,
    /// Submit middleware rejected the task with [`Error::rejected`].
    Rejected,
    /// The client or worker is misconfigured.
    Setup,
    /// An internal error, or a reason that this version of the SDK does not know.
    Other,
}

/// A field of a request that failed validation.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct InvalidField {
    /// The JSON name or path of the field.
    pub field: String,
    /// A description of the problem.
    pub detail: String,
    /// A suggestion for fixing the problem. May be empty.
    pub hint: String,
}

impl Error {
    pub(crate) fn new(reason: &str, message: impl fmt::Display) -> Self {
        let (reason, message) = (reason.to_owned(), message.to_string());
        Self {
            reason,
            message,
            fields: Box::default(),
            retry_after: None,
            batch: None,
            error_class: None,
            is_own_task: false,
        }
    }

    /// Creates the error with which submit middleware rejects a task. Its reason is `REJECTED`.
    pub fn rejected(message: impl fmt::Display) -> Self {
        Self::new("REJECTED", message)
    }

    pub(crate) fn setup(message: impl fmt::Display) -> Self {
        Self::new("SETUP", message)
    }

    pub(crate) fn refused(ApiError(error): ApiError) -> Self {
        let hints = error.errors.iter().map(|field| &*field.hint).filter(|hint| !hint.is_empty());
        let words: Vec<&str> = [&*error.detail].into_iter().chain(hints).collect();
        let plain = Self::new(&error.reason, words.join("; "));
        let fields = error.errors.into_iter();
        let fields =
            fields.map(|it| InvalidField { field: it.field, detail: it.detail, hint: it.hint });
        let retry_after = error.retry_after.map(time::from_millis);
        Self { fields: fields.collect(), retry_after, ..plain }
    }

    pub(crate) fn request(error: dtask_client::Error) -> Self {
        use dtask_client::Error::{Busy, OutcomeUnknown, Refused, Unreachable};
        match error {
            OutcomeUnknown(_) => Self::new("OUTCOME_UNKNOWN", error),
            Unreachable(cause) => Self::new(
                "UNREACHABLE",
                format!("{cause}; start a scheduler with `dtask dev`, or set DTASK_SERVER"),
            ),
            Refused(SendError::Api(fault)) => Self::refused(fault),
            Refused(SendError::WrongPort { fault, .. }) | Busy { refusal: Some(fault), .. } => {
                Self::refused(*fault)
            }
            Refused(cause) | Busy { cause, .. } => {
                Self::setup(format!("{cause}; {}", cause.hint()))
            }
        }
    }

    pub(crate) fn field(wrong: dtask_core::spec::FieldError) -> Self {
        let error = Self::refused(ApiError::invalid(&wrong.field, wrong.detail, wrong.hint));
        Self { reason: Reason::from(wrong.reason).word().to_owned(), ..error }
    }

    /// Prefixes the message with the part of the request that caused the error.
    pub(crate) fn within(self, part: fmt::Arguments<'_>) -> Self {
        Self { message: format!("{part}: {}", self.message), ..self }
    }

    pub(crate) fn with_batch(self, results: Vec<Result<Accepted, Self>>) -> Self {
        Self { batch: Some(results.into()), ..self }
    }

    /// Returns the category of the error.
    pub fn kind(&self) -> ErrorKind {
        match self.reason() {
            "FIELD_INVALID" | "CRON_INVALID" | "TIMEZONE_UNKNOWN" | "JSON_INVALID"
            | "PAYLOAD_TOO_LARGE" | "BATCH_TOO_LARGE" | "STEP_CYCLE" | "RESULT_INEXACT" => {
                ErrorKind::Invalid
            }
            "NOT_FOUND" | "UPSTREAM_UNKNOWN" | "DELETED" => ErrorKind::NotFound,
            "ID_CONFLICT"
            | "IDEMPOTENCY_KEY_REUSED"
            | "TERMINAL"
            | "RUNNING"
            | "BEGUN"
            | "NOT_WAITING"
            | "REVISION_MISMATCH"
            | "HISTORY_GAP"
            | "RUN_INPUT_UNKNOWN"
            | "FEATURE_LEVEL_TOO_LOW" => ErrorKind::Conflict,
            "QUEUE_FULL" => ErrorKind::Busy,
            "UNREACHABLE" | "NO_LEADER" | "UNAVAILABLE" | "LAGGING" | "HISTORY_UNAVAILABLE" => {
                ErrorKind::Unavailable
            }
            "OUTCOME_UNKNOWN" => ErrorKind::OutcomeUnknown,
            "UNAUTHENTICATED" | "FORBIDDEN" => ErrorKind::Denied,
            "TASK_FAILED" => ErrorKind::TaskFailed,
            "TASK_CANCELLED" => ErrorKind::TaskCancelled,
            "TASK_SKIPPED" => ErrorKind::TaskSkipped,
            "REJECTED" => ErrorKind::Rejected,
            "SETUP" | "WRONG_PORT" | "STORE_NOT_CONFIGURED" => ErrorKind::Setup,
            _ => ErrorKind::Other,
        }
    }

    /// Returns the fields that failed validation, if any.
    pub fn fields(&self) -> &[InvalidField] {
        &self.fields
    }

    /// Returns how long to wait before trying again, if the cluster has recommended a delay.
    pub const fn retry_after(&self) -> Option<Duration> {
        self.retry_after
    }

    /// For `TASK_FAILED`, returns the class of the handler's error with its module, such as
    /// `socket.gaierror` from Python, or the [`Failure::error_type`] of a Rust handler. It is `None`
    /// if the worker reported none.
    pub fn error_class(&self) -> Option<&str> {
        self.error_class.as_deref()
    }

    pub(crate) fn with_error_class(self, class: &str) -> Self {
        Self { error_class: (!class.is_empty()).then(|| class.into()), ..self }
    }

    /// For an error from [`Client::submit_many`](crate::Client::submit_many), returns the outcome
    /// of each task in order. Tasks beyond the end of the slice were not sent.
    pub fn batch(&self) -> &[Result<Accepted, Self>] {
        self.batch.as_deref().unwrap_or_default()
    }

    /// Returns the machine-readable error reason.
    ///
    /// This is either one of the cluster's reasons, such as `NOT_FOUND`, `ID_CONFLICT` or
    /// `OUTCOME_UNKNOWN` (see `docs/reference/errors.md`), or one of these:
    ///
    /// - `UNREACHABLE`: no scheduler node responded, and the request was not applied.
    /// - `TASK_FAILED`, `TASK_CANCELLED`, `TASK_SKIPPED`: the task finished without a result.
    /// - `REJECTED`: submit middleware rejected the task.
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
pub struct Failure {
    pub(crate) error: TaskError,
    pub(crate) cause_class: Box<str>,
}

impl Failure {
    /// Creates a non-retryable failure with the message `why`. The run fails even if it has retries
    /// left.
    pub fn for_good(why: impl fmt::Display) -> Self {
        Self::of_type(error_type_of(&why), TaskError::fatal(why.to_string()))
    }

    /// Creates a failure with the message `why`, whose retry waits exactly `wait` instead of the
    /// task's backoff. It uses up a retry, and fails the run if none is left.
    pub fn retry_after(wait: Duration, why: impl fmt::Display) -> Self {
        Self::of_type(error_type_of(&why), TaskError::retry_after(why.to_string(), wait))
    }

    /// Ends this attempt and requests a new one after `wait`, without using up a retry. The run
    /// keeps its saved checkpoint.
    pub fn again_after(wait: Duration) -> Self {
        Self::of_type(PLAIN, TaskError::again_after(wait))
    }

    pub(crate) fn of_type(error_type: &'static str, mut error: TaskError) -> Self {
        error.class = error_type;
        Self { error, cause_class: Box::default() }
    }

    /// Returns the message that is stored as the attempt's error. It includes the error's sources.
    pub fn message(&self) -> &str {
        &self.error.message
    }

    /// Returns the name of the error type that the failure was made from, `panic` for a panic, or
    /// `dtask::Failure` for a plain message. Use it to group failures; type names can change
    /// between compiler versions. The calls of a [`Flow`](crate::Flow) return `dtask::StepFailed`,
    /// `dtask::TaskFailed` and `dtask::TimedOut`.
    pub const fn error_type(&self) -> &'static str {
        self.error.class
    }

    /// If a step or child of a [`Flow`](crate::Flow) has failed, returns the
    /// [class](Error::error_class) of its error, if that was stored. It is `Fail` for a step
    /// that has passed a plain message to [`Failure::for_good`].
    pub fn cause_class(&self) -> Option<&str> {
        Some(&*self.cause_class).filter(|class| !class.is_empty())
    }

    /// Returns true if a wait of a [`Flow`](crate::Flow) has timed out.
    pub fn is_timeout(&self) -> bool {
        self.error.class == TIMED_OUT
    }

    /// Returns false if the failure ends the run even if it has retries left.
    pub const fn is_retryable(&self) -> bool {
        self.error.retryable
    }

    /// Returns the delay that was passed to [`Failure::again_after`]. Such a failure is not an
    /// error, so middleware should not report it as one. A durable function that waits gives zero.
    pub const fn requested_delay(&self) -> Option<Duration> {
        self.error.again_after
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.message())
    }
}

impl<E: Into<Box<dyn std::error::Error>>> From<E> for Failure {
    fn from(error: E) -> Self {
        let error_type = error_type_of(&error);
        let error = error.into();
        let causes = std::iter::successors(Some(&*error), |&error| error.source());
        let message = causes.map(ToString::to_string).collect::<Vec<_>>().join(": ");
        // A retry would repeat the handler's effects, only to be refused again.
        let is_final = error.downcast_ref::<Error>().is_some_and(|it| it.is_own_task);
        Self::of_type(error_type, TaskError { retryable: !is_final, ..TaskError::retry(message) })
    }
}

/// The error type of a failure that was made from a string.
pub(crate) const PLAIN: &str = "dtask::Failure";
pub(crate) const TIMED_OUT: &str = "dtask::TimedOut";

fn error_type_of<E>(_: &E) -> &'static str {
    let name = type_name::<E>().trim_start_matches('&');
    if name == type_name::<str>() || name == type_name::<String>() { PLAIN } else { name }
}
