//! Client requests in flight. A request goes to one node, is forwarded once if that node is not the
//! leader, and ends with a reply or a timeout.

use std::collections::BTreeMap;
use std::sync::Arc;

use dtask_core::ask::{Mutation, Rejection, Reply, Request};
use dtask_core::id::Ticket;
use dtask_core::node::Input;
use dtask_core::pass::Asker;

use super::World;
use super::client::Purpose;
use super::event::{Event, Life};
use super::trace::Probe;

/// The timeout of a request that only tests how one node responds.
const ASIDE_PATIENCE_MICROS: u64 = 5_000_000;

/// A request in flight.
#[derive(Clone, Debug)]
pub struct Call {
    pub client: usize,
    pub purpose: Purpose,
    pub request: Request,
    /// The node that the client sent it to.
    pub node: usize,
    /// The node process that forwarded it to the leader.
    pub via: Option<Life>,
    /// How many earlier tries there were.
    pub tries: u32,
    /// How often its node has read the history database for it.
    pub looks: u32,
    /// The principal that sends it, or `None` as in an unauthenticated cluster.
    pub by: Option<Arc<Asker>>,
    /// When the client sent it, in true time.
    pub asked_at: u64,
}

impl Call {
    /// The first try of a call, without a principal.
    pub fn new(client: usize, purpose: Purpose, request: Request, node: usize, now: u64) -> Self {
        Self {
            client,
            purpose,
            request,
            node,
            via: None,
            tries: 0,
            looks: 0,
            by: None,
            asked_at: now,
        }
    }
}

/// The requests in flight, by ticket.
#[derive(Debug, Default)]
pub struct Calls {
    next: u64,
    open: BTreeMap<Ticket, Call>,
}

impl Calls {
    fn add(&mut self, call: Call) -> Ticket {
        self.next += 1;
        let ticket = Ticket(self.next);
        self.open.insert(ticket, call);
        ticket
    }

    pub(super) fn get_mut(&mut self, ticket: Ticket) -> Option<&mut Call> {
        self.open.get_mut(&ticket)
    }

    pub fn len(&self) -> usize {
        self.open.len()
    }

    pub fn has_submit_of(&self, id: &str) -> bool {
        self.open.values().any(|call| match &call.request {
            Request::Submit(tasks) | Request::Resubmit(tasks) => {
                tasks.iter().any(|task| &*task.id == id)
            }
            _ => false,
        })
    }

    /// Whether a request with the same request id is in flight.
    pub fn has_one_like(&self, request: &Request) -> bool {
        let id = id_of(request);
        id.is_some() && self.open.values().any(|call| id_of(&call.request) == id)
    }

    pub fn is_empty(&self) -> bool {
        self.open.is_empty()
    }
}

impl World {
    /// Sends a request. Its reply or its timeout comes back to the client. Without `patience` there
    /// is no timeout.
    pub(super) fn call(&mut self, call: Call, patience: Option<u64>) {
        self.record_specs(&call.request);
        self.mirror_call(&call);
        let (node, request) = (call.node, call.request.clone());
        let place = self.nodes.len() + self.workers.len();
        let ticket = self.calls.add(call);
        if let Some(patience) = patience {
            self.agenda.push(self.at + patience, Event::CallTimeout(ticket));
        }
        if self.net.passes(self.at, place, node) {
            let at = self.at + self.net.delay();
            self.agenda.push(at, Event::Ask(node, ticket, Box::new(request), false));
        }
    }

    /// Tells the checkers of the specs in a request before it is sent (S8, B1).
    fn record_specs(&mut self, request: &Request) {
        match request {
            Request::Submit(tasks) | Request::Resubmit(tasks) => {
                tasks.iter().for_each(|task| self.promises.invoked(task));
                let sizes = tasks.iter().map(|it| it.id.len() + it.name.len() + it.payload.len());
                self.largest_submit = self.largest_submit.max(sizes.sum());
            }
            Request::Mutate(Mutation::Update { task, .. }) => self.promises.invoked(task),
            _ => {}
        }
    }

    /// Sends a request to `node` only so that the checkers see the reply. It is not retried.
    pub(super) fn aside(&mut self, node: usize, request: Request) {
        let call = Call::new(0, Purpose::Aside, request, node, self.at);
        self.call(call, Some(ASIDE_PATIENCE_MICROS));
    }

    pub(super) fn ask_arrives(
        &mut self,
        node: usize,
        ticket: Ticket,
        request: Box<Request>,
        forwarded: bool,
    ) {
        if !self.nodes[node].is_up() {
            let reason = "connection refused".into();
            let reply = Reply::Rejected(Rejection::Unavailable { reason });
            let at = self.at + self.net.delay();
            self.agenda.push(at, Event::Answer(ticket, Box::new(reply)));
            return;
        }
        if self.nodes[node].paused_until > self.at {
            self.nodes[node].backlog.push(Event::Ask(node, ticket, request, forwarded));
            return;
        }
        if !self.calls.open.contains_key(&ticket) {
            return;
        }
        self.note(node as u32 + 1, request_name(&request), [ticket.0, u64::from(forwarded), 0]);
        if let Request::Wait { id, .. } = &*request {
            self.settled.caller_waits(ticket, id, self.chain.ledger());
        }
        self.patience.asked(self.at, node, ticket, &request);
        let by = self.calls.open.get(&ticket).and_then(|call| call.by.clone());
        self.node_feed(node, Input::Ask { ticket, request: *request, by });
    }

    /// Handles a node's reply as the runtime does: it forwards the request once if the node is not
    /// the leader, or reads history if the task has left memory. Other replies are checked and
    /// sent.
    pub(super) fn answer_leaves(&mut self, node: usize, ticket: Ticket, reply: Reply) {
        if self.outputs.awaits(ticket) {
            return self.piece_leaves(node, ticket, reply);
        }
        self.patience.over(node, ticket);
        let Some(call) = self.calls.open.get_mut(&ticket) else { return };
        if let Reply::Rejected(Rejection::NotLeader { leader: Some((leader, _)) }) = &reply
            && call.via.is_none()
        {
            let to = (leader.0 as usize).wrapping_sub(1);
            if to < self.nodes.len() && self.net.passes(self.at, node, to) {
                call.via = Some(Life { who: node, life: self.nodes[node].life });
                let request = Box::new(call.request.clone());
                self.probes.hit(Probe::Forwarded);
                let at = self.at + self.net.delay();
                self.agenda.push(at, Event::Ask(to, ticket, request, true));
                return;
            }
        }
        let reply = match reply {
            Reply::NotLive { stored, ended } => {
                match self.edge_looks(node, ticket, (stored, ended)) {
                    Some(reply) => reply,
                    None => return,
                }
            }
            Reply::Rejected(Rejection::RunInputUnknown { .. })
                if self.edge_looks_for_run(node, ticket) =>
            {
                return;
            }
            reply => reply,
        };
        let Some(call) = self.calls.open.get(&ticket) else { return };
        let call = call.clone();
        if let Err(violation) = self.judge_answer(node, (ticket, &call), &reply) {
            self.violate(violation);
            return;
        }
        if call.purpose == Purpose::Aside {
            self.flood_answered(&reply);
        }
        let client = self.nodes.len() + self.workers.len();
        let passes = match call.via {
            Some(via) => {
                self.net.passes(self.at, node, via.who) && self.net.passes(self.at, via.who, client)
            }
            None => self.net.passes(self.at, node, client),
        };
        if passes {
            let hops = if call.via.is_some() { self.net.delay() } else { 0 };
            let at = self.at + self.net.delay() + hops;
            self.agenda.push(at, Event::Answer(ticket, Box::new(reply)));
        }
    }

    /// Delivers a reply to the client, unless the node that forwarded the request has died.
    pub(super) fn answer_arrives(&mut self, ticket: Ticket, reply: Reply) {
        let Some(call) = self.calls.open.get(&ticket) else { return };
        if let Some(via) = call.via
            && (self.nodes[via.who].life != via.life || !self.nodes[via.who].is_up())
        {
            return;
        }
        let Some(call) = self.calls.open.remove(&ticket) else { return };
        self.note(201 + call.client as u32, reply_name(&reply), [ticket.0, 0, 0]);
        self.client_answered(call, reply);
    }

    /// Times out a request. The client does not know its outcome.
    pub(super) fn call_times_out(&mut self, ticket: Ticket) {
        let Some(call) = self.calls.open.remove(&ticket) else { return };
        self.note(201 + call.client as u32, "times out", [ticket.0, 0, 0]);
        self.patience.over(call.node, ticket);
        let node = Life { who: call.node, life: self.nodes[call.node].life };
        self.caller_says(node, Box::new(Input::Abandon { ticket }));
        self.client_gives_up(call);
    }
}

/// The request id (idempotency key) of a request.
pub(super) fn id_of(request: &Request) -> Option<&str> {
    match request {
        Request::Mutate(
            Mutation::Trigger { request, .. }
            | Mutation::Cancel { request, .. }
            | Mutation::Backfill { request, .. },
        ) => request.as_deref(),
        Request::Mutate(Mutation::Claim { request, .. }) => Some(request),
        _ => None,
    }
}

fn request_name(request: &Request) -> &'static str {
    match request {
        Request::Submit(_) => "request submit",
        Request::Resubmit(_) => "request resubmit",
        Request::Task { .. } => "request task",
        Request::Tasks { .. } => "request tasks",
        Request::Upcoming { .. } => "request upcoming",
        Request::Attempts { .. } => "request attempts",
        Request::Wait { .. } => "request wait",
        Request::Mutate(Mutation::Cancel { .. }) => "request cancel",
        Request::Mutate(Mutation::Claim { .. }) => "request claim",
        Request::Mutate(Mutation::Trigger { .. }) => "request trigger",
        Request::Mutate(Mutation::Delete { .. }) => "request delete",
        Request::Mutate(Mutation::Update { .. }) => "request update",
        Request::Mutate(Mutation::Pause { .. }) => "request pause",
        Request::Mutate(Mutation::Resume { .. }) => "request resume",
        Request::Mutate(Mutation::Backfill { .. }) => "request backfill",
        Request::Mutate(Mutation::Valve { .. } | Mutation::SkipAhead) => "request queue pause",
        Request::Mutate(Mutation::Limit { .. }) => "request limit",
        Request::Mutate(Mutation::Pass { .. }) => "request token",
        Request::Settings { .. } | Request::Mutate(Mutation::UpdateSettings(_)) => {
            "request settings"
        }
        Request::Members(_) => "request members",
        Request::Backup => "request backup",
        Request::Transfer { .. } => "request transfer",
        Request::Queues { .. } => "request queues",
        Request::Follow { .. } => "request follow",
        Request::Dismiss { .. } => "request dismiss",
        Request::Workers => "request workers",
        Request::Troubles => "request troubles",
        Request::Cluster => "request cluster",
        Request::Barrier => "request barrier",
    }
}

fn reply_name(reply: &Reply) -> &'static str {
    match reply {
        Reply::Submitted(_) => "reply submitted",
        Reply::Task(_) => "reply task",
        Reply::Claimed { .. } => "reply claimed",
        Reply::Tasks { .. } => "reply tasks",
        Reply::Upcoming { .. } => "reply upcoming",
        Reply::Attempts { .. } => "reply attempts",
        Reply::NotLive { .. } => "reply not live",
        Reply::Repeated { .. } => "reply repeated",
        Reply::Output { .. } => "reply output",
        Reply::Queues(_) => "reply queues",
        Reply::Workers(_) => "reply workers",
        Reply::Troubles { .. } => "reply troubles",
        Reply::Settings(_) => "reply settings",
        Reply::Joined(_) => "reply joined",
        Reply::Copy { .. } => "reply backup",
        Reply::Cluster(_) => "reply cluster",
        Reply::Applied { .. } => "reply applied",
        Reply::Rejected(_) => "reply rejected",
    }
}
