//! Tests that failures and skipped fire times are reported as troubles and as notifications.

mod compensations;
mod journals;
mod settings;
mod troubles;

use alloc::boxed::Box;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::time::Duration;

use crate::api::{Reply, Trouble, TroubleKind};
use crate::id::{RecordRef, Slot, Token};
use crate::leader::fixture::{LeaderFixture, WORKER};
use crate::leader::tests::{at, create, leading, schedule_with};
use crate::member::{LEVEL_1, LEVEL_2, LEVEL_3};
use crate::spec::AttemptOutcome::{self, Failed, Interrupted, Succeeded};
use crate::spec::{Conditions, Misfire, NotifyEvent, Overlap, Recurrence, RecurrenceRule};
use crate::state::snapshot::SnapshotLoader;
use crate::state::{Applied, Close, Command, Create, Open, Rerun, Start};

const ERROR: &str = "<!channel> a & b\nsecond line";
const NONE: [u64; 0] = [];

fn report(token: Token, outcome: AttemptOutcome) -> Command<'static> {
    Command::Close(Close {
        slot: Slot(0),
        token,
        outcome,
        started_at: None,
        finished_at: None,
        exit_code: None,
        retryable: true,
        output: b"",
        error: if outcome == Failed { ERROR } else { "" },
        tail: b"",
        again_after_ms: None,
        retry_exactly: false,
        error_class: "",
        progress: None,
        suspension: None,
    })
}

impl LeaderFixture {
    fn open(&mut self, target: RecordRef, attempt: u16) -> Token {
        match self.apply(&Command::Open(Open { target, attempt, instance: WORKER })) {
            Applied::Opened { token, .. } => token,
            other => panic!("{other:?}"),
        }
    }

    fn close(&mut self, token: Token, outcome: AttemptOutcome) {
        self.apply(&report(token, outcome));
    }

    /// Submits one-off tasks, and ends the first attempt of each with `outcome`.
    fn one_offs(&mut self, count: usize, outcome: AttemptOutcome) -> Vec<RecordRef> {
        let one = |_| {
            let id = format!("t{}", self.state.attempts_opened() + 1);
            self.apply(&Command::Create(create(&id, None)));
            let task = self.state.find(&id).expect("it was just created");
            let token = self.open(task, 1);
            self.close(token, outcome);
            task
        };
        (0..count).map(one).collect()
    }

    /// The troubles of this kind that a newly elected leader reports.
    fn troubles(&self, kind: TroubleKind) -> Vec<Trouble> {
        match leading(&self.state).troubles(self.now, &self.state, &self.failures) {
            Reply::Troubles { troubles, capped: false } => {
                troubles.into_iter().filter(|trouble| trouble.kind == kind).collect()
            }
            other => panic!("{other:?}"),
        }
    }

    fn failing(&self) -> Vec<u64> {
        self.troubles(TroubleKind::Failing).iter().map(|trouble| trouble.count).collect()
    }

    /// Gives new tasks the URL `http://EVENT` for each of these events.
    fn subscribe(&mut self, events: &[NotifyEvent]) {
        let notify =
            events.iter().map(|it| (*it, format!("http://{}", it.name()).into())).collect();
        self.profile.conditions = Conditions { notify, ..Conditions::default() }.boxed();
    }

    /// Creates the schedule `job`, which fires every 5 minutes and skips missed fire times.
    fn schedule(&mut self, overlap: Overlap) -> RecordRef {
        let rule = RecurrenceRule::Every { period_ms: 300_000, start: None };
        let recurrence =
            Box::new(Recurrence { misfire: Misfire::Skip, overlap, ..schedule_with(rule) });
        let start =
            Start::Recurring { recurrence, next: Some(at(300).wall), position: Default::default() };
        self.apply(&Command::Create(Create { start, ..create("job", None) }));
        self.state.find("job").expect("it was just created")
    }

    /// Takes a turn at this time, after a restart from a snapshot.
    fn turn_at(&mut self, seconds: u64) {
        let mut loader = SnapshotLoader::new();
        self.state.begin_snapshot();
        let bytes = self.state.step_snapshot(usize::MAX).expect("the digest matches").data;
        loader.push(&bytes).expect("the snapshot is valid");
        self.state = loader.finish().expect("the snapshot is complete");
        self.now = at(seconds);
        self.turn();
    }

    /// Starts the oldest unfinished run of a schedule.
    fn start_run(&mut self, task: RecordRef) -> Token {
        let runs = self.state.run_views(task);
        let run = runs.iter().find_map(|run| self.state.live_run(task, run.run));
        self.open(run.expect("a run is unfinished"), 1)
    }

    /// The payloads of all notification tasks, oldest first.
    fn notifications(&self) -> Vec<String> {
        let mut payloads = Vec::new();
        self.state.walk_tasks(0, usize::MAX, |task| {
            let view = self.state.task_view(task).filter(|view| &*view.profile.queue == "notify");
            payloads.extend(view.map(|view| String::from_utf8_lossy(&view.payload).into_owned()));
            true
        });
        payloads
    }
}

#[test]
fn failed_one_off_tasks_are_a_trouble_until_they_succeed_again() {
    let mut rig = LeaderFixture::new();
    rig.one_offs(300, Failed);
    let troubles = rig.troubles(TroubleKind::Failing);
    let [trouble] = &troubles[..] else { panic!("{troubles:?}") };
    assert_eq!((trouble.count, trouble.since, &*trouble.tasks[0].id), (300, at(0).wall, "t300"));
    assert_eq!(
        format!("{}; {}", trouble.summary, trouble.advice),
        "300 of 300 one-off runs of type exec in queue default failed in the last hour; latest error: \
         <!channel> a & b; see the latest failure with `dtask task get t300`, or all errors \
         with `dtask errors --queue default --type exec`"
    );
    rig.one_offs(9, Succeeded);
    assert_eq!(rig.failing(), [300]);
    rig.one_offs(1, Succeeded);
    rig.one_offs(1, Failed);
    assert_eq!(rig.failing(), NONE, "failures from before the recovery do not count again");
}

#[test]
fn failures_expire_after_an_hour() {
    let mut rig = LeaderFixture::new();
    rig.one_offs(3, Failed);
    rig.now = at(2_999);
    assert_eq!(rig.failing(), [3]);
    rig.now = at(3_600);
    assert_eq!(rig.failing(), NONE);
}

#[test]
fn rare_failures_are_no_trouble_but_a_streak_is() {
    let mut rig = LeaderFixture::new();
    for _ in 0..5 {
        rig.one_offs(400, Succeeded);
        rig.one_offs(1, Failed);
        assert_eq!(rig.failing(), NONE);
    }
    rig.one_offs(9, Failed);
    assert_eq!(rig.failing(), [14]);
}

#[test]
fn successes_of_another_namespace_or_type_do_not_hide_failures() {
    let mut rig = LeaderFixture::new();
    rig.one_offs(3, Failed);
    rig.profile.kind = "mail".into();
    rig.one_offs(100, Succeeded);
    rig.profile.kind = "exec".into();
    rig.profile.queue = crate::namespace::qualify("team", "default").into();
    let id = crate::namespace::qualify("team", "a");
    for number in 0..100 {
        let answer = rig.apply(&Command::Create(create(&format!("{id}{number}"), Some(WORKER))));
        let Applied::Created { opened: Some(token), .. } = answer else { panic!("{answer:?}") };
        rig.close(token, Succeeded);
    }
    assert_eq!(rig.failing(), [3]);
}

#[test]
fn tasks_that_are_being_retried_are_a_trouble_until_they_succeed() {
    let mut rig = LeaderFixture::new();
    rig.profile.retry.max_retries = 5;
    rig.one_offs(5, Interrupted);
    assert_eq!(rig.failing(), NONE, "a requeued attempt has not failed");
    let tasks = rig.one_offs(4, Failed);
    let message = rig.troubles(TroubleKind::Failing).remove(0).summary;
    assert!(message.starts_with("4 of 4 ") && message.contains("will be retried"), "{message}");
    for task in tasks {
        let token = rig.open(task, 2);
        rig.close(token, Succeeded);
    }
    assert_eq!(rig.failing(), NONE);
}

#[test]
fn runs_of_a_schedule_are_not_counted_as_one_off_tasks() {
    let mut rig = LeaderFixture::new();
    let target = rig.schedule(Overlap::Skip);
    for _ in 0..3 {
        rig.apply(&Command::Trigger { target, rerun: Rerun::default() });
        let token = rig.start_run(target);
        rig.close(token, Failed);
    }
    assert_eq!(rig.failing(), [1]);
}

#[test]
fn missed_fire_time_is_a_trouble_until_the_next_run() {
    let mut rig = LeaderFixture::new();
    rig.schedule(Overlap::Skip);
    rig.turn_at(332);
    rig.turn_at(333);
    let troubles = rig.troubles(TroubleKind::Skipping);
    let [trouble] = &troubles[..] else { panic!("{troubles:?}") };
    assert_eq!((trouble.since, &*trouble.tasks[0].id), (at(300).wall, "job"));
    assert!(trouble.advice.contains("backfill job --from 1970-01-01T00:21:40Z"), "{trouble:?}");
    rig.now.wall = rig.now.wall + Duration::from_secs(4 * 86_400);
    assert_eq!(rig.troubles(TroubleKind::Skipping), []);
    rig.turn_at(600);
    assert_eq!(rig.troubles(TroubleKind::Skipping), []);
}

#[test]
fn missed_is_notified_once_per_streak() {
    for (events, url) in [
        (&[NotifyEvent::Late, NotifyEvent::Missed][..], "http://missed"),
        (&[NotifyEvent::Failure, NotifyEvent::Late], "http://late"),
    ] {
        let mut rig = LeaderFixture::new();
        rig.subscribe(events);
        rig.schedule(Overlap::Allow);
        let counts = [332, 632, 900, 1_232].map(|seconds| {
            rig.turn_at(seconds);
            rig.notifications().len()
        });
        assert_eq!(counts, [1, 1, 1, 2]);
        let expected = format!(
            r#"{{"url":"{url}","method":"POST","body":{{"event":"missed","task":"job","run":1,"scheduled_for":"1970-01-01T00:21:40Z","reason":"misfire","#
        );
        assert!(rig.notifications()[0].starts_with(&expected), "{:?}", rig.notifications());
    }
}

#[test]
fn hanging_run_is_notified_once_per_streak() {
    for (event, overlap, expected) in [
        (NotifyEvent::Overlap, Overlap::Skip, [1, 1, 1]),
        (NotifyEvent::Overlap, Overlap::BufferOne, [0, 1, 1]),
        (NotifyEvent::Overlap, Overlap::BufferLatest, [0, 1, 1]),
        (NotifyEvent::Overlap, Overlap::Allow, [0, 0, 0]),
        // The `late` URL is notified after `late_after`, 10 minutes by default.
        (NotifyEvent::Late, Overlap::Skip, [0, 1, 1]),
        (NotifyEvent::Failure, Overlap::Skip, [0, 0, 0]),
    ] {
        let mut rig = LeaderFixture::new();
        rig.subscribe(&[event]);
        let task = rig.schedule(overlap);
        rig.turn_at(300);
        rig.start_run(task);
        let counts = [600, 900, 1_200].map(|seconds| {
            rig.turn_at(seconds);
            rig.notifications().len()
        });
        assert_eq!(counts, expected, "{event:?} {overlap:?}");
        for payload in rig.notifications() {
            assert!(payload.contains(r#""event":"overlap","task":"job","run":1,"#), "{payload}");
            assert!(payload.contains("`dtask task cancel job --run 1`"), "{payload}");
        }
        assert_eq!(rig.state.busy().count(), 1, "it is a trouble too");
    }
}

#[test]
fn second_hanging_run_is_notified_again() {
    let mut rig = LeaderFixture::new();
    rig.subscribe(&[NotifyEvent::Overlap]);
    let task = rig.schedule(Overlap::Skip);
    for (begin, expected) in [(300, 1), (900, 2)] {
        rig.turn_at(begin);
        let token = rig.start_run(task);
        rig.turn_at(begin + 300);
        rig.close(token, Succeeded);
        assert_eq!(rig.notifications().len(), expected);
    }
}

#[test]
fn level_1_sends_no_notification_for_skipped_fire_times() {
    let mut rig = LeaderFixture::at_level(LEVEL_1);
    rig.subscribe(&[NotifyEvent::Late]);
    let task = rig.schedule(Overlap::Skip);
    rig.turn_at(332);
    rig.turn_at(600);
    rig.start_run(task);
    rig.turn_at(900);
    rig.turn_at(1_200);
    assert_eq!((rig.state.run_views(task).len(), rig.notifications().len()), (2, 0));
}

#[test]
fn notification_text_is_escaped_from_level_2_and_the_reason_is_not() {
    let levels = [
        (LEVEL_1, "", r"<!channel> a & b\nsecond line"),
        (LEVEL_2, r#""log":"","link":null,"#, r"&lt;!channel&gt; a &amp; b\nsecond line"),
        (
            LEVEL_3,
            r#""log":"","name":"t1","type":"exec","queue":"default","link":null,"#,
            r"`&lt;!channel&gt; a &amp; b second line`\ntype: exec\nqueue: default",
        ),
    ];
    for (level, added, text) in levels {
        let mut rig = LeaderFixture::at_level(level);
        rig.subscribe(&[NotifyEvent::Failure]);
        rig.one_offs(1, Failed);
        let expected = format!(
            r#""reason":"<!channel> a & b\nsecond line",{added}"text":"t1: run 1 failed: {text}"}}}}"#
        );
        assert!(rig.notifications()[0].ends_with(&expected), "{:?}", rig.notifications());
    }
}

#[test]
fn failure_is_reported_if_its_task_is_triggered_in_the_same_entry() {
    let mut rig = LeaderFixture::new();
    rig.profile.retry.max_retries = 0;
    for id in ["a", "b", "c"] {
        rig.apply(&Command::Create(create(id, None)));
        let target = rig.state.find(id).expect("it was just created");
        let failure = report(rig.open(target, 1), Failed);
        rig.apply_together(&[&failure, &Command::Trigger { target, rerun: Rerun::default() }]);
    }
    assert_eq!(rig.failing(), [3]);
}
