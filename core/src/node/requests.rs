//! Routes a request: answers it locally, queues it for a ReadIndex round, or passes it to the
//! leader.

use alloc::boxed::Box;

use super::Node;
use super::reads::PendingRead;
use crate::api::{MembershipRequest, Rejection, Reply, Request, Requester};
use crate::effect::Effect;
use crate::id::Ticket;
use crate::leader::requests::admission::{PendingMutation, Submission};
use crate::machine::Outbox;
use crate::seeded_bugs::Bug;
use crate::time::Now;

impl Node {
    /// Whether this node leads, and holds requests back until one of its entries is applied (L21).
    pub fn waits_for_budget(&self) -> bool {
        self.leader.as_ref().is_some_and(|leader| leader.waits_for_budget())
    }

    pub(super) fn on_request(
        &mut self,
        now: Now,
        ticket: Ticket,
        request: Request,
        by: Requester,
        out: &mut Outbox<Effect>,
    ) {
        if self.has_diverged() && request != Request::Cluster {
            return out.push(Effect::reject(ticket, self.not_leader()));
        }
        match request {
            Request::Cluster => {
                let reply = Reply::Cluster(Box::new(self.cluster_view()));
                out.push(Effect::Reply { ticket, reply });
            }
            Request::Task { .. } if Bug::DeposedLeaderServesRead.is_on() && self.is_leading() => {
                self.serve_read(ticket, request, out);
            }
            Request::Results(_)
            | Request::Task { stale: true, .. }
            | Request::Tasks { stale: true, .. }
            | Request::Upcoming { stale: true, .. }
            | Request::Attempts { stale: true, .. }
            | Request::Settings { stale: true }
            | Request::Calendars { stale: true, .. }
            | Request::Queues { stale: true, .. } => self.serve_read(ticket, request, out),
            Request::Task { .. }
            | Request::Tasks { .. }
            | Request::Upcoming { .. }
            | Request::Attempts { .. }
            | Request::Wait { .. }
            | Request::Settings { .. }
            | Request::Calendars { .. }
            | Request::Queues { .. }
            | Request::Backup
            | Request::Barrier => self.reads.push(now.mono, PendingRead::Request(ticket, request)),
            Request::Submit(_)
            | Request::Resubmit(_)
            | Request::Mutate(_)
            | Request::Follow { .. }
            | Request::Dismiss { .. }
            | Request::Members(_)
            | Request::Transfer { .. }
            | Request::Troubles
            | Request::Workers => self.on_leader_request(now, ticket, request, by, out),
        }
    }

    fn on_leader_request(
        &mut self,
        now: Now,
        ticket: Ticket,
        request: Request,
        by: Requester,
        out: &mut Outbox<Effect>,
    ) {
        if self.leader.is_none() || self.is_below_floor() {
            let reply = match (&request, self.not_leader()) {
                // P13.5: a founder that was stopped while the others formed the cluster may hold
                // the missing vote, so it gets its reply even without a leader.
                (
                    Request::Members(MembershipRequest::Join { incarnation, .. }),
                    Rejection::NoLeader,
                ) => {
                    self.joined_reply(*incarnation).unwrap_or(Reply::Rejected(Rejection::NoLeader))
                }
                (_, why) => Reply::Rejected(why),
            };
            return out.push(Effect::Reply { ticket, reply });
        }
        if self.is_stopping() {
            let reason = "this node is shutting down".into();
            return out.push(Effect::reject(ticket, Rejection::Unavailable { reason }));
        }
        if request.adds_work()
            && let Some(full) = self.snapshot_backpressure()
        {
            return out.push(Effect::reject(ticket, full));
        }
        // P12.1: a new leader may not have applied the latest token revocations yet. Nor has it
        // counted each worker's attempts (S43).
        let not_awake = self.leader.as_ref().is_some_and(|leader| !leader.is_awake());
        if not_awake && (matches!(request, Request::Workers) || !self.state.grants().is_empty()) {
            return out.push(Effect::reject(ticket, Rejection::NoLeader));
        }
        let request = match request {
            Request::Members(wish) => {
                return self.request_membership_change(now, ticket, wish, out);
            }
            Request::Transfer { to } => return self.start_transfer(now, ticket, to, out),
            request => request,
        };
        let Some(leader) = &mut self.leader else { return };

        match request {
            Request::Submit(tasks) => {
                leader.submit(ticket, Submission { tasks, retry: false }, by, &self.state, out);
            }
            Request::Resubmit(tasks) => {
                leader.submit(ticket, Submission { tasks, retry: true }, by, &self.state, out);
            }
            Request::Mutate(mutation) => {
                leader.mutate_for(
                    Some(&by.principal),
                    PendingMutation { ticket, mutation, confirmed: false, by: by.actor },
                    &self.state,
                    out,
                );
            }
            Request::Dismiss { worker } => {
                out.push(Effect::Reply { ticket, reply: leader.workers.dismiss(now, &worker) });
            }
            Request::Workers => {
                out.push(Effect::Reply { ticket, reply: leader.workers.list(now) });
            }
            Request::Troubles => {
                let reply = leader.troubles(now, &self.state, &self.failures);
                out.push(Effect::Reply { ticket, reply });
            }
            Request::Follow { .. }
            | Request::Members(_)
            | Request::Transfer { .. }
            | Request::Task { .. }
            | Request::Tasks { .. }
            | Request::Upcoming { .. }
            | Request::Attempts { .. }
            | Request::Wait { .. }
            | Request::Results(_)
            | Request::Settings { .. }
            | Request::Calendars { .. }
            | Request::Queues { .. }
            | Request::Cluster
            | Request::Backup
            | Request::Barrier => self.reads.push(now.mono, PendingRead::Request(ticket, request)),
        }
    }
}
