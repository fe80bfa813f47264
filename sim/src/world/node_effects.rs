//! Performs a scheduler node's effects in the simulated environment, and traces its log events.

use dtask_core::effect::{Effect, Note, Unfit};
use dtask_core::id::{NodeId, Ticket};

use super::World;
use super::trace::Probe;

impl World {
    pub(super) fn node_effect(&mut self, who: usize, effect: Effect) {
        match effect {
            Effect::Persist(persist) => self.log_write(who, persist),
            Effect::Send(envelope) => self.peer_send(who, envelope),
            Effect::SendSnapshot { to, index, term } => {
                self.transfer_start(who, to, index, term);
            }
            Effect::Copy { ticket, index, head } => self.backup_leaves(who, ticket, (index, &head)),
            Effect::SnapshotWrite { index, data } => self.snapshot_write(who, index, data),
            Effect::SnapshotFinish { index } => self.snapshot_finish(who, index),
            Effect::SnapshotAbort { index } => self.snapshot_abort(who, index),
            Effect::Answer { ticket, reply } => self.answer(who, ticket, reply),
            Effect::ToWorker { session, frame } => self.tell_worker(who, session, frame),
            Effect::CloseSession { session } => self.close_session(who, session),
            Effect::OpenHistory { cluster } => {
                let client = &mut self.nodes[who].history;
                client.wanted = Some(cluster);
                client.generation += 1;
                self.history_reopen(who, 1_000);
            }
            Effect::StoreHistory(batch) => self.history_store(who, batch),
            Effect::CloseHistory => {
                let client = &mut self.nodes[who].history;
                client.wanted = None;
                client.generation += 1;
            }
            Effect::Links(links) => self.nodes[who].links = links,
            Effect::Passes(passes) => self.nodes[who].door = *passes,
            Effect::Note(note) => self.node_note(who, &note),
            Effect::Halt { reason } => self.node_halts(who, &reason),
        }
    }

    fn answer(&mut self, who: usize, ticket: Ticket, reply: dtask_core::ask::Reply) {
        self.note(who as u32 + 1, "replies", [ticket.0, 0, 0]);
        self.answer_leaves(who, ticket, reply);
    }

    fn node_note(&mut self, who: usize, note: &Note) {
        let (kind, number) = match note {
            Note::Leading { term } => {
                self.nodes[who].leads_since = Some(self.at);
                self.steer_after_fault(Some(who));
                self.flood_sees_another_leader();
                if self.is_mistaken(who)
                    && let Err(violation) = self.l9_a_wrong_state_does_not_lead(who)
                {
                    self.violate(violation);
                }
                if let Err(violation) =
                    self.wire.s1_one_leader_a_term(*term, NodeId(who as u64 + 1))
                {
                    self.violate(violation);
                }
                if self.nodes.iter().filter(|node| node.leads_since.is_some()).count() > 1 {
                    self.probes.hit(Probe::TwoLeaders);
                }
                ("leads", *term)
            }
            Note::Following { term, .. } => {
                if self.nodes[who].leads_since.take().is_some() {
                    self.steer_after_fault(Some(who));
                    self.flood_sees_another_leader();
                }
                ("follows", *term)
            }
            Note::Formed { cluster } => ("forms the cluster", cluster.0),
            Note::Applied { index } => ("has applied", *index),
            Note::LeaseExpired { token, .. } => {
                self.lease_expired(*token);
                self.steer_after_fault(None);
                ("ends a lease", token.0)
            }
            Note::Failed { run, .. } => ("lets a run fail", run.0.into()),
            Note::Fenced { token } => {
                self.probes.hit(Probe::StaleReportRefused);
                ("refuses a report", token.0)
            }
            Note::SnapshotTaken { index } => {
                self.probes.hit(Probe::SnapshotTaken);
                ("took a snapshot", *index)
            }
            Note::SnapshotInstalled { index } => {
                self.probes.hit(Probe::SnapshotInstalled);
                self.steer_after_fault(Some(who));
                ("installed a snapshot", *index)
            }
            Note::Diverged { index } => {
                self.told_of_divergence(who);
                ("has diverged", *index)
            }
            Note::HandsOn { to, why } => {
                match why {
                    Unfit::Clock => self.probes.hit(Probe::HandedOnForClock),
                    Unfit::Disk => self.probes.hit(Probe::HandedOnForDisk),
                    Unfit::State | Unfit::Leaves => {}
                }
                ("transfers leadership", to.0)
            }
            // S18: the simulator's database always belongs to its log, so the node must not refuse
            // it.
            Note::HistoryRefused { text } => {
                self.fail("S18", format!("node {}: {text}", who + 1));
                return;
            }
            Note::Attempts(samples) => {
                // A node with a corrupted state may number attempts differently.
                if self.odd.is_none()
                    && let Err(violation) = self.counted.s62_counted_once(samples)
                {
                    self.violate(violation);
                }
                return;
            }
            Note::Warning { .. } => ("warns", 0),
        };
        self.note(who as u32 + 1, kind, [number, 0, 0]);
    }
}
