//! Checks whether a history database matches the log, and words the warnings if not (P9.2, P9.3).

use alloc::string::String;

use crate::state::State;

/// The identity and progress of a history database.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HistoryCursor {
    /// Identifies the database. Zero with `--history none`.
    pub epoch: u64,
    /// The last change that the database has.
    pub through: u64,
}

pub(super) enum CursorFit {
    /// Every change that the database lacks is still in memory.
    Continues,
    /// The database lacks changes that have left memory.
    Behind,
    /// The database is empty and can replace the one that the log names.
    Replaces,
    /// The database has changes that this node has not applied.
    Ahead,
    /// The database has changes, but the log names another one.
    OtherDatabase,
}

impl CursorFit {
    /// P9.2: the log names its database, and no other gets any rows. A deposed or misconfigured
    /// leader therefore cannot divert history. An empty database can replace the named one, if a
    /// majority uses it. A different non-empty one is refused, or nodes with different `--history`
    /// values would split history between databases at each change of leader.
    pub(in crate::leader) const fn of(cursor: HistoryCursor, state: &State) -> Self {
        let HistoryCursor { epoch, through } = cursor;
        let known = state.history_epoch();
        if known != 0 && known != epoch {
            return if through > 0 { Self::OtherDatabase } else { Self::Replaces };
        }
        if through > state.changes() {
            Self::Ahead
        } else if through < state.stored() {
            Self::Behind
        } else {
            Self::Continues
        }
    }

    /// Whether a newer leader could explain the mismatch.
    pub(super) const fn is_doubtful(&self) -> bool {
        matches!(self, Self::Ahead | Self::OtherDatabase)
    }

    pub(super) fn warning(&self, cursor: HistoryCursor, state: &State) -> Option<String> {
        match self {
            Self::Continues | Self::OtherDatabase => None,
            Self::Behind if state.history_epoch() == 0 => Some(replaced_warning(state)),
            Self::Behind => Some(behind_warning(cursor.through, state)),
            Self::Replaces => Some(replaced_warning(state)),
            Self::Ahead => Some(ahead_warning(cursor.through, state)),
        }
    }
}

fn ahead_warning(through: u64, state: &State) -> String {
    alloc::format!(
        "the history database is at change {through}, but this node has applied only up to change \
         {}; a newer leader may be writing, so history writes are paused until the other nodes \
         respond",
        state.changes()
    )
}

fn behind_warning(through: u64, state: &State) -> String {
    alloc::format!(
        "the history database ends at change {through}, but changes up to {} are no longer in \
         memory; it was restored from an older copy or was unavailable for too long. Recording \
         the gap in dtask_gaps and rewriting all current tasks",
        state.stored()
    )
}

fn replaced_warning(state: &State) -> String {
    alloc::format!(
        "the history database is new and empty; once the cluster has accepted it, changes up to {} \
         are recorded as missing in dtask_gaps, and all current tasks are rewritten",
        state.stored()
    )
}

pub(super) fn previous_database_error(cursor: HistoryCursor, known: u64) -> String {
    let HistoryCursor { epoch, through } = cursor;
    alloc::format!(
        "this node's --history points to a previous database of this cluster (epoch {epoch}, up \
         to change {through}), but the cluster has switched to another (epoch {known}); history \
         is not written while this node is leader. Give all nodes the same --history. To return \
         to the previous database, configure it on every node and run this in it: UPDATE \
         dtask_cursor SET epoch = {known}"
    )
}

pub(super) fn foreign_log_error(through: u64) -> String {
    alloc::format!(
        "the history database belongs to another cluster or is newer than the Raft log: it was at \
         change {through} before this cluster wrote anything. History is not written until you \
         point --history to another database, which may be empty"
    )
}
