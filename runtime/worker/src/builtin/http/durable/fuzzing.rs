//! Commits a 202 response without a connection or a runtime, for the fuzz targets.

use dtask_core::frame::Assignment;
use dtask_core::spec::durable::{JournalChanges, JournalEntry, WriteResult, escape_name};
use dtask_core::worker::durable::Call;
use dtask_core::worker::{HandlerExit, Input};
use futures_util::FutureExt as _;
use tokio::sync::mpsc;

use super::{HttpFlow, calls, journal};
use crate::AttemptEvents;
use crate::builtin::secrets::SecretMask;

/// Replays the calls in `body` against `entries` as a service would list them, which announces each
/// new step first, and lets `commit` answer each write. Returns how the attempt ends, if it does,
/// and the JSON of the `journal` in the next request.
pub fn commit_calls(
    body: &[u8],
    entries: Vec<JournalEntry>,
    mask: &SecretMask,
    commit: &mut dyn FnMut(JournalChanges) -> WriteResult,
) -> Result<(Option<HandlerExit>, String), String> {
    let assignment = Assignment::default();
    let ((inbox, mut inputs), (results, written)) = (mpsc::channel(1), mpsc::unbounded_channel());
    let events = AttemptEvents::new(assignment.token, inbox);
    let log = events.log().clone();
    events.discard();
    let mut flow = HttpFlow::new(entries, true, written);
    let exit = loop {
        let mut response = calls::parse(body, mask)?;
        if let Some(refusal) = response.refusal {
            return Err(refusal);
        }
        announce_next_step(&flow, &mut response);
        let mut replay = Box::pin(flow.replay(response, mask, &log));
        let exit = loop {
            if let Some(exit) = replay.as_mut().now_or_never() {
                break exit;
            } else if let Ok(Input::Write { changes, .. }) = inputs.try_recv() {
                results.send(commit(changes)).expect("the flow has the receiver");
            }
        };
        drop(replay);
        if flow.named.is_none() {
            break exit;
        }
    };
    let outcomes = serde_json::to_string(&journal::outcomes(&flow.journal, "task"));
    Ok((exit, outcomes.expect("all keys are strings")))
}

/// Gives the named step an outcome, and ends the response at the next new step.
fn announce_next_step(flow: &HttpFlow, response: &mut calls::Response) {
    for (index, listed) in response.calls.iter_mut().enumerate() {
        let is_recorded = flow.journal.contains_key(&*escape_name(&listed.name));
        if is_recorded || !matches!(listed.call, Call::Step { .. }) {
            continue;
        } else if flow.named.as_ref().is_some_and(|it| it.name == listed.name) {
            listed.step_end.get_or_insert_default();
        } else {
            (listed.step_end, response.result) = (None, None);
            return response.calls.truncate(index + 1);
        }
    }
}
