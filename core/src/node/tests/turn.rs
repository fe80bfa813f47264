//! What the end of a turn does, and in which order.

use alloc::vec::Vec;

use super::{Alone, task};
use crate::ask::{Rejection, Reply, Request};
use crate::effect::Effect;
use crate::id::Ticket;
use crate::machine::Outbox;
use crate::node::Input;
use crate::time::Timestamp;

fn answers(effects: &[Effect]) -> Vec<(u64, &Reply)> {
    let answers = effects.iter().filter_map(|effect| {
        if let Effect::Answer { ticket, reply } = effect { Some((ticket.0, reply)) } else { None }
    });
    answers.collect()
}

fn writes(effects: &[Effect]) -> Vec<u64> {
    let number = |effect: &Effect| if let Effect::Persist(it) = effect { Some(it.n) } else { None };
    effects.iter().filter_map(number).collect()
}

#[test]
fn what_arrives_in_one_turn_is_one_entry_and_is_answered_when_that_is_durable() {
    let mut sole = Alone::leading(|_| ());
    let before = sole.node.state().applied_index();
    sole.submit(1, "one");
    sole.submit(2, "two");
    let planned = sole.tell(Input::Flush);
    let [n] = writes(&planned)[..] else { panic!("one write: {planned:?}") };
    assert_eq!(answers(&planned), []);
    assert_eq!(answers(&sole.tell(Input::Flush)), [], "the disk has not said yes");
    sole.tell(Input::Persisted { n });
    let applied = sole.tell(Input::Flush);
    assert_eq!(answers(&applied).iter().map(|(ticket, _)| *ticket).collect::<Vec<_>>(), [1, 2]);
    assert_eq!(sole.node.state().applied_index(), before + 1);
}

#[test]
fn a_leader_that_steps_down_tells_what_was_proposed_from_what_was_not() {
    let mut sole = Alone::leading(|_| ());
    sole.submit(1, "proposed");
    sole.tell(Input::Flush);
    sole.submit(2, "waits");
    let mut out = Outbox::new();
    sole.node.step_down(&mut out);
    let effects: Vec<_> = out.drain().collect();
    let mut told = answers(&effects);
    told.sort_by_key(|(ticket, _)| *ticket);
    let [unknown, not_done] = [Rejection::OutcomeUnknown, Rejection::NoLeader].map(Reply::Rejected);
    assert_eq!(told, [(1, &unknown), (2, &not_done)]);
}

#[test]
fn changes_that_ask_a_calendar_take_several_turns_of_which_each_brings_the_next() {
    let mut sole = Alone::leading(|_| ());
    let request = Request::Submit(alloc::vec![task("night", Some("0 0 * * *"))]);
    sole.tell(Input::Ask { ticket: Ticket(0), request, by: None });
    sole.turns(3);
    for ticket in (1..=80).map(Ticket) {
        let (from, to) = (Timestamp::default(), Timestamp::MAX);
        let range = Some(crate::ask::Stretch { from, to, parallel: 1, dry_run: true });
        let request = Request::Backfill { id: "night".into(), range, request: None, retry: false };
        sole.tell(Input::Ask { ticket, request, by: None });
    }
    let turns =
        [(); 3].map(|()| sole.turns(1)).map(|turn| (answers(&turn).len(), writes(&turn).len()));
    assert_eq!((turns[0], turns[1], turns[2].0), ((32, 1), (32, 1), 16));
}

#[test]
fn a_batch_of_calendars_takes_several_turns_and_keeps_no_plain_task_waiting() {
    let mut sole = Alone::leading(|_| ());
    let batch = (0..300).map(|n| task(&alloc::format!("{n}"), Some("* 2 * 3 0L; 0 0 * * *")));
    for (ticket, tasks) in [(1, batch.collect()), (2, alloc::vec![task("plain", None)])] {
        sole.tell(Input::Ask { ticket: Ticket(ticket), request: Request::Submit(tasks), by: None });
    }
    let live = [(); 7].map(|()| {
        sole.turns(1);
        sole.node.state().live_tasks()
    });
    assert_eq!(live, [0, 65, 129, 193, 257, 301, 301]);
    let serial = |id: &str| sole.node.state().find(id).map(|task| task.serial);
    assert!((0..300).map(|n| serial(&alloc::format!("{n}"))).is_sorted());
}
