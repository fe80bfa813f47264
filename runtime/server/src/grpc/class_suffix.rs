//! Keeps `errorClass` working in the TypeScript SDK of 0.3.0, which reads it from the suffix
//! ` (error class: NAME)` of an error's text. From feature level 4, the class is stored in a field
//! instead, so a node appends it to the errors that it sends to that SDK.

use std::any::Any;

use bytes::Bytes;
use dtask_client::api::{ApiError, Reason};
use dtask_core::frame::LeaderFrame;
use dtask_core::spec::durable::{EntryKind, JournalEntry};
use dtask_core::spec::role::Role;
use dtask_proto::v1;
use serde_json::Value;
use tonic::Request;

use crate::service::{Api, op};

/// The classes that workers report for an error without a class of its own.
const PLAIN: [&str; 4] = ["Error", "Fail", "dtask.Fail", "panic"];
/// The SDK would take a longer name for a part of the message.
const NAME_BYTES_MAX: usize = 64;
/// A second wait for a finished run blocks only if its task has been replaced meanwhile.
const REREAD_MS_MAX: i64 = 5_000;

/// Whether a request is from that SDK. It has no `user-agent`, which gRPC libraries and all our
/// other SDKs send.
pub(super) fn is_wanted<T>(request: &Request<T>) -> bool {
    cfg!(not(madsim)) && !request.metadata().contains_key("user-agent")
}

/// Appends the classes to a unary response. `wait` is the request, if it is a wait.
pub(super) async fn add_to_response(
    api: &Api,
    wait: Option<v1::WaitTaskRequest>,
    response: &mut (dyn Any + Send),
) -> Result<(), ApiError> {
    if let Some((request, response)) = wait.zip(response.downcast_mut()) {
        // The client repeats these two. After any other error, it must still learn that the run ended.
        let is_brief = |it: &ApiError| it.is(Reason::NoLeader) || it.is(Reason::Unavailable);
        add_to_wait(api, request, response).await.err().filter(is_brief).map_or(Ok(()), Err)?;
    } else if let Some(v1::ListExecutionsResponse { executions, .. }) = response.downcast_mut() {
        executions.iter_mut().for_each(|it| append(&mut it.error, &it.error_class));
    } else if let Some(v1::ListJournalResponse { changes, .. }) = response.downcast_mut() {
        changes.iter_mut().for_each(|it| append(&mut it.error, &it.error_class));
    }
    Ok(())
}

async fn add_to_wait(
    api: &Api,
    request: v1::WaitTaskRequest,
    response: &mut v1::WaitTaskResponse,
) -> Result<(), ApiError> {
    let last = response.task.as_mut().and_then(|task| task.last_run.as_mut());
    let Some(last) = last.filter(|_| response.done) else { return Ok(()) };
    let number = request.run.unwrap_or(last.run);
    let mut class = response.error_class.clone();
    let may_have_failed = number != last.run || last.status() == v1::TaskStatus::Failed;
    if may_have_failed && !request.include_execution {
        let (run, timeout) = (Some(number), Some(REREAD_MS_MAX));
        let with_class =
            v1::WaitTaskRequest { id: request.id.clone(), run, timeout, include_execution: true };
        class = api.call::<op::WaitTask>(with_class).await?.error_class;
    }
    if number != last.run && !class.is_empty() {
        // The SDK would otherwise look for its run in a list, which has no classes.
        *last = api.run(&request.id, number, false).await?;
    }
    append(&mut last.reason, &class);
    Ok(())
}

/// Appends the classes to the errors of upstream tasks and children, and to that in a hook's payload.
pub(super) fn add_to_frame(frame: &mut LeaderFrame) {
    if let LeaderFrame::Open(assignments) = frame {
        for it in assignments {
            it.journal.iter_mut().flatten().for_each(add_to_entry);
            edit_json(&mut it.upstreams, |all| {
                all.as_object_mut().into_iter().flatten().for_each(|(_, it)| add_to_object(it));
            });
            if Role::of(&it.task_id) == Role::Hook {
                edit_json(&mut it.payload, add_to_object);
            }
        }
    } else if let LeaderFrame::Written(writes) = frame {
        writes
            .iter_mut()
            .flat_map(|it| &mut it.result)
            .flat_map(|it| &mut it.waits)
            .for_each(add_to_entry);
    }
}

/// A step needs nothing, because every TypeScript worker records its error with the suffix.
fn add_to_entry(entry: &mut JournalEntry) {
    if entry.kind == EntryKind::Child && !entry.error_class.is_empty() {
        let mut text = String::from_utf8_lossy(&entry.value).into_owned();
        append(&mut text, &std::mem::take(&mut entry.error_class));
        entry.value = text.into();
    }
}

fn edit_json(json: &mut Bytes, edit: impl FnOnce(&mut Value)) {
    if let Ok(mut value) = serde_json::from_slice(json) {
        edit(&mut value);
        *json = value.to_string().into();
    }
}

fn add_to_object(object: &mut Value) {
    let class = object["error_class"].as_str().unwrap_or_default().to_owned();
    if let Some(Value::String(error)) = object.get_mut("error") {
        append(error, &class);
    }
}

fn append(error: &mut String, class: &str) {
    let is_readable = (1..=NAME_BYTES_MAX).contains(&class.len())
        && class.bytes().all(|it| it.is_ascii_alphanumeric() || b"_$.".contains(&it));
    let suffix = format!(" (error class: {class})");
    if is_readable && !PLAIN.contains(&class) && !error.ends_with(&suffix) {
        error.push_str(&suffix);
    }
}
