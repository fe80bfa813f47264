//! Verifies that the history database belongs to this cluster and is up to date before it is read,
//! so that another cluster's rows are never returned (P9.2).

use std::sync::Mutex;
use std::time::Duration;

use dtask_client::api::{Fault, Reason};
use dtask_core::ask::{ClusterView, Reply, Request};
use tokio::time::Instant;
use tonic::Code;

use super::reads::one::LEVEL_MAX;
use super::{Api, odd};
use crate::ports::{HistoryAway, HistoryRead};

/// How long a successful check is trusted. An operator can replace the database at any time.
const HOLDS: Duration = Duration::from_secs(5);

/// When the history database was last verified to belong to this cluster.
#[derive(Debug, Default)]
pub(super) struct Whose(Mutex<Option<Instant>>);

impl Whose {
    fn seen(&self) -> Option<Instant> {
        *self.0.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
    }

    fn see(&self) {
        *self.0.lock().unwrap_or_else(std::sync::PoisonError::into_inner) = Some(Instant::now());
    }
}

impl Api {
    /// The history database, if there is one, once it has every change that has left this node's
    /// memory. A lagging standby or a restored backup is unavailable until it has caught up. Call this
    /// after looking in memory.
    pub(super) async fn history(&self) -> Result<Option<&dyn HistoryRead>, Fault> {
        let Some(history) = self.own_history().await? else { return Ok(None) };
        let view = self.own_view().await?;
        if history.covers(view.changes.saturating_sub(view.history_lag), LEVEL_MAX).await {
            return Ok(Some(history));
        }
        let detail = "the history database is behind or unavailable, and the requested data is no \
                      longer in memory; retry later";
        Err(Fault::new(Code::Unavailable, Reason::HistoryUnavailable, detail).retry_after_ms(2_000))
    }

    /// The history reader, limited by the caller's quota. Unlike [`Self::history`], this does not
    /// check the database.
    pub(super) fn history_reader(&self) -> Option<&dyn HistoryRead> {
        let history = self.history.as_deref()?;
        let limit = || history.with_quota(&self.context.quota.as_ref()?.share);
        Some(self.limited_history.get_or_init(limit).as_deref().unwrap_or(history))
    }

    /// This node's view of the cluster.
    pub(super) async fn own_view(&self) -> Result<Box<ClusterView>, Fault> {
        match self.ask_here(Request::Cluster).await? {
            Reply::Cluster(view) => Ok(view),
            reply => Err(odd(&reply)),
        }
    }

    /// The history database, if one is configured. It counts as unavailable if it is unreachable,
    /// uninitialized or another cluster's, because it then proves nothing about this cluster's
    /// tasks (P8.6, P9.2).
    pub(super) async fn own_history(&self) -> Result<Option<&dyn HistoryRead>, Fault> {
        let Some(history) = self.history_reader() else { return Ok(None) };
        let seen = self.whose.seen();
        if seen.is_some_and(|at| at.elapsed() < HOLDS) {
            return Ok(Some(history));
        }
        let mut found = history.claim().await;
        // A new cluster's first leader may still be creating the database, which is not an outage.
        if seen.is_none() && !matches!(found, Ok(Some(_))) && history.covers(0, LEVEL_MAX).await {
            found = history.claim().await;
        }
        let (found, epoch) = found.map_err(|away| self.away(&away))?.ok_or_else(|| {
            self.away(&HistoryAway("no cluster has initialized it yet".to_owned()))
        })?;
        let view = self.own_view().await?;
        let (ours, named) = (view.cluster, view.history_epoch);
        if ours != Some(found) {
            let text = format!("it belongs to cluster {:016x}", found.0);
            self.away(&HistoryAway(text));
            return Err(Fault::history_foreign(found));
        }
        // The database is an earlier one of this cluster, or so new that the log does not name it
        // yet.
        if named != 0 && named != epoch {
            let text = format!(
                "it has epoch {epoch}, but the cluster writes to the database with epoch {named}"
            );
            self.away(&HistoryAway(text));
            return Err(Fault::history_elsewhere());
        }
        self.whose.see();
        Ok(Some(history))
    }
}
