//! The client that each feature's workload uses to send requests and to wait for the log.

use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use dtask_core::rng::Rng;
use dtask_proto::v1;

use super::operations::{self, Operation};
use crate::check::ledger::{FinalStatus, Ledger};
use crate::shells::clock::at;
use crate::shells::cluster::SimCluster;
use crate::shells::load::{self, REQUEST_TIMEOUT, SharedReplyChecker};
use crate::shells::monitor::Monitor;
use crate::shells::request::{CUT, ClientReply, ClientRequest};
use crate::shells::{client_checks, coverage};

/// The longest delay before a failed request is repeated, in milliseconds.
const RETRY_MS_MAX: u64 = 800;
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The methods that repeat a request or wait have no time limit, because the run has one (L3).
pub(super) struct FeatureClient {
    pub(super) cluster: Arc<SimCluster>,
    pub(super) checker: SharedReplyChecker,
    /// Its number in the trace.
    pub(super) who: usize,
    pub(super) rng: Rng,
}

impl FeatureClient {
    pub(super) fn books(&self) -> MutexGuard<'_, Monitor> {
        self.cluster.monitor.books()
    }

    /// Whether faults are still injected.
    pub(super) fn has_faults(&self) -> bool {
        !self.books().healed
    }

    /// Counts an event of [`coverage`].
    pub(super) fn hit(&self, probe: &'static str) {
        self.books().seen.hit(probe);
    }

    /// Sleeps for a random time of up to `ms_max` milliseconds.
    pub(super) async fn sleep(&mut self, ms_max: u64) {
        tokio::time::sleep(Duration::from_millis(1 + self.rng.below(ms_max))).await;
    }

    pub(super) async fn back_off(&mut self) {
        self.sleep(RETRY_MS_MAX).await;
    }

    pub(super) async fn wait_until(&self, holds: impl Fn(&Monitor) -> bool) {
        while !holds(&self.books()) {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Sends a request of the common workload once, and checks its reply.
    pub(super) async fn send(&mut self, request: &ClientRequest) -> ClientReply {
        load::send_once(&self.cluster, &self.checker, self.who, &mut self.rng, request).await
    }

    /// Submits tasks until all are accepted. Returns the id in the reply to each.
    pub(super) async fn submit(&mut self, specs: &[v1::TaskSpec]) -> Vec<String> {
        let request = match specs {
            [spec] => ClientRequest::Submit(Box::new(spec.clone())),
            _ => ClientRequest::Batch(specs.to_vec()),
        };
        loop {
            if let ClientReply::Accepted(results) = self.send(&request).await
                && results.iter().all(Result::is_ok)
            {
                return results.into_iter().flatten().map(|(id, _)| id).collect();
            }
            self.back_off().await;
        }
    }

    /// Sends a request once, to a random node through a random interface. An error is the reason of
    /// an API error, or [`CUT`].
    pub(super) async fn call<O: Operation>(&mut self, request: &O) -> Result<O::Reply, String> {
        let asked_at = at();
        let sent = operations::send(&self.cluster, &mut self.rng, request);
        let reply = tokio::time::timeout(REQUEST_TIMEOUT, sent).await;
        let reply = reply.unwrap_or_else(|_| Err(CUT.to_owned()));
        let mut books = self.books();
        let refusal = reply.as_ref().err().map_or(0, String::len);
        books.note(201 + self.who as u32, O::NAME, [asked_at, refusal as u64, 0]);
        if let Err(reason) = &reply {
            books.record_verdict(client_checks::s9_refusal_is_not_a_bug(request, reason));
            if reason == "OUTCOME_UNKNOWN" {
                books.seen.hit(coverage::OUTCOME_UNKNOWN);
            }
        }
        reply
    }

    /// Repeats a request until it succeeds.
    pub(super) async fn call_until_ok<O: Operation>(&mut self, request: &O) -> O::Reply {
        loop {
            match self.call(request).await {
                Ok(reply) => return reply,
                Err(_) => self.back_off().await,
            }
        }
    }
}

/// Whether a request that failed with this reason may have been applied, or may still be.
pub(super) fn is_unknown(reason: &str) -> bool {
    [CUT, "OUTCOME_UNKNOWN"].contains(&reason)
}

/// How the task with this id has finished, if it has.
pub(super) fn ending(ledger: &Ledger, id: &str) -> Option<FinalStatus> {
    ledger.find(id)?.1.done
}

/// A task whose payload is a number. It has the highest priority, so that it runs during the faults
/// even if the common workload keeps the workers busy.
pub(super) fn task(id: String, kind: &str, payload: u64) -> v1::TaskSpec {
    v1::TaskSpec {
        id,
        r#type: kind.to_owned(),
        payload: payload.to_string().into(),
        priority: Some(9),
        max_retries: Some(1),
        backoff: v1::Backoff::Fixed.into(),
        backoff_base: Some(100),
        backoff_max: Some(100),
        timeout: Some(3_000),
        ..v1::TaskSpec::default()
    }
}

/// The number in a payload or a result, or 0 if it has none.
pub(super) fn number_in(bytes: &[u8]) -> u64 {
    str::from_utf8(bytes).ok().and_then(|text| text.parse().ok()).unwrap_or_default()
}
