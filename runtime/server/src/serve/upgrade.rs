//! Refuses to convert a data directory of release a33e213 while a peer still runs that release.
//!
//! The two releases apply some log entries differently, so a mixed cluster would diverge.

use super::config::ServeConfig;
use super::error::ServeError;
use super::join;
use super::probe::probe;
use crate::storage;

/// Fails if the node's directory has not been converted yet and a peer answers as a33e213.
pub(super) async fn check_peers(config: &ServeConfig) -> Result<(), ServeError> {
    if !storage::is_legacy(&config.data) {
        return Ok(());
    }
    // That release has no TLS.
    let answers = probe(&dtask_client::ClientConfig::default(), &join::others(config)).await;
    // Only a33e213 reports a cluster without a feature level.
    let old = answers.iter().filter(|(_, it)| !it.cluster_id.is_empty() && it.level == 0);
    let old: Vec<&str> = old.map(|(address, _)| address.as_str()).collect();
    if old.is_empty() {
        return Ok(());
    }
    Err(ServeError::Data(format!(
        "cannot convert {} while release a33e213 is running at {}: this upgrade cannot be done node \
         by node. Stop all nodes, then start the new release on each. The directory was not changed",
        config.data.display(),
        old.join(", ")
    )))
}
