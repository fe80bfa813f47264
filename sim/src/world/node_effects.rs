//! Performs a scheduler node's effects in the simulated environment, and traces its log events.

use dtask_core::api::Reply;
use dtask_core::effect::{Effect, LogEvent, UnfitReason};
use dtask_core::id::{NodeId, Ticket};
use dtask_core::node::Input;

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
            Effect::SendBackup { ticket, index, head } => {
                self.on_backup_sent(who, ticket, (index, &head))
            }
            Effect::SnapshotWrite { index, data } => self.snapshot_write(who, index, data),
            Effect::SnapshotFinish { index } => self.snapshot_finish(who, index),
            Effect::SnapshotAbort { index } => self.snapshot_abort(who, index),
            Effect::Reply { ticket, reply } => self.answer(who, ticket, reply),
            Effect::ToWorker { session, frame } => self.send_to_worker(who, session, frame),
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
            Effect::SetTokenGrants(passes) => self.nodes[who].enforced_tokens = *passes,
            Effect::Note(note) => self.node_note(who, &note),
            Effect::Halt { cause, reason } => self.on_node_halt(who, cause, &reason),
        }
    }

    fn answer(&mut self, who: usize, ticket: Ticket, reply: Reply) {
        self.note(who as u32 + 1, "replies", [ticket.0, 0, 0]);
        // After a barrier, the real host waits for history.
        if let (Reply::Applied { changes, .. }, Some(_)) = (&reply, self.config.history.pacing) {
            self.node_feed(who, Input::HistoryWanted { change: *changes });
        }
        self.send_reply(who, ticket, reply);
    }

    fn node_note(&mut self, who: usize, note: &LogEvent) {
        let (kind, number) = match note {
            LogEvent::Leading { term } => {
                self.nodes[who].leads_since = Some(self.at);
                self.service.on_elected(self.at, who);
                self.steer_after_fault(Some(who));
                self.flood_on_leader_change();
                if self.may_have_diverged(who)
                    && let Err(violation) = self.l9_diverged_node_does_not_lead(who)
                {
                    self.violate(violation);
                }
                if let Err(violation) =
                    self.wire.s1_one_leader_per_term(*term, NodeId(who as u64 + 1))
                {
                    self.violate(violation);
                }
                if self.nodes.iter().filter(|node| node.leads_since.is_some()).count() > 1 {
                    self.probes.hit(Probe::TwoLeaders);
                }
                ("leads", *term)
            }
            LogEvent::Following { term, .. } => {
                if self.nodes[who].leads_since.take().is_some() {
                    self.steer_after_fault(Some(who));
                    self.flood_on_leader_change();
                }
                ("follows", *term)
            }
            LogEvent::Formed { cluster } => ("forms the cluster", cluster.0),
            LogEvent::Applied { index } => ("has applied", *index),
            LogEvent::LeaseExpired { token, .. } => {
                self.lease_expired(*token);
                self.steer_after_fault(None);
                ("ends a lease", token.0)
            }
            LogEvent::RunFailed { run, .. } => ("lets a run fail", run.0.into()),
            LogEvent::Fenced { token } => {
                self.probes.hit(Probe::StaleReportRefused);
                ("refuses a report", token.0)
            }
            LogEvent::SnapshotTaken { index } => {
                self.probes.hit(Probe::SnapshotTaken);
                ("took a snapshot", *index)
            }
            LogEvent::SnapshotInstalled { index } => {
                self.probes.hit(Probe::SnapshotInstalled);
                self.steer_after_fault(Some(who));
                ("installed a snapshot", *index)
            }
            LogEvent::Diverged { index } => {
                self.on_divergence_report(who);
                ("has diverged", *index)
            }
            LogEvent::TransferringLeadership { to, why } => {
                match why {
                    UnfitReason::Clock => self.probes.hit(Probe::HandedOnForClock),
                    UnfitReason::Disk => self.probes.hit(Probe::HandedOnForDisk),
                    UnfitReason::State | UnfitReason::Removed => {}
                }
                ("transfers leadership", to.0)
            }
            // S18: the simulator's database always belongs to its log, so the node must not refuse
            // it.
            LogEvent::HistoryRefused { text, .. } => {
                self.fail("S18", format!("node {}: {text}", who + 1));
                return;
            }
            LogEvent::Attempts(samples) => {
                // A node with a corrupted state may number attempts differently.
                if self.degradation.is_none()
                    && let Err(violation) = self.counted.s62_counted_once(samples).and_then(|()| {
                        samples.iter().try_for_each(|it| self.chain.ledger().s62_sample_is_true(it))
                    })
                {
                    self.violate(violation);
                }
                return;
            }
            LogEvent::ChosenIdsChecked(it) => ("checks chosen ids", u64::from(*it)),
            LogEvent::StrictDedup(_) => ("checks unmarked submits", 0),
            LogEvent::Warning { .. } => ("warns", 0),
        };
        self.note(who as u32 + 1, kind, [number, 0, 0]);
    }
}
