//! The workloads of features. Each has a client and handlers, and checks the results that they see.
//! The ledger checks the same features in the log, but cannot notice a request or a reply that the
//! runtime has changed on its way.
//!
//! A feature's client starts new work only while faults are injected. It then completes its checks,
//! which needs all of its tasks to finish (L3).

mod bulk;
mod calendars;
mod client;
mod durable;
mod functions;
mod hooks;
pub(super) mod keys;
mod operations;

use std::sync::Arc;

use dtask_core::rng::Rng;
use dtask_worker::{HandlerError, Handlers};

use self::client::FeatureClient;
use super::cluster::SimCluster;
use super::load::SharedReplyChecker;
use super::worker::Script;

/// The number of the first feature's client in the trace.
const FIRST_CLIENT: usize = 70;

/// A feature that has a workload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Feature {
    Durable,
    Hooks,
    Keys,
    Calendars,
    Bulk,
}

/// What the features' clients and handlers share.
#[derive(Debug, Default)]
pub struct FeatureRecords {
    /// The features whose clients have completed their checks.
    pub finished: Vec<Feature>,
    durable: functions::DurableRecord,
    hooks: hooks::HookRecord,
    keys: keys::KeyRecord,
}

impl Feature {
    /// Draws the features of a run. Each is in a third of the runs.
    pub(super) fn draw(rng: &mut Rng) -> Vec<Self> {
        let all = [Self::Durable, Self::Hooks, Self::Keys, Self::Calendars, Self::Bulk];
        all.into_iter().filter(|_| rng.chance(1, 3)).collect()
    }

    /// Runs the feature's client until it has completed its checks.
    pub(super) async fn run_client(self, cluster: Arc<SimCluster>, checker: SharedReplyChecker) {
        let rng = Rng::new(cluster.draw.seed).fork(&format!("{self:?}"));
        let who = FIRST_CLIENT + self as usize;
        let client = &mut FeatureClient { cluster, checker, who, rng };
        let verdict = match self {
            Self::Durable => durable::run(client).await,
            Self::Hooks => hooks::run(client).await,
            Self::Keys => keys::run(client).await,
            Self::Calendars => calendars::run(client).await,
            Self::Bulk => bulk::run(client).await,
        };
        let mut books = client.books();
        books.record_verdict(verdict);
        books.features.finished.push(self);
    }

    /// Adds the feature's handlers to those of a worker.
    pub(super) fn register(
        self,
        handlers: Handlers,
        script: &Script,
    ) -> Result<Handlers, HandlerError> {
        match self {
            Self::Durable => functions::register(handlers, script),
            Self::Hooks => hooks::register(handlers, script),
            Self::Keys => keys::register(handlers, script),
            Self::Calendars => calendars::register(handlers, script),
            Self::Bulk => bulk::register(handlers, script),
        }
    }
}
