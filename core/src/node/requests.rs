//! Routes a request: answers it locally, queues it for a ReadIndex round, or passes it to the leader.

use alloc::boxed::Box;
use alloc::sync::Arc;

use super::Node;
use super::reads::Question;
use crate::ask::{MemberWish, Rejection, Reply, Request};
use crate::effect::Effect;
use crate::id::Ticket;
use crate::leader::callers::admission::Asked;
use crate::machine::Outbox;
use crate::pass::Asker;
use crate::time::Now;

impl Node {
    pub(super) fn ask(
        &mut self,
        now: Now,
        ticket: Ticket,
        (request, by): (Request, Option<Arc<Asker>>),
        out: &mut Outbox<Effect>,
    ) {
        if self.has_diverged() && request != Request::Cluster {
            return out.push(Effect::reject(ticket, self.not_leader()));
        }
        match request {
            Request::Cluster => {
                let reply = Reply::Cluster(Box::new(self.cluster_view()));
                out.push(Effect::Answer { ticket, reply });
            }
            Request::Task { stale: true, .. }
            | Request::Tasks { stale: true, .. }
            | Request::Upcoming { stale: true, .. }
            | Request::Attempts { stale: true, .. }
            | Request::Settings { stale: true }
            | Request::Queues { stale: true } => self.answer(ticket, request, out),
            Request::Task { .. }
            | Request::Tasks { .. }
            | Request::Upcoming { .. }
            | Request::Attempts { .. }
            | Request::Wait { .. }
            | Request::Settings { .. }
            | Request::Queues { .. }
            | Request::Backup
            | Request::Barrier => self.reads.ask(now.mono, Question::Ask(ticket, request)),
            Request::Submit(_)
            | Request::Resubmit(_)
            | Request::Mutate(_)
            | Request::Follow { .. }
            | Request::Dismiss { .. }
            | Request::Members(_)
            | Request::Transfer { .. }
            | Request::Troubles
            | Request::Workers => self.ask_leader(now, ticket, (request, by), out),
        }
    }

    fn ask_leader(
        &mut self,
        now: Now,
        ticket: Ticket,
        (request, by): (Request, Option<Arc<Asker>>),
        out: &mut Outbox<Effect>,
    ) {
        if self.leader.is_none() {
            let reply = match (&request, self.not_leader()) {
                // P13.5: a founder that was stopped while the others formed the cluster may hold
                // the missing vote, so it gets its reply even without a leader.
                (Request::Members(MemberWish::Join { incarnation, .. }), Rejection::NoLeader) => {
                    self.place_of(*incarnation).unwrap_or(Reply::Rejected(Rejection::NoLeader))
                }
                (_, why) => Reply::Rejected(why),
            };
            return out.push(Effect::Answer { ticket, reply });
        }
        if self.is_stopping() {
            let reason = "this node is shutting down".into();
            return out.push(Effect::reject(ticket, Rejection::Unavailable { reason }));
        }
        if request.adds_work()
            && let Some(full) = self.pressure()
        {
            return out.push(Effect::reject(ticket, full));
        }
        // P12.1: a new leader may not have applied the latest token revocations yet.
        let deaf = self.leader.as_ref().is_some_and(|leader| !leader.is_awake());
        if deaf && !self.state.passes().is_empty() {
            return out.push(Effect::reject(ticket, Rejection::NoLeader));
        }
        let request = match request {
            Request::Members(wish) => return self.wish(now, ticket, wish, out),
            Request::Transfer { to } => return self.hand_over(now, ticket, to, out),
            request => request,
        };
        let Some(leader) = &mut self.leader else { return };

        match request {
            Request::Submit(tasks) => {
                leader.submit(ticket, (tasks, false), by.as_ref(), &self.state, out);
            }
            Request::Resubmit(tasks) => {
                leader.submit(ticket, (tasks, true), by.as_ref(), &self.state, out);
            }
            Request::Mutate(mutation) => {
                leader.change(Asked { ticket, mutation, confirmed: false, by }, &self.state, out);
            }
            Request::Dismiss { worker } => {
                out.push(Effect::Answer { ticket, reply: leader.workers.dismiss(now, &worker) });
            }
            Request::Workers => {
                out.push(Effect::Answer { ticket, reply: leader.workers.list(now) });
            }
            Request::Troubles => {
                let reply = leader.troubles(now, &self.state, &self.failures);
                out.push(Effect::Answer { ticket, reply });
            }
            Request::Follow { .. }
            | Request::Members(_)
            | Request::Transfer { .. }
            | Request::Task { .. }
            | Request::Tasks { .. }
            | Request::Upcoming { .. }
            | Request::Attempts { .. }
            | Request::Wait { .. }
            | Request::Settings { .. }
            | Request::Queues { .. }
            | Request::Cluster
            | Request::Backup
            | Request::Barrier => self.reads.ask(now.mono, Question::Ask(ticket, request)),
        }
    }
}
