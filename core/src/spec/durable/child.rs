//! The tasks that a durable function creates: its children and its compensations (P19.6).

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;

use super::JournalError;
use crate::cursor::{Cursor, DecodeError, Put};
use crate::limits;
use crate::spec::codec::{put_profile, read_profile};
use crate::spec::qualify::qualify_names;
use crate::spec::task::{NewTask, Profile, Schedule};
use crate::spec::workflows::steps::StepTask;

/// The first byte of an encoded definition. An error follows the one, and a task the other.
const REFUSED: u8 = 0;
const VALID: u8 = 1;
/// Like `REFUSED`, for a task that the worker's access token does not allow.
const DENIED: u8 = 2;

/// Encodes the result of validating a child's definition, without its id and payload. An error
/// travels with the write, so that the leader answers it like any other refusal.
pub fn encode(checked: Result<&NewTask, &str>) -> Bytes {
    let mut out = Vec::new();
    match checked {
        Ok(task) if task.schedule != Schedule::Now => {
            return encode(Err("it cannot have a start time or a schedule; use `sleep` or `loop`"));
        }
        Ok(task) => put_task(&mut out, task.priority, &task.profile),
        Err(error) => {
            out.put_u8(REFUSED);
            out.raw(error.as_bytes());
        }
    }
    out.into()
}

/// Encodes the error for a task that the worker's access token does not allow.
pub fn encode_denied(error: &str) -> Bytes {
    [&[DENIED], error.as_bytes()].concat().into()
}

/// Makes the run diverge if a write has a denied task, so that another access token repairs it.
/// Upholds S151.
pub fn check_allowed(tasks: &[Bytes]) -> Result<(), JournalError> {
    match tasks.iter().find_map(|task| task.strip_prefix(&[DENIED])) {
        Some(error) => {
            let error = JournalError::permanent(String::from_utf8_lossy(error));
            Err(JournalError { diverged: true, ..error })
        }
        None => Ok(()),
    }
}

/// Encodes a task with its payload, as a journal keeps a compensation.
pub fn encode_with_payload(task: &StepTask, payload: &[u8]) -> Bytes {
    let mut out = Vec::new();
    put_task(&mut out, task.priority, &task.profile);
    out.raw(payload);
    out.into()
}

fn put_task(out: &mut Vec<u8>, priority: u8, profile: &Profile) {
    let mut encoded = Vec::new();
    put_profile(&mut encoded, profile);
    out.put_u8(VALID);
    out.put_u8(priority);
    out.put_bytes(&encoded);
}

/// Decodes either form, as a task in the namespace of the id `parent`. The error says why it cannot
/// be a child.
pub fn read(encoded: &[u8], parent: &str) -> Result<StepTask, String> {
    let mut task = match encoded.split_first() {
        Some((&REFUSED, error)) => return Err(String::from_utf8_lossy(error).into()),
        Some((&VALID, task)) => read_task(&mut Cursor::new(task)).ok(),
        Some(_) | None => None,
    }
    .ok_or("its definition cannot be decoded")?;
    if let Some((field, instead)) = unsupported_field(&task.profile) {
        return Err(format!("it cannot have {field}; {instead}"));
    }
    qualify_names(parent, &mut task.profile.queue, None)
        .map_err(|error| format!("{}: {}", error.field, error.detail))?;
    Ok(task)
}

fn read_task(from: &mut Cursor<'_>) -> Result<StepTask, DecodeError> {
    let (priority, profile) = (from.u8()?, read_profile(from.bytes()?)?);
    let payload = Bytes::copy_from_slice(from.take(from.remaining())?);
    if priority > limits::PRIORITY_MAX || payload.len() > limits::PAYLOAD_BYTES_MAX {
        return Err(DecodeError::Range("a child"));
    }
    Ok(StepTask { priority, profile, payload, reused_result: None })
}

fn unsupported_field(profile: &Profile) -> Option<(&'static str, &'static str)> {
    let own = profile.conditions();
    let (in_parent, on_parent) = ("do that in the parent's code", "set that on the parent");
    let fields = [
        (profile.has_steps(), "steps or `broadcast`", "use `map`"),
        (profile.debounce.is_some(), "`overlap`", on_parent),
        (own.unique.is_some(), "`unique`", on_parent),
        (!own.after.is_empty(), "`after_task`", in_parent),
        (own.hooks.kinds().next().is_some(), "hooks", in_parent),
        (!own.notify.is_empty(), "`notify`", on_parent),
    ];
    fields.into_iter().find_map(|(is_set, field, instead)| is_set.then_some((field, instead)))
}
