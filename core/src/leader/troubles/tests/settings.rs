//! Tests of default notifications: their recipients, their rate limit, and node faults.

use super::*;
use crate::api::{ClusterView, NodeView};
use crate::consensus::RaftRole;
use crate::id::NodeId;
use crate::spec::SettingsDraft;
use crate::state::Refusal;

fn update(draft: &SettingsDraft<'_>) -> Command<'static> {
    Command::Settings(Box::new(draft.check().expect("the update is valid")))
}

impl LeaderFixture {
    pub(super) fn set_defaults(&mut self, events: &[&str]) {
        let notify = events.iter().map(|event| (*event, "secret:ops")).collect();
        let draft = SettingsDraft { notify, ui_url: "https://ui/", ..SettingsDraft::default() };
        assert_eq!(self.apply(&update(&draft)), Applied::Done);
    }

    fn count(&self, event: &str) -> usize {
        let event = format!(r#"{{"event":"{event}""#);
        self.notifications().iter().filter(|payload| payload.contains(&event)).count()
    }

    /// Shows the leader node 2, or no such member, once a second.
    fn observe(&mut self, seconds: core::ops::Range<u64>, alive: Option<bool>) {
        let node = alive.map(|alive| NodeView {
            id: NodeId(2),
            grpc: "b:1".into(),
            http: "b:2".into(),
            role: RaftRole::Follower,
            match_index: None,
            behind: false,
            alive: Some(alive),
            silent_ms: None,
            clock_offset_ms: None,
            levels: None,
            diverged: false,
        });
        let view = ClusterView { nodes: node.into_iter().collect(), ..ClusterView::default() };
        for second in seconds {
            self.now = at(second);
            self.leader.faults.observe(
                self.now.mono,
                &view,
                |_| None,
                &self.leader.history,
                &self.state,
            );
            self.turn_at(second);
        }
    }
}

#[test]
fn level_1_refuses_settings() {
    let mut rig = LeaderFixture::at_level(LEVEL_1);
    let command = Command::Settings(Box::default());
    assert_eq!(rig.apply(&command), Applied::Refused(Refusal::Malformed));
    assert_eq!(rig.state.settings(), None);
}

#[test]
fn default_reports_an_existing_task_outside_its_namespace_with_link_and_log() {
    let mut rig = LeaderFixture::new();
    rig.profile.queue = "shop/default".into();
    rig.apply(&Command::Create(create("shop/a", None)));
    let token = rig.open(rig.state.find("shop/a").expect("it exists"), 1);
    rig.set_defaults(&["failure"]);
    rig.apply(&Command::Close(Close {
        slot: Slot(0),
        token,
        outcome: Failed,
        started_at: None,
        finished_at: None,
        exit_code: None,
        retryable: false,
        output: b"",
        error: "exit code 1",
        tail: b"<!here> ```\n",
        again_after_ms: None,
        retry_exactly: false,
        error_class: "",
        progress: None,
        suspension: None,
    }));
    let [payload] = &rig.notifications()[..] else { panic!("{:?}", rig.notifications()) };
    let link = "https://ui/tasks/shop%2Fa/runs/1";
    let end = format!(
        r#""log":"<!here> ```","name":"shop/a","type":"exec","queue":"shop/default","link":"{link}","text":"shop/a: run 1 failed: exit code 1\ntype: exec\nqueue: shop/default\n{link}\n```\n&lt;!here&gt; ˋˋˋ\n```"}}}}"#
    );
    assert!(payload.starts_with(r#"{"url":"secret:ops","#) && payload.ends_with(&end), "{payload}");

    let notification = rig.state.find("cluster~failure.1").expect("it is in no namespace");
    for attempt in 1..=11 {
        rig.turn_at(u64::from(attempt) * 3_600);
        let token = rig.open(notification, attempt);
        rig.close(token, Failed);
    }
    let status = rig.state.task_view(notification).map(|task| task.status);
    assert_eq!(status, Some(crate::state::view::TaskStatus::Failed));
    assert_eq!(rig.notifications().len(), 1, "a failed notification must not notify");
}

#[test]
fn own_notifications_and_the_opt_out_replace_the_defaults() {
    let mut rig = LeaderFixture::new();
    rig.set_defaults(&["failure"]);
    rig.profile.conditions = Conditions { no_default_notify: true, ..Default::default() }.boxed();
    rig.one_offs(1, Failed);
    rig.subscribe(&[NotifyEvent::Recovered]);
    rig.one_offs(1, Failed);
    rig.turn_at(1);
    assert_eq!(rig.notifications(), [""; 0]);
}

#[test]
fn flood_is_limited_and_summarized_and_does_not_hide_a_schedule() {
    let mut rig = LeaderFixture::new();
    rig.set_defaults(&["failure"]);
    rig.one_offs(500, Failed);
    assert_eq!(rig.count("failure"), 10);
    let job = rig.schedule(Overlap::Skip);
    rig.turn_at(300);
    let token = rig.start_run(job);
    rig.close(token, Failed);
    rig.turn_at(599);
    assert_eq!((rig.count("failure"), rig.count("suppressed")), (11, 0));
    rig.apply(&Command::Cancel { target: job, key: None });
    rig.turn_at(600);
    let summary = rig.notifications().pop().expect("there are some");
    assert!(summary.contains(r#""suppressed_event":"failure","count":490,"#), "{summary}");
    rig.one_offs(1, Failed);
    rig.turn_at(5_000);
    assert_eq!((rig.count("failure"), rig.count("suppressed")), (12, 1));
    assert_eq!(rig.state.settings().map(|row| row.suppressed), Some(490));
}

#[test]
fn default_late_applies_to_schedules_and_not_to_one_off_tasks() {
    let mut rig = LeaderFixture::new();
    rig.set_defaults(&["late"]);
    rig.apply(&Command::Create(create("once", None)));
    rig.schedule(Overlap::Skip);
    for second in [300, 600, 899] {
        rig.turn_at(second);
    }
    assert_eq!(rig.count("late"), 0);
    rig.turn_at(900);
    assert_eq!((rig.count("late"), rig.count("overlap")), (1, 1));
}

#[test]
fn node_fault_is_reported_once_across_leaders_and_short_ones_not_at_all() {
    let mut rig = LeaderFixture::new();
    rig.set_defaults(&["node"]);
    let counts = |rig: &LeaderFixture| (rig.count("node_fault"), rig.count("node_recovered"));
    rig.observe(0..50, Some(false));
    rig.observe(50..51, Some(true));
    rig.observe(51..111, Some(false));
    assert_eq!(counts(&rig), (0, 0));
    rig.observe(111..112, Some(false));
    assert_eq!(counts(&rig), (1, 0));
    rig.elect();
    rig.observe(112..200, Some(false));
    rig.observe(200..230, Some(true));
    assert_eq!(counts(&rig), (1, 0));
    rig.observe(230..270, Some(true));
    assert_eq!(counts(&rig), (1, 1));
    rig.observe(270..340, Some(false));
    rig.observe(340..410, None);
    assert_eq!(counts(&rig), (2, 2));
    assert!(rig.notifications()[3].contains("node 2 is no longer a member"));
}

#[test]
fn default_retention_reaches_earlier_history_only_on_request() {
    let mut rig = LeaderFixture::new();
    let mut since = |second, retain_ms, retain_existing| {
        rig.turn_at(second);
        let retain_ms = Some(retain_ms);
        rig.apply(&update(&SettingsDraft { retain_ms, retain_existing, ..Default::default() }));
        rig.state.settings().and_then(|row| row.retention()).map(|it| it.since)
    };
    assert_eq!(since(10, 7_200_000, false), Some(at(10).wall));
    assert_eq!(since(20, 3_600_000, false), Some(at(10).wall));
    assert_eq!(since(30, 3_600_000, true), Some(crate::time::Timestamp::default()));
    assert_eq!(since(40, -1, false), None);
    assert_eq!(since(50, 3_600_000, false), Some(at(50).wall));
}

#[test]
fn invalid_updates_name_their_field() {
    let (none, reset) = (SettingsDraft::default, ["retain".into()]);
    for (field, draft) in [
        ("settings", none()),
        ("notify", SettingsDraft { notify: [("failure", "secret:../a")].into(), ..none() }),
        ("notify", SettingsDraft { notify: [("default", "none")].into(), ..none() }),
        ("ui_url", SettingsDraft { ui_url: "https://user:password@ui", ..none() }),
        ("retain", SettingsDraft { retain_ms: Some(0), ..none() }),
        ("retain", SettingsDraft { retain_ms: Some(3_600_000), reset: &reset, ..none() }),
        ("retain_existing", SettingsDraft { retain_existing: true, ..none() }),
    ] {
        assert_eq!(draft.check().map_err(|error| error.field), Err(field.into()));
    }
}
