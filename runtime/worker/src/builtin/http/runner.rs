//! Runs each `http` attempt as an async task that is cancelled, not aborted.
//!
//! An aborted task could not report that it has already received a success status, and the request
//! would be sent again. Cancellation ends every network wait at once, so no grace period is needed.

use std::sync::Arc;

use dtask_core::frame::Assignment;
use dtask_core::spec::durable::WriteResult;
use dtask_core::worker::HandlerSignal;
use tokio::sync::mpsc;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::HttpSettings;
use super::durable::HttpFlow;
use crate::builtin::secrets::Secrets;
use crate::runner::{AttemptControl, AttemptEvents, Runner, RunnerStart};

pub(crate) struct HttpRunner(Arc<(HttpSettings, Secrets)>);

impl HttpRunner {
    pub(crate) fn new(requests: HttpSettings, secrets: Secrets) -> Self {
        Self(Arc::new((requests, secrets)))
    }
}

impl Runner for HttpRunner {
    fn is_durable(&self) -> bool {
        true
    }

    fn begin(&self, mut assignment: Box<Assignment>, events: AttemptEvents) -> RunnerStart {
        let (shared, stop) = (self.0.clone(), CancellationToken::new());
        let durable = assignment.journal.as_mut().map(std::mem::take).map(|journal| {
            let (sender, written) = mpsc::unbounded_channel();
            (HttpFlow::new(journal, assignment.accepts_held_entries, written), sender)
        });
        let (flow, written) = durable.unzip();
        let control = HttpControl { stop: Some(stop.clone().drop_guard()), written };
        tokio::spawn(async move {
            events.started().await;
            let (requests, secrets) = &*shared;
            let ending = requests.run(&assignment, flow, secrets, events.log(), &stop).await;
            events.ended(ending).await;
        });
        RunnerStart::Running(Box::new(control))
    }
}

/// Cancels the attempt on any signal, and when it is dropped.
struct HttpControl {
    stop: Option<DropGuard>,
    written: Option<mpsc::UnboundedSender<WriteResult>>,
}

impl AttemptControl for HttpControl {
    fn signal(&mut self, _: HandlerSignal) {
        drop(self.stop.take());
    }

    fn written(&mut self, result: WriteResult) {
        // One write is in flight at a time. An error means that the attempt has finished.
        let _ = self.written.as_ref().map(|written| written.send(result));
    }
}
