//! Decides whether the leader may switch the cluster to its own history database (P9.2).
//!
//! Each node reports the epoch of the database that it is configured with in its vitals. A database
//! that the log does not name needs a majority of the voters, so that one node with a wrong
//! `--history` cannot move the cluster's history. `--history none` counts as the epoch 0.

use super::Node;
use crate::consensus::quorum;
use crate::seeded_bugs::Bug;

const NO_MAJORITY: &str = "the leader's --history differs from that of the other voters, or they \
     cannot read the database, so it is not used; give all nodes the same --history. An SQLite file \
     works only for nodes on one machine, and needs an absolute path";

const DEFAULT_IS_EMPTY: &str = "the node was started without --history, but history.db in its data \
     directory is not the database that has its history; restart it with --history and that \
     database. If the database is lost, pass --history sqlite:PATH once, with the absolute path of \
     that history.db, or --history none";

const RELATIVE_IS_EMPTY: &str = "--history has a relative path, and the file in this working \
     directory is not the database that has the node's history; restart the node with the absolute \
     path of that database. If the database is lost, pass the absolute path of a new file";

impl Node {
    /// Lets the leader use the database that it has opened, or records why it must wait.
    pub(super) fn decide_history(&mut self) {
        let Some(epoch) = self.leader.as_ref().and_then(|it| it.history.candidate_epoch()) else {
            return;
        };
        let verdict = if let Some(reason) = self.history_accident(epoch) {
            Err(reason)
        } else if self.has_history_majority(epoch) || Bug::OneNodeMovesHistory.is_on() {
            Ok(())
        } else {
            Err(NO_MAJORITY)
        };
        if let Some(leader) = &mut self.leader {
            leader.history.decide(verdict);
        }
    }

    /// Why the database with `epoch` may be in the place of the log's database by accident. A single
    /// voter is its own majority, so no other node would object. Upholds S150 and S159.
    fn history_accident(&self, epoch: u64) -> Option<&'static str> {
        let is_alone = self.consensus.members().voters().count() == 1;
        if [0, epoch].contains(&self.state.history_epoch()) {
            None
        } else if self.config.has_default_history && !Bug::DefaultHistoryReplaces.is_on() {
            Some(DEFAULT_IS_EMPTY)
        } else {
            let is_relative = self.config.has_relative_history && is_alone;
            (is_relative && !Bug::RelativeHistoryReplaces.is_on()).then_some(RELATIVE_IS_EMPTY)
        }
    }

    /// Whether this node runs with `--history none`, but the cluster does not.
    pub(super) fn lacks_history(&self) -> bool {
        self.fitness.vitals().own_history() == Some(0) && !self.has_history_majority(0)
    }

    /// Whether a majority of the voters uses this node's database, which has `epoch`. Upholds S149.
    fn has_history_majority(&self, epoch: u64) -> bool {
        let (vitals, is_first) = (self.fitness.vitals(), self.state.history_epoch() == 0);
        let agrees = |id: &_| match vitals.history_of(*id) {
            _ if *id == self.config.id => true,
            Some(reported) => reported == epoch,
            // Release 0.4.0 reports nothing. A rolling upgrade must not stop a cluster that has no
            // database, but it can postpone the replacement of one.
            None if vitals.silence(self.now, *id).is_some() => is_first || epoch == 0,
            None => is_first && epoch == 0,
        };
        let members = self.consensus.members();
        members.voters().filter(agrees).count() >= quorum(members.voters().count())
    }
}
