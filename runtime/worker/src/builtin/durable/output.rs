//! Converts between journal entries and what scripts have: output, errors and exit codes.

use bytes::Bytes;
use dtask_client::api::markers::{Loss, Marker, inexact};
use dtask_core::spec::durable::{EntryKind, EntryState, JournalEntry, child_failure, escape_name};
use serde::de::IgnoredAny;

use crate::builtin::last_line::StderrTail;
use crate::builtin::secrets::SecretMask;

/// The exit code after a child has failed or was cancelled, as for `dtask task wait`.
const CHILD_FAILED: u8 = 1;
/// The exit code after a timeout, as for `dtask task wait`.
const TIMED_OUT: u8 = 7;
/// A recorded failure starts with this text and its exit code, which a replay reads back.
const RECORDED_CODE: &str = "exit code ";
/// A loop's state is passed in an environment variable, which Linux limits to 128 KiB.
const STATE_BYTES_MAX: usize = 64 << 10;
/// The bytes that a line of a map cannot contain.
const BREAKS: [u8; 3] = [b'\n', b'\r', 0];

/// How `dtask flow` exits after a recorded failure or a timeout.
#[derive(Clone)]
pub(super) struct CallFailure {
    pub(super) code: u8,
    pub(super) error: String,
}

/// The failure of a settled entry, or `None` if it has succeeded.
pub(super) fn failure(entry: &JournalEntry) -> Option<CallFailure> {
    let JournalEntry { name, kind, state, value, .. } = entry;
    let (code, error) = match (state, kind) {
        (EntryState::Succeeded, _) => (CHILD_FAILED, unreadable(entry)?),
        (EntryState::TimedOut, EntryKind::Event) => {
            (TIMED_OUT, format!("the wait for event `{name}` timed out"))
        }
        (EntryState::TimedOut, _) => (TIMED_OUT, format!("the race `{name}` timed out")),
        (_, EntryKind::Step) => {
            let error = String::from_utf8_lossy(value);
            let code = error.strip_prefix(RECORDED_CODE).and_then(|it| it.split(':').next());
            let code = code.and_then(|code| code.parse().ok()).filter(|code| *code != 0);
            (code.unwrap_or(1), step_error(name, &error))
        }
        _ => {
            let (id, error) = child_failure(value);
            let ended = if *state == EntryState::Cancelled { "was cancelled" } else { "failed" };
            let line = (!error.is_empty()).then(|| error.to_owned());
            (CHILD_FAILED, with_line(&format!("the child `{name}` ({id}) {ended}"), line))
        }
    };
    Some(CallFailure { code, error })
}

/// The marker that an entry has in place of its value.
pub(super) fn marker(entry: &JournalEntry) -> Option<Marker<'_>> {
    let marker = Marker::of(&entry.value).filter(|_| entry.state == EntryState::Succeeded)?;
    // A step can print any bytes, and the worker marks them only if it has masked them.
    (is_foreign(entry) || marker.loss() == Some(Loss::Masked)).then_some(marker)
}

/// The error if an entry has only a [`marker`].
pub(in crate::builtin) fn unreadable(entry: &JournalEntry) -> Option<String> {
    Some(format!("cannot read `{}`: {}", entry.name, marker(entry)?))
}

/// Whether an entry's value comes from outside the function.
pub(in crate::builtin) const fn is_foreign(entry: &JournalEntry) -> bool {
    matches!(entry.kind, EntryKind::Event | EntryKind::Child)
}

/// The value of a step that has failed with this exit code and last line of stderr.
pub(super) fn recorded_failure(code: i32, line: Option<String>) -> String {
    with_line(&format!("{RECORDED_CODE}{}", shell_code(code)), line)
}

/// The status that a shell gives for an exit code, which is -N for signal N.
pub(super) fn shell_code(code: i32) -> u8 {
    u8::try_from(if code < 0 { 128_i32.saturating_sub(code) } else { code }).unwrap_or(u8::MAX)
}

pub(super) fn last_line(stderr: &[u8], mask: &SecretMask) -> Option<String> {
    let mut tail = StderrTail::default();
    tail.push(stderr);
    tail.last_line(|line| mask.text(line))
}

/// What a call prints. The output of a step or a loop is unchanged. The text of an event or a child
/// has no JSON quotes, and ends with a newline.
pub(super) fn value(entry: &JournalEntry) -> Bytes {
    if !is_foreign(entry) {
        return entry.value.clone();
    }
    let mut text = unquoted(&entry.value);
    if text.last().is_some_and(|last| *last != b'\n') && std::str::from_utf8(&text).is_ok() {
        text.push(b'\n');
    }
    text.into()
}

/// What a race prints: a line with the key of its winner, and then the winner's value.
pub(super) fn winner(entry: &JournalEntry, keys: &[Box<str>]) -> Vec<u8> {
    let escaped = entry.name.rsplit('/').next().unwrap_or_default();
    let key =
        keys.iter().map(|key| &**key).find(|key| escape_name(key) == escaped).unwrap_or(escaped);
    [key.as_bytes(), b"\n", &value(entry)].concat()
}

/// What a map prints: one line for each item. Exactly the lines that start with `"` are JSON
/// strings.
pub(super) fn lines(items: &[JournalEntry]) -> Vec<u8> {
    let mut lines = Vec::new();
    for JournalEntry { value, .. } in items {
        let is_structure = matches!(value.trim_ascii_start().first(), Some(b'{' | b'['))
            && serde_json::from_slice::<IgnoredAny>(value).is_ok();
        let mut line = unquoted(value);
        if is_structure {
            line.retain(|byte| !BREAKS.contains(byte));
        } else if needs_quotes(&line) {
            line = serde_json::Value::from(String::from_utf8_lossy(&line)).to_string().into();
        }
        lines.extend(line);
        lines.push(b'\n');
    }
    lines
}

/// Replaces the value of a map's item by a marker if [`lines`] would change its bytes.
pub(super) fn mark_binary(item: &mut JournalEntry) {
    let is_binary = item.state == EntryState::Succeeded && str::from_utf8(&item.value).is_err();
    if is_binary && needs_quotes(&item.value) {
        let problem = "the output is not UTF-8, so it cannot be printed as one line; encode it, for \
                       example with base64";
        item.value = inexact(problem, b"").into();
    }
}

fn needs_quotes(line: &[u8]) -> bool {
    line.starts_with(b"\"") || line.iter().any(|byte| BREAKS.contains(byte))
}

fn unquoted(value: &[u8]) -> Vec<u8> {
    serde_json::from_slice(value).map_or_else(|_| value.to_vec(), String::into_bytes)
}

/// Converts an iteration's stdout to the next state. Like `$(...)`, it removes final newlines.
pub(super) fn next_state(mut stdout: Bytes) -> Result<Bytes, String> {
    stdout.truncate(stdout.iter().rposition(|byte| *byte != b'\n').map_or(0, |last| last + 1));
    if stdout.len() <= STATE_BYTES_MAX && !stdout.contains(&0) {
        return Ok(stdout);
    }
    Err(format!(
        "the state of a loop exceeds {STATE_BYTES_MAX} bytes or contains a NUL byte; print only \
         the next state to stdout, and everything else to stderr"
    ))
}

pub(super) fn step_error(name: &str, error: &str) -> String {
    format!("the step `{name}` failed: {error}")
}

pub(super) fn with_line(error: &str, line: Option<String>) -> String {
    line.map_or_else(|| error.to_owned(), |line| format!("{error}: {line}"))
}
