//! Converts the exit status and output of a command into the attempt's result.

use std::collections::VecDeque;
use std::io;
use std::os::unix::process::ExitStatusExt as _;
use std::path::Path;
use std::process::ExitStatus;

use bytes::Bytes;
use dtask_core::limits;
use dtask_core::worker::HandlerExit;

use super::attempt_dir::RequestedDelays;
use crate::runner::RERUN_REQUESTED;

/// `EX_TEMPFAIL`, the exit code of a command that requests a later attempt.
const EX_TEMPFAIL: i32 = 75;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum StdoutUse {
    /// It is the result, and is not logged (`--handler`).
    Result,
    /// It is logged, and its tail is the result (`exec`).
    Logged,
    /// It is logged, and all of it is the result (`exec` as the child of a durable function).
    LoggedResult,
}

/// The part of stdout that becomes the result, within the size limit.
pub(super) struct CapturedStdout {
    usage: StdoutUse,
    is_text: bool,
    data: VecDeque<u8>,
}

impl CapturedStdout {
    pub(super) const fn new(usage: StdoutUse, is_text: bool) -> Self {
        Self { usage, is_text, data: VecDeque::new() }
    }

    pub(super) fn into_result(self) -> Bytes {
        if self.is_text { text_of(self.data.into()) } else { result_of(self.data.into()) }
    }

    pub(super) fn push(&mut self, data: &[u8]) {
        match self.usage {
            StdoutUse::Result | StdoutUse::LoggedResult => {
                // One extra byte shows that the limit was exceeded (P7.8).
                let room = limits::RESULT_BYTES_MAX + 1 - self.data.len();
                self.data.extend(&data[..data.len().min(room)]);
            }
            StdoutUse::Logged => {
                self.data.extend(data);
                let surplus = self.data.len().saturating_sub(limits::OUTPUT_TAIL_BYTES_MAX);
                self.data.drain(..surplus);
            }
        }
    }
}

/// Converts output to a result. JSON and binary data stay as they are, and other text becomes a
/// JSON string without its final newline.
pub(super) fn result_of(data: Vec<u8>) -> Bytes {
    if data.is_empty() || data.len() > limits::RESULT_BYTES_MAX {
        return data.into();
    }
    if serde_json::from_slice::<&serde_json::value::RawValue>(&data).is_ok() {
        return Bytes::copy_from_slice(data.trim_ascii());
    }
    text_of(data)
}

/// Converts text to a JSON string without its final newline. Binary data stays as it is.
fn text_of(data: Vec<u8>) -> Bytes {
    match std::str::from_utf8(&data) {
        Ok(text) => {
            let text = text.strip_suffix('\n').unwrap_or(text);
            serde_json::Value::from(text).to_string().into()
        }
        Err(_) => data.into(),
    }
}

/// The exit code of a process, or -N if signal N ended it.
pub fn exit_code(status: ExitStatus) -> i32 {
    status.code().unwrap_or_else(|| -status.signal().unwrap_or_default())
}

/// Converts an [`exit_code`] to the attempt's outcome. Every failure is marked retryable, because
/// the leader applies the task's `no_retry_exit`.
pub(super) fn ending(code: i32, output: Bytes, delays: RequestedDelays) -> HandlerExit {
    let again_after = delays.again_after.filter(|_| code == EX_TEMPFAIL);
    let error = match code {
        0 => String::new(),
        _ if again_after.is_some() => RERUN_REQUESTED.to_owned(),
        1.. => format!("exit code {code}"),
        ..0 => format!("killed by signal {}", code.unsigned_abs()),
    };
    HandlerExit {
        succeeded: code == 0,
        retryable: true,
        exit_code: Some(code),
        output,
        error: error.into(),
        error_class: Box::default(),
        again_after,
        retry_after: delays.retry_after,
        retry_exactly: delays.retry_after.is_some(),
        conclusive: false,
        suspension: None,
    }
}

/// The outcome of a program that cannot be started, with a shell's exit code. It is retryable,
/// because another worker may have the program.
pub(super) fn not_started(program: &str, cwd: Option<&str>, error: &io::Error) -> HandlerExit {
    let exit_code = match error.kind() {
        io::ErrorKind::NotFound => Some(127),
        io::ErrorKind::PermissionDenied => Some(126),
        _ => None,
    };
    let text = match cwd {
        Some(cwd) if !Path::new(cwd).is_dir() => {
            format!("cannot start {program:?}: working directory {cwd:?} does not exist")
        }
        _ => format!("cannot start {program:?}: {error}"),
    };
    HandlerExit { exit_code, ..HandlerExit::failure(text, true) }
}
