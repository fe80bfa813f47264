//! Durable `http` tasks (docs/guides/handlers.md). Each request carries the journal, and a 202
//! response lists the calls that the service has made. [`Replay`] decides them as for any function.
//!
//! A service *announces* a new step by listing it without an outcome, and runs it only when the
//! next request names it. The worker has then compared all calls and recorded the step's start.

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
use dtask_core::id::RunNumber;
use dtask_core::spec::durable::{JournalChanges, JournalEntry, WriteResult};
use dtask_core::worker::HandlerExit;
use dtask_core::worker::durable::{Answer, Call, Replay};
use hyper::header::{CONTENT_TYPE, HeaderValue};
use hyper::{Method, StatusCode};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use tokio::sync::mpsc;

use super::HttpResponse;
use super::with_upstreams;
use crate::AttemptLog;
use crate::builtin::durable::output::{is_foreign, unreadable};
use crate::builtin::durable::yielded;
use crate::builtin::secrets::SecretMask;
use calls::{ListedCall, Response};

type Journal = BTreeMap<Box<str>, JournalEntry>;

/// The limit for a 202 response, which repeats the payloads of all maps.
const RESPONSE_BYTES_MAX: usize = 16 << 20;

/// One attempt of a durable `http` task.
pub(super) struct HttpFlow {
    /// The assignment's journal, with this attempt's committed writes.
    journal: Journal,
    accepts_held_entries: bool,
    /// The step that the next request lets the service run.
    named: Option<NamedStep>,
    written: mpsc::UnboundedReceiver<WriteResult>,
}

struct NamedStep {
    name: Box<str>,
    input: Option<Box<RawValue>>,
    /// The run number in its idempotency key, if that differs from the journal's.
    key_run: Option<RunNumber>,
    /// Whether the previous request has named it too, and the service has not run it.
    is_repeated: bool,
}

#[derive(Serialize)]
struct RequestStep<'a> {
    name: &'a str,
    input: Option<&'a RawValue>,
    key: String,
}

/// The replay of one response.
struct Pass {
    replay: Replay,
    last: Option<LastWrite>,
}

struct LastWrite {
    should_yield: bool,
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
    #[serde(skip_serializing_if = "Option::is_none")]
    step: Option<RequestStep<'a>>,
    /// Also gives the request of each try its own `Idempotency-Key`.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    retries: BTreeMap<String, u32>,
}

impl HttpFlow {
    pub(super) fn new(
        journal: Vec<JournalEntry>,
        accepts_held_entries: bool,
        written: mpsc::UnboundedReceiver<WriteResult>,
    ) -> Self {
        let journal = journal.into_iter().map(|it| (it.name.clone(), it)).collect();
        Self { journal, accepts_held_entries, named: None, written }
    }

    /// The failure if a step's value was masked. A request would have to show that step as failed,
    /// and the service might then act as if it had had no effect.
    pub(super) fn unreadable_step(&self) -> Option<HandlerExit> {
        let error = self.journal.values().filter(|it| !is_foreign(it)).find_map(unreadable)?;
        Some(HandlerExit::failure(error, false))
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
        let key_of = |run: RunNumber| format!("{task_id}:{run}@{}", scheduled_for.as_micros());
        let step = self.named.as_ref().map(|it| RequestStep {
            name: &it.name,
            input: it.input.as_deref(),
            // Services for release 0.4.0 append the name to `run`, and get the same key.
            key: format!("{}:{}", key_of(it.key_run.unwrap_or(run)), it.name),
        });
        let body = RequestBody {
            run: key_of(run),
            step,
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
            Ok(calls) => self.replay(calls, mask, log).await,
            Err(wrong) => {
                Some(HandlerExit::failure(format!("invalid 202 response: {wrong}"), false))
            }
        }
    }

    async fn replay(
        &mut self,
        Response { calls, result, mut refusal }: Response,
        mask: &SecretMask,
        log: &AttemptLog,
    ) -> Option<HandlerExit> {
        let entries = self.journal.values().cloned().collect();
        let mut pass = Pass { replay: Replay::new(entries, self.accepts_held_entries), last: None };
        let (mut named, count) = (self.named.take(), calls.len());
        for (index, listed) in calls.into_iter().enumerate() {
            let ListedCall { name, call, input, step_end, retries } = listed;
            let names = names::missing(&self.journal, &name, &call);
            // Any other write would displace the started step whose result is held.
            if !names.is_empty()
                && let Some(exit) = self.flush(&mut pass, log).await
            {
                return Some(exit);
            }
            let mut answer = pass.replay.call(call);
            let mut is_repeated = false;
            if let Answer::RunStep(_) = answer {
                let is_last = index + 1 == count && result.is_none();
                let has_input = |it: &NamedStep| {
                    it.input.as_deref().map(RawValue::get) == input.as_deref().map(RawValue::get)
                };
                let call = match (named.take().filter(|it| it.name == name), step_end) {
                    (Some(_), Some((false, value))) => Some(Call::HoldResult(value)),
                    (Some(_), Some((true, value))) => {
                        let mut retry = None;
                        if let Some(policy) = retries {
                            let error = String::from_utf8_lossy(&value);
                            let line =
                                format!("[dtask: a try of the step `{name}` failed: {error}]\n");
                            log.write(mask.all(line.into())).await;
                            retry = pass.replay.next_try(policy, None);
                        }
                        Some(retry.unwrap_or(Call::EndStep { failed: true, value }))
                    }
                    (None, Some(_)) => Some(Call::Refuse(not_announced(&name))),
                    // An input can change once, if it has a value that changes when it is recorded.
                    (Some(it), None) if it.is_repeated || has_input(&it) => {
                        Some(Call::Refuse(not_run(&name)))
                    }
                    (_, None) if !is_last => Some(Call::Refuse(not_announced(&name))),
                    (earlier, None) => {
                        is_repeated = earlier.is_some();
                        refusal.take().map(Call::Refuse)
                    }
                };
                answer = call.map_or(answer, |call| pass.replay.call(call));
            }
            let is_new = matches!(answer, Answer::Write(_) | Answer::RunStep(_));
            if is_new && !names.is_empty() {
                let changes = JournalChanges { entries: names, ..JournalChanges::default() };
                if let Err(error) = self.write(changes, log).await {
                    answer = pass.replay.written(Err(error));
                }
            }
            answer = self.settle(&mut pass, answer, log).await;
            // The step is announced, or its next try is already due.
            if let Answer::RunStep(_) = answer
                && let Some(start) = pass.replay.record_start()
            {
                answer = self.settle(&mut pass, Answer::Write(start), log).await;
            }
            if let Answer::Halt(exit) = answer {
                return Some(*exit);
            } else if let Answer::RunStep(_) = answer {
                let key_run = pass.replay.kept_key_run();
                self.named = Some(NamedStep { name, input, key_run, is_repeated });
                return None;
            }
        }
        if let Some(exit) = self.flush(&mut pass, log).await.or(refusal.map(refused)) {
            return Some(exit);
        }
        if let Some(result) = result {
            return Some(pass.replay.finish(HandlerExit::success(result)));
        }
        if let Some(LastWrite { should_yield }) = pass.last {
            return should_yield.then(yielded);
        }
        let exit = pass.replay.finish(HandlerExit::success(Bytes::new()));
        let stuck = "the 202 response has no new call and no pending wait, so the next request \
                     would be the same; add a `result` when the function has finished";
        Some(if exit.succeeded { HandlerExit::failure(stuck, false) } else { exit })
    }

    /// Writes a held result. Returns how the attempt ends if that is refused.
    async fn flush(&mut self, pass: &mut Pass, log: &AttemptLog) -> Option<HandlerExit> {
        let held = Answer::Write(pass.replay.flush()?);
        let Answer::Halt(exit) = self.settle(pass, held, log).await else { return None };
        Some(*exit)
    }

    /// Makes the writes that `answer` asks for, and returns the answer that follows them.
    async fn settle(&mut self, pass: &mut Pass, mut answer: Answer, log: &AttemptLog) -> Answer {
        while let Answer::Write(changes) = answer {
            let result = self.write(changes, log).await;
            let should_yield = result.as_ref().is_ok_and(|it| it.should_yield);
            pass.last = Some(LastWrite { should_yield });
            answer = pass.replay.written(result);
        }
        answer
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

/// The divergence for a success status other than 202. It may come from a maintenance page, or from a
/// function that has taken an outcome for another call's. Only a list of calls can show either.
pub(super) fn refuse_plain_success(status: StatusCode) -> HandlerExit {
    refused(format!(
        r#"the service has returned {status} without listing its calls; respond with 202 and {{"calls":[…]}}, and add "result" once the function has finished"#
    ))
}

fn not_announced(name: &str) -> String {
    format!(
        r#"the service has run or passed the step `{name:.100}` before a request named it; end the response with {{"step":"{name:.100}","input":…}}, without `value` or `error`, and run the step when the request's `step` has that name and input"#
    )
}

fn not_run(name: &str) -> String {
    format!(
        "the request named the step `{name:.100}`, but the response has no outcome for it; run the step and list it with `error` or `value`, even if that is null; with `any_input`, compare only its name"
    )
}

fn refused(reason: String) -> HandlerExit {
    let mut replay = Replay::default();
    replay.call(Call::Refuse(reason));
    replay.finish(HandlerExit::failure("", true))
}
