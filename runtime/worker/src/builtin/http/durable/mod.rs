//! Durable `http` tasks (docs/guides/handlers.md). Each request carries the journal, and a 202
//! response lists the calls that the service has made. [`Replay`] decides them as for any function.

mod calls;
mod journal;

use std::collections::BTreeMap;

use bytes::Bytes;
use dtask_client::api::http::HttpPayload;
use dtask_client::cause::cause;
use dtask_core::frame::Assignment;
use dtask_core::journal::{JournalChanges, JournalEntry, WriteResult};
use dtask_core::worker::HandlerExit;
use dtask_core::worker::flow::{Answer, Call, Replay};
use hyper::Method;
use hyper::header::{CONTENT_TYPE, HeaderValue};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use tokio::sync::mpsc;

use super::HttpResponse;
use super::with_upstreams;
use crate::builtin::secrets::SecretMask;
use crate::runner::AttemptLog;
use calls::ListedCall;

/// The limit for a 202 response, which repeats the payloads of all maps.
const RESPONSE_BYTES_MAX: usize = 16 << 20;

/// One attempt of a durable `http` task.
pub(super) struct HttpFlow {
    /// The assignment's journal, with this attempt's committed writes.
    journal: BTreeMap<Box<str>, JournalEntry>,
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
    journal: BTreeMap<&'a str, journal::Outcome>,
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
        let Assignment { task_id, run, scheduled_for, .. } = assignment;
        let body = RequestBody {
            run: format!("{task_id}:{run}@{}", scheduled_for.as_micros()),
            body: given.body,
            journal: journal::outcomes(&self.journal),
        };
        let body = serde_json::to_vec(&body).map_err(|error| error.to_string())?;
        call.body =
            if call.upstreams { with_upstreams(&body, &assignment.upstreams) } else { body.into() };
        call.headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
        Ok(())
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
            _ => {
                Err(format!("it exceeds {RESPONSE_BYTES_MAX} bytes; pass references to large data"))
            }
        };
        match calls {
            Ok(calls) => self.replay(calls, log).await,
            Err(wrong) => {
                Some(HandlerExit::failure(format!("invalid 202 response: {wrong}"), false))
            }
        }
    }

    async fn replay(&mut self, calls: Vec<ListedCall>, log: &AttemptLog) -> Option<HandlerExit> {
        let mut replay = Replay::new(self.journal.values().cloned().collect());
        let mut has_written = false;
        for ListedCall { call, step_end } in calls {
            let mut answer = replay.call(call);
            if let (Answer::RunStep(_), Some((failed, value))) = (&answer, step_end) {
                answer = replay.call(Call::EndStep { failed, value });
            }
            while let Answer::Write(changes) = answer {
                has_written = true;
                answer = replay.written(self.write(changes, log).await);
            }
            if let Answer::Halt(exit) = answer {
                return Some(*exit);
            }
        }
        if has_written {
            return None;
        }
        let exit = replay.finish(HandlerExit::success(Bytes::new()));
        let stuck = "the 202 response has no new call and no pending wait, so the next request \
                     would be the same; respond with 200 when the function has finished";
        Some(if exit.succeeded { HandlerExit::failure(stuck, false) } else { exit })
    }

    async fn write(&mut self, changes: JournalChanges, log: &AttemptLog) -> WriteResult {
        // A written child holds its payload, which is never shown because the child is pending.
        let entries = changes.entries.clone();
        log.write_journal(changes).await;
        // The channel closes only when the attempt is cancelled, which drops this future.
        let Some(result) = self.written.recv().await else { return std::future::pending().await };
        let waits = result?;
        self.journal
            .extend(entries.into_iter().chain(waits.clone()).map(|it| (it.name.clone(), it)));
        Ok(waits)
    }
}
