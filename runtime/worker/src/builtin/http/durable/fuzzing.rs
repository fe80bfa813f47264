//! Commits a 202 response without a connection or a runtime, for the fuzz targets.

use dtask_core::frame::Assignment;
use dtask_core::spec::durable::{JournalChanges, JournalEntry, WriteResult};
use dtask_core::worker::{HandlerExit, Input};
use futures_util::FutureExt as _;
use tokio::sync::mpsc;

use super::{HttpFlow, Invalid, calls, journal};
use crate::AttemptEvents;
use crate::builtin::secrets::SecretMask;

/// Replays the calls in `body` against `entries`, and lets `commit` answer each write. Returns how
/// the attempt ends, if it does, and the JSON of the `journal` in the next request.
pub fn commit_calls(
    body: &[u8],
    entries: Vec<JournalEntry>,
    mask: &SecretMask,
    commit: &mut dyn FnMut(JournalChanges) -> WriteResult,
) -> Result<(Option<HandlerExit>, String), String> {
    let calls = calls::parse(body, mask).map_err(|(Invalid::Body(it) | Invalid::Field(it))| it)?;
    let assignment = Assignment::default();
    let ((inbox, mut inputs), (results, written)) = (mpsc::channel(1), mpsc::unbounded_channel());
    let events = AttemptEvents::new(assignment.token, inbox);
    let log = events.log().clone();
    events.discard();
    let mut flow = HttpFlow::new(entries, written);
    let mut replay = Box::pin(flow.replay(calls, mask, &log));
    let exit = loop {
        if let Some(exit) = replay.as_mut().now_or_never() {
            break exit;
        } else if let Ok(Input::Write { changes, .. }) = inputs.try_recv() {
            results.send(commit(changes)).expect("the flow has the receiver");
        }
    };
    drop(replay);
    let outcomes = serde_json::to_string(&journal::outcomes(&flow.journal, "task"));
    Ok((exit, outcomes.expect("all keys are strings")))
}
