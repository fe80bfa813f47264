//! The error type of the CLI: a one-line message, a hint and an exit code.

use std::fmt;
use std::io;

use dtask_client::api::{ApiError, Reason};
use dtask_core::spec::FieldError;
use tonic::Code;

/// The exit codes of docs/reference/errors.md.
pub(crate) mod code {
    pub(crate) const SUCCESS: u8 = 0;
    /// The task failed. For `dtask apply`: some tasks failed, or `--exit-code` found changes.
    pub(crate) const TASK_FAILED: u8 = 1;
    /// Invalid usage or input.
    pub(crate) const USAGE: u8 = 2;
    pub(crate) const NOT_FOUND: u8 = 3;
    /// The request was refused, or the cluster is degraded.
    pub(crate) const REFUSED: u8 = 4;
    /// The cluster is unreachable, and nothing was changed.
    pub(crate) const UNREACHABLE: u8 = 5;
    /// The outcome is unknown. Repeat the request with the same id.
    pub(crate) const UNKNOWN: u8 = 6;
    pub(crate) const WAIT_TIMED_OUT: u8 = 7;
    /// `dtask run`: the command succeeded, and part of its output is lost.
    pub(crate) const OUTPUT_LOST: u8 = 123;
    /// `dtask run`: the command ran longer than its timeout.
    pub(crate) const RUN_TIMED_OUT: u8 = 124;
    /// `dtask run`: DTask itself failed.
    pub(crate) const RUN_FAILED: u8 = 125;
    /// Added to the number of the signal that ended `dtask run`'s command, or a bulk operation.
    pub(crate) const SIGNAL: u8 = 128;
}

/// The error of a failed command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Failure {
    /// The process exit code, from [`code`].
    pub code: u8,
    /// One line in lower case. If it is empty, nothing is printed.
    pub message: String,
    /// How to fix the problem. May be empty.
    pub hint: String,
    /// The request certainly had no effect. The printed error says so after the message.
    pub no_effect: bool,
}

impl Failure {
    pub(crate) fn new(code: u8, message: impl Into<String>) -> Self {
        Self { code, message: message.into(), hint: String::new(), no_effect: false }
    }

    pub(crate) fn usage(message: impl Into<String>) -> Self {
        Self::new(code::USAGE, message)
    }

    /// Converts a write error. A closed pipe (`dtask … | head`) is a silent success.
    pub(crate) fn output(error: io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::BrokenPipe => Self::quiet(code::SUCCESS),
            _ => Self::new(code::REFUSED, format!("cannot write output: {error}")),
        }
    }

    /// The cluster could not search all of its history, so an empty result would prove nothing.
    pub(crate) fn incomplete() -> Self {
        let why = "the history database is unavailable, is behind or has rejected rows";
        Self::new(code::REFUSED, format!("the result is incomplete: {why}"))
            .hint("`dtask cluster doctor` shows the cause; repeat the command once it is fixed")
    }

    /// Exits with `code` without printing a message.
    pub(crate) fn quiet(code: u8) -> Self {
        Self::new(code, "")
    }

    #[must_use]
    pub(crate) fn hint(mut self, hint: impl Into<String>) -> Self {
        self.hint = hint.into();
        self
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "error: {}", self.message)?;
        if self.no_effect {
            f.write_str("; nothing was changed")?;
        }
        if !self.hint.is_empty() {
            write!(f, "\nhint: {}", self.hint)?;
        }
        Ok(())
    }
}

impl From<ApiError> for Failure {
    fn from(api_error: ApiError) -> Self {
        let exit = match (api_error.code(), api_error.reason()) {
            (_, Some(Reason::OutcomeUnknown)) => code::UNKNOWN,
            (_, Some(Reason::NoLeader)) => code::UNREACHABLE,
            (Code::InvalidArgument | Code::OutOfRange, _) => code::USAGE,
            (Code::NotFound, _) => code::NOT_FOUND,
            _ => code::REFUSED,
        };
        let hints: Vec<_> = api_error
            .0
            .errors
            .iter()
            .filter(|error| !error.hint.is_empty())
            .map(|error| match api_error.0.errors.len() {
                1 => error.hint.clone(),
                _ => format!("{}: {}", error.field, error.hint),
            })
            .collect();
        let hint = match api_error.reason() {
            // Without `retry_after`, a retry would get the same reply.
            Some(Reason::OutcomeUnknown) if api_error.0.retry_after.is_none() => {
                "run `dtask task get ID` to check whether it ran; to run it again, use a new --id"
                    .to_owned()
            }
            Some(Reason::OutcomeUnknown) => {
                "repeat the command; when submitting a task, use the same --id".to_owned()
            }
            Some(Reason::IdConflict) if hints.is_empty() => {
                "to change an existing task, use `dtask task update ID`".to_owned()
            }
            Some(Reason::Deleted) => "run the command again to submit it as a new task".to_owned(),
            _ => hints.join("; "),
        };
        Self::new(exit, api_error.message()).hint(hint)
    }
}

impl From<FieldError> for Failure {
    fn from(error: FieldError) -> Self {
        Self::usage(format!("{}: {}", error.field, error.detail)).hint(error.hint)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn api_errors_map_to_documented_exit_codes() {
        let cases = [
            (ApiError::invalid("queue", "too long", "shorten it"), code::USAGE),
            (ApiError::not_found("task", "a"), code::NOT_FOUND),
            (ApiError::new(Code::AlreadyExists, Reason::IdConflict, "taken"), code::REFUSED),
            (ApiError::new(Code::ResourceExhausted, Reason::QueueFull, "full"), code::REFUSED),
            (ApiError::history_unavailable(), code::REFUSED),
            (ApiError::no_leader(), code::UNREACHABLE),
            (ApiError::outcome_unknown(), code::UNKNOWN),
        ];
        for (fault, exit) in cases {
            assert_eq!(Failure::from(fault.clone()).code, exit, "{fault:?}");
        }
    }

    #[test]
    fn only_no_effect_claims_that_nothing_changed() {
        let detail = "no leader is known";
        let unsure = Failure::from(ApiError::new(Code::Unavailable, Reason::NoLeader, detail));
        assert_eq!(unsure.to_string(), "error: no leader is known");
        let failure = Failure { no_effect: true, ..unsure };
        assert_eq!(failure.to_string(), "error: no leader is known; nothing was changed");
    }

    #[test]
    fn a_closed_pipe_is_a_quiet_exit() {
        let failure = Failure::output(io::Error::from(io::ErrorKind::BrokenPipe));
        assert_eq!(failure, Failure::quiet(code::SUCCESS));
    }

    #[test]
    fn a_failure_is_one_line_and_a_hint() {
        let failure = Failure::from(ApiError::invalid("queue", "too long", "shorten it"));
        assert_eq!(failure.to_string(), "error: queue: too long\nhint: shorten it");
    }
}
