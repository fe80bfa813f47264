//! Tests of the client's retries, redirects and timeouts.

use alloc::vec;
use alloc::vec::Vec;

use super::*;
use crate::machine::Driver;

struct TestCall {
    driver: Driver<Client>,
    now: Now,
}

impl TestCall {
    fn new(repeat: ResendPolicy) -> Self {
        let config = CallConfig {
            servers: vec!["a:1".into(), "b:1".into()],
            repeat,
            timeout: Duration::from_secs(10),
            try_timeout: Duration::from_secs(3),
            rounds_max: 2,
            seed: 1,
        };
        let now = Now { mono: Instant::from_micros(9_000_000), ..Now::default() };
        Self { driver: Driver::new(Client::new(config)), now }
    }

    fn wake(&mut self) -> Vec<Effect> {
        self.driver.wake(self.now);
        self.driver.flush(self.now);
        self.driver.effects().collect()
    }

    fn advance(&mut self, span: Duration) -> Vec<Effect> {
        self.now.mono = self.now.mono + span;
        self.wake()
    }

    fn end(&mut self, attempt: u32, result: TryResult) -> Vec<Effect> {
        self.driver.feed(self.now, Input::Finished { attempt: TryId(attempt), result });
        self.wake()
    }

    /// Advances to each deadline until the call emits an effect.
    fn sleep(&mut self) -> Vec<Effect> {
        for _ in 0..10 {
            let span = self.driver.sleep(self.now).expect("the call is not over");
            let effects = self.advance(span);
            if !effects.is_empty() {
                return effects;
            }
        }
        panic!("the call spins");
    }
}

fn sent(attempt: u32, server: &str) -> Vec<Effect> {
    vec![Effect::Send { attempt: TryId(attempt), server: server.into(), resend: false }]
}

/// Like `sent`, but marked as a resend (P8.2).
fn sent_again(attempt: u32, server: &str) -> Vec<Effect> {
    vec![Effect::Send { attempt: TryId(attempt), server: server.into(), resend: true }]
}

fn done(outcome: CallOutcome) -> Vec<Effect> {
    vec![Effect::Done(outcome)]
}

#[test]
fn reply_ends_the_call() {
    let mut call = TestCall::new(ResendPolicy::Once);
    assert_eq!(call.wake(), sent(1, "a:1"));
    let outcome = CallOutcome::Replied { attempt: TryId(1), server: "a:1".into() };
    assert_eq!(call.end(1, TryResult::Replied), done(outcome));
    assert_eq!(call.driver.sleep(call.now), None);
}

#[test]
fn leader_hint_is_followed_immediately() {
    let mut call = TestCall::new(ResendPolicy::Once);
    call.wake();
    let effects = call.end(1, TryResult::NotLeader { leader: Some("c:1".into()) });
    assert_eq!(effects, sent(2, "c:1"));
}

#[test]
fn redirect_loop_backs_off() {
    let mut call = TestCall::new(ResendPolicy::Once);
    let mut effects = call.wake();
    let mut tries = 0;
    while effects != done(CallOutcome::Unreachable) {
        tries += 1;
        effects = call.end(tries, TryResult::NotLeader { leader: Some("b:1".into()) });
        if effects.is_empty() {
            effects = call.sleep();
        }
    }
    assert!((10..80).contains(&tries), "{tries} tries in 10 s");
}

#[test]
fn call_gives_up_after_max_rounds_if_no_node_is_reachable() {
    let mut call = TestCall::new(ResendPolicy::Once);
    assert_eq!(call.wake(), sent(1, "a:1"));
    assert_eq!(call.end(1, TryResult::Unreachable), sent(2, "b:1"), "no wait within a round");
    assert_eq!(call.end(2, TryResult::Unreachable), []);
    assert_eq!(call.sleep(), sent(3, "a:1"));
    assert_eq!(call.end(3, TryResult::Unreachable), sent(4, "b:1"));
    assert_eq!(call.end(4, TryResult::Unreachable), done(CallOutcome::Unreachable));
}

#[test]
fn lost_reply_without_request_id_is_an_unknown_outcome() {
    let mut call = TestCall::new(ResendPolicy::Once);
    call.wake();
    assert_eq!(call.end(1, TryResult::Unknown), done(CallOutcome::Unknown));
}

#[test]
fn lost_reply_with_request_id_is_resent() {
    let mut call = TestCall::new(ResendPolicy::SameId);
    call.wake();
    assert_eq!(call.end(1, TryResult::Unknown), []);
    assert_eq!(call.sleep(), sent_again(2, "b:1"));
    let outcome = CallOutcome::Replied { attempt: TryId(2), server: "b:1".into() };
    assert_eq!(call.end(2, TryResult::Replied), done(outcome));
}

#[test]
fn outcome_stays_unknown_after_a_lost_reply() {
    let mut call = TestCall::new(ResendPolicy::SameId);
    call.wake();
    call.end(1, TryResult::Unknown);
    call.sleep();
    assert_eq!(call.end(2, TryResult::Unreachable), sent_again(3, "a:1"));
    call.end(3, TryResult::Unreachable);
    call.sleep();
    call.end(4, TryResult::Unreachable);
    assert_eq!(call.end(5, TryResult::Unreachable), done(CallOutcome::Unknown));
}

#[test]
fn read_without_reply_is_unreachable_not_unknown() {
    let mut call = TestCall::new(ResendPolicy::Read);
    call.wake();
    let mut all = vec![];
    while !call.driver.machine().is_done() {
        all = call.sleep();
    }
    assert_eq!(all.last(), Some(&Effect::Done(CallOutcome::Unreachable)));
}

#[test]
fn slow_node_is_abandoned_for_the_next() {
    let mut call = TestCall::new(ResendPolicy::SameId);
    call.wake();
    assert_eq!(call.advance(Duration::from_secs(3)), [Effect::Abandon { attempt: TryId(1) }]);
    assert_eq!(call.sleep(), sent_again(2, "b:1"));
    assert_eq!(call.end(1, TryResult::Replied), [], "the late reply belongs to an earlier try");
}

#[test]
fn call_ends_exactly_at_its_timeout() {
    let mut call = TestCall::new(ResendPolicy::SameId);
    let begin = call.now.mono;
    call.wake();
    while !call.driver.machine().is_done() {
        call.sleep();
    }
    assert_eq!(call.now.mono.since(begin), Duration::from_secs(10));
}

#[test]
fn busy_node_is_retried_after_the_requested_delay() {
    let mut call = TestCall::new(ResendPolicy::Once);
    call.wake();
    assert_eq!(call.end(1, TryResult::Busy { retry_after_ms: 700 }), []);
    assert_eq!(call.driver.sleep(call.now), Some(Duration::from_millis(700)));
    assert_eq!(call.sleep(), sent(2, "a:1"));
    call.end(2, TryResult::Busy { retry_after_ms: 60_000 });
    call.sleep();
    call.end(3, TryResult::Busy { retry_after_ms: 60_000 });
    assert_eq!(call.sleep(), done(CallOutcome::Busy));
}
