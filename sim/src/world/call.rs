//! The tries of client requests. A try goes to one node, is forwarded once if that node is not the
//! leader, and ends with a reply or a timeout.

use std::collections::BTreeMap;
use std::sync::Arc;

use dtask_core::api::{Mutation, Rejection, Reply, Request};
use dtask_core::client::TryId;
use dtask_core::fair_queue;
use dtask_core::grant::Principal;
use dtask_core::id::Ticket;
use dtask_core::node::Input;

use super::World;
use super::caller::{Caller, CallerId};
use super::client::Purpose;
use super::event::{ProcessRef, SimEvent};
use super::requests::mark_as_resend;
use super::trace::Probe;
use crate::check::denials::OpenReads;

/// The timeout of a request that only tests how one node responds.
const PROBE_TIMEOUT_MICROS: u64 = 5_000_000;

/// A request in flight.
#[derive(Clone, Debug)]
pub struct ClientCall {
    pub client: usize,
    pub purpose: Purpose,
    pub request: Request,
    /// The node that the client sent it to.
    pub node: usize,
    /// The node process that forwarded it to the leader.
    pub via: Option<ProcessRef>,
    /// How many earlier tries there were.
    pub tries: u32,
    /// How often its node has read the history database for it.
    pub history_reads: u32,
    /// The principal that sends it, or `None` as in an unauthenticated cluster.
    pub by: Option<Arc<Principal>>,
    /// When the client sent it, in true time.
    pub sent_at: u64,
    /// The `Client` state machine that sent this try, if any.
    pub caller: Option<(CallerId, TryId)>,
    /// A follower returns the leader's address instead of forwarding the request.
    pub wants_hint: bool,
    /// The node was down and refused the connection.
    pub is_refused: bool,
}

impl ClientCall {
    /// The first try of a call, without a principal.
    pub fn new(client: usize, purpose: Purpose, request: Request, node: usize, now: u64) -> Self {
        Self {
            client,
            purpose,
            request,
            node,
            via: None,
            tries: 0,
            history_reads: 0,
            by: None,
            sent_at: now,
            caller: None,
            wants_hint: false,
            is_refused: false,
        }
    }

    /// Whether this is a submit that history was read for, so some of its tasks may exist by now.
    fn is_partly_done(&self) -> bool {
        self.history_reads > 0 && matches!(self.request, Request::Submit(_) | Request::Resubmit(_))
    }
}

/// The requests in flight, by ticket.
#[derive(Debug, Default)]
pub struct PendingCalls {
    next: u64,
    open: BTreeMap<Ticket, ClientCall>,
    /// The calls that a `Client` state machine drives, including those between two tries.
    pub(super) callers: BTreeMap<CallerId, Box<Caller>>,
    pub(super) last_caller: CallerId,
    pub(super) reads: OpenReads,
}

impl PendingCalls {
    pub(super) fn add(&mut self, call: ClientCall) -> Ticket {
        self.next += 1;
        let ticket = Ticket(self.next);
        self.open.insert(ticket, call);
        ticket
    }

    pub(super) fn get_mut(&mut self, ticket: Ticket) -> Option<&mut ClientCall> {
        self.open.get_mut(&ticket)
    }

    pub fn len(&self) -> usize {
        self.open.len()
    }

    /// The requests that are in flight or will be sent again.
    fn requests(&self) -> impl Iterator<Item = &Request> {
        let callers = self.callers.values().map(|caller| &caller.call);
        self.open.values().chain(callers).map(|call| &call.request)
    }

    pub fn has_submit_of(&self, id: &str) -> bool {
        self.requests().any(|request| match request {
            Request::Submit(tasks) | Request::Resubmit(tasks) => {
                tasks.iter().any(|task| &*task.id == id)
            }
            _ => false,
        })
    }

    /// Whether a request with the same request id is in flight.
    pub fn has_request_id_of(&self, request: &Request) -> bool {
        let id = request_id_of(request);
        id.is_some() && self.requests().any(|other| request_id_of(other) == id)
    }

    pub fn is_empty(&self) -> bool {
        self.open.is_empty()
    }
}

impl World {
    /// Sends a request. Its reply or its failure comes back to the client. `patience` is the timeout
    /// of each try.
    pub(super) fn call(&mut self, call: ClientCall, patience: Option<u64>) {
        match patience {
            Some(patience) if call.purpose.is_retried() => self.start_caller(call, patience),
            Some(patience) => {
                let ticket = self.send_try(call);
                self.agenda.push(self.at + patience, SimEvent::CallTimeout(ticket));
            }
            None => _ = self.send_try(call),
        }
    }

    pub(super) fn send_try(&mut self, call: ClientCall) -> Ticket {
        self.record_specs(&call.request);
        match call.caller {
            // The shadow may have carried out a try that this cluster denied.
            Some((_, TryId(2..))) => self.mirror_call(&mark_as_resend(call.clone())),
            _ => self.mirror_call(&call),
        }
        let (node, request) = (call.node, call.request.clone());
        let place = self.nodes.len() + self.workers.len();
        let ticket = self.calls.add(call);
        if self.net.is_reachable(self.at, place, node) {
            let at = self.at + self.net.delay();
            self.agenda.push(at, SimEvent::Request(node, ticket, Box::new(request), false));
        }
        ticket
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
    pub(super) fn send_probe(&mut self, node: usize, request: Request) {
        let call = ClientCall::new(0, Purpose::Probe, request, node, self.at);
        self.call(call, Some(PROBE_TIMEOUT_MICROS));
    }

    pub(super) fn on_request(
        &mut self,
        node: usize,
        ticket: Ticket,
        request: Box<Request>,
        forwarded: bool,
    ) {
        if !self.nodes[node].is_up() {
            let Some(call) = self.calls.get_mut(ticket) else { return };
            // The node either died while it read history, or refuses the connection.
            call.is_refused = call.history_reads == 0 && !forwarded;
            let reply = Reply::Rejected(match call.history_reads {
                0 => Rejection::NoLeader,
                _ => Rejection::OutcomeUnknown,
            });
            let at = self.at + self.net.delay();
            self.agenda.push(at, SimEvent::Reply(ticket, Box::new(reply)));
            return;
        }
        if self.nodes[node].paused_until > self.at {
            self.nodes[node].backlog.push(SimEvent::Request(node, ticket, request, forwarded));
            return;
        }
        if !self.calls.open.contains_key(&ticket) {
            return;
        }
        self.note(node as u32 + 1, request_name(&request), [ticket.0, u64::from(forwarded), 0]);
        if let Request::Wait { id, .. } = &*request {
            self.settled.caller_waits(ticket, id, self.chain.ledger());
        }
        self.response_times.on_request(self.at, node, ticket, &request);
        self.service.on_request(self.at, &request);
        let actor = self.calls.open.get(&ticket).and_then(|call| call.by.clone());
        // Clients without an access token share 3 connections.
        let principal = match &actor {
            Some(actor) if actor.hash.is_some() => {
                fair_queue::Principal::Token((*actor.name).into())
            }
            _ => fair_queue::Principal::Connection(ticket.0 % 3),
        };
        let by = dtask_core::api::Requester { actor, principal };
        self.node_feed(node, Input::Request { ticket, request: *request, by });
    }

    /// Handles a node's reply as the runtime does: it forwards the request once if the node is not
    /// the leader, or reads history if the task has left memory. Other replies are checked and
    /// sent.
    pub(super) fn send_reply(&mut self, node: usize, ticket: Ticket, reply: Reply) {
        if self.outputs.awaits(ticket) {
            return self.send_output(node, ticket, reply);
        }
        if let Some(since) = self.response_times.on_done(node, ticket)
            && let Err(violation) = self.l26_request_is_served((node, ticket), since, &reply)
        {
            return self.violate(violation);
        }
        if let Err(violation) = self.check_denials(node, ticket, &reply) {
            return self.violate(violation);
        }
        let Some(call) = self.calls.open.get_mut(&ticket) else { return };
        let reply = match reply {
            Reply::Rejected(Rejection::OutcomeUnknown) => {
                self.probes.hit(Probe::OutcomeUnknown);
                self.probes.hit(Probe::LeaderLostDuringSubmit);
                reply
            }
            Reply::Rejected(_) if call.is_partly_done() => {
                Reply::Rejected(Rejection::OutcomeUnknown)
            }
            reply => reply,
        };
        if let Reply::Rejected(Rejection::NotLeader { leader: Some((leader, _)) }) = &reply
            && call.via.is_none()
            && !call.wants_hint
        {
            let to = (leader.0 as usize).wrapping_sub(1);
            if to < self.nodes.len() && self.net.is_reachable(self.at, node, to) {
                call.via =
                    Some(ProcessRef { who: node, incarnation: self.nodes[node].incarnation });
                let request = Box::new(call.request.clone());
                self.probes.hit(Probe::Forwarded);
                let at = self.at + self.net.delay();
                self.agenda.push(at, SimEvent::Request(to, ticket, request, true));
                return;
            }
        }
        let reply = match reply {
            Reply::NotLive { stored, ended } => {
                match self.retry_with_history(node, ticket, (stored, ended)) {
                    Some(reply) => reply,
                    None => return,
                }
            }
            Reply::Rejected(Rejection::RunInputUnknown { .. })
                if self.retry_with_stored_run(node, ticket) =>
            {
                return;
            }
            Reply::Submitted(mut results) => {
                match self.check_resends_in_history(node, ticket, &mut results) {
                    Ok(true) => return,
                    Ok(false) => Reply::Submitted(results),
                    Err(violation) => return self.violate(violation),
                }
            }
            reply => reply,
        };
        let Some(call) = self.calls.open.get(&ticket) else { return };
        let call = call.clone();
        if let Err(violation) = self.check_reply(node, (ticket, &call), &reply) {
            self.violate(violation);
            return;
        }
        if call.purpose == Purpose::Probe {
            self.flood_on_reply(&reply);
        }
        let client = self.nodes.len() + self.workers.len();
        let passes = match call.via {
            Some(via) => {
                self.net.is_reachable(self.at, node, via.who)
                    && self.net.is_reachable(self.at, via.who, client)
            }
            None => self.net.is_reachable(self.at, node, client),
        };
        if passes {
            let hops = if call.via.is_some() { self.net.delay() } else { 0 };
            let at = self.at + self.net.delay() + hops;
            self.agenda.push(at, SimEvent::Reply(ticket, Box::new(reply)));
        }
    }

    /// Delivers a reply to the client, unless the node that forwarded the request has died.
    pub(super) fn on_reply(&mut self, ticket: Ticket, reply: Reply) {
        let Some(call) = self.calls.open.get(&ticket) else { return };
        if let Some(via) = call.via
            && (self.nodes[via.who].incarnation != via.incarnation || !self.nodes[via.who].is_up())
        {
            return;
        }
        let Some(call) = self.calls.open.remove(&ticket) else { return };
        self.note(201 + call.client as u32, reply_name(&reply), [ticket.0, 0, 0]);
        self.count_reply(&reply);
        match call.caller {
            Some(caller) => self.finish_try(caller, call, reply),
            None => self.on_client_reply(call, reply),
        }
    }

    /// Times out a request that is sent only once.
    pub(super) fn on_call_timeout(&mut self, ticket: Ticket) {
        if let Some(call) = self.abandon_try(ticket) {
            self.on_client_failure(call, true);
        }
    }

    /// Stops waiting for a try, and returns it unless its reply has already arrived.
    pub(super) fn abandon_try(&mut self, ticket: Ticket) -> Option<ClientCall> {
        let call = self.calls.open.remove(&ticket)?;
        self.note(201 + call.client as u32, "times out", [ticket.0, 0, 0]);
        // A node that has forwarded the request cancels it at the leader too.
        for who in 0..self.nodes.len() {
            if self.response_times.on_done(who, ticket).is_some() || who == call.node {
                let node = ProcessRef { who, incarnation: self.nodes[who].incarnation };
                self.on_stream_input(node, Box::new(Input::Abandon { ticket }));
            }
        }
        Some(call)
    }
}

/// The request id (idempotency key) of a request.
pub(super) fn request_id_of(request: &Request) -> Option<&str> {
    match request {
        Request::Mutate(
            Mutation::Trigger { request, .. }
            | Mutation::Cancel { request, .. }
            | Mutation::Backfill { request, .. },
        ) => request.as_deref(),
        Request::Mutate(Mutation::Claim { request, .. }) => Some(request),
        Request::Mutate(Mutation::SendEvent(event)) => event.request.as_deref(),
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
        Request::Mutate(Mutation::Erase { .. }) => "request erase",
        Request::Mutate(Mutation::SendEvent(_)) => "request event",
        Request::Mutate(Mutation::Update { .. }) => "request update",
        Request::Mutate(Mutation::Pause { .. }) => "request pause",
        Request::Mutate(Mutation::Resume { .. }) => "request resume",
        Request::Mutate(Mutation::Backfill { .. }) => "request backfill",
        Request::Mutate(Mutation::SetQueuePause { .. } | Mutation::SkipAhead) => {
            "request queue pause"
        }
        Request::Mutate(Mutation::SetQueueLimits { .. }) => "request limit",
        Request::Mutate(Mutation::SetTokenGrant { .. }) => "request token",
        Request::Settings { .. } | Request::Mutate(Mutation::UpdateSettings(_)) => {
            "request settings"
        }
        Request::Calendars { .. } | Request::Mutate(Mutation::SetCalendar(_)) => "request calendar",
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
        Request::Results(_) => "request results",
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
        Reply::Event(_) => "reply event",
        Reply::Queues(_) => "reply queues",
        Reply::Workers(_) => "reply workers",
        Reply::Troubles { .. } => "reply troubles",
        Reply::Settings(_) => "reply settings",
        Reply::Calendars { .. } => "reply calendars",
        Reply::Joined(_) => "reply joined",
        Reply::BackupChunk { .. } => "reply backup",
        Reply::Results(_) => "reply results",
        Reply::Cluster(_) => "reply cluster",
        Reply::Applied { .. } => "reply applied",
        Reply::Rejected(_) => "reply rejected",
    }
}
