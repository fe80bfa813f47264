//! Tests of how a leader divides its log among principals (P8.4). One turn is one commit.

use alloc::vec::Vec;

use super::{TestNode, task};
use crate::api::{Mutation, Rejection, Reply, Request, Requester};
use crate::effect::Effect;
use crate::fair_queue::Principal;
use crate::id::Ticket;
use crate::machine::Outbox;
use crate::node::Input;

const FLOOD: u64 = 1;
const OTHER: u64 = 2;

/// A leader with a full budget of 512 tasks, a short one of 11, and slices of 6.
fn leader() -> TestNode {
    TestNode::leading(|config| config.inflight_bytes_max = 8 << 20)
}

fn send(sole: &mut TestNode, client: u64, ticket: u64, request: Request) -> Vec<(u64, Reply)> {
    let by = Requester { actor: None, principal: Principal::Connection(client) };
    replies(sole.step(Input::Request { ticket: Ticket(ticket), request, by }))
}

/// Submits the tasks `CLIENT-TICKET-N`. Returns whether they were queued.
fn submit(sole: &mut TestNode, client: u64, ticket: u64, tasks: u64) -> bool {
    let tasks = (0..tasks).map(|n| task(&alloc::format!("{client}-{ticket}-{n}"), None));
    send(sole, client, ticket, Request::Submit(tasks.collect())).is_empty()
}

fn replies(effects: impl IntoIterator<Item = Effect>) -> Vec<(u64, Reply)> {
    let reply = |effect| match effect {
        Effect::Reply { ticket, reply } => Some((ticket.0, reply)),
        _ => None,
    };
    effects.into_iter().filter_map(reply).collect()
}

fn tickets(effects: Vec<Effect>) -> Vec<u64> {
    replies(effects).into_iter().map(|(ticket, _)| ticket).collect()
}

#[test]
fn lone_principal_gets_the_full_budget_and_keeps_its_order() {
    let mut sole = leader();
    (0..4).for_each(|ticket| assert!(submit(&mut sole, FLOOD, ticket, 300)));
    let live = [(); 4].map(|()| {
        sole.turns(1);
        sole.node.state().live_tasks()
    });
    assert_eq!(live, [0, 516, 1_032, 1_200]);
    let ids = (0..1_200).map(|n| alloc::format!("{FLOOD}-{}-{}", n / 300, n % 300));
    assert!(ids.map(|id| sole.node.state().find(&id).expect("it is live").serial).is_sorted());
}

#[test]
fn busy_client_gets_half_beside_a_flood_of_larger_batches() {
    let mut sole = leader();
    (0..10).for_each(|ticket| assert!(submit(&mut sole, FLOOD, ticket, 1_000)));
    let mut tickets_sent = 100..;
    let mut answered = 0;
    let mut due = 12;
    for _ in 0..12 {
        for ticket in tickets_sent.by_ref().take(due) {
            assert!(submit(&mut sole, OTHER, ticket, 50));
        }
        due = tickets(sole.turns(1)).into_iter().filter(|ticket| *ticket >= 100).count();
        answered += 50 * due as u64;
    }
    let all = sole.node.state().live_tasks();
    assert!(all >= 11 * 512 && (45..=55).contains(&(100 * answered / all)), "{answered} of {all}");
}

#[test]
fn single_submits_beside_a_flood_take_one_short_commit() {
    let mut sole = leader();
    assert!(submit(&mut sole, FLOOD, 0, 5_000));
    sole.turns(2);
    for ticket in 1..=20 {
        assert!(submit(&mut sole, OTHER, ticket, 1));
        sole.turns(1);
        let before = sole.node.state().live_tasks();
        assert_eq!(tickets(sole.turns(1)), [ticket]);
        let entry = sole.node.state().live_tasks() - before;
        assert!((11..=17).contains(&entry), "{entry} tasks share its commit");
    }
    // The flood gets the full budget back once it is alone.
    assert_eq!(tickets(sole.turns(40)), [0]);
}

#[test]
fn small_batches_on_another_connection_keep_the_full_budget() {
    let mut sole = leader();
    assert!(submit(&mut sole, FLOOD, 0, 1_000) && submit(&mut sole, OTHER, 1, 10));
    let claim = Mutation::Claim { request: "key".into(), content: 1 };
    assert_eq!(send(&mut sole, 3, 2, Request::Mutate(claim)), []);
    sole.turns(2);
    assert!(sole.node.state().live_tasks() >= 511);
}

#[test]
fn flood_is_refused_before_it_takes_the_capacity_of_others() {
    let mut sole = leader();
    let queued = (0..1_000).take_while(|ticket| submit(&mut sole, FLOOD, *ticket, 100)).count();
    assert!((190..220).contains(&queued), "{queued}");
    assert!(submit(&mut sole, OTHER, 1_000, 2_000));
}

#[test]
fn exhausted_budget_delays_no_cancel_or_read_and_step_down_answers_the_backlog() {
    let mut sole = leader();
    sole.submit(0, "old");
    sole.turns(2);
    assert!(submit(&mut sole, FLOOD, 1, 1_000) && submit(&mut sole, FLOOD, 2, 1_000));
    // From here on, nothing becomes durable.
    sole.step(Input::Flush);
    let delete = Mutation::Delete { id: "old".into(), cancel: true, past: None };
    let cancel = Mutation::Cancel { id: "old".into(), run: None, request: None, retry: false };
    assert_eq!(send(&mut sole, FLOOD, 3, Request::Mutate(delete)), []);
    assert_eq!(send(&mut sole, FLOOD, 4, Request::Mutate(cancel)), []);
    assert_eq!(send(&mut sole, FLOOD, 5, Request::Task { id: "old".into(), stale: false }), []);
    assert_eq!(tickets(sole.step(Input::Flush)), [5]);
    let mut out = Outbox::new();
    sole.node.step_down(&mut out);
    let mut answers = replies(out.drain());
    answers.sort_by_key(|(ticket, _)| *ticket);
    let [proposed, not_done] =
        [Rejection::OutcomeUnknown, Rejection::NoLeader].map(Reply::Rejected);
    assert_eq!(
        answers,
        [(1, proposed.clone()), (2, not_done.clone()), (3, not_done), (4, proposed)]
    );
}
