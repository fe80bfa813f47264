//! Decides when the history thread applies the retentions in the cluster's settings.

use std::time::Duration;

use dtask_core::api::{Reply, Request};
use dtask_core::state::{Retention, SettingsRow};
use dtask_history::writer::{Cleanup, DefaultSweep, HistoryWriter, WriteError};
use tokio::time::{Instant, timeout};

use crate::host::inbox::NodeHandle;

/// A pass reads every task, so only this many start in one retention period.
const PASSES_PER_PERIOD: u64 = 24;
/// The longest time between the starts of two passes.
const PASS_EVERY_MAX: Duration = Duration::from_secs(24 * 3_600);
/// How long history writes may wait for the node to return the settings.
const SETTINGS_TIMEOUT: Duration = Duration::from_secs(1);

/// Schedules the default retention's passes during one leadership.
#[derive(Debug, Default)]
pub(super) struct RetentionPasses {
    /// The latest pass, and when it started.
    latest: Option<(DefaultSweep, Instant)>,
    is_running: bool,
}

impl RetentionPasses {
    /// Runs one slice if a pass is running or due. Returns whether another slice is due.
    pub(super) async fn step(
        &mut self,
        writer: &mut impl HistoryWriter,
        node: &NodeHandle,
    ) -> Result<bool, WriteError> {
        let Some(retention) = retention(node, true).await else { return Ok(false) };
        let every = Duration::from_millis(retention.retain_ms / PASSES_PER_PERIOD);
        let is_current = self.latest.as_ref().is_some_and(|(pass, start)| {
            pass.retention == retention
                && (self.is_running || start.elapsed() < every.min(PASS_EVERY_MAX))
        });
        if !is_current {
            self.latest = Some((DefaultSweep { retention, after: String::new() }, Instant::now()));
            self.is_running = true;
        }
        let Some((pass, _)) = self.latest.as_mut().filter(|_| self.is_running) else {
            return Ok(false);
        };
        // A deposed leader must not delete by a setting that has been changed since.
        if self::retention(node, false).await != Some(retention) {
            return Ok(false);
        }
        self.is_running = writer.sweep_default(dtask_client::api::when::now(), pass).await?;
        Ok(self.is_running)
    }
}

/// Deletes a slice of the expired audit and wait entries. Returns whether another slice is due.
pub(super) async fn sweep_audit(
    writer: &mut impl HistoryWriter,
    node: &NodeHandle,
) -> Result<bool, WriteError> {
    let retention = async |stale| settings(node, stale).await?.audit_retention_ms();
    let Some(ms) = retention(true).await else { return Ok(false) };
    // A deposed leader must not delete by a setting that has been changed since.
    if retention(false).await != Some(ms) {
        return Ok(false);
    }
    let before = dtask_client::api::when::now().minus_ms(ms);
    writer.clean(Cleanup::Audit { before }).await
}

/// The default retention, or `None` if there is none or the node cannot tell.
async fn retention(node: &NodeHandle, stale: bool) -> Option<Retention> {
    settings(node, stale).await?.retention()
}

async fn settings(node: &NodeHandle, stale: bool) -> Option<Box<SettingsRow>> {
    match timeout(SETTINGS_TIMEOUT, node.request(Request::Settings { stale })).await {
        Ok(Ok(Reply::Settings(row))) => Some(row),
        _ => None,
    }
}
