//! Runs a function handler without a worker, for test kits.

use std::pin::pin;

use bytes::Bytes;
use dtask_core::frame::Assignment;
use dtask_core::worker::Input;
use tokio::sync::mpsc;

use super::function::TaskHandle;
use super::runner::AttemptEvents;

/// Returns the function's result and the checkpoint for the next attempt. Logs and progress are
/// discarded.
pub async fn run_detached<F: Future>(
    assignment: Assignment,
    function: impl FnOnce(TaskHandle) -> F,
) -> (F::Output, Bytes) {
    let (inbox, mut reports) = mpsc::channel(1);
    let (events, mut saved) =
        (AttemptEvents::new(assignment.token, inbox), assignment.saved.clone());
    let handle = TaskHandle::new(assignment.into(), events.log().clone());
    events.discard();
    let _cancel_at_the_end = handle.cancellation().clone().drop_guard();
    let mut keep = |report| {
        if let Input::Saved { data, .. } = report {
            saved = data;
        }
    };
    let mut attempt = pin!(function(handle));
    let result = loop {
        tokio::select! {
            biased;
            Some(report) = reports.recv() => keep(report),
            result = &mut attempt => break result,
        }
    };
    reports.try_recv().into_iter().for_each(keep);
    (result, saved)
}
