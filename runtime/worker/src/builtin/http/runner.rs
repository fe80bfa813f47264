//! Runs each `http` attempt as an async task that is cancelled, not aborted.
//!
//! An aborted task could not report that it has already received a success status, and the request
//! would be sent again. Cancellation ends every network wait at once, so no grace period is needed.

use std::sync::Arc;

use dtask_core::frame::Assignment;
use dtask_core::worker::HandlerSignal;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::HttpSettings;
use crate::builtin::secrets::Secrets;
use crate::runner::{AttemptControl, AttemptEvents, Runner, RunnerStart};

pub(crate) struct HttpRunner(Arc<(HttpSettings, Secrets)>);

impl HttpRunner {
    pub(crate) fn new(requests: HttpSettings, secrets: Secrets) -> Self {
        Self(Arc::new((requests, secrets)))
    }
}

impl Runner for HttpRunner {
    fn begin(&self, assignment: Box<Assignment>, events: AttemptEvents) -> RunnerStart {
        let (shared, stop) = (self.0.clone(), CancellationToken::new());
        let control = HttpControl(Some(stop.clone().drop_guard()));
        tokio::spawn(async move {
            events.started().await;
            let (requests, secrets) = &*shared;
            let ending = requests.run(&assignment, secrets, events.log(), &stop).await;
            events.ended(ending).await;
        });
        RunnerStart::Running(Box::new(control))
    }
}

/// Cancels the attempt on any signal, and when it is dropped.
struct HttpControl(Option<DropGuard>);

impl AttemptControl for HttpControl {
    fn signal(&mut self, _: HandlerSignal) {
        drop(self.0.take());
    }
}
