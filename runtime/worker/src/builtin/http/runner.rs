//! Runs each `http` attempt as an async task that is cancelled, not aborted.
//!
//! An aborted task could not report that it has already received a success status, and the request
//! would be sent again. Cancellation ends every network wait at once, so no grace period is needed.

use std::sync::Arc;

use dtask_core::frame::Assignment;
use dtask_core::worker::Signal;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::Requests;
use crate::builtin::secrets::Secrets;
use crate::runner::{Begun, Control, Events, Runner};

/// The runner of the type `http`.
pub(crate) struct HttpRunner(Arc<(Requests, Secrets)>);

impl HttpRunner {
    pub(crate) fn new(requests: Requests, secrets: Secrets) -> Self {
        Self(Arc::new((requests, secrets)))
    }
}

impl Runner for HttpRunner {
    fn begin(&self, assignment: Box<Assignment>, events: Events) -> Begun {
        let (shared, stop) = (self.0.clone(), CancellationToken::new());
        let control = HttpControl(Some(stop.clone().drop_guard()));
        tokio::spawn(async move {
            events.started().await;
            let (requests, secrets) = &*shared;
            let ending = requests.run(&assignment, secrets, events.log(), &stop).await;
            events.ended(ending).await;
        });
        Begun::Running(Box::new(control))
    }
}

/// Cancels the attempt on any signal, and when it is dropped.
struct HttpControl(Option<DropGuard>);

impl Control for HttpControl {
    fn signal(&mut self, _: Signal) {
        drop(self.0.take());
    }
}
