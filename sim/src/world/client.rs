//! Simulated clients: which node they send a request to, how they handle the reply, and when they
//! retry.

use std::collections::BTreeSet;

use dtask_core::ask::{Mutation, Rejection, Reply, Request};
use dtask_core::limits;
use dtask_core::rng::Rng;
use dtask_core::spec::NewTask;

use super::World;
use super::call::{Call, id_of};
use super::config::{around, log_uniform};
use super::event::Event;
use super::requests::marked;
use super::trace::Probe;

/// Why a request was sent, which determines how its reply is handled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// Ordinary traffic. A request with an id is retried until its outcome is known.
    Load,
    /// A request for the liveness phase's task with this number.
    Fresh(u32),
    /// Sent only so that the checkers see how one node responds.
    Aside,
    /// Sent once and without a timeout (L15).
    Patient,
    /// A batch that fills the workers' slots, retried until it is accepted (L14).
    Fill,
    /// An edit, pause, resume, limit, access token or update of the settings.
    Change,
    /// The operator's membership change.
    Member,
    /// A request of the quota phase, which waits for the reply.
    Quota,
}

/// How often a client retries a request.
const TRIES_MAX: u32 = 20;

/// The state of one simulated client.
#[derive(Debug)]
pub struct Client {
    pub rng: Rng,
    /// The tasks that it remembers as targets for later requests, oldest first.
    pub known: Vec<NewTask>,
    /// The number in its latest task id.
    pub made: u64,
    /// Every task id that it has used.
    pub(super) ids: BTreeSet<Box<str>>,
    /// How many schedules it has submitted.
    pub(super) schedules: u64,
    /// Its latest request with a request id, for repeats.
    pub(super) asked: Option<Request>,
    /// The number in its latest request id.
    pub(super) requests: u64,
}

impl Client {
    pub fn new(rng: Rng) -> Self {
        let (known, ids) = Default::default();
        Self { rng, known, made: 0, ids, schedules: 0, asked: None, requests: 0 }
    }
}

impl World {
    /// Sends a client's next request, and schedules the one after it.
    pub(super) fn client_step(&mut self, who: usize) {
        if self.healed {
            return;
        }
        if who == self.config.load.clients {
            return self.patient_caller_asks();
        }
        let think = around(&mut self.clients[who].rng, self.config.load.think_micros);
        self.agenda.push(self.at + think.max(1), Event::ClientStep(who));
        let request = self.draw_request(who);
        if let Some(request) = request {
            self.ask(who, request, Purpose::Load, 0);
        }
    }

    /// Sends a request to a random node.
    pub(super) fn ask(&mut self, client: usize, request: Request, purpose: Purpose, tries: u32) {
        let (call, patience) = self.draw_call(client, request, purpose, tries);
        self.call(call, patience);
    }

    /// Draws the node, the principal and the timeout of a call.
    pub(super) fn draw_call(
        &mut self,
        client: usize,
        mut request: Request,
        purpose: Purpose,
        tries: u32,
    ) -> (Call, Option<u64>) {
        let nodes = self.nodes.len() as u64;
        let node = match purpose {
            Purpose::Load
            | Purpose::Aside
            | Purpose::Patient
            | Purpose::Change
            | Purpose::Quota
            | Purpose::Member => self.clients[client].rng.below(nodes) as usize,
            Purpose::Fresh(_) | Purpose::Fill => {
                let place = self.rng.client.below(self.core.len() as u64) as usize;
                self.core[place]
            }
        };
        let patience = match (&request, purpose) {
            (_, Purpose::Patient) => None,
            (_, Purpose::Fresh(_) | Purpose::Fill) => Some(3_000_000),
            (Request::Wait { .. }, _) => {
                Some(log_uniform(&mut self.clients[client].rng, 100_000, 20_000_000))
            }
            _ => Some(log_uniform(&mut self.clients[client].rng, 200_000, 8_000_000)),
        };
        let by = match purpose {
            Purpose::Load => self.draw_caller(5),
            Purpose::Change => self.draw_caller(3),
            _ => None,
        };
        self.recall_upstreams(&mut request, tries);
        (Call { tries, by, ..Call::new(client, purpose, request, node, self.at) }, patience)
    }

    /// Often resubmits a deleted task, unchanged or edited. A marked resend stands for a client
    /// that never saw the reply to the original submit (P8.2).
    fn submit_anew(&mut self, who: usize, id: &str) {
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
        // If ids are evicted early, only a marked resend is safe.
        let marked = marked || self.forgets();
        let request =
            if marked { Request::Resubmit(vec![task]) } else { Request::Submit(vec![task]) };
        let call = Call::new(who, Purpose::Load, request, 0, self.at);
        self.agenda.push(self.at + wait, Event::Again(Box::new(call)));
    }

    /// Whether the deduplication table is so small that ids are evicted before their window ends.
    pub(super) const fn forgets(&self) -> bool {
        self.config.ended_ids_max < limits::DEDUP_IDS_MAX as u64
    }

    pub(super) fn client_answered(&mut self, call: Call, reply: Reply) {
        if let Some(id) = changed_task(&call.request, &reply) {
            self.steer_after_change(id);
        }
        match call.purpose {
            Purpose::Fresh(number) => return self.fresh_answered(number, &call, reply),
            Purpose::Aside | Purpose::Patient => return,
            Purpose::Quota => {
                self.quota_reply = Some(reply);
                return;
            }
            Purpose::Fill => return self.fill_answered(call, &reply),
            Purpose::Change => return self.change_answered(call, Some(&reply)),
            Purpose::Member => return self.members_answered(&call, Some(&reply)),
            Purpose::Load => {}
        }
        match &reply {
            Reply::Task(_) => {
                if let Request::Mutate(Mutation::Delete { id, .. }) = &call.request {
                    self.submit_anew(call.client, id);
                }
            }
            Reply::Rejected(rejection) => self.client_refused(call, rejection),
            Reply::Submitted(results) => {
                for result in results {
                    match result {
                        Ok(accepted) if !accepted.new => self.probes.hit(Probe::RepeatAnswered),
                        Err(Rejection::IdConflict { .. }) => {
                            self.probes.hit(Probe::ConflictRefused)
                        }
                        Err(Rejection::Forgotten) => self.probes.hit(Probe::ForgottenRefused),
                        Ok(_) | Err(_) => {}
                    }
                }
                let unknown =
                    results.iter().any(|result| result == &Err(Rejection::OutcomeUnknown));
                if unknown {
                    self.client_refused(call, &Rejection::OutcomeUnknown);
                } else if call.tries < 3 && results.contains(&Err(Rejection::UpstreamUnknown)) {
                    // The next try carries what history knows. It resends the batch's other tasks.
                    self.again(marked(call));
                }
            }
            _ => {}
        }
    }

    fn client_refused(&mut self, call: Call, rejection: &Rejection) {
        match rejection {
            Rejection::OutcomeUnknown => {
                self.probes.hit(Probe::OutcomeUnknown);
                self.probes.hit(Probe::LeaderLostDuringSubmit);
                self.again(marked(call));
            }
            Rejection::NoLeader
            | Rejection::NotLeader { .. }
            | Rejection::Unavailable { .. }
            | Rejection::Full { .. } => {
                if let Rejection::Full { what, .. } = rejection
                    && what.contains("history")
                {
                    self.probes.hit(Probe::RefusedForHistory);
                }
                // This try had no effect, but an earlier one with the same id may still be in
                // flight.
                let call = if self.forgets() { marked(call) } else { call };
                self.again(call);
            }
            Rejection::InGap => self.probes.hit(Probe::RefusedInGap),
            Rejection::IdConflict { .. }
            | Rejection::Forgotten
            | Rejection::Deleted { .. }
            | Rejection::RequestReused
            | Rejection::NotFound { .. }
            | Rejection::Terminal { .. }
            | Rejection::Running
            | Rejection::Revision { .. }
            | Rejection::Begun
            | Rejection::Forbidden
            | Rejection::UpstreamUnknown
            | Rejection::Backfilling
            | Rejection::NeedsLevel { .. }
            | Rejection::RunInputUnknown { .. }
            | Rejection::QuorumAtRisk { .. }
            | Rejection::Invalid { .. } => {}
        }
    }

    pub(super) fn client_gives_up(&mut self, call: Call) {
        match call.purpose {
            Purpose::Fresh(_) | Purpose::Fill => self.fresh_again(call),
            Purpose::Load => self.again(marked(call)),
            Purpose::Change => self.change_answered(call, None),
            Purpose::Member => self.members_answered(&call, None),
            Purpose::Aside | Purpose::Patient | Purpose::Quota => {}
        }
    }

    /// Schedules a retry with the same ids, usually soon but sometimes much later.
    fn again(&mut self, call: Call) {
        let submit = matches!(call.request, Request::Submit(_) | Request::Resubmit(_));
        let same = submit || id_of(&call.request).is_some();
        if self.healed || call.tries >= TRIES_MAX || !same {
            return;
        }
        let rng = &mut self.clients[call.client].rng;
        let wait = if rng.chance(1, 20) { 30_000_000 } else { 500_000 };
        let at = self.at + 1 + rng.below(wait);
        self.agenda.push(at, Event::Again(Box::new(call)));
    }

    /// Sends a scheduled request or retry. The ordinary workload stops at the healing.
    pub(super) fn client_asks_again(&mut self, call: Call) {
        if self.over || (self.healed && matches!(call.purpose, Purpose::Load | Purpose::Change)) {
            return;
        }
        self.ask(call.client, call.request, call.purpose, call.tries + 1);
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
