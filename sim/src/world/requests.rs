//! Draws the requests that can carry an idempotency key (a *request id*), and repeats them (P8.3).

use bytes::Bytes;
use dtask_core::api::{BackfillRange, Event, Mutation, Request};
use dtask_core::id::RunNumber;
use dtask_core::namespace;
use dtask_core::spec::workflows::steps;
use dtask_core::state::RerunKind;
use dtask_core::time::Timestamp;

use super::World;
use super::call::{ClientCall, request_id_of};
use super::durable::program::EVENTS;
use super::names::pick;
use super::schedules::draw_time;

impl World {
    /// Draws a trigger or a retry. The task may have finished long ago.
    pub(super) fn draw_trigger(&mut self, who: usize, id: Box<str>) -> Request {
        let workflow = self.lookup(&id).filter(|view| *view.profile.kind == *steps::KIND);
        let table = workflow.as_ref().and_then(|view| self.steps_for_retry(view));
        let run = self.draw_run(who, &id);
        let request = self.draw_request_id(who, &id);
        let rng = &mut self.clients[who].rng;
        let any = pick(
            rng,
            &[
                RerunKind::Trigger,
                RerunKind::Trigger,
                RerunKind::RetryLatest,
                RerunKind::Retry(run),
            ],
        );
        let ignore_overlap = rng.chance(1, 4);
        // The API refuses a payload for a workflow, but an edit can overtake its check.
        let has_payload = rng.chance(1, if workflow.is_some() { 32 } else { 4 });
        let (kind, payload) = match table {
            Some(table) if rng.chance(3, 4) => (RerunKind::RetryLatest, Some(table)),
            _ => (any, has_payload.then(|| Bytes::from(format!("only run {}", rng.below(4))))),
        };
        let (upstreams, past, stored_run) = Default::default();
        let retry = false;
        Request::Mutate(Mutation::Trigger {
            id,
            kind,
            ignore_overlap,
            payload,
            request,
            retry,
            past,
            upstreams,
            stored_run,
        })
    }

    /// Draws a cancel of a task or of one of its runs.
    pub(super) fn draw_cancel(&mut self, who: usize, id: Box<str>) -> Request {
        let run = self.clients[who].rng.chance(1, 3).then(|| self.draw_run(who, &id));
        let request = self.draw_request_id(who, &id);
        Request::Mutate(Mutation::Cancel { id, run, request, retry: false })
    }

    /// Draws a backfill of up to the last minute, or the request to stop one.
    pub(super) fn draw_backfill(&mut self, who: usize, id: Box<str>) -> Request {
        let now = self.workload_now();
        let is_active = self.lookup(&id).is_some_and(|view| view.backfill.is_some());
        let rng = &mut self.clients[who].rng;
        let from = draw_time(rng, now, -60, 0);
        let to = pick(rng, &[Timestamp::MAX, from.plus_micros(10_000_000)]);
        let (parallel, dry_run) = (1 + rng.below(3) as u32, rng.chance(1, 8));
        let stops = rng.chance(1, if is_active { 2 } else { 12 });
        let range = (!stops).then_some(BackfillRange { from, to, parallel, dry_run });
        let request = if dry_run { None } else { self.draw_request_id(who, &id) };
        Request::Mutate(Mutation::Backfill { id, range, request, retry: false })
    }

    /// Draws an event, which the task may or may not be waiting for.
    pub(super) fn draw_event(&mut self, who: usize, id: Box<str>) -> Request {
        let run = self.clients[who].rng.chance(1, 4).then(|| self.draw_run(who, &id));
        let request = self.draw_request_id(who, &id);
        let rng = &mut self.clients[who].rng;
        let (name, if_waiting) = (pick(rng, &EVENTS).into(), rng.chance(1, 4));
        let value =
            Bytes::copy_from_slice(&rng.next_u64().to_le_bytes()[..pick(rng, &[0, 8, 8, 8])]);
        let event = Event { id, run, name, value, if_waiting, request, retry: false };
        Request::Mutate(Mutation::SendEvent(Box::new(event)))
    }

    /// Draws a claim of a new or recent request id, with the same content or another.
    pub(super) fn draw_claim(&mut self, who: usize, task: &str) -> Request {
        let client = &mut self.clients[who];
        client.requests += u64::from(client.requests == 0 || client.rng.chance(1, 2));
        let number = client.requests - client.rng.below(client.requests.min(4));
        let request = namespace::qualify(namespace::of(task), &format!("r{who}-{number}")).into();
        Request::Mutate(Mutation::Claim { request, content: client.rng.below(2) })
    }

    /// Returns either `request` or a repeat of the client's latest request that had a request id.
    pub(super) fn or_repeat(&mut self, who: usize, request: Request) -> Option<Request> {
        let client = &mut self.clients[who];
        let Some(earlier) = client.last_keyed_request.clone().filter(|_| client.rng.chance(1, 5))
        else {
            if request_id_of(&request).is_some() {
                client.last_keyed_request = Some(request.clone());
            }
            return Some(request);
        };
        // If ids are evicted early, the unmarked original must not arrive after the repeat (P8.2).
        (!self.evicts_ids_early() || !self.calls.has_request_id_of(&earlier))
            .then(|| marked_request(earlier))
    }

    /// Draws one of a task's latest runs, or the next one, which does not exist yet.
    pub(super) fn draw_run(&mut self, who: usize, id: &str) -> RunNumber {
        let runs = self.lookup(id).map_or(1, |view| view.runs_count);
        let back = pick(&mut self.clients[who].rng, &[0, 1, 1, 1, 2, 2, 3, 8]);
        RunNumber((runs + 1).saturating_sub(back).max(1))
    }

    /// Draws no request id, a new one, or one that another request has used. It is usually in the
    /// namespace of `task`.
    fn draw_request_id(&mut self, who: usize, task: &str) -> Option<Box<str>> {
        let may_reuse = !self.evicts_ids_early();
        let client = &mut self.clients[who];
        if client.rng.chance(1, 2) {
            return None;
        }
        let reuses = may_reuse && client.requests > 0 && client.rng.chance(1, 4);
        client.requests += u64::from(!reuses);
        let home = if client.rng.chance(7, 8) { namespace::of(task) } else { "" };
        Some(namespace::qualify(home, &format!("r{who}-{}", client.requests)).into())
    }
}

/// Marks a call as a resend, whose first outcome the client does not know (P8.2).
pub(super) fn mark_as_resend(call: ClientCall) -> ClientCall {
    ClientCall { request: marked_request(call.request), ..call }
}

fn marked_request(mut request: Request) -> Request {
    if let Request::Mutate(
        Mutation::Trigger { retry, .. }
        | Mutation::Cancel { retry, .. }
        | Mutation::Backfill { retry, .. },
    ) = &mut request
    {
        *retry = true;
    }
    if let Request::Mutate(Mutation::SendEvent(event)) = &mut request {
        event.retry = true;
    }
    match request {
        Request::Submit(tasks) => Request::Resubmit(tasks),
        other => other,
    }
}
