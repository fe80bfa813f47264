//! The specs of the tasks that the scheduler creates: workflow steps, the copies of a broadcast and
//! notifications (S33, S36, S40, S48).

use dtask_core::spec::workflows::steps::WorkflowStep;
use dtask_core::spec::{
    Backoff, Conditions, NotifyEvent, Profile, RetryPolicy, TaskMetadata, WorkerRequirements,
};
use dtask_core::time::Timestamp;
use xxhash_rust::xxh3::xxh3_64;

use super::access::{namespace, notify_queue};
use super::views::hold_fields;
use super::{Ledger, LedgerRecord};
use crate::check::{Verdict, hold};

/// A notification that the current entry must create.
#[derive(Clone, Debug)]
pub(super) struct Notification {
    /// The start of its id. A serial follows.
    pub id_prefix: String,
    /// Its display name, if that is not its id.
    name: String,
    profile: Profile,
    /// The start of its payload, up to the fields that are not checked.
    payload_prefix: String,
    /// The path of its link below the web UI's URL.
    link_path: String,
    /// The fields that name its task's type and queue.
    labels: String,
}

impl Notification {
    /// A notification that belongs to the cluster. `fields` are the first fields after the event.
    pub(super) fn for_cluster(url: &str, event: &str, fields: &str, link_path: &str) -> Self {
        let retry = RetryPolicy {
            max_retries: 10,
            backoff: Backoff::Exponential,
            backoff_base_ms: 10_000,
            backoff_max_ms: 1_200_000,
            no_retry_exit: Vec::new(),
        };
        let profile = Profile {
            kind: "http".into(),
            queue: "notify".into(),
            retry,
            run_timeout_ms: 30_000,
            key: Box::default(),
            debounce: None,
            about: TaskMetadata::default(),
            conditions: None,
        };
        Self {
            id_prefix: format!("cluster~{event}."),
            name: String::new(),
            profile,
            payload_prefix: format!(
                r#"{{"url":"{url}","method":"POST","body":{{"event":"{event}",{fields},"#
            ),
            link_path: link_path.into(),
            labels: String::new(),
        }
    }

    /// Turns a notification about run 0 into one about a held fire time, which has no run.
    pub(super) fn about_hold(mut self, fire_time: Timestamp, reason: &str) -> Self {
        let (start, _) = self.payload_prefix.split_once(r#""run":"#).expect("it names a run");
        self.payload_prefix =
            format!(r#"{start}"run":null,"scheduled_for":"{fire_time}","reason":"{reason}","#);
        self.link_path = self.link_path.replace("/runs/0", "");
        self
    }

    pub(super) fn matches(&self, id: &str, payload: &[u8]) -> bool {
        id.starts_with(&self.id_prefix) && payload.starts_with(self.payload_prefix.as_bytes())
    }
}

impl Ledger {
    /// The notification about run `number` of the task of `source`, which is a task or a run.
    pub(super) fn notification(
        &self,
        source: u64,
        number: u32,
        event: NotifyEvent,
        url: &str,
        is_default: bool,
    ) -> Notification {
        let LedgerRecord { id, profile: own, .. } = &self.records[&source];
        let run = self.numbered_run(&self.records[&self.task_of(source)], number);
        let (scheduled_for, reason) =
            run.map(|run| (run.scheduled_for, run.reason)).unwrap_or_default();
        let mut fields =
            format!(r#""task":"{id}","run":{number},"scheduled_for":"{scheduled_for}""#);
        let reason = if event == NotifyEvent::Overlap { "overlap" } else { &reason };
        // A late run can finish in the same entry, and the ledger knows only the start of some reasons.
        let is_plain = |byte: u8| (b' '..=b'~').contains(&byte) && !br#""\:"#.contains(&byte);
        if event != NotifyEvent::Late && reason.bytes().all(is_plain) {
            fields += &format!(r#","reason":"{reason}""#);
        }
        let link_path = format!("/tasks/{}/runs/{number}", id.replace('/', "%2F"));
        let mut notification = Notification::for_cluster(url, event.name(), &fields, &link_path);
        let retain_ms = own.conditions().retain_ms;
        notification.profile.conditions = Conditions { retain_ms, ..Conditions::default() }.boxed();
        notification.labels = format!(r#","type":"{}","queue":"{}","#, own.kind, own.queue);
        if is_default {
            notification.name = format!("{id}~{}", event.name());
        } else {
            let root = id.split('~').next().filter(|_| self.escalates(id)).unwrap_or(id);
            notification.id_prefix = format!("{root}~{}.", event.name());
            notification.profile.queue = notify_queue(namespace(id)).into();
            notification.profile.about = own.about.clone();
        }
        notification
    }

    /// S40: a notification task has the spec of the notification that was due.
    pub(super) fn s40_notification_matches(
        &self,
        task: &LedgerRecord,
        payload: &[u8],
        expected: &Notification,
    ) -> Verdict {
        let (name, profile, priority) = (&*task.visible.name, &task.profile, task.priority);
        hold_fields!(
            "S40",
            task.id,
            name == &*expected.name,
            profile == &expected.profile,
            priority == 5,
        );
        let ui_url = &self.defaults.settings.ui_url;
        let link = format!(r#""link":"{ui_url}{}""#, expected.link_path);
        let payload = String::from_utf8_lossy(payload);
        hold!("S40", payload.contains(&expected.labels), "{payload} lacks {}", expected.labels);
        let has_log = payload.contains(r#""log":""#) && !payload.contains(r#""log":"""#);
        let ends_with_log = payload.ends_with(r#"\n```"}}"#);
        hold!("S40", has_log == ends_with_log, "the text and the log of {payload} differ");
        // The URL can change later in the entry that caused the notification.
        let is_unknown = ui_url.is_empty() || self.defaults.updated_index == self.index;
        hold!("S40", is_unknown || payload.contains(&link), "{payload} lacks {link}");
        Ok(())
    }

    /// S33: a step has the spec in its workflow's table. A broadcast's copy has no table entry, and
    /// is its task restricted to the worker `name`.
    pub(super) fn s33_step_matches(
        &self,
        task: &LedgerRecord,
        workflow: &LedgerRecord,
        name: &str,
        step: Option<&WorkflowStep>,
    ) -> Verdict {
        let expected = match step {
            Some(WorkflowStep { work, .. }) => {
                (work.profile.clone(), work.priority, Some(xxh3_64(&work.payload)))
            }
            None => {
                let payload = workflow.began.map(|(_, payload)| payload);
                (broadcast_copy(&workflow.profile, name), workflow.priority, payload)
            }
        };
        let spec = (task.profile.clone(), task.priority, Some(task.payload_hash));
        let (id, display_name) = (&*task.id, task.display_name());
        let token = workflow.visible.last_token.unwrap_or_default();
        hold_fields!(
            "S33",
            task.id,
            spec == expected,
            id == format!("{}~{token}~{name}", workflow.id),
            display_name == format!("{}~{name}", workflow.id),
        );
        Ok(())
    }
}

/// The profile of a broadcast's step for one worker (P18.7).
fn broadcast_copy(task: &Profile, worker: &str) -> Profile {
    let Conditions {
        queue_timeout_ms,
        at_most_once,
        needs,
        retain_ms,
        lost_retries,
        // These apply to the broadcast as a whole.
        deadline_ms: _,
        after: _,
        on_failure: _,
        notify: _,
        late_after_ms: _,
        no_default_notify: _,
        unique: _,
        unique_for_ms: _,
        hooks: _,
        hook_retries: _,
    } = task.conditions().clone();
    let others = needs.require.iter().filter(|label| !label.starts_with("worker=")).cloned();
    let require = others.chain([format!("worker={worker}").into()]).collect();
    let conditions = Conditions {
        queue_timeout_ms: Some(queue_timeout_ms.unwrap_or(300_000)),
        at_most_once,
        needs: WorkerRequirements { require, broadcast: false, ..needs },
        retain_ms,
        lost_retries,
        ..Conditions::default()
    };
    Profile { key: Box::default(), debounce: None, conditions: conditions.boxed(), ..task.clone() }
}
