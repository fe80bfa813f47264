//! Checks a node's replies as they leave its state machine: S4, S7, S8, S9, S17, S19, S27 and
//! S111.

use dtask_core::api::{Mutation, Rejection, Reply, Request};
use dtask_core::state::view::TaskStatus;

use super::clock::at;
use super::coverage;
use super::monitor::Monitor;
use crate::check::{Verdict, hold, replies};

impl Monitor {
    /// Checks the reply of the node at `place` to a request that arrived at `asked_at`.
    pub(super) fn check_reply(
        &mut self,
        place: usize,
        asked_at: u64,
        request: &Request,
        reply: &Reply,
    ) -> Verdict {
        match (request, reply) {
            (Request::Submit(tasks) | Request::Resubmit(tasks), Reply::Submitted(results)) => {
                let (asked, told) = (tasks.len(), results.len());
                hold!("S8", asked == told, "{told} answers for {asked} tasks");
                for (task, result) in tasks.iter().zip(results) {
                    let Ok(accepted) = result else { continue };
                    let (id, serial) = (&task.id, accepted.serial);
                    let images: Vec<_> = self.nodes.iter().map(|node| &node.image).collect();
                    replies::s4_an_acknowledged_task_is_durable(
                        &self.chain,
                        &images,
                        place,
                        id,
                        serial,
                    )?;
                    if accepted.holder.is_some() {
                        self.chain.ledger().s111_reply_names_the_holder(task, accepted)?;
                        continue;
                    }
                    if !accepted.new {
                        self.seen.hit(coverage::REPEAT_ANSWERED);
                    }
                    let ledger = self.chain.ledger();
                    self.promises.acknowledged((place, at()), &task.id, accepted, ledger)?;
                }
            }
            (Request::Mutate(Mutation::Cancel { id, run: None, .. }), Reply::Task(view))
                if view.status == TaskStatus::Cancelled =>
            {
                let outside = &mut self.outside;
                replies::s17_cancelled_task_is_idle(&self.chain, outside, id, view)?;
            }
            (
                Request::Task { stale: false, id } | Request::Wait { id, .. },
                Reply::NotLive { .. } | Reply::Rejected(Rejection::NotFound { .. }),
            ) => {
                let (ledger, moment) = (self.chain.ledger(), (asked_at, self.nodes[place].applied));
                self.promises.s19_read_sees_acknowledged_task(id, moment, ledger)?;
            }
            (Request::Task { stale: false, id }, Reply::Task(view)) => {
                let leads = self.nodes[place].leads_since.is_some();
                replies::s27_a_waiting_task_has_a_reason(id, view, leads)?;
            }
            _ => {}
        }
        Ok(())
    }
}
