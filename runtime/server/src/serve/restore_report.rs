//! The report of a restore or recovery: its recovery point, and what to check before resuming.

use dtask_core::id::NodeId;
use dtask_core::state::{ReconcileReport, State};
use dtask_core::time::Timestamp;
use serde::Serialize;

/// The copy of the report that stays in the data directory.
pub const REPORT_FILE: &str = "restore.json";

/// The warning of a restore without history, if a durable run is unfinished.
const JOURNALS_LOST: &str = "durable runs continue from the recovery point: the steps, children \
    and compensations that ran after it will run again, and the events that were sent and the \
    compensations that were registered after it are lost";

/// The result of a restore or recovery. Its times are in RFC 3339.
#[derive(Debug, Serialize)]
pub struct Restored {
    /// The id of the new cluster's only node.
    pub node: u64,
    /// The time of the backup, or of the last entry in the recovered node's log.
    pub backup_at: String,
    /// The time after which all changes of the old cluster are lost.
    pub recovery_point: String,
    /// The time from which the new cluster continues.
    pub restored_at: String,
    /// The changes that were taken from history, if a database was given.
    pub history: Option<RecoveredChanges>,
    /// The names of the access tokens that the new cluster accepts.
    pub valid_tokens: Vec<String>,
    /// What the operator must check before resuming, one line each.
    pub warnings: Vec<String>,
}

/// The numbers of tasks that history added to a backup.
#[derive(Debug, Serialize)]
pub struct RecoveredChanges {
    /// Tasks that finished after the backup.
    pub finished: u64,
    /// Unfinished tasks that were accepted after the backup.
    pub accepted: u64,
    /// Unfinished tasks of the backup that changed after it.
    pub changed: u64,
}

/// How far a restore got.
#[derive(Clone, Copy, Debug)]
pub(super) struct RecoveryPoint {
    pub(super) backup_at: Timestamp,
    pub(super) at: Timestamp,
}

impl RecoveryPoint {
    /// The pause note of the restored cluster, which also goes into the audit log.
    pub(super) fn note(self) -> String {
        let Self { backup_at, at } = self;
        format!(
            "restored from a backup of {backup_at} to the recovery point {at}; after that time, \
             accepted tasks are gone, finished work runs again, deleted schedules are back and \
             revoked access tokens are valid again"
        )
    }

    /// The report on the restored `state`.
    pub(super) fn report(
        self,
        node: NodeId,
        state: &State,
        reconciled: Option<ReconcileReport>,
    ) -> Restored {
        let grants = state.grants().iter();
        let valid = grants.filter(|(_, it)| it.expires_at.is_none_or(|end| end > state.at()));
        let counts = |&ReconcileReport { finished, accepted, changed, .. }: &ReconcileReport| {
            RecoveredChanges { finished, accepted, changed }
        };
        Restored {
            node: node.0,
            backup_at: self.backup_at.to_string(),
            recovery_point: self.at.to_string(),
            restored_at: state.at().to_string(),
            history: reconciled.as_ref().map(counts),
            valid_tokens: valid.map(|(name, _)| name.to_string()).collect(),
            warnings: match reconciled {
                Some(report) => report.lines(),
                None => Vec::from_iter(state.durable_runs().next().map(|_| JOURNALS_LOST.into())),
            },
        }
    }
}

impl Restored {
    /// Writes the report into a data directory. The caller must sync that directory.
    pub(super) fn save(&self, data: &std::path::Path) -> Result<(), String> {
        let path = data.join(REPORT_FILE);
        let write = || {
            std::fs::write(&path, serde_json::to_vec_pretty(self)?)?;
            std::fs::File::open(&path)?.sync_all()
        };
        write().map_err(|error| format!("{}: {error}", path.display()))
    }
}
