//! Backups under load (P14): each one is read back as it leaves, and a cluster must be able to begin with it.

use std::time::Duration;

use dtask_core::ask::{Reply, Request};
use dtask_core::id::{ClusterId, Ticket};
use dtask_core::log::BackupHead;
use dtask_core::member::{FIRST, Levels};
use dtask_core::state::command::entry::EntryBuilder;
use dtask_core::state::snapshot::Loader;
use dtask_core::state::{Applied, Changes, Command, Create, Refusal, Start, State};

use super::World;
use super::store::snapshot_name;
use super::trace::Probe;
use crate::check::members::Part;
use crate::check::{Verdict, Violation, hold};

/// Any program's.
pub(super) const ANY: Levels = Levels { from: FIRST, to: u32::MAX };

/// A cluster that was restored from this one.
pub(super) const HEIR: ClusterId = ClusterId(0x4e12);
/// S30's bound.
const STANDS_STILL_MICROS: u64 = 10_000_000;

impl World {
    /// The operator asks any node.
    pub(super) fn backup_is_wanted(&mut self) {
        let node = self.rng.operator.below(self.nodes.len() as u64) as usize;
        self.aside(node, Request::Backup);
    }

    /// A backup leaves a node.
    pub(super) fn backup_leaves(&mut self, who: usize, ticket: Ticket, file: (u64, &[u8])) {
        let asked_at = self.calls.get_mut(ticket).map(|call| call.asked_at);
        if let Err(violation) = self.s29_a_cluster_can_begin_with_it(who, asked_at, file) {
            return self.violate(violation);
        }
        self.answer_leaves(who, ticket, Reply::Copy { data: Default::default(), end: true });
    }

    /// S30, when all else is judged: somebody restores a cluster beside this one, which lives on or
    /// comes back.
    pub(super) fn s30_it_gives_place_to_its_heir(&mut self) -> Verdict {
        if !self.rng.history.chance(1, 4) || self.is_split() {
            return Ok(());
        }
        let lost = self.majority_is_lost()?;
        self.history.hand_to(HEIR);
        lost.into_iter().for_each(|who| self.node_start(who));
        self.history_reset();
        let until = self.at + STANDS_STILL_MICROS;
        let stands = |world: &Self| world.chain.state().pause_of("").is_some();
        self.run_until(|world| stands(world) || world.at > until);
        hold!("S30", stands(self), "it goes on beside a cluster that has taken its database over");
        self.probes.hit(Probe::GavePlace);
        if self.odd.is_none() { self.doctor_watches() } else { Ok(()) }
    }

    /// Whether another cluster has the database.
    pub(super) fn has_heir(&self) -> bool {
        self.history.claim().is_some_and(|(owner, _)| owner == HEIR)
    }

    /// Where they are a majority, all nodes but one lose their power, and that one is recovered: who they are.
    fn majority_is_lost(&mut self) -> Result<Vec<usize>, Violation> {
        let table = self.chain.members().now();
        let mut lost: Vec<usize> =
            self.core.iter().copied().filter(|&who| self.nodes[who].is_up()).collect();
        let left = lost.remove(self.recovery.rng.below(lost.len() as u64) as usize);
        let voting = table.all(Part::Votes).filter(|who| lost.contains(who)).count();
        if 2 * voting <= table.all(Part::Votes).count()
            || self.odd.is_some_and(|it| it.mistaken > 0)
        {
            return Ok(Vec::new());
        }
        lost.iter().for_each(|&who| self.node_crash(who, true));
        self.doctor_watches()?;
        self.node_crash(left, false);
        self.recover(left)?;
        self.probes.hit(Probe::MajorityBack);
        Ok(lost)
    }

    /// What becomes of a submit that the backup does not know, and that is marked as sent before.
    fn sent_again(&self, state: &mut State) -> Option<Applied> {
        let (mut entry, mut changes) =
            (EntryBuilder::new(state.level(), state.at()), Changes::default());
        let profile = entry.intern(&self.fresh_profile());
        entry.push(&Command::Create(Create {
            id: "sent-after-the-backup",
            name: "",
            payload: b"",
            profile,
            priority: 5,
            retry: true,
            start: Start::Ready,
            open: None,
            recalled: Vec::new(),
            trace: "",
        }));
        state.apply(state.applied_index() + 1, &entry.finish(), &mut changes).ok()?;
        changes.answers.pop()
    }

    /// S29: it holds what was acknowledged before it was asked for, and the cluster that begins with it gives
    /// no token and no serial that this one has given, or will give within the day.
    fn s29_a_cluster_can_begin_with_it(
        &mut self,
        who: usize,
        asked_at: Option<u64>,
        (index, head): (u64, &[u8]),
    ) -> Verdict {
        let broken = |why: String| Violation::new("S29", format!("node {}: {why}", who + 1));
        let (head, _) = BackupHead::decode(head).map_err(|error| broken(error.to_string()))?;
        let Some(file) = self.nodes[who].disk.read(&snapshot_name(index)) else { return Ok(()) };
        let mut loader = Loader::knowing(ANY);
        let read = loader.push(file).and_then(|()| loader.finish());
        let mut state = read.map_err(|error| broken(error.to_string()))?;
        hold!("S29", state.applied_index() == head.meta.index, "its head is of another state");
        self.recovery.kept = Some((head, file.to_vec()));
        if let Some(asked_at) = asked_at {
            let ledger = self.chain.ledger();
            let holds = |id: &str| state.find(id).is_some();
            self.promises.s29_a_backup_has_what_was_accepted(asked_at, ledger, holds)?;
        }
        let now = state.at() + Duration::from_secs(60);
        state.begin_again(now, "restored").map_err(|error| broken(error.to_string()))?;
        state.audit().map_err(|error| broken(error.to_string()))?;
        let given = |state: &State| state.attempts_opened();
        hold!(
            "S29",
            given(&state) > given(self.chain.state()) + 1_000_000,
            "a cluster that begins with the backup of node {} gives tokens anew",
            who + 1
        );
        let again = self.sent_again(&mut state);
        hold!(
            "S29",
            again == Some(Applied::Refused(Refusal::Forgotten)),
            "what may have run since is {again:?}"
        );
        self.probes.hit(Probe::BackupTaken);
        Ok(())
    }
}
