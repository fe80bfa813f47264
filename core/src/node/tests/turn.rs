//! Tests of what a flush does, and in which order.

use alloc::vec::Vec;

use super::{TestNode, task};
use crate::api::{Mutation, Rejection, Reply, Request, Requester};
use crate::effect::Effect;
use crate::frame::{Hello, LeaderFrame, WorkerFrame};
use crate::grant::Principal;
use crate::id::{InstanceId, SessionId, Ticket};
use crate::machine::{Machine as _, Outbox, WakeTime};
use crate::node::Input;
use crate::spec::{Conditions, NewTask};
use crate::time::Timestamp;

fn answers(effects: &[Effect]) -> Vec<(u64, &Reply)> {
    let answers = effects.iter().filter_map(|effect| {
        if let Effect::Reply { ticket, reply } = effect { Some((ticket.0, reply)) } else { None }
    });
    answers.collect()
}

fn writes(effects: &[Effect]) -> Vec<u64> {
    let number = |effect: &Effect| if let Effect::Persist(it) = effect { Some(it.n) } else { None };
    effects.iter().filter_map(number).collect()
}

#[test]
fn requests_of_one_turn_share_an_entry_and_wait_for_its_sync() {
    let mut sole = TestNode::leading(|_| ());
    let before = sole.node.state().applied_index();
    sole.submit(1, "one");
    sole.submit(2, "two");
    let planned = sole.step(Input::Flush);
    let [n] = writes(&planned)[..] else { panic!("one write: {planned:?}") };
    assert_eq!(answers(&planned), []);
    assert_eq!(answers(&sole.step(Input::Flush)), [], "the entry is not durable yet");
    sole.step(Input::Persisted { n });
    let applied = sole.step(Input::Flush);
    assert_eq!(answers(&applied).iter().map(|(ticket, _)| *ticket).collect::<Vec<_>>(), [1, 2]);
    assert_eq!(sole.node.state().applied_index(), before + 1);
}

#[test]
fn step_down_distinguishes_proposed_from_queued_requests() {
    let mut sole = TestNode::leading(|_| ());
    sole.submit(1, "proposed");
    sole.step(Input::Flush);
    sole.submit(2, "waits");
    let mut out = Outbox::new();
    sole.node.step_down(&mut out);
    let effects: Vec<_> = out.drain().collect();
    let mut reported = answers(&effects);
    reported.sort_by_key(|(ticket, _)| *ticket);
    let [unknown, not_done] = [Rejection::OutcomeUnknown, Rejection::NoLeader].map(Reply::Rejected);
    assert_eq!(reported, [(1, &unknown), (2, &not_done)]);
}

#[test]
fn cron_heavy_mutations_are_spread_over_turns() {
    let mut sole = TestNode::leading(|_| ());
    let request = Request::Submit(alloc::vec![task("night", Some("0 0 * * *"))]);
    sole.step(Input::Request { ticket: Ticket(0), request, by: Default::default() });
    sole.turns(3);
    for ticket in (1..=80).map(Ticket) {
        let (from, to) = (Timestamp::default(), Timestamp::MAX);
        let range = Some(crate::api::BackfillRange { from, to, parallel: 1, dry_run: true });
        let id = "night".into();
        let request =
            Request::Mutate(Mutation::Backfill { id, range, request: None, retry: false });
        sole.step(Input::Request { ticket, request, by: Default::default() });
    }
    let turns =
        [(); 3].map(|()| sole.turns(1)).map(|turn| (answers(&turn).len(), writes(&turn).len()));
    assert_eq!((turns[0], turns[1], turns[2].0), ((32, 1), (32, 1), 16));
}

#[test]
fn batch_of_schedules_does_not_delay_a_plain_task() {
    let mut sole = TestNode::leading(|_| ());
    let batch = (0..300).map(|n| task(&alloc::format!("{n}"), Some("* 2 * 3 0L; 0 0 * * *")));
    for (ticket, tasks) in [(1, batch.collect()), (2, alloc::vec![task("plain", None)])] {
        sole.step(Input::Request {
            ticket: Ticket(ticket),
            request: Request::Submit(tasks),
            by: Requester {
                actor: None,
                principal: crate::fair_queue::Principal::Connection(ticket),
            },
        });
    }
    let live = [(); 4].map(|()| {
        sole.turns(1);
        sole.node.state().live_tasks()
    });
    assert_eq!(live, [0, 3, 5, 7]);
    let serial = sole.node.state().find("plain").expect("it is live").serial;
    assert!(serial < sole.node.state().find("2").expect("it is live").serial);
    for _ in 0..40 {
        let before = sole.node.state().live_tasks();
        sole.turns(1);
        assert!(sole.node.state().live_tasks() - before <= 64, "128 expressions per commit");
    }
    assert_eq!(sole.node.state().live_tasks(), 301);
    let serial = |id: &str| sole.node.state().find(id).map(|task| task.serial);
    assert!((0..300).map(|n| serial(&alloc::format!("{n}"))).is_sorted());
}

/// To authorize such a task, every node reads the workflow steps of all its upstream tasks.
#[test]
fn costly_authorization_is_limited_per_entry_not_per_turn() {
    let mut sole = TestNode::leading(|_| ());
    let mut follower = task("follower", None);
    let after = (0..64).map(|n| alloc::format!("{n}").into()).collect();
    follower.profile.conditions = Some(Conditions { after, ..Conditions::default() }.into());
    let actor = Some(Principal { name: "ci".into(), hash: Some([1; 32]), bulk: None }.into());
    let by = Requester { actor, ..Requester::default() };
    let request = Request::Submit(alloc::vec![follower; 6]);
    sole.step(Input::Request { ticket: Ticket(1), request, by });
    let hasty: Vec<_> = (0..10).flat_map(|_| sole.step(Input::Flush)).collect();
    let [n] = writes(&hasty)[..] else { panic!("one write: {hasty:?}") };
    sole.step(Input::Persisted { n });
    let answered = [(); 3].map(|()| answers(&sole.turns(1)).len());
    assert_eq!(answered, [0, 0, 1]);
}

#[test]
fn large_attempts_are_delivered_over_consecutive_turns() {
    let mut sole = TestNode::leading(|config| config.delivery_bytes_max = 1_500);
    let heavy = |n| NewTask { payload: alloc::vec![0; 1_000].into(), ..task(n, None) };
    sole.send_request(1, Request::Submit(["a", "b", "c", "d", "e", "f", "g"].map(heavy).into()));
    sole.turns(3);
    let (queues, labels, tokens, draining) = Default::default();
    let (name, instance, kinds) = ("w".into(), InstanceId(1), alloc::vec!["a".into()]);
    let lease = crate::limits::LEASE_TTL;
    let hello = Hello {
        name,
        instance,
        slots: 7,
        kinds,
        queues,
        labels,
        tokens,
        draining,
        lease,
        durable: false,
        app: "".into(),
        urls: None,
    };
    sole.step(Input::Worker { session: SessionId(1), frame: WorkerFrame::Hello(hello) });
    let mut sent = Vec::new();
    for _ in 0..10 {
        for effect in sole.turns(1) {
            if let Effect::ToWorker { frame: LeaderFrame::Open(attempts), .. } = effect {
                let next = sole.node.next_deadline().map(|deadline| deadline.at);
                sent.push((attempts.len(), next == Some(WakeTime::Mono(sole.now.mono))));
            }
        }
    }
    assert_eq!(sent, [(4, true), (2, true), (1, false)]);
}
