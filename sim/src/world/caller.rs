//! The simulated host of the `Client` state machine, which decides where and when a request is sent
//! again. Like the runtime's client, the host sends each try and classifies its result.

use std::time::Duration;

use dtask_core::api::{Rejection, Reply, Request};
use dtask_core::client::{
    CallConfig, CallOutcome, Client, Effect, Input, ResendPolicy, TryId, TryResult,
};
use dtask_core::id::Ticket;
use dtask_core::machine::Driver;
use dtask_core::time::{Instant, Now};

use super::call::{ClientCall, request_id_of};
use super::client::Purpose;
use super::config::log_uniform;
use super::event::SimEvent;
use super::names::pick;
use super::requests::mark_as_resend;
use super::trace::Probe;
use super::{World, node_of};
use crate::check::calls::CallContract;

/// The delay that the API requests together with `Rejection::Unavailable`.
const UNAVAILABLE_RETRY_MS: u64 = 500;

/// Identifies one call of a `Client` state machine.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct CallerId(u64);

/// One call that a `Client` state machine drives.
#[derive(Debug)]
pub(super) struct Caller {
    driver: Driver<Client>,
    contract: CallContract,
    /// The request as the application made it.
    pub(super) call: ClientCall,
    /// The ticket of the latest try.
    ticket: Ticket,
    /// The latest try that got a reply, with that reply.
    answered: Option<(ClientCall, Reply)>,
}

impl World {
    /// Starts a call whose first try goes to `call.node`, and whose tries time out after `patience`.
    pub(super) fn start_caller(&mut self, mut call: ClientCall, patience: u64) {
        let mut nodes: Vec<usize> = match call.purpose.is_after_healing() {
            true => self.core.clone(),
            false => (0..self.nodes.len()).collect(),
        };
        let first = nodes.iter().position(|node| *node == call.node).unwrap_or(0);
        nodes.rotate_left(first);
        let repeat = resend_policy(&call);
        let rng = &mut self.clients[call.client].rng;
        let timeout = match repeat {
            ResendPolicy::Read => log_uniform(rng, patience / 2, patience * 2),
            ResendPolicy::SameId | ResendPolicy::Once => log_uniform(rng, 500_000, 12_000_000),
        };
        call.wants_hint = !call.purpose.is_after_healing() && rng.chance(1, 4);
        let config = CallConfig {
            servers: nodes.into_iter().map(|node| format!("n{}", node + 1).into()).collect(),
            repeat,
            timeout: Duration::from_micros(timeout),
            try_timeout: Duration::from_micros(patience),
            rounds_max: pick(rng, &[0, 1, 2, 6]),
            seed: rng.next_u64(),
        };
        let contract = CallContract::new(config.clone(), Instant::from_micros(self.at));
        let driver = Driver::new(Client::new(config));
        self.calls.last_caller.0 += 1;
        let id = self.calls.last_caller;
        let caller = Caller { driver, contract, call, ticket: Ticket(0), answered: None };
        self.calls.callers.insert(id, Box::new(caller));
        self.step_caller(id, Input::Wake);
    }

    /// Reports the reply to a try to its state machine.
    pub(super) fn finish_try(
        &mut self,
        (id, attempt): (CallerId, TryId),
        call: ClientCall,
        reply: Reply,
    ) {
        let Some(caller) = self.calls.callers.get_mut(&id) else { return };
        let result = classify(&call, &reply);
        caller.answered = Some((call, reply));
        self.step_caller(id, Input::Finished { attempt, result });
    }

    /// Runs one event-loop iteration of a call, unless the call is over.
    pub(super) fn step_caller(&mut self, id: CallerId, input: Input) {
        let Some(mut caller) = self.calls.callers.remove(&id) else { return };
        let now = Now { mono: Instant::from_micros(self.at), ..Now::default() };
        caller.contract.on_input(now.mono, &input);
        caller.driver.feed(now, input);
        caller.driver.flush(now);
        let effects: Vec<Effect> = caller.driver.effects().collect();
        let sleep = caller.driver.sleep(now);
        if let Err(violation) =
            caller.contract.s91_call_keeps_its_contract(now.mono, &effects, sleep)
        {
            return self.violate(violation);
        }
        for effect in effects {
            match effect {
                Effect::Send { attempt, .. } if attempt.0 > 1 && self.has_ended(&caller.call) => {
                    return;
                }
                Effect::Send { attempt, server, resend } => {
                    let mut call = caller.call.clone();
                    call.node = node_of(&server).unwrap_or(call.node);
                    (call.caller, call.sent_at) = (Some((id, attempt)), self.at);
                    call.tries += attempt.0 - 1;
                    if attempt.0 > 1 {
                        self.recall_upstreams(&mut call.request, call.tries);
                    }
                    let call = if resend { mark_as_resend(call) } else { call };
                    caller.ticket = self.send_or_hold_try(call);
                }
                Effect::Abandon { .. } => _ = self.abandon_try(caller.ticket),
                Effect::Done(CallOutcome::Replied { .. }) => {
                    let Some((call, reply)) = caller.answered else { return };
                    return self.on_client_reply(call, reply);
                }
                Effect::Done(outcome) => {
                    let is_in_doubt = outcome == CallOutcome::Unknown;
                    self.probes.hit(if is_in_doubt {
                        Probe::CallInDoubt
                    } else {
                        Probe::CallFailed
                    });
                    return self.on_client_failure(caller.call, is_in_doubt);
                }
            }
        }
        let due = self.at + sleep.unwrap_or_default().as_micros() as u64;
        self.agenda.push(due, SimEvent::CallerWake(id));
        self.calls.callers.insert(id, caller);
    }
}

/// The workload's mutations without a request id are not idempotent, but its changes are.
fn resend_policy(call: &ClientCall) -> ResendPolicy {
    match &call.request {
        Request::Mutate(_) if call.purpose == Purpose::Load => match request_id_of(&call.request) {
            Some(_) => ResendPolicy::SameId,
            None => ResendPolicy::Once,
        },
        request if request.is_write() => ResendPolicy::SameId,
        _ => ResendPolicy::Read,
    }
}

/// The result of a try, as the API and the runtime's client derive it from a node's reply.
fn classify(call: &ClientCall, reply: &Reply) -> TryResult {
    match reply {
        _ if call.is_refused => TryResult::Unreachable,
        Reply::Rejected(Rejection::NotLeader { leader: Some((id, _)) }) if call.wants_hint => {
            TryResult::NotLeader { leader: Some(format!("n{}", id.0).into()) }
        }
        Reply::Rejected(Rejection::NotLeader { .. } | Rejection::NoLeader) => {
            TryResult::NotLeader { leader: None }
        }
        Reply::Rejected(Rejection::OutcomeUnknown) => TryResult::Unknown,
        Reply::Rejected(Rejection::Full { retry_after_ms, .. }) => {
            TryResult::Busy { retry_after_ms: *retry_after_ms }
        }
        Reply::Rejected(Rejection::Unavailable { .. }) => {
            TryResult::Busy { retry_after_ms: UNAVAILABLE_RETRY_MS }
        }
        // The phases after the healing cannot wait for history, and use another id instead.
        Reply::Submitted(results)
            if !call.purpose.is_after_healing()
                && results.iter().any(|it| matches!(it, Err(Rejection::Evicted(_)))) =>
        {
            TryResult::Unknown
        }
        _ => TryResult::Replied,
    }
}
