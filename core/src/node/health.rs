//! Acts on the node's health at the start of each flush: reports faults and troubles, and takes a
//! node whose state has diverged out of service (P5.3).

use super::Node;
use super::digests::DigestVerdict;
use super::fitness::sync_max;
use crate::effect::{Effect, LogEvent, Topic};
use crate::machine::Outbox;
use crate::time::Now;

impl Node {
    pub(super) fn check_health(&mut self, now: Now, out: &mut Outbox<Effect>) {
        if self.fitness.begin_turn(now, self.config.id, &self.consensus) {
            let (members, heard) =
                (self.consensus.members(), self.fitness.vitals().recent_addresses(now));
            self.announcer.publish_peers(&self.config, members, heard, &self.state, out);
            self.watch_faults(now);
            if let Some(leader) = &mut self.leader {
                leader.watch_troubles(self.fitness.corrected(now), &self.state, &self.failures);
            }
        }
        self.decide_history();
        self.check_digests(now, out);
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
    fn check_digests(&mut self, now: Now, out: &mut Outbox<Effect>) {
        match self.fitness.digests_mut().evaluate(
            now.mono,
            self.config.id,
            self.consensus.members(),
        ) {
            None | Some(DigestVerdict::Consistent) => {}
            Some(DigestVerdict::Diverged(index)) => self.diverge(index, out),
            Some(DigestVerdict::Split(index)) => {
                let text = alloc::format!(
                    "the voters' states differ at log index {index} and no majority agrees, \
                     so no task is dispatched; stop the nodes, keep copies of their data \
                     directories, and restore the newest backup"
                );
                out.push(Effect::Note(LogEvent::Warning { topic: Topic::NoMajority, text }));
            }
        }
    }

    /// Takes a node whose state is proven wrong out of service. It still votes and replicates.
    pub(super) fn diverge(&mut self, index: u64, out: &mut Outbox<Effect>) {
        self.fitness.digests_mut().set_diverged();
        self.consensus.disable_campaigning();
        out.push(Effect::Note(LogEvent::Diverged { index }));
        if self.leader.is_some() {
            self.step_down(out);
            let term = self.role.term;
            out.push(Effect::Note(LogEvent::Following { term, leader: None }));
        }
        self.pushes.clear();
        for ticket in self.waits.take_all().into_iter().chain(self.snapshots.take_backup_requests())
        {
            out.push(Effect::reject(ticket, self.not_leader()));
        }
    }
}
