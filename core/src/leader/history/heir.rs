//! A cluster in whose place another one was restored stands still (P14.7).

use alloc::format;

use crate::effect::{Effect, Note};
use crate::id::ClusterId;
use crate::leader::Leader;
use crate::leader::draft::Origin;
use crate::machine::Outbox;
use crate::seeded_bugs::Bug;
use crate::state::{Command, State};
use crate::stored_text;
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
        let Some(heir) = self.heir.take().filter(|_| !Bug::SupersededClusterRuns.is_on()) else {
            return;
        };
        let note = stored_text::superseded_note(heir);
        if state.pause_of("").is_none_or(|pause| *pause.note != note) {
            let text = format!(
                "pausing the cluster: its history database now belongs to cluster {:016x}, which \
                 was restored from a backup of this one. Stop this cluster. If this is the restored \
                 cluster, the database was rolled back; see docs/operations/backup-restore.md",
                heir.0
            );
            out.push(Effect::Note(Note::Warning { text }));
            self.push(at, &Command::Valve { queue: "", pause: Some(&note) }, Origin::Heir);
        }
    }
}
