//! Whether a history database fits the log, and what an operator hears where it does not (P9.2, P9.3).

use alloc::string::String;

use crate::state::State;

/// How far a history database has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HistoryCursor {
    /// Which database; zero where there is none (`--history none`).
    pub epoch: u64,
    /// The last change that it holds.
    pub through: u64,
}

/// How a database's cursor fits the log.
pub(super) enum Fit {
    /// All that it lacks is in memory.
    GoesOn,
    /// It lacks changes that have left memory.
    Lacks,
    /// It is empty, and the log names another: it takes that one's place.
    Replaces,
    /// It holds changes that this node has not applied.
    Beyond,
    /// It holds changes, and the log names another.
    Another,
}

impl Fit {
    /// P9.2: the log names the database that it writes, and no row goes to one that it does not
    /// name. So a leader that was deposed, or was given another address than its successor, takes
    /// nothing away from the others' history. An empty one takes the place of the one before. One
    /// that holds changes was named before: were it taken, nodes with different addresses would tear
    /// history apart, a piece at each change of leader.
    pub(in crate::leader) const fn of(cursor: HistoryCursor, state: &State) -> Self {
        let HistoryCursor { epoch, through } = cursor;
        let known = state.history_epoch();
        if known != 0 && known != epoch {
            return if through > 0 { Self::Another } else { Self::Replaces };
        }
        if through > state.changes() {
            Self::Beyond
        } else if through < state.stored() {
            Self::Lacks
        } else {
            Self::GoesOn
        }
    }

    /// Whether a newer leader may know more.
    pub(super) const fn is_doubtful(&self) -> bool {
        matches!(self, Self::Beyond | Self::Another)
    }

    /// What an operator hears of it.
    pub(super) fn warning(&self, cursor: HistoryCursor, state: &State) -> Option<String> {
        match self {
            Self::GoesOn | Self::Another => None,
            Self::Lacks => Some(an_older_copy(cursor.through, state)),
            Self::Replaces => Some(a_new_one(state)),
            Self::Beyond => Some(a_newer_word(cursor.through, state)),
        }
    }
}

fn a_newer_word(through: u64, state: &State) -> String {
    alloc::format!(
        "the history database is at change {through}, but this node has applied only up to change \
         {}; a newer leader may be writing, so history writes are paused until the other nodes \
         respond",
        state.changes()
    )
}

fn an_older_copy(through: u64, state: &State) -> String {
    alloc::format!(
        "the history database ends at change {through}, but changes up to {} are no longer in \
         memory; it was restored from an older copy or was unavailable for too long. Recording \
         the gap in dtask_gaps and rewriting all current tasks",
        state.stored()
    )
}

fn a_new_one(state: &State) -> String {
    alloc::format!(
        "switching to a new, empty history database; changes up to {} are no longer in memory and \
         are recorded in dtask_gaps, and all current tasks are rewritten. If the previous \
         database still exists, check that this node has the same --history as the others",
        state.stored()
    )
}

pub(super) fn an_earlier_one(cursor: HistoryCursor, known: u64) -> String {
    let HistoryCursor { epoch, through } = cursor;
    alloc::format!(
        "this node's --history points to a previous database of this cluster (epoch {epoch}, up \
         to change {through}), but the cluster has switched to another (epoch {known}); history \
         is not written while this node is leader. Give all nodes the same --history. To return \
         to the previous database, configure it on every node and run this in it: UPDATE \
         dtask_cursor SET epoch = {known}"
    )
}

pub(super) fn another_log(through: u64) -> String {
    alloc::format!(
        "the history database belongs to another cluster or is newer than the Raft log: it was at \
         change {through} before this cluster wrote anything. History is not written until you \
         point --history to another database, which may be empty"
    )
}
