//! Converts the exit status and output of a command into the attempt's result.

use std::io;
use std::os::unix::process::ExitStatusExt as _;
use std::path::Path;
use std::process::ExitStatus;

use bytes::Bytes;
use dtask_client::api::markers::{Loss, Marker};
use dtask_core::limits;
use dtask_core::spec::text::as_plain_text;
use dtask_core::worker::HandlerExit;

use super::attempt_dir::RequestedDelays;
use super::output_pump::PipeEnd;
use super::secrets::SecretMask;
use crate::runner::RERUN_REQUESTED;

/// `EX_TEMPFAIL`, the exit code of a command that requests a later attempt.
const EX_TEMPFAIL: i32 = 75;
/// The most masked data in the marker of a result, so that hooks and dependents get that marker.
const NEAREST_BYTES_MAX: usize = limits::HOOK_VALUE_BYTES_MAX / 2;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum StdoutUse {
    /// It is only the result, so too much of it fails the attempt (`--handler`).
    Result,
    /// It is also logged, and may have any size (`exec`).
    Logged,
}

/// The start of stdout, up to the size limit of a result.
pub(super) struct CapturedStdout {
    usage: StdoutUse,
    is_text: bool,
    data: Vec<u8>,
}

impl CapturedStdout {
    pub(super) const fn new(usage: StdoutUse, is_text: bool) -> Self {
        Self { usage, is_text, data: Vec::new() }
    }

    /// Returns all of the output unchanged, or else a marker.
    pub(super) fn into_result(self, end: PipeEnd) -> Bytes {
        let result = if self.is_text { text_of(self.data) } else { result_of(self.data) };
        let is_too_large = result.len() > limits::RESULT_BYTES_MAX;
        if is_too_large && self.usage == StdoutUse::Result {
            result
        } else if end.is_masked {
            masked_result(&result)
        } else if end.is_cut_off {
            let detail = "a daemon kept the output open; redirect the daemon's output";
            Loss::CutOff.marker(detail, b"").into()
        } else if is_too_large {
            too_large(
                "the output",
                "write it to a file or to stderr, or stream it with `dtask run`",
            )
        } else {
            result
        }
    }

    pub(super) fn push(&mut self, data: &[u8]) {
        // One extra byte shows that the limit was exceeded (P7.8).
        let room = limits::RESULT_BYTES_MAX + 1 - self.data.len();
        self.data.extend_from_slice(&data[..data.len().min(room)]);
    }
}

/// Converts output to a result. JSON and empty output stay as they are, and the rest is as for
/// [`text_of`].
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
pub(super) fn text_of(data: Vec<u8>) -> Bytes {
    let Ok(text) = std::str::from_utf8(&data) else { return data.into() };
    // A program that prints the result adds the final newline again, but only if there is none.
    let text = text.strip_suffix('\n').filter(|rest| !rest.ends_with('\n')).unwrap_or(text);
    serde_json::Value::from(text).to_string().into()
}

/// The marker for output that does not fit into a result.
pub(super) fn too_large(what: &str, advice: &str) -> Bytes {
    let limit = limits::RESULT_BYTES_MAX;
    Loss::TooLarge.marker(&format!("{what} exceeds {limit} bytes as JSON; {advice}"), b"").into()
}

/// The marker for a value that masking has changed into `nearest`.
pub(super) fn masked(nearest: &[u8]) -> Bytes {
    let detail = "the value of a secret was replaced by ***; keep it out of the output, or write \
                  the output to a file";
    Loss::Masked.marker(detail, nearest).into()
}

/// Like [`masked`], but the marker is always short text.
pub(super) fn masked_result(nearest: &[u8]) -> Bytes {
    let short = as_plain_text(nearest).filter(|it| it.len() <= NEAREST_BYTES_MAX);
    masked(short.unwrap_or_default().as_bytes())
}

/// Returns `value`, or a marker if it contains a secret.
pub(super) fn unless_masked(value: Bytes, mask: &SecretMask) -> Bytes {
    if mask.is_in(&value) { masked_result(&mask.all(value)) } else { value }
}

/// Puts the problem of an incomplete result into a success without an error, so that lists show it.
pub(super) fn explained(mut exit: HandlerExit) -> HandlerExit {
    if let Some(Marker::Inexact { problem, .. }) = Marker::of(&exit.output)
        && exit.succeeded
        && exit.error.is_empty()
    {
        exit.error = format!("the result is incomplete: {problem}").into();
    }
    exit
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
