//! Verifies that the history database belongs to this cluster and is up to date before it is read,
//! so that another cluster's rows are never returned (P9.2).

use std::sync::Arc;
use std::sync::Mutex;
use std::time::Duration;

use dtask_client::api::{ApiError, Reason};
use dtask_core::api::{ClusterView, Request};
use dtask_core::node::Input;
use dtask_history::read::{HistoryRead, HistoryUnavailable};
use tokio::time::Instant;
use tonic::Code;

use super::Api;
use super::reads::one::CATCH_UP_MAX;

/// How long a successful check is trusted. An operator can replace the database at any time.
const VERIFIED_FOR: Duration = Duration::from_secs(5);

/// How long a read waits for a new cluster to create its database. The history thread has a low
/// priority, so on a busy machine that takes seconds.
const CREATION_MAX: Duration = Duration::from_secs(8);

/// How often a waiting reader asks the leader again, because the request can be lost.
const WANT_EVERY: Duration = Duration::from_millis(250);

/// When the history database was last verified to belong to this cluster.
#[derive(Debug, Default)]
pub(super) struct HistoryIdentity(Mutex<Option<Instant>>);

impl HistoryIdentity {
    fn verified_at(&self) -> Option<Instant> {
        *self.0.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
    }

    fn set_verified(&self) {
        *self.0.lock().unwrap_or_else(std::sync::PoisonError::into_inner) = Some(Instant::now());
    }
}

impl Api {
    /// The history database, if there is one, once it has every change that has left this node's
    /// memory. A lagging standby or a restored backup is unavailable until it has caught up. Call this
    /// after looking in memory.
    pub(super) async fn history(&self) -> Result<Option<&dyn HistoryRead>, ApiError> {
        let Some(history) = self.verified_history().await? else { return Ok(None) };
        if history.covers(self.last_change_out_of_memory().await?, CATCH_UP_MAX).await {
            return Ok(Some(history));
        }
        let detail = "the history database is behind or unavailable, and the requested data is no \
                      longer in memory; retry later";
        Err(ApiError::new(Code::Unavailable, Reason::HistoryUnavailable, detail)
            .retry_after_ms(2_000))
    }

    pub(super) async fn last_change_out_of_memory(&self) -> Result<u64, ApiError> {
        let view = self.local_view().await?;
        Ok(view.changes.saturating_sub(view.history_lag))
    }

    /// Tells the leader that a reader waits for `change`, so that it is not delayed (P9.6).
    pub(super) async fn want_history(&self, change: u64) {
        let _or_stopped = self.node.send(Input::HistoryWanted { change }).await;
    }

    /// Waits until the database has `change`, which may not have been sent to it yet. Returns false
    /// if that takes longer than `within`.
    pub(super) async fn await_history(
        &self,
        history: &dyn HistoryRead,
        change: u64,
        within: Duration,
    ) -> bool {
        let mut covered = history.covers(change, within);
        loop {
            self.want_history(change).await;
            if let Ok(is_covered) = tokio::time::timeout(WANT_EVERY, &mut covered).await {
                return is_covered;
            }
        }
    }

    /// The cluster's time once this node has applied everything committed so far, and whether the
    /// history database has caught up to that point.
    pub(super) async fn sync_point(&self) -> Result<(i64, bool), ApiError> {
        let changes = self.read_barrier().await?;
        let at = self.cluster().await?.at;
        let level = match self.verified_history().await {
            Ok(Some(history)) => self.await_history(history, changes, CATCH_UP_MAX).await,
            Ok(None) => true,
            Err(_away) => false,
        };
        Ok((at, level))
    }

    /// The history reader, which queues as the caller's principal. It does not verify the database.
    pub(super) fn history_reader(&self) -> Option<&dyn HistoryRead> {
        let history = self.history.as_deref()?;
        let limit = || {
            let gate = self.context.account.as_ref()?.node.history.clone();
            let principal = self.context.principal();
            history.with_gate(Arc::new(move || {
                let (gate, principal) = (gate.clone(), principal.clone());
                Box::pin(async move { Box::new(gate.enter(principal, 1).await) as Box<dyn Send> })
            }))
        };
        Some(self.limited_history.get_or_init(limit).as_deref().unwrap_or(history))
    }

    pub(super) async fn local_view(&self) -> Result<Box<ClusterView>, ApiError> {
        self.ask_local(Request::Cluster).await
    }

    /// The history database, if one is configured. It counts as unavailable if it is unreachable,
    /// uninitialized or another cluster's, because it then proves nothing about this cluster's
    /// tasks (P8.6, P9.2).
    pub(super) async fn verified_history(&self) -> Result<Option<&dyn HistoryRead>, ApiError> {
        let Some(history) = self.history_reader() else {
            let is_missing = self.local_view().await?.lacks_history;
            return if is_missing { Err(ApiError::history_mismatch()) } else { Ok(None) };
        };
        let seen = self.history_identity.verified_at();
        if seen.is_some_and(|at| at.elapsed() < VERIFIED_FOR) {
            return Ok(Some(history));
        }
        let mut found = history.claim().await;
        // A new cluster's first leader may still be creating the database, which is not an outage.
        if seen.is_none() && !matches!(found, Ok(Some(_))) {
            let is_new = found.is_ok() && self.local_view().await?.history_epoch == 0;
            if history.covers(0, if is_new { CREATION_MAX } else { CATCH_UP_MAX }).await {
                found = history.claim().await;
            }
        }
        let (found, epoch) =
            found.map_err(|away| self.history_failed(&away))?.ok_or_else(|| {
                self.history_failed(&HistoryUnavailable(
                    "no cluster has initialized it yet".to_owned(),
                ))
            })?;
        let view = self.local_view().await?;
        let (ours, named) = (view.cluster, view.history_epoch);
        if ours != Some(found) {
            let text = format!("it belongs to cluster {:016x}", found.0);
            self.history_failed(&HistoryUnavailable(text));
            return Err(ApiError::history_foreign(found));
        }
        // The database is an earlier one of this cluster, or too new for the log to name it.
        if named != 0 && named != epoch {
            let text = format!(
                "it has epoch {epoch}, but the cluster writes to the database with epoch {named}"
            );
            self.history_failed(&HistoryUnavailable(text));
            return Err(ApiError::history_mismatch());
        }
        self.history_identity.set_verified();
        Ok(Some(history))
    }
}
