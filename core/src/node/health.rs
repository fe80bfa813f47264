//! Acts on the node's health at the start of each flush: reports faults, and takes a node whose
//! state has diverged out of service (P5.3).

use super::Node;
use super::fitness::sync_max;
use super::marks::Finding;
use crate::effect::{Effect, Note};
use crate::machine::Outbox;
use crate::time::Now;

impl Node {
    pub(super) fn weigh(&mut self, now: Now, out: &mut Outbox<Effect>) {
        if self.fitness.begin_turn(now, self.config.id, &self.consensus) {
            let (members, heard) = (self.consensus.members(), self.fitness.vitals().heard(now));
            self.announcer.tell_links(&self.config, members, heard, &self.state, out);
            self.watch_faults(now);
        }
        self.weigh_state(now, out);
        self.fitness.assess(now, &mut self.consensus, out);
    }

    /// Passes the nodes' health to the leader, if a notification URL is set for node faults.
    fn watch_faults(&mut self, now: Now) {
        let is_wanted = self.state.settings().is_some_and(|row| row.values.notify.node.is_some());
        if !is_wanted || !self.is_leading() {
            return;
        }
        let (view, own_sync) = (self.cluster_view(), self.fitness.syncs_mut().slowest(now.mono));
        let (own, vitals, sync_max) =
            (self.config.id, self.fitness.vitals(), sync_max(&self.consensus));
        let has_slow_disk = |node| {
            let sync = if node == own { Some(own_sync) } else { vitals.sync(now, node) };
            sync.map(|sync| sync > sync_max)
        };
        if let Some(leader) = &mut self.leader {
            leader.faults.observe(now.mono, &view, has_slow_disk, &leader.history, &self.state);
        }
    }

    /// Acts on the comparison of state digests (P5.3).
    fn weigh_state(&mut self, now: Now, out: &mut Outbox<Effect>) {
        match self.fitness.marks_mut().evaluate(now.mono, self.config.id, self.consensus.members())
        {
            None | Some(Finding::Sound) => {}
            Some(Finding::Diverged(index)) => self.diverge(index, out),
            Some(Finding::Split(index)) => {
                let text = alloc::format!(
                    "the voters' states differ at log index {index} and no majority agrees, \
                     so no task is dispatched; stop the nodes, keep copies of their data \
                     directories, and restore the newest backup"
                );
                out.push(Effect::Note(Note::Warning { text }));
            }
        }
    }

    /// Takes this node out of service because its state is proven wrong. It still votes and
    /// replicates.
    pub(super) fn diverge(&mut self, index: u64, out: &mut Outbox<Effect>) {
        self.fitness.marks_mut().set_diverged();
        self.consensus.bar();
        out.push(Effect::Note(Note::Diverged { index }));
        if self.leader.is_some() {
            self.step_down(out);
            let term = self.role.term;
            out.push(Effect::Note(Note::Following { term, leader: None }));
        }
        for ticket in self.waits.leave().into_iter().chain(self.snapshots.leave()) {
            out.push(Effect::reject(ticket, self.not_leader()));
        }
    }
}
