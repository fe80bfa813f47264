//! Tests that failed compensations and hooks reach an operator.

use alloc::vec;

use bytes::Bytes;

use super::*;
use crate::member::LEVEL_4;
use crate::spec::durable::child;
use crate::spec::durable::{EntryKind, EntryState, JournalChanges, JournalEntry, JournalWrite};
use crate::spec::workflows::steps::StepTask;

const OWN: &str = "http://team";
const DEFAULT: &str = "secret:ops";

/// A cluster with default URLs, and the running durable task `a`. No task has retries.
fn saga(level: u32, set: impl FnOnce(&mut Conditions)) -> (LeaderFixture, Token) {
    let (mut rig, mut conditions) = (LeaderFixture::at_level(level), Conditions::default());
    rig.set_defaults(&["failure", "recovered"]);
    conditions.needs.durable = true;
    let of_children = conditions.clone().boxed();
    set(&mut conditions);
    (rig.profile.conditions, rig.profile.retry.max_retries) = (conditions.boxed(), 0);
    rig.apply(&Command::Create(create("a", None)));
    rig.profile.conditions = of_children;
    let token = rig.open(rig.task_named("a"), 1);
    (rig, token)
}

fn notifying(url: &str) -> impl FnOnce(&mut Conditions) {
    move |it| it.notify.push((NotifyEvent::Failure, url.into()))
}

impl LeaderFixture {
    /// The first task whose id starts with `prefix`.
    fn task_named(&self, prefix: &str) -> RecordRef {
        let mut found = Vec::new();
        self.state.walk_tasks(0, usize::MAX, |task| {
            found.extend(self.state.id_of(task).filter(|id| id.starts_with(prefix)).map(|_| task));
            true
        });
        found.into_iter().min_by_key(|task| task.serial).expect(prefix)
    }

    fn define_task(&mut self, token: Token, kind: EntryKind, state: EntryState) {
        let (profile, payload) = (self.profile.clone(), Bytes::new());
        let task = StepTask { priority: 5, profile, payload, reused_result: None };
        let tasks = vec![child::encode_with_payload(&task, b"")];
        let entries = vec![JournalEntry::new("call", kind, state, Bytes::new())];
        let changes = JournalChanges { forget: None, entries, tasks };
        let write = JournalWrite { token, sequence: 1, changes };
        assert_eq!(self.apply(&Command::Write(Box::new(write))), Applied::Done);
    }

    fn fail_permanently(&mut self, prefix: &str) -> RecordRef {
        let task = self.task_named(prefix);
        let Command::Close(close) = report(self.open(task, 1), Failed) else { panic!("no close") };
        self.apply(&Command::Close(Close { retryable: false, ..close }));
        task
    }

    /// Registers a compensation in the attempt of a task, cancels the task and fails the compensation.
    fn fail_compensation(&mut self, prefix: &str, token: Token) -> RecordRef {
        self.define_task(token, EntryKind::Undo, EntryState::Succeeded);
        self.apply(&Command::Cancel { target: self.task_named(prefix), key: None });
        self.close(token, AttemptOutcome::Cancelled);
        self.fail_permanently("a~undo.")
    }

    fn notified_urls(&self) -> Vec<String> {
        let url = |payload: &String| payload.split('"').nth(3).map(String::from);
        self.notifications().iter().filter_map(url).collect()
    }

    fn listed_compensations(&self) -> u64 {
        self.troubles(TroubleKind::CompensationFailed).iter().map(|it| it.count).sum()
    }
}

#[test]
fn compensation_of_a_cancelled_child_notifies_the_root_and_the_cluster_without_a_loop() {
    let (mut rig, token) = saga(LEVEL_4, notifying(OWN));
    rig.define_task(token, EntryKind::Child, EntryState::Pending);
    let token = rig.open(rig.task_named("a~child."), 1);
    rig.fail_compensation("a~child.", token);
    rig.fail_permanently("a~failure.");
    rig.fail_permanently("cluster~failure.");
    assert_eq!(rig.notified_urls(), [OWN, DEFAULT]);
    assert_eq!(rig.listed_compensations(), 1);
}

#[test]
fn failed_hook_notifies_each_url_once_unless_its_task_has_opted_out() {
    let cases: [(u32, &str, &[&str]); 5] = [
        (LEVEL_4, OWN, &[OWN, DEFAULT]),
        (LEVEL_4, DEFAULT, &[DEFAULT]),
        (LEVEL_4, "", &[DEFAULT]),
        (LEVEL_4, "none", &[]),
        (LEVEL_3, OWN, &[]),
    ];
    for (level, url, expected) in cases {
        let (mut rig, token) = saga(level, |it| {
            it.hooks.on_finish = Some("record".into());
            match url {
                "" => {}
                "none" => it.no_default_notify = true,
                url => notifying(url)(it),
            }
        });
        rig.close(token, Succeeded);
        rig.fail_permanently("a~on_finish.");
        assert_eq!(rig.notified_urls(), expected, "{url} at level {level}");
        assert_eq!(rig.listed_compensations(), 0);
    }
}

#[test]
fn failed_compensation_stays_a_trouble_until_a_retry_succeeds() {
    let (mut rig, token) = saga(LEVEL_4, |_| {});
    let target = rig.fail_compensation("a", token);
    rig.turn_at(7 * 86_400);
    for outcome in [Failed, Succeeded] {
        assert_eq!(rig.troubles(TroubleKind::CompensationFailed)[0].since, at(0).wall);
        rig.apply(&Command::Trigger { target, rerun: Rerun::default() });
        let token = rig.start_run(target);
        rig.close(token, outcome);
    }
    assert_eq!(rig.listed_compensations(), 0);
    let sent = rig.notifications();
    assert!(sent.len() == 2 && sent[1].contains(r#""event":"recovered""#), "{sent:?}");
}

#[test]
fn deleting_a_compensation_or_erasing_its_root_dismisses_the_trouble() {
    for erases in [false, true] {
        let (mut rig, token) = saga(LEVEL_4, |_| {});
        let target = rig.fail_compensation("a", token);
        assert_eq!(rig.listed_compensations(), 1);
        let erase = Command::Erase { id: "a", serial: rig.task_named("a").serial };
        rig.apply(&if erases { erase } else { Command::Delete { target, cancel: false } });
        assert_eq!((rig.listed_compensations(), rig.failing().len()), (0, 0));
    }
}

#[test]
fn failed_compensation_only_makes_its_type_failing_at_level_3() {
    let (mut rig, token) = saga(LEVEL_3, notifying(OWN));
    rig.fail_compensation("a", token);
    assert_eq!((rig.listed_compensations(), rig.notifications().len()), (0, 0));
    assert_eq!(rig.failing(), [1]);
}
