//! A cluster that begins again from a backup (P14).

use alloc::boxed::Box;
use alloc::string::String;

use crate::id::NodeId;
use crate::member::Levels;
use crate::seeded_bugs::Bug;
use crate::state::command::entry::EntryBuilder;
use crate::state::{Changes, Command, State};
use crate::time::Timestamp;

/// How far numbers that others may hold are raised, at least: more than can be given in a day.
const AHEAD: u64 = 1 << 32;
/// And for each second since the backup: more than a cluster gives.
const AHEAD_A_SECOND: u64 = 1_000_000;

/// Why a state cannot begin again.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RebornError {
    /// The clock shows an earlier time than the state.
    #[error(
        "this machine's clock ({now}) is earlier than the time of the backup ({then}); correct \
         the clock first"
    )]
    Clock {
        /// The clock.
        now: Timestamp,
        /// The state's time.
        then: Timestamp,
    },
    /// Its first entry cannot be applied.
    #[error("{0}")]
    Entry(String),
    /// History holds what no node has written.
    #[error("the history database has invalid data for {0}: {1}; fix or delete the row")]
    Row(Box<str>, Box<str>),
}

impl State {
    /// Lets a state begin again at `now`, as what one founder has agreed with himself: the cluster is
    /// paused, and no number that a worker, a caller or another system may have seen after the backup is
    /// given a second time. What ended since then is not known, so a marked re-send of an id that is
    /// unknown is not taken for a new task (P8.2).
    ///
    /// # Errors
    /// See [`RebornError`].
    pub fn begin_again(&mut self, now: Timestamp, note: &str) -> Result<(), RebornError> {
        self.leap(now)?;
        // Its history database is the old cluster's.
        self.meta.epoch = 0;
        self.stand_still(note)
    }

    /// Goes on at `now`, above all numbers that may have been given until then.
    pub(super) fn leap(&mut self, now: Timestamp) -> Result<(), RebornError> {
        let then = self.at();
        if now < then {
            return Err(RebornError::Clock { now, then });
        }
        let ahead = AHEAD + now.since(then).as_secs() * AHEAD_A_SECOND;
        // Upholds S29.
        self.meta.next_token += if Bug::RestoreReusesTokens.is_on() { 0 } else { ahead };
        self.meta.next_serial += ahead;
        self.meta.forgot = now;
        self.meta.at = now;
        Ok(())
    }

    /// The first entry: nothing starts, and nobody of the old cluster is known.
    pub(super) fn stand_still(&mut self, note: &str) -> Result<(), RebornError> {
        let mut entry = EntryBuilder::new(self.level(), self.at());
        entry.push(&Command::Valve { queue: "", pause: Some(note) });
        let gone: alloc::vec::Vec<NodeId> = self.members().collect();
        for node in gone {
            // A higher level here would raise the restored cluster past `--max-level`.
            let levels = Levels { from: self.level(), to: self.level() };
            entry.push(&Command::SetAddresses { node, grpc: "", http: "", levels });
        }
        let index = self.applied_index() + 1;
        self.apply(index, &entry.finish(), &mut Changes::default())
            .map_err(|error| RebornError::Entry(alloc::format!("{error}")))
    }
}
