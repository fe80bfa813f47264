//! Tests of the notifications about the start and end of a queue's troubles.

use core::ops::Range;

use super::*;
use crate::api::RecentFailures;

const BUG: &str = "no tax rate for order 17";

impl LeaderFixture {
    fn watching() -> Self {
        let mut rig = Self::new();
        rig.set_defaults(&["trouble"]);
        rig
    }

    /// Runs one-off tasks, which fail with `error` unless it is empty.
    fn run_tasks(&mut self, count: usize, error: &str) {
        self.apply(&Command::RegisterInstance { instance: WORKER, name: "w1", lease_ms: 0 });
        for _ in 0..count {
            let id = format!("t{}", self.state.attempts_opened() + 1);
            self.apply(&Command::Create(create(&id, None)));
            let token = self.open(self.state.find(&id).expect("it was just created"), 1);
            let outcome = if error.is_empty() { Succeeded } else { Failed };
            let Command::Close(close) = report(token, outcome) else { unreachable!() };
            self.apply(&Command::Close(Close { error, retryable: false, ..close }));
        }
    }

    /// Lets the leader watch, and returns the bodies of the notifications that it sends.
    fn watch(&mut self, seconds: Range<u64>) -> Vec<String> {
        self.watch_beside(seconds, |_, _| {})
    }

    /// Also runs 10 tasks a second, whose errors `error` chooses by their number.
    fn watch_load(&mut self, seconds: Range<u64>, error: impl Fn(u64) -> String) -> Vec<String> {
        self.watch_beside(seconds, |rig, second| {
            (10 * second..10 * (second + 5)).for_each(|number| rig.run_tasks(1, &error(number)));
            // Each turn checks every task in memory.
            while rig.state.stored() < rig.state.changes() {
                let through = rig.state.changes().min(rig.state.stored() + 500);
                assert_eq!(
                    rig.apply(&Command::HistoryDropped { through }),
                    crate::state::Applied::Done
                );
            }
        })
    }

    fn watch_beside(&mut self, seconds: Range<u64>, load: impl Fn(&mut Self, u64)) -> Vec<String> {
        let before = self.notifications();
        for second in seconds.step_by(5) {
            load(self, second);
            self.now = at(second);
            self.leader.watch_troubles(self.now, &self.state, &self.failures);
            self.turn();
        }
        self.turn_at(self.now.mono.as_micros() / 1_000_000 - at(0).mono.as_micros() / 1_000_000);
        self.notifications().into_iter().filter(|it| !before.contains(it)).collect()
    }
}

/// Fails `percent` of the tasks at random.
fn failing(percent: u64) -> impl Fn(u64) -> String {
    move |number| if crate::rng::mix(number) % 100 < percent { BUG } else { "" }.into()
}

#[track_caller]
fn assert_only(sent: &[String], parts: &[&str]) {
    assert!(sent.len() == 1 && parts.iter().all(|part| sent[0].contains(part)), "{sent:#?}");
}

#[test]
fn new_error_notifies_once_beside_an_old_one_and_across_leaders() {
    let mut rig = LeaderFixture::watching();
    rig.run_tasks(150, "card declined");
    assert_eq!(rig.watch(5..35), [""; 0]);
    assert_only(&rig.watch(35..100), &["trouble_began", r#""count":150,"#, "card declined"]);
    rig.run_tasks(400, BUG);
    let link = r#""link":"https://ui/errors?queue=default&type=exec""#;
    let group = format!(r#""error":"{BUG}","error_group":"{:012x}""#, crate::api::error_group(BUG));
    let facts = r#""trouble":"failing","queue":"default","type":"exec","count":400,"#;
    let select = format!("pass --error-group {:012x}", crate::api::error_group(BUG));
    assert_only(&rig.watch(100..200), &[facts, &group, link, &select]);
    rig.elect();
    rig.run_tasks(100, BUG);
    assert_eq!(rig.watch(200..300), [""; 0]);
    for _ in 0..2 {
        rig.run_tasks(9, "");
        rig.run_tasks(1, "card declined");
    }
    assert_only(&rig.watch(300..400), &["trouble_ended", r#""count":500,"#, BUG]);
}

#[test]
fn routine_error_stays_quiet_during_an_outage() {
    let mut rig = LeaderFixture::watching();
    for _ in 0..6 {
        rig.run_tasks(100, "");
        rig.run_tasks(1, "card declined");
    }
    assert_eq!(rig.watch(5..100), [""; 0]);
    rig.run_tasks(12, BUG);
    rig.run_tasks(1, "card declined");
    assert_only(&rig.watch(100..200), &["trouble_began", BUG]);
}

#[test]
fn partial_outage_of_a_busy_queue_is_one_trouble_until_the_error_is_rare_again() {
    let mut rig = LeaderFixture::watching();
    rig.run_tasks(3_000, "");
    assert_eq!(rig.watch_load(5..100, failing(2)), [""; 0]);
    assert_only(&rig.watch_load(100..160, failing(30)), &["trouble_began", BUG]);
    // The broken worker restarts, and then gets fewer tasks.
    assert_eq!(rig.watch_load(160..180, failing(0)), [""; 0]);
    assert_eq!(rig.watch_load(180..400, failing(5)), [""; 0]);
    assert_only(&rig.watch_load(400..600, failing(1)), &["trouble_ended", BUG]);
}

#[test]
fn rare_errors_that_are_frequent_together_notify_once() {
    let mut rig = LeaderFixture::watching();
    rig.run_tasks(1_000, "");
    let error = |number| match (number % 33) as u8 {
        kind @ 0..10 => format!("missing field {}", char::from(b'k' + kind)),
        _ => String::new(),
    };
    assert_only(&rig.watch_load(5..200, error), &["trouble_began", "various errors"]);
}

#[test]
fn burst_that_is_over_at_once_notifies_only_if_it_is_large() {
    let mut rig = LeaderFixture::watching();
    rig.run_tasks(99, "connection reset");
    rig.run_tasks(100, BUG);
    rig.run_tasks(2_000, "");
    assert_eq!(rig.watch(5..25), [""; 0]);
    rig.elect();
    assert_only(&rig.watch(25..80), &["trouble_began", r#""count":100,"#, BUG]);
    assert_only(&rig.watch(80..300), &["trouble_ended", BUG]);
}

#[test]
fn repeated_short_outages_are_one_trouble() {
    let (mut rig, mut sent) = (LeaderFixture::watching(), Vec::new());
    for second in (5..905).step_by(180) {
        rig.run_tasks(50, BUG);
        rig.run_tasks(50, "");
        sent.extend(rig.watch(second..second + 180));
    }
    assert_only(&sent, &["trouble_began", BUG]);
    assert_only(&rig.watch(905..1_400), &["trouble_ended", BUG]);
}

#[test]
fn end_counts_an_error_that_returned_before_it_was_notified() {
    let mut rig = LeaderFixture::watching();
    rig.run_tasks(20, BUG);
    assert_only(&rig.watch(5..100), &["trouble_began"]);
    rig.run_tasks(20, "");
    rig.run_tasks(15, BUG);
    rig.run_tasks(20, "");
    assert_only(&rig.watch(100..200), &["trouble_ended", r#""count":35,"#]);
}

#[test]
fn errors_that_surge_together_are_not_also_reported_as_various() {
    let mut rig = LeaderFixture::watching();
    rig.run_tasks(600, "");
    ["no tax", "no price", "no stock"].repeat(40).iter().for_each(|error| rig.run_tasks(1, error));
    let sent = rig.watch(5..100);
    assert!(sent.len() == 3 && !sent.concat().contains("various"), "{sent:#?}");
}

#[test]
fn failure_without_a_message_has_the_group_that_a_search_finds() {
    let mut rig = LeaderFixture::watching();
    rig.run_tasks(3, " ");
    let group = crate::api::error_group("failed without an error message");
    assert_only(&rig.watch(5..100), &[&format!(r#""error_group":"{group:012x}""#)]);
}

#[test]
fn errors_that_form_no_group_notify_together() {
    let mut rig = LeaderFixture::watching();
    for letter in 'a'..='z' {
        rig.run_tasks(1, &format!("unknown user {letter}"));
    }
    assert_only(&rig.watch(5..100), &["various errors", r#""error_group":null"#]);
}

#[test]
fn restarted_leader_does_not_mistake_its_ignorance_for_the_end() {
    let mut rig = LeaderFixture::watching();
    rig.run_tasks(20, BUG);
    assert_only(&rig.watch(5..100), &["trouble_began"]);
    rig.failures = RecentFailures::default();
    rig.elect();
    rig.run_tasks(20, "");
    rig.run_tasks(2, BUG);
    assert_eq!(rig.watch(100..1_000), [""; 0]);
    rig.run_tasks(180, "");
    assert_only(&rig.watch(1_000..1_100), &["trouble_ended", r#""count":20,"#]);
}

#[test]
fn pause_does_not_end_the_lack_of_a_worker() {
    let mut rig = LeaderFixture::watching();
    rig.apply(&Command::Create(create("a", None)));
    assert_only(&rig.watch(5..100), &[r#""trouble":"no_worker""#, "https://ui/queues/default"]);
    rig.apply(&Command::SetQueuePause { queue: "default", pause: Some("") });
    assert_eq!(rig.watch(100..200), [""; 0]);
    rig.apply(&Command::SetQueuePause { queue: "default", pause: None });
    rig.apply(&Command::Cancel { target: rig.state.find("a").expect("it waits"), key: None });
    assert_only(&rig.watch(200..300), &["trouble_ended"]);
}

#[test]
fn notification_of_a_run_names_its_task() {
    let mut rig = LeaderFixture::new();
    rig.set_defaults(&["failure"]);
    rig.apply(&Command::Create(Create { name: "@all invoice", ..create("t", None) }));
    let token = rig.open(rig.state.find("t").expect("it was just created"), 1);
    rig.close(token, Failed);
    let text = "\\nname: `@\u{200b}all invoice`\\ntype: exec\\nqueue: default\\n";
    assert_only(
        &rig.notifications(),
        &[r#""name":"@all invoice","type":"exec","queue":"default""#, text],
    );
}
