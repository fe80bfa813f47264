//! Frees finished records, attempts and appended rows once history has stored them (P9.1).

use crate::invariant::Assume;
use crate::limits;
use crate::state::outbox::ChangeRef;
use crate::state::rows::meta::DroppedRows;
use crate::state::{Applied, Refusal, State};

impl State {
    /// Removes up to `ROWS_PER_COMMAND_MAX` changes from the outbox (P1.5). If more remain up to
    /// `through`, [`State::stored`] shows the progress and the leader proposes the command again.
    /// `newest` is the newest change number before this entry. History cannot have a later one.
    pub(in crate::state) fn history_stored(
        &mut self,
        epoch: u64,
        through: u64,
        newest: u64,
    ) -> Result<Applied, Refusal> {
        let another = epoch != 0 && self.meta.epoch != 0 && self.meta.epoch != epoch;
        // Upholds S18: changes stored in a database that the log does not name must stay in memory.
        // Only an empty database can replace a lost one (P9.2). An epoch above `NUMBER_MAX` would
        // make snapshots unreadable.
        if through > newest || (another && through > 0) || epoch > crate::limits::NUMBER_MAX {
            return Err(Refusal::Stale);
        }
        // Epoch 0 means `--history none`, so there is no database to record.
        if epoch != 0 {
            self.meta.epoch = epoch;
        }
        self.trim(through);
        Ok(Applied::Done)
    }

    /// Drops the oldest changes as if they were stored, and counts them, because history is
    /// unavailable and memory is short (P9.5). Unfinished runs stay in memory.
    pub(super) fn history_dropped(
        &mut self,
        through: u64,
        newest: u64,
    ) -> Result<Applied, Refusal> {
        if through > newest {
            return Err(Refusal::Stale);
        }
        let before = self.in_memory();
        self.trim(through);
        let after = self.in_memory();
        let dropped = &mut self.meta.dropped;
        dropped.tasks += before.tasks - after.tasks;
        dropped.runs += before.runs - after.runs;
        dropped.attempts += before.attempts - after.attempts;
        Ok(Applied::Done)
    }

    fn in_memory(&self) -> DroppedRows {
        let tasks = self.ids.tasks_len() as u64;
        DroppedRows {
            tasks,
            runs: self.records.slab().len() as u64 - tasks,
            attempts: self.attempts.closed_len() as u64,
        }
    }

    fn trim(&mut self, through: u64) {
        for _ in 0..limits::ROWS_PER_COMMAND_MAX {
            if self.outbox.stored() >= through {
                break;
            }
            let oldest = self.outbox.pop().assume("the outbox has every change that is not stored");
            let Some((number, change)) = oldest else { break };
            match change {
                ChangeRef::Record { slot, serial } => self.free_if_stored(slot, serial, number),
                ChangeRef::Attempt { token } => self.attempt_stored(token, number),
                ChangeRef::Appended => self.appended.remove(number, &mut self.walk),
                ChangeRef::Superseded => {}
            }
        }
        self.ids.flush();
    }

    fn attempt_stored(&mut self, token: u64, number: u64) {
        // Keep an attempt that is open or has changed again. Its later change number will free it.
        let Some(attempt) = self.attempts.get(token) else { return };
        if attempt.change != number || attempt.result.is_none() {
            return;
        }
        let (slot, serial) = (attempt.slot, attempt.serial);
        // A finished run's last attempt holds its error, so it is freed with the run. A delete can
        // make history write the run's row again after the attempt's row was stored. A run
        // that is ending needs it for the same reason.
        let last = self.records.get(slot).is_some_and(|run| {
            run.last_token == token && (run.is_done() || self.records.ending(slot).is_some())
        });
        if !last {
            self.attempts.remove(token, &mut self.walk);
        }
        self.free_if_stored(slot, serial, number);
    }
}
