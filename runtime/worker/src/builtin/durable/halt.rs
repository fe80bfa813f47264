//! Decides how the attempt of a durable command ends, which may be before the command does.

use std::io;
use std::time::Duration;

use dtask_core::spec::durable::{JournalError, Suspension};
use dtask_core::worker::HandlerExit;

use super::Flow;
use super::output::{CallFailure, step_error, with_line};
use crate::builtin::attempt_dir::RequestedDelays;
use crate::builtin::outcome::ending;

/// The status of a pipeline whose writer has got SIGPIPE, under `set -o pipefail`.
const BROKEN_PIPE: i32 = 141;
const BROKEN_PIPE_ADVICE: &str = "status 141 means that a pipe was closed before its end, so if \
                                  the script pipes data into a step, give that step --stdin";

/// Why an attempt ends before its command does.
pub(super) enum Halt {
    Exit(Box<HandlerExit>),
    /// A step's body has failed, and `line` is the last line of its stderr.
    StepFailed {
        name: Box<str>,
        code: i32,
        line: Option<String>,
    },
    /// A `dtask flow` process has died during its call.
    CallerKilled,
}

impl From<JournalError> for Halt {
    fn from(error: JournalError) -> Self {
        fail(error.message, error.retryable)
    }
}

impl Flow {
    /// How the attempt ends, given that its command has ended with `exit`.
    pub(in crate::builtin) fn finish(
        self,
        exit: HandlerExit,
        delays: RequestedDelays,
    ) -> HandlerExit {
        let exit = HandlerExit { output: self.incomplete.clone().unwrap_or(exit.output), ..exit };
        let is_stopping = self.is_stopping();
        let failure = |error: &str, retryable| HandlerExit::failure(error, retryable);
        let exit = match (self.halt, self.last_failure) {
            // The error can say more than the replay's own.
            (Some(Halt::Exit(halt)), _) if halt.suspension == Some(Suspension::Diverged) => {
                return *halt;
            }
            (Some(Halt::Exit(halt)), _) => *halt,
            (Some(Halt::StepFailed { name, code, line }), _) => {
                let exit = ending(code, exit.output, delays);
                let error = step_error(&name, &with_line(&exit.error, line)).into();
                if exit.again_after.is_some() { exit } else { HandlerExit { error, ..exit } }
            }
            (Some(Halt::CallerKilled), _) => {
                failure("a `dtask flow` process was killed before its call had finished", true)
            }
            (None, _) if is_stopping => return exit,
            // A retry would replay the same failure.
            (None, Some(CallFailure { code, error }))
                if exit.exit_code == Some(code.into()) && exit.again_after.is_none() =>
            {
                HandlerExit { retryable: false, error: error.into(), ..exit }
            }
            (None, _) if exit.exit_code == Some(BROKEN_PIPE) => HandlerExit {
                error: format!("{}; {BROKEN_PIPE_ADVICE}", exit.error).into(),
                ..exit
            },
            (None, _) => exit,
        };
        self.replay.finish(exit)
    }
}

pub(super) fn fail(error: impl Into<Box<str>>, retryable: bool) -> Halt {
    Halt::Exit(Box::new(HandlerExit::failure(error, retryable)))
}

/// Ends an attempt so that the run continues in the next one, without using a retry.
pub(in crate::builtin) fn yielded() -> HandlerExit {
    HandlerExit { again_after: Some(Duration::ZERO), ..HandlerExit::failure("", true) }
}

pub(super) fn overlap() -> Halt {
    let error = "a call was made while another call was in progress; calls must not overlap, so \
                 do not run `dtask flow` in the background or twice in a pipeline";
    fail(error, false)
}

pub(super) fn lost(error: io::Error) -> Halt {
    if error.kind() != io::ErrorKind::InvalidData {
        return Halt::CallerKilled;
    }
    fail("cannot read a request of `dtask flow`; use the same version of dtask as the worker", true)
}
