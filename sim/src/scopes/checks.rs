//! Passes a scope's events to the simulator's checkers, and adds the checks that are exact only in
//! a world with a single task.

use dtask_core::api::{Mutation, Rejection, Reply, Request};
use dtask_core::consensus::EnvelopeBody;
use dtask_core::effect::{Effect, HaltCause};
use dtask_core::frame::LeaderFrame;
use dtask_core::node::Node;
use dtask_core::state::view::TaskStatus;

use super::upgrade::UpgradedLog;
use crate::check::chain::{CommittedLog, WrittenEntries};
use crate::check::clients::ClientRecord;
use crate::check::durable::DiskModel;
use crate::check::effects::HandlerTracker;
use crate::check::finality::Finality;
use crate::check::floor::s133_nothing_is_served_below_the_floor;
use crate::check::ledger::LedgerEvent;
use crate::check::members::MemberRole;
use crate::check::wire::RaftTraffic;
use crate::check::{Verdict, hold, replies};

/// The id of the task.
pub(super) const TASK: &str = "task";

#[derive(Default)]
pub(super) struct Checks {
    pub(super) chain: CommittedLog,
    /// Replaces `chain` in a cluster that starts from recorded disks.
    pub(super) upgraded: Option<UpgradedLog>,
    pub(super) clients: ClientRecord,
    pub(super) handlers: HandlerTracker,
    pub(super) finality: Finality,
    traffic: RaftTraffic,
    pub(super) written: [WrittenEntries; 3],
    pub(super) applied: [u64; 3],
    /// The highest feature level of each node that runs an old binary.
    pub(super) max_levels: [Option<u32>; 3],
    /// The index of the entry that created the task.
    created: Option<u64>,
    pub(super) reads_served: u64,
}

impl Checks {
    /// The status of the task in the committed log.
    pub(super) fn status(&self) -> Option<TaskStatus> {
        let state = self.chain.state();
        Some(state.task_brief(state.find(TASK)?)?.status)
    }

    /// Checks a node's turn before its effects are performed.
    pub(super) fn on_turn(
        &mut self,
        who: usize,
        node: &Node,
        effects: &[Effect],
        disks: &[&DiskModel],
    ) -> Verdict {
        s133_nothing_is_served_below_the_floor(node, effects)?;
        for effect in effects {
            if let Effect::Persist(persist) = effect {
                self.written[who].on_persist(persist);
            }
        }
        let applied = node.state().applied_index();
        if let Some(log) = &mut self.upgraded {
            let from = std::mem::replace(&mut self.applied[who], applied);
            log.on_applied(who, (&self.written[who], from), node.state())?;
        } else if applied > self.applied[who] {
            self.on_applied(who, applied, disks)?;
            self.chain.s6_equal_index_equal_digest(who, applied, node.state().digest())?;
            let members = node.consensus().members();
            self.chain.members().s23_all_have_one_table(who, applied, members)?;
        }
        effects.iter().try_for_each(|effect| self.on_effect(who, effect, disks[who]))
    }

    fn on_applied(&mut self, who: usize, through: u64, disks: &[&DiskModel]) -> Verdict {
        for index in std::mem::replace(&mut self.applied[who], through) + 1..=through {
            let (written, is_new) = (&self.written[who], index > self.chain.len());
            let term = written.term(index).unwrap_or_default();
            hold!(
                "S4",
                !is_new || self.chain.members().is_held(disks, index, term),
                "node {} applies entry {index}, which is not on the disks of a quorum",
                who + 1
            );
            for event in self.chain.applied(who, written, index - 1, index, &self.clients)? {
                if let LedgerEvent::Closed { token, .. } = event {
                    self.handlers.s11_closed_attempt_has_no_handler(token)?;
                } else if let LedgerEvent::Created { .. } = event {
                    let first = self.created.replace(index);
                    hold!("S9", first.is_none(), "entry {index} creates the task a second time");
                }
            }
        }
        Ok(())
    }

    fn on_effect(&mut self, who: usize, effect: &Effect, disk: &DiskModel) -> Verdict {
        match effect {
            Effect::Send(envelope) => {
                let EnvelopeBody::Raft(messages) = &envelope.body else { return Ok(()) };
                for message in messages {
                    self.traffic.sent(envelope.from.0, envelope.to, message)?;
                    disk.s4_claims_are_durable(envelope.from.0, envelope.to, message)?;
                }
            }
            Effect::ToWorker { frame: LeaderFrame::Acknowledged(ranges), .. } => {
                self.finality.s42_report_is_committed(self.chain.ledger(), ranges)?;
            }
            // P15.3: an old binary halts at the entry that raises the level.
            Effect::Halt { cause: HaltCause::Level, .. } if self.max_levels[who].is_some() => {}
            Effect::Halt { reason, .. } => {
                let is_removed = self.chain.members().now().role(who) == Some(MemberRole::Removed);
                hold!("L7", is_removed, "node {} halts: {reason}", who + 1);
            }
            _ => {}
        }
        Ok(())
    }

    /// Checks a reply. `committed` was the length of the committed log when the request arrived.
    pub(super) fn on_reply(
        &mut self,
        who: usize,
        (request, committed): (&Request, u64),
        reply: &Reply,
    ) -> Verdict {
        match (request, reply) {
            _ if self.upgraded.is_some() => {}
            (_, Reply::Submitted(results)) => {
                for accepted in results.iter().flatten() {
                    self.clients.acknowledged((who, 0), TASK, accepted, self.chain.ledger())?;
                }
            }
            (Request::Mutate(Mutation::Cancel { .. }), Reply::Task(view)) => {
                self.s67_final_status_is_in_the_log(view.status)?;
                if view.status == TaskStatus::Cancelled {
                    replies::s17_cancelled_task_is_idle(
                        &self.chain,
                        &mut self.handlers,
                        TASK,
                        view,
                    )?;
                }
            }
            (_, Reply::Rejected(Rejection::Terminal { status })) => {
                self.s67_final_status_is_in_the_log(*status)?;
            }
            (_, Reply::Rejected(_)) | (Request::Members(_) | Request::Transfer { .. }, _) => {}
            _ => self.s19_reply_is_current(who, (request, committed), reply)?,
        }
        Ok(())
    }

    fn s67_final_status_is_in_the_log(&self, told: TaskStatus) -> Verdict {
        let logged = self.status();
        let agrees = !told.is_terminal() || logged == Some(told);
        hold!("S67", agrees, "a cancel finds the task {told:?}, but the log has {logged:?}");
        Ok(())
    }

    /// S19: a reply reflects every entry that any node had applied before the request arrived.
    fn s19_reply_is_current(
        &mut self,
        who: usize,
        (request, committed): (&Request, u64),
        reply: &Reply,
    ) -> Verdict {
        let misses_task = matches!((request, reply), (Request::Task { .. }, Reply::NotLive { .. }))
            && self.created.is_some_and(|index| index <= committed);
        let applied = self.applied[who];
        self.reads_served += 1;
        hold!(
            "S19",
            applied >= committed && !misses_task,
            "node {} answers {request:?} at entry {applied} with {reply:?}, although entry \
             {committed} was committed before the request arrived",
            who + 1
        );
        Ok(())
    }
}

/// S9: a client leaves a try unmarked only if it was told that no earlier one had an effect, so an
/// unmarked submit is new. Any other final result is a repeat, or says that the task was deleted.
pub(super) fn s9_final_reply_fits_the_tries(is_resend: bool, reply: &Reply) -> Verdict {
    let Reply::Submitted(results) = reply else { return Ok(()) };
    let fits = match &results[..] {
        [Ok(accepted)] => accepted.new || is_resend,
        [Err(Rejection::Deleted { .. })] => is_resend,
        _ => false,
    };
    hold!("S9", fits, "a submit (resend: {is_resend}) ends with {results:?}");
    Ok(())
}
