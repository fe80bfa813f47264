//! S48: default notifications follow the cluster's settings, stay within their limit, and report each
//! fault once.

mod quotas;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dtask_core::spec::conditions::KEEP_FOREVER;
use dtask_core::spec::{ClusterSettings, Conditions, NotifyEvent, Profile, SettingsUpdate};
use dtask_core::state::{
    Applied, ClusterFault, QueueTrouble, SettingsRow, State, TroubleKey, TroubleNotice, TroubleRow,
};
use dtask_core::time::Timestamp;

use super::derived::Notification;
use super::{Ledger, LedgerRecord, RecordKind};
use crate::check::{Verdict, Violation, hold};

const WINDOW: Duration = Duration::from_secs(600);
/// The notifications per window for one-off tasks and for schedules.
const LIMITS: [u64; 2] = [10, 30];
/// The notifications per window for a single schedule.
const SCHEDULE_LIMIT: u64 = 4;

/// The ledger's own model of the settings.
#[derive(Clone, Debug, Default)]
pub(super) struct SettingsModel {
    pub(super) settings: ClusterSettings,
    /// The entry that last updated the settings.
    pub(super) updated_index: u64,
    /// The retention applies to tasks that finish from this time on.
    retain_since: Timestamp,
    /// The newest serial when the `late` setting last changed.
    late_after_serial: u64,
    faults: BTreeSet<ClusterFault>,
    troubles: BTreeMap<TroubleKey, TroubleRow>,
    /// The failed attempts and runs so far, by queue and type.
    failures: BTreeMap<(Box<str>, Box<str>), u64>,
    /// Events that get a default notification unless the limit suppresses it.
    events: Vec<DueNotification>,
    /// Fault notifications and summaries that are due.
    reports: Vec<Notification>,
    window: Option<LimitWindow>,
    suppressed: u64,
    /// The decisions of the current entry that depended on `live_tasks_max`.
    admissions: Vec<quotas::Admission>,
    /// The capacity of the dedup table and its size after the previous entry.
    dedup: quotas::DedupModel,
}

#[derive(Clone, Debug)]
struct DueNotification {
    notification: Notification,
    event: NotifyEvent,
    /// The serial of its schedule, unless it is about a one-off task.
    schedule: Option<u64>,
}

#[derive(Clone, Debug, Default)]
struct LimitWindow {
    start: Timestamp,
    sent: [u64; 2],
    by_schedule: BTreeMap<u64, u64>,
    suppressed: BTreeMap<NotifyEvent, u64>,
}

impl SettingsModel {
    fn update(&mut self, update: &SettingsUpdate, at: Timestamp) {
        let SettingsUpdate {
            notify,
            late_after_ms,
            node_fault_after_ms,
            ui_url,
            retain_ms,
            retain_existing,
            quotas,
            trouble_after_ms,
            retain_failed_ms,
            retain_audit_ms,
        } = update.clone();
        let old = self.settings.clone();
        if quotas.dedup_ids_max.is_some_and(|max| Some(max) != old.quotas.dedup_ids_max) {
            self.dedup.changed_at = at;
        }
        if retain_existing {
            self.retain_since = Timestamp::default();
        } else if old.retain_ms == KEEP_FOREVER {
            self.retain_since = at;
        }
        self.settings = ClusterSettings {
            notify: notify.unwrap_or(old.notify),
            late_after_ms: late_after_ms.unwrap_or(old.late_after_ms),
            node_fault_after_ms: node_fault_after_ms.unwrap_or(old.node_fault_after_ms),
            ui_url: ui_url.unwrap_or(old.ui_url),
            retain_ms: retain_ms.unwrap_or(old.retain_ms),
            quotas: quotas::updated(old.quotas, quotas),
            trouble_after_ms: trouble_after_ms.unwrap_or(old.trouble_after_ms),
            retain_failed_ms: retain_failed_ms.unwrap_or(old.retain_failed_ms),
            retain_audit_ms: retain_audit_ms.unwrap_or(old.retain_audit_ms),
        };
    }

    pub(super) fn count_failure(&mut self, profile: &Profile, is_failure: bool) {
        if is_failure {
            *self.failures.entry((profile.queue.clone(), profile.kind.clone())).or_default() += 1;
        }
    }

    /// When the summary of suppressed notifications is due, if there are any.
    pub(super) fn summary_due(&self) -> Option<Timestamp> {
        self.window.as_ref().filter(|it| !it.suppressed.is_empty()).map(|it| it.start + WINDOW)
    }
}

impl LimitWindow {
    fn is_full_for(&self, schedule: Option<u64>) -> bool {
        let class = usize::from(schedule.is_some());
        let own = schedule.and_then(|serial| self.by_schedule.get(&serial));
        self.sent[class] == LIMITS[class] || own == Some(&SCHEDULE_LIMIT)
    }
}

impl Ledger {
    pub(super) fn update_settings(&mut self, update: &SettingsUpdate, answer: Applied) -> Verdict {
        hold!("S48", answer == Applied::Done, "{update:?} is answered {answer:?}");
        let late =
            |it: &ClusterSettings| it.notify.url(NotifyEvent::Late).map(|_| it.late_after_ms);
        let before = late(&self.defaults.settings);
        self.defaults.update(update, self.at);
        self.defaults.updated_index = self.index;
        if late(&self.defaults.settings) != before {
            self.defaults.late_after_serial = self.records.keys().last().copied().unwrap_or(0);
        }
        if self.defaults.settings.notify.node.is_none() {
            self.defaults.faults.clear();
        }
        if self.defaults.settings.notify.trouble.is_none() {
            self.defaults.troubles.clear();
        }
        Ok(())
    }

    /// S116: the notifications of a trouble alternate between its start and its end, and report only
    /// failures that happened.
    pub(super) fn record_trouble(&mut self, notice: &TroubleNotice) -> Verdict {
        let TroubleNotice { key, facts, active, text, path } = notice;
        let SettingsModel { settings, troubles, failures, reports, .. } = &mut self.defaults;
        let failed = failures.get(&(key.queue.clone(), key.kind.clone())).copied().unwrap_or(0);
        let least = if key.trouble == QueueTrouble::Failing { 3 } else { 1 };
        let is_true = facts.count >= least
            && (key.trouble != QueueTrouble::Failing || facts.count <= failed || self.is_restored)
            && text.contains(&*key.queue)
            && *key.queue != *"notify";
        hold!("S116", is_true, "{notice:?} is proposed after {failed} failures");
        let Some(url) =
            settings.notify.trouble.as_ref().filter(|_| troubles.contains_key(key) != *active)
        else {
            return Ok(());
        };
        if troubles.remove(key).is_none() {
            troubles.insert(key.clone(), facts.clone());
        }
        let event = if *active { "trouble_began" } else { "trouble_ended" };
        let TroubleKey { trouble, queue, kind, .. } = key;
        let (trouble, count, since) = (trouble.name(), facts.count, facts.since);
        let fields = format!(
            r#""trouble":"{trouble}","queue":"{queue}","type":"{kind}","count":{count},"since":"{since}""#
        );
        reports.push(Notification::for_cluster(url, event, &fields, path));
        Ok(())
    }

    /// Whatever leaders propose, the reports of a fault alternate between its start and its end.
    pub(super) fn record_fault(&mut self, fault: ClusterFault, active: bool) {
        let SettingsModel { settings, faults, reports, .. } = &mut self.defaults;
        let Some(url) = &settings.notify.node else { return };
        if if active { faults.insert(fault) } else { faults.remove(&fault) } {
            let event = if active { "node_fault" } else { "node_recovered" };
            let node = if fault.node.0 == 0 { "null".into() } else { fault.node.0.to_string() };
            let fields = format!(r#""fault":"{}","node":{node}"#, fault.kind.name());
            reports.push(Notification::for_cluster(url, event, &fields, "/cluster"));
        }
    }

    /// The notification settings that a task or run gets from the cluster, if it gets any.
    pub(super) fn default_conditions(&self, record: &LedgerRecord) -> Option<Conditions> {
        let settings = &self.defaults.settings;
        self.uses_defaults(record).then(|| Conditions {
            notify: settings.notify.tasks.clone(),
            late_after_ms: Some(settings.late_after_ms),
            ..Conditions::default()
        })
    }

    fn uses_defaults(&self, record: &LedgerRecord) -> bool {
        let own = record.profile.conditions();
        !self.defaults.settings.notify.tasks.is_empty()
            && own.notify.is_empty()
            && !own.no_default_notify
            && !record.id.contains('~')
    }

    /// After how many milliseconds a run gets the default `late` notification, if it ever does.
    pub(super) fn default_late_after(&self, serial: u64) -> Option<u64> {
        let settings = &self.defaults.settings;
        settings
            .notify
            .url(NotifyEvent::Late)
            .filter(|_| serial > self.defaults.late_after_serial)?;
        let run = &self.records[&serial];
        let applies = matches!(run.kind, RecordKind::Run { .. })
            && self.uses_defaults(run)
            && self.schedule_of(serial).is_some();
        applies.then_some(settings.late_after_ms)
    }

    fn schedule_of(&self, serial: u64) -> Option<u64> {
        let task = self.task_of(serial);
        self.records[&task].recurrence().map(|_| task)
    }

    pub(super) fn expect_default(
        &mut self,
        source: u64,
        event: NotifyEvent,
        notification: Notification,
    ) {
        let schedule = self.schedule_of(source);
        self.defaults.events.push(DueNotification { notification, event, schedule });
    }

    /// Whether a fault is reported as active. `None` if faults are not reported at all.
    pub fn is_reported(&self, fault: ClusterFault) -> Option<bool> {
        self.defaults.settings.notify.node.as_ref().map(|_| self.defaults.faults.contains(&fault))
    }

    /// How long a fault must last before it is reported.
    pub const fn node_fault_after(&self) -> Duration {
        Duration::from_millis(self.defaults.settings.node_fault_after_ms)
    }

    /// Closes the rate limit's window if it is over. This happens before an entry's commands.
    pub(super) fn close_window(&mut self) {
        let (at, SettingsModel { settings, window, reports, .. }) = (self.at, &mut self.defaults);
        let Some(window) = window.take_if(|window| window.start + WINDOW <= at) else { return };
        for (event, count) in window.suppressed {
            let is_skip = matches!(event, NotifyEvent::Missed | NotifyEvent::Overlap);
            let url = settings
                .notify
                .url(event)
                .or(settings.notify.url(NotifyEvent::Late).filter(|_| is_skip));
            let (event, since) = (event.name(), window.start);
            let fields =
                format!(r#""suppressed_event":"{event}","count":{count},"since":"{since}""#);
            reports
                .extend(url.map(|url| Notification::for_cluster(url, "suppressed", &fields, "/")));
        }
    }

    /// S48: a default notification is within the limit. Returns the notification that was due.
    pub(super) fn s48_take_default_notification(
        &mut self,
        id: &str,
        payload: &[u8],
    ) -> Result<Option<Notification>, Violation> {
        let SettingsModel { events, reports, window, .. } = &mut self.defaults;
        if let Some(place) = reports.iter().position(|it| it.matches(id, payload)) {
            return Ok(Some(reports.remove(place)));
        }
        let Some(place) = events.iter().position(|it| it.notification.matches(id, payload)) else {
            return Ok(None);
        };
        let DueNotification { notification, schedule, .. } = events.remove(place);
        let window = window.get_or_insert(LimitWindow { start: self.at, ..LimitWindow::default() });
        hold!("S48", !window.is_full_for(schedule), "{id} exceeds the limit: {window:?}");
        window.sent[usize::from(schedule.is_some())] += 1;
        if let Some(serial) = schedule {
            *window.by_schedule.entry(serial).or_default() += 1;
        }
        Ok(Some(notification))
    }

    /// S48: an event without a notification was suppressed by the limit and is counted, and the
    /// state has the settings and faults that the log gives.
    pub(super) fn s48_nothing_is_dropped_silently(&mut self, state: &State) -> Verdict {
        let SettingsModel { events, reports, window, suppressed, .. } = &mut self.defaults;
        hold!("S48", reports.is_empty(), "{reports:?} are not sent");
        for owed in events.drain(..) {
            let full = window.as_mut().filter(|window| window.is_full_for(owed.schedule));
            hold!("S48", full.is_some(), "{owed:?} is not sent, although the limit allows it");
            if let Some(window) = full {
                *window.suppressed.entry(owed.event).or_default() += 1;
            }
            *suppressed += 1;
        }
        let (found, expected) = (state.open_troubles(), &self.defaults.troubles);
        hold!("S116", found == expected, "the open troubles are {found:?}, not {expected:?}");
        self.s48_settings_match(state.settings().unwrap_or(&SettingsRow::default()))
    }

    pub(super) fn s48_settings_match(&self, row: &SettingsRow) -> Verdict {
        // The notifications themselves show the effect of the other two fields, and the
        // absence of skipped and failed work shows that of the former limits.
        let SettingsRow {
            values,
            retain_since,
            suppressed,
            faults,
            late_from_serial: _,
            window: _,
            former: _,
        } = row;
        let expected = &self.defaults;
        let agrees = (values, retain_since, suppressed)
            == (&expected.settings, &expected.retain_since, &expected.suppressed)
            && BTreeSet::from_iter(faults.iter().copied()) == expected.faults;
        hold!("S48", agrees, "the state has {row:?}, but the log says {:?}", self.defaults);
        Ok(())
    }
}
