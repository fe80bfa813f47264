//! Durable `http` tasks (docs/guides/handlers.md). Each request carries the journal, and a 202
//! response lists the calls that the service has made. [`Replay`] decides them as for any function.

mod calls;
pub(super) mod fuzzing;
mod journal;
mod names;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use bytes::Bytes;
use dtask_client::api::http::HttpPayload;
use dtask_client::cause::cause;
use dtask_core::frame::Assignment;
use dtask_core::spec::durable::{JournalChanges, JournalEntry, WriteResult};
use dtask_core::worker::HandlerExit;
use dtask_core::worker::durable::{Answer, Call, Replay};
use hyper::Method;
use hyper::header::{CONTENT_TYPE, HeaderValue};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use tokio::sync::mpsc;

use super::HttpResponse;
use super::with_upstreams;
use crate::AttemptLog;
use crate::builtin::durable::yielded;
use crate::builtin::secrets::SecretMask;
use calls::{Invalid, ListedCall, Response};

type Journal = BTreeMap<Box<str>, JournalEntry>;

/// The limit for a 202 response, which repeats the payloads of all maps.
const RESPONSE_BYTES_MAX: usize = 16 << 20;

/// One attempt of a durable `http` task.
pub(super) struct HttpFlow {
    /// The assignment's journal, with this attempt's committed writes.
    journal: Journal,
    written: mpsc::UnboundedReceiver<WriteResult>,
}

/// The fields of a payload as the task gives them, without defaults or conversion to text.
#[derive(Default, Deserialize)]
struct Given<'a> {
    method: Option<String>,
    #[serde(borrow)]
    body: Option<&'a RawValue>,
}

#[derive(Serialize)]
struct RequestBody<'a> {
    run: String,
    body: Option<&'a RawValue>,
    journal: BTreeMap<String, journal::Outcome>,
    /// Also gives the request of each try its own `Idempotency-Key`.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    retries: BTreeMap<String, u32>,
}

impl HttpFlow {
    pub(super) fn new(
        journal: Vec<JournalEntry>,
        written: mpsc::UnboundedReceiver<WriteResult>,
    ) -> Self {
        Self { journal: journal.into_iter().map(|it| (it.name.clone(), it)).collect(), written }
    }

    /// Turns the task's request into the next one of the exchange. An error is permanent.
    pub(super) fn wrap(
        &self,
        assignment: &Assignment,
        call: &mut HttpPayload,
    ) -> Result<(), String> {
        let given: Given<'_> = serde_json::from_slice(&assignment.payload).unwrap_or_default();
        if given.method.is_none() {
            call.method = Method::POST;
        } else if call.method.is_safe() {
            return Err(format!("a {} cannot carry the journal; omit `method`", call.method));
        }
        if call.headers.contains_key("idempotency-key") {
            return Err("each request needs its own Idempotency-Key; remove that header".into());
        }
        let Assignment { task_id, scheduled_for, .. } = assignment;
        let run = assignment.key_run.unwrap_or(assignment.run);
        let body = RequestBody {
            run: format!("{task_id}:{run}@{}", scheduled_for.as_micros()),
            body: given.body,
            journal: journal::outcomes(&self.journal, task_id),
            retries: journal::retries(&self.journal),
        };
        let body = serde_json::to_vec(&body).map_err(|error| error.to_string())?;
        call.body =
            if call.upstreams { with_upstreams(&body, &assignment.upstreams) } else { body.into() };
        call.headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
        Ok(())
    }

    /// The divergence for a success status other than 202, if the request has carried outcomes. The
    /// function may have taken one for another call, and only a list of its calls can show that.
    pub(super) fn refuse_plain_success(&self) -> Option<HandlerExit> {
        let reason = r#"the function has finished without listing its calls, so their inputs cannot be compared; respond with 202 and {"calls":[…],"result":…}"#;
        (!self.journal.is_empty()).then(|| refused(reason.to_owned()))
    }

    /// Commits the calls of a 202 response. Returns how the attempt ends, or `None` if the journal
    /// has grown and the request is repeated.
    pub(super) async fn commit(
        &mut self,
        mut response: HttpResponse,
        mask: &SecretMask,
        log: &AttemptLog,
    ) -> Option<HandlerExit> {
        let mut body = Vec::new();
        if let Err(error) = response.read(&mut body, RESPONSE_BYTES_MAX).await {
            let error = format!("the 202 response is incomplete: {}", cause(&*error));
            return Some(HandlerExit::failure(error, true));
        }
        let calls = match body.len() {
            ..=RESPONSE_BYTES_MAX => calls::parse(&body, mask),
            _ => Err(Invalid::Body(format!(
                "it exceeds {RESPONSE_BYTES_MAX} bytes; pass references to large data"
            ))),
        };
        match calls {
            Ok(calls) => self.replay(calls, mask, log).await,
            Err(Invalid::Field(wrong)) => Some(refused(format!("invalid 202 response: {wrong}"))),
            Err(Invalid::Body(wrong)) => {
                Some(HandlerExit::failure(format!("invalid 202 response: {wrong}"), false))
            }
        }
    }

    async fn replay(
        &mut self,
        Response { calls, mut result }: Response,
        mask: &SecretMask,
        log: &AttemptLog,
    ) -> Option<HandlerExit> {
        let mut replay = Replay::new(self.journal.values().cloned().collect(), false);
        let (mut has_written, mut should_yield) = (false, false);
        let last_step = calls.iter().rposition(|it| it.step_end.is_some()).unwrap_or(0);
        for (index, listed) in calls.into_iter().enumerate() {
            let ListedCall { name, call, step_end, retries } = listed;
            let entries = names::missing(&self.journal, &name, &call);
            let mut answer = replay.call(call);
            if let (Answer::RunStep(_), Some((failed, value))) = (&answer, step_end) {
                let mut retry = None;
                if let Some(policy) = retries.filter(|_| failed) {
                    let error = String::from_utf8_lossy(&value);
                    let line = format!("[dtask: a try of the step `{name}` failed: {error}]\n");
                    log.write(mask.all(line.into())).await;
                    retry = replay.next_try(policy, None);
                }
                answer = replay.call(retry.unwrap_or(Call::EndStep { failed, value }));
            }
            if matches!(answer, Answer::Write(_)) && !entries.is_empty() {
                let changes = JournalChanges { entries, ..JournalChanges::default() };
                if let Err(error) = self.write(changes, log).await {
                    answer = replay.written(Err(error));
                }
            }
            while let Answer::Write(changes) = answer {
                let mut result = self.write(changes, log).await;
                if let Ok(committed) = &mut result {
                    (has_written, should_yield) = (true, committed.should_yield);
                    // The service has already run the later steps, so they must be recorded first.
                    committed.should_yield &= index >= last_step;
                }
                answer = replay.written(result);
            }
            if let Answer::Halt(exit) = answer {
                return Some(*exit);
            }
            if let Answer::RunStep(_) = answer {
                // The step's next try is already due, and needs another request.
                result = None;
                break;
            }
        }
        if let Some(result) = result {
            return Some(replay.finish(HandlerExit::success(result)));
        }
        if has_written {
            // The service may run a step in any request.
            return should_yield.then(yielded);
        }
        let exit = replay.finish(HandlerExit::success(Bytes::new()));
        let stuck = "the 202 response has no new call and no pending wait, so the next request \
                     would be the same; add a `result` when the function has finished";
        Some(if exit.succeeded { HandlerExit::failure(stuck, false) } else { exit })
    }

    async fn write(&mut self, changes: JournalChanges, log: &AttemptLog) -> WriteResult {
        changes.check()?;
        // A written child holds its payload, which is never shown because the child is pending.
        let mut entries = changes.entries.clone();
        log.write_journal(changes).await;
        // The channel closes only when the attempt is cancelled, which drops this future.
        let Some(result) = self.written.recv().await else { return std::future::pending().await };
        let committed = result?;
        if let Some(first) = entries.first_mut() {
            first.identity.child_number = committed.child_number;
        }
        self.journal.extend(
            entries.into_iter().chain(committed.waits.clone()).map(|it| (it.name.clone(), it)),
        );
        Ok(committed)
    }
}

fn refused(reason: String) -> HandlerExit {
    let mut replay = Replay::default();
    replay.call(Call::Refuse(reason));
    replay.finish(HandlerExit::failure("", true))
}
