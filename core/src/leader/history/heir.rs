//! A cluster in whose place another one was restored stands still (P14.7).

use alloc::format;

use crate::effect::{Effect, Note};
use crate::id::ClusterId;
use crate::leader::Leader;
use crate::leader::draft::Origin;
use crate::machine::Outbox;
use crate::state::{Command, State};
use crate::time::Timestamp;

impl Leader {
    /// The database is another cluster's. If it is the very one that the log names, a restore has brought
    /// that about; any other is a wrong address. The host says so at each try, so nothing is kept for long.
    pub fn history_foreign(&mut self, owner: ClusterId, epoch: u64, state: &State) {
        self.heir = (epoch == state.history_epoch()).then_some(owner);
    }

    /// Upholds S30.
    pub(in crate::leader) fn plan_heir(
        &mut self,
        at: Timestamp,
        state: &State,
        out: &mut Outbox<Effect>,
    ) {
        let Some(ClusterId(heir)) = self.heir.take() else { return };
        let note = format!("cluster {heir:016x} was restored in its place: switch this one off");
        if state.pause_of("").is_none_or(|pause| *pause.note != note) {
            let text = format!(
                "the cluster pauses, since {note}. If this one was restored of that one, its database \
                 was put back to an older copy: docs/operations/backup-restore.md tells how to hand it over"
            );
            out.push(Effect::Note(Note::Warning { text }));
            self.push(at, &Command::Valve { queue: "", pause: Some(&note) }, Origin::Heir);
        }
    }
}
