//! Tests of attempt samples: which node counts an attempt, and the durations that it measures.

use alloc::vec::Vec;
use core::time::Duration;

use super::{TestNode, task};
use crate::api::Request;
use crate::effect::{Effect, LogEvent};
use crate::frame::{AttemptReport, Hello, WorkerFrame};
use crate::id::{InstanceId, SessionId, Token};
use crate::machine::Outbox;
use crate::node::Input;
use crate::node::samples::Sampler;
use crate::spec::AttemptOutcome;
use crate::state::AttemptEvent;
use crate::time::Timestamp;

const FAILED_AFTER_3_S: AttemptEvent = AttemptEvent::Finished {
    outcome: AttemptOutcome::Failed,
    duration: Some(Duration::from_secs(3)),
};

fn events(effects: Vec<Effect>) -> Vec<(Token, AttemptEvent)> {
    let samples = effects.into_iter().filter_map(|effect| {
        if let Effect::Note(LogEvent::Attempts(samples)) = effect { Some(samples) } else { None }
    });
    samples.flatten().map(|sample| (sample.token, sample.event)).collect()
}

fn tell(sole: &mut TestNode, frame: WorkerFrame) {
    sole.step(Input::Worker { session: SessionId(1), frame });
}

/// Submits a task and connects a worker for it.
fn start(sole: &mut TestNode) -> Vec<(Token, AttemptEvent)> {
    sole.send_request(1, Request::Submit(alloc::vec![task("one", None)]));
    sole.turns(3);
    sole.now.wall = sole.now.wall + Duration::from_secs(7);
    sole.now.mono = sole.now.mono + Duration::from_secs(7);
    let (queues, labels, tokens, draining) = Default::default();
    let (name, instance, kinds) = ("w".into(), InstanceId(1), alloc::vec!["a".into()]);
    let lease = crate::limits::LEASE_TTL;
    let hello = Hello {
        name,
        instance,
        slots: 1,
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
    tell(sole, WorkerFrame::Hello(hello));
    events(sole.turns(10))
}

fn fail(sole: &mut TestNode, token: Token) {
    let (output, error, tail) = Default::default();
    let report = AttemptReport {
        token,
        outcome: AttemptOutcome::Failed,
        started_at: Some(Timestamp::from_seconds(1_007)),
        finished_at: Some(Timestamp::from_seconds(1_010)),
        exit_code: None,
        retryable: false,
        output,
        error,
        tail,
        again_after_ms: None,
        saved: None,
        retry_after_ms: None,
        retry_exactly: false,
        error_class: Default::default(),
        progress: None,
        not_started: false,
        suspension: None,
    };
    tell(sole, WorkerFrame::Reports(alloc::vec![report]));
}

#[test]
fn leader_measures_the_wait_at_the_start_and_the_duration_at_the_end() {
    let mut sole = TestNode::leading(|_| ());
    let started = start(&mut sole);
    let [(token, AttemptEvent::Started { wait })] = started[..] else { panic!("{started:?}") };
    assert_eq!(wait.as_secs(), 7);
    fail(&mut sole, token);
    assert_eq!(events(sole.turns(5)), [(token, FAILED_AFTER_3_S)]);
}

#[test]
fn entry_is_counted_by_its_proposer_even_after_it_has_stepped_down() {
    let mut sole = TestNode::leading(|_| ());
    let (token, _) = start(&mut sole)[0];
    fail(&mut sole, token);
    assert_eq!(events(sole.turns(1)), [], "the entry is proposed, but not yet applied");
    sole.node.step_down(&mut Outbox::new());
    assert_eq!(events(sole.turns(5)), [(token, FAILED_AFTER_3_S)]);
}

#[test]
fn process_that_did_not_lead_the_term_of_an_entry_counts_nothing() {
    let mut sole = TestNode::leading(|_| ());
    // As after a restart and a new election.
    sole.node.sampler = Sampler::default();
    sole.node.sampler.lead(sole.node.role.term + 1);
    let started = start(&mut sole);
    let [(token, AttemptEvent::Seen)] = started[..] else { panic!("{started:?}") };
    fail(&mut sole, token);
    assert_eq!(events(sole.turns(5)), []);
}
