//! Simulated applications: which node they send a request to first, and what they do once the call
//! is over. The `Client` state machine makes the tries in between.

use std::collections::BTreeSet;

use dtask_core::api::{Limit, Mutation, Rejection, Reply, Request};
use dtask_core::id::Ticket;
use dtask_core::limits;
use dtask_core::rng::Rng;
use dtask_core::spec::NewTask;

use super::World;
use super::call::{ClientCall, request_id_of};
use super::config::{around, log_uniform};
use super::event::SimEvent;
use super::requests::mark_as_resend;
use super::trace::Probe;

/// Why a request was sent, which determines how its reply is handled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// Ordinary traffic. A request with an id is repeated until its outcome is known.
    Load,
    /// The first try of a submit, which the network has held until after its resend.
    Overtaken,
    /// A request for the liveness phase's task with this number.
    Liveness(u32),
    /// Sent only so that the checkers see how one node responds.
    Probe,
    /// Sent once and without a timeout (L15).
    NoTimeout,
    /// A batch that fills the workers' slots, retried until it is accepted (L14).
    Fill,
    /// An edit, pause, resume, limit, access token or update of the settings.
    Change,
    /// The operator's membership change.
    Member,
    /// A request of the quota phase, which waits for the reply.
    Quota,
}

impl Purpose {
    /// Whether a `Client` state machine drives the call. Other requests are sent once.
    pub(super) const fn is_retried(self) -> bool {
        matches!(self, Self::Load | Self::Change) || self.is_after_healing()
    }

    pub(super) const fn is_after_healing(self) -> bool {
        matches!(self, Self::Liveness(_) | Self::Fill)
    }
}

/// How often an application repeats a call that failed. A pause whose resume is given up ends at the
/// healing.
const REPEATS_MAX: u32 = 4;

/// The state of one simulated client.
#[derive(Debug)]
pub struct SimClient {
    pub rng: Rng,
    /// The tasks that it remembers as targets for later requests, oldest first.
    pub known: Vec<NewTask>,
    /// The number in its latest task id.
    pub id_number: u64,
    /// Every task id that it has used.
    pub(super) ids: BTreeSet<Box<str>>,
    /// How many schedules it has submitted.
    pub(super) schedules: u64,
    /// Its latest request with a request id, for repeats.
    pub(super) last_keyed_request: Option<Request>,
    /// The number in its latest request id.
    pub(super) requests: u64,
}

impl SimClient {
    pub fn new(rng: Rng) -> Self {
        let (known, ids) = Default::default();
        Self { rng, known, id_number: 0, ids, schedules: 0, last_keyed_request: None, requests: 0 }
    }
}

impl World {
    /// Sends a client's next request, and schedules the one after it.
    pub(super) fn client_step(&mut self, who: usize) {
        if self.healed {
            return;
        }
        if who == self.config.load.clients {
            return self.step_client_without_timeout();
        }
        let think = around(&mut self.clients[who].rng, self.config.load.think_micros);
        self.agenda.push(self.at + think.max(1), SimEvent::ClientStep(who));
        let request = self.draw_request(who);
        if let Some(request) = request {
            self.send_request(who, request, Purpose::Load, 0);
        }
    }

    /// Sends a request to a random node.
    pub(super) fn send_request(
        &mut self,
        client: usize,
        request: Request,
        purpose: Purpose,
        tries: u32,
    ) {
        let (call, patience) = self.draw_call(client, request, purpose, tries);
        self.call(call, patience);
    }

    /// Sends a try, unless the network holds it while its connection breaks.
    pub(super) fn send_or_hold_try(&mut self, call: ClientCall) -> Ticket {
        if !self.is_overtaken(&call) {
            return self.send_try(call);
        }
        self.probes.hit(Probe::FirstTryOvertaken);
        let late = ClientCall { purpose: Purpose::Overtaken, ..call.clone() };
        let delay = log_uniform(&mut self.clients[call.client].rng, 1_000_000, 30_000_000);
        self.agenda.push(self.at + delay, SimEvent::Retry(Box::new(late)));
        let (ticket, broken) = (self.calls.add(call), Reply::Rejected(Rejection::OutcomeUnknown));
        self.agenda.push(self.at + 1, SimEvent::Reply(ticket, Box::new(broken)));
        ticket
    }

    /// Draws whether the network holds a submit's first try until long after its resend, which a
    /// small deduplication table may then have evicted (S9).
    fn is_overtaken(&mut self, call: &ClientCall) -> bool {
        let Request::Submit(tasks) = &call.request else { return false };
        self.evicts_ids_early()
            && (call.purpose, call.tries) == (Purpose::Load, 0)
            && tasks.iter().all(|task| self.chain.ledger().find(&task.id).is_none())
            && self.clients[call.client].rng.chance(1, 8)
    }

    /// Draws the node, the principal and the timeout of a call.
    pub(super) fn draw_call(
        &mut self,
        client: usize,
        mut request: Request,
        purpose: Purpose,
        tries: u32,
    ) -> (ClientCall, Option<u64>) {
        let nodes = self.nodes.len() as u64;
        let node = match purpose {
            Purpose::Load
            | Purpose::Overtaken
            | Purpose::Probe
            | Purpose::NoTimeout
            | Purpose::Change
            | Purpose::Quota
            | Purpose::Member => self.clients[client].rng.below(nodes) as usize,
            Purpose::Liveness(_) | Purpose::Fill => {
                let place = self.rng.client.below(self.core.len() as u64) as usize;
                self.core[place]
            }
        };
        let patience = match (&request, purpose) {
            (_, Purpose::NoTimeout) => None,
            (_, Purpose::Liveness(_) | Purpose::Fill) => Some(3_000_000),
            (Request::Wait { .. }, _) => {
                Some(log_uniform(&mut self.clients[client].rng, 100_000, 20_000_000))
            }
            _ => Some(log_uniform(&mut self.clients[client].rng, 200_000, 8_000_000)),
        };
        let by = match purpose {
            Purpose::Load | Purpose::Overtaken => self.draw_principal(5),
            Purpose::Change => self.draw_principal(3),
            _ => None,
        };
        self.recall_upstreams(&mut request, tries);
        (
            ClientCall { tries, by, ..ClientCall::new(client, purpose, request, node, self.at) },
            patience,
        )
    }

    /// Often resubmits a deleted task, unchanged or edited. A marked resend stands for a client
    /// that never saw the reply to the original submit (P8.2).
    fn resubmit_deleted(&mut self, who: usize, id: &str) {
        let client = &mut self.clients[who];
        let Some(task) = client.known.iter().find(|task| *task.id == *id) else { return };
        let mut task = task.clone();
        let [wanted, mended, marked] =
            [(3, 4), (1, 3), (1, 3)].map(|(n, of)| client.rng.chance(n, of));
        let wait = log_uniform(&mut client.rng, 1, 3_000_000);
        if !wanted {
            return;
        }
        if mended {
            task = self.specs(who).edit(task, 1);
        }
        // If ids are evicted early, only a marked resend is safe, unless `strict_dedup` applies.
        let marked = marked || (self.evicts_ids_early() && !self.chain.ledger().is_strict(id));
        let request =
            if marked { Request::Resubmit(vec![task]) } else { Request::Submit(vec![task]) };
        let call = ClientCall::new(who, Purpose::Load, request, 0, self.at);
        self.agenda.push(self.at + wait, SimEvent::Retry(Box::new(call)));
    }

    /// Whether the deduplication table is so small that ids are evicted before their window ends.
    pub(super) const fn evicts_ids_early(&self) -> bool {
        self.config.ended_ids_max < limits::DEDUP_IDS_MAX as u64
    }

    /// Counts the rare replies.
    pub(super) fn count_reply(&mut self, reply: &Reply) {
        let rejections: Vec<&Rejection> = match reply {
            Reply::Rejected(rejection) => vec![rejection],
            Reply::Submitted(results) => {
                for _ in results.iter().flatten().filter(|accepted| !accepted.new) {
                    self.probes.hit(Probe::RepeatAnswered);
                }
                results.iter().filter_map(|result| result.as_ref().err()).collect()
            }
            _ => return,
        };
        for rejection in rejections {
            self.probes.hit(match rejection {
                Rejection::IdConflict { .. } => Probe::ConflictRefused,
                Rejection::Forgotten => Probe::ForgottenRefused,
                Rejection::Full { limit: Limit::LiveTasks, .. } => Probe::TaskLimitRefused,
                Rejection::Full { limit: Limit::OwnQuota, .. } => Probe::OwnQuotaRefused,
                Rejection::Full {
                    limit: Limit::HistoryBacklog | Limit::UnstoredRecords, ..
                } => Probe::RefusedForHistory,
                Rejection::InGap => Probe::RefusedInGap,
                _ => continue,
            });
        }
    }

    /// Handles the final reply of a call.
    pub(super) fn on_client_reply(&mut self, call: ClientCall, reply: Reply) {
        if let Some(id) = changed_task(&call.request, &reply) {
            self.steer_after_change(id);
        }
        match (call.purpose, &call.request, &reply) {
            (Purpose::Liveness(number), ..) => self.on_fresh_reply(number, &call, reply),
            (Purpose::Quota, ..) => self.quota_reply = Some(reply),
            (Purpose::Fill, ..) => self.on_fill_reply(call, &reply),
            (Purpose::Member, ..) => self.on_membership_reply(&call, Some(&reply)),
            (Purpose::Load, Request::Mutate(Mutation::Delete { id, .. }), Reply::Task(_)) => {
                self.resubmit_deleted(call.client, id);
            }
            // The next call carries what history knows. It resends the batch's other tasks.
            (Purpose::Load, _, Reply::Submitted(results))
                if call.tries < 3 && results.contains(&Err(Rejection::UpstreamUnknown)) =>
            {
                self.repeat_later(mark_as_resend(call));
            }
            _ => {}
        }
    }

    /// Handles a call that ended without a final reply. It may have taken effect if `is_in_doubt`.
    pub(super) fn on_client_failure(&mut self, call: ClientCall, is_in_doubt: bool) {
        let has_id = matches!(call.request, Request::Submit(_) | Request::Resubmit(_))
            || request_id_of(&call.request).is_some();
        match call.purpose {
            Purpose::Liveness(_) | Purpose::Fill => self.retry_fresh(call),
            Purpose::Load if is_in_doubt && has_id => self.repeat_later(mark_as_resend(call)),
            Purpose::Change => self.repeat_later(call),
            Purpose::Member => self.on_membership_reply(&call, None),
            Purpose::Load
            | Purpose::Overtaken
            | Purpose::Probe
            | Purpose::NoTimeout
            | Purpose::Quota => {}
        }
    }

    /// Schedules another call with the same ids, usually soon but sometimes much later.
    fn repeat_later(&mut self, call: ClientCall) {
        if call.tries >= REPEATS_MAX {
            return;
        }
        let rng = &mut self.clients[call.client].rng;
        let wait = if rng.chance(1, 4) { 30_000_000 } else { 500_000 };
        let at = self.at + 1 + rng.below(wait);
        self.agenda.push(at, SimEvent::Retry(Box::new(call)));
    }

    /// Sends a scheduled request, or repeats a call.
    pub(super) fn retry_call(&mut self, call: ClientCall) {
        if !self.has_ended(&call) {
            self.send_request(call.client, call.request, call.purpose, call.tries + 1);
        }
    }

    /// Whether the phase of a call has ended. The ordinary workload stops at the healing.
    pub(super) const fn has_ended(&self, call: &ClientCall) -> bool {
        let is_workload =
            matches!(call.purpose, Purpose::Load | Purpose::Overtaken | Purpose::Change);
        self.over || (self.healed && is_workload)
    }

    /// The true wall time, in microseconds since 1970.
    pub(super) fn true_wall(&self) -> i64 {
        self.config.epoch + self.at as i64
    }
}

/// The task that a request has submitted or changed, according to its reply.
fn changed_task<'a>(request: &'a Request, reply: &'a Reply) -> Option<&'a str> {
    match (request, reply) {
        (Request::Submit(tasks) | Request::Resubmit(tasks), Reply::Submitted(_)) => {
            tasks.first().map(|task| &*task.id)
        }
        (Request::Task { .. } | Request::Wait { .. }, _) => None,
        (_, Reply::Task(view)) => Some(&view.id),
        _ => None,
    }
}
