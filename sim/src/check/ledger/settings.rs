//! S48: default notifications follow the cluster's settings, stay within their limit, and report each
//! fault once.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dtask_core::spec::{Conditions, Event, Settings, SettingsUpdate};
use dtask_core::state::view::TaskView;
use dtask_core::state::{Applied, Fault, State};
use dtask_core::time::Timestamp;

use super::{Kind, Ledger, Record};
use crate::check::{Verdict, hold};

const WINDOW: Duration = Duration::from_secs(600);
/// The limits for one-off tasks and for schedules.
const LIMITS: [u64; 2] = [10, 30];
/// The limit for one schedule.
const SCHEDULE_LIMIT: u64 = 4;

/// The ledger's own model of the settings.
#[derive(Debug, Default)]
pub(super) struct Defaults {
    settings: Settings,
    /// The newest serial when the `late` setting last changed.
    late_after_serial: u64,
    faults: BTreeSet<Fault>,
    /// Events that get a default notification unless the limit suppresses it, by `TASK~EVENT`.
    events: Vec<Owed>,
    /// Fault notifications and summaries that are due: the event, and the URL.
    reports: Vec<(&'static str, Box<str>)>,
    window: Option<Window>,
    suppressed: u64,
}

#[derive(Debug)]
struct Owed {
    name: String,
    event: Event,
    url: Box<str>,
    /// The serial of its schedule, unless it is about a one-off task.
    schedule: Option<u64>,
}

#[derive(Debug, Default)]
struct Window {
    start: Timestamp,
    sent: [u64; 2],
    by_schedule: BTreeMap<u64, u64>,
    suppressed: BTreeMap<Event, u64>,
}

impl Window {
    fn is_full_for(&self, schedule: Option<u64>) -> bool {
        let class = usize::from(schedule.is_some());
        let own = schedule.and_then(|serial| self.by_schedule.get(&serial));
        self.sent[class] == LIMITS[class] || own == Some(&SCHEDULE_LIMIT)
    }
}

impl Ledger {
    pub(super) fn update_settings(&mut self, update: &SettingsUpdate, answer: Applied) -> Verdict {
        hold!("S48", answer == Applied::Done, "{update:?} is answered {answer:?}");
        let late = |it: &Settings| it.notify.url(Event::Late).map(|_| it.late_after_ms);
        let before = late(&self.defaults.settings);
        self.defaults.settings.update(update);
        if late(&self.defaults.settings) != before {
            self.defaults.late_after_serial = self.records.keys().last().copied().unwrap_or(0);
        }
        if self.defaults.settings.notify.node.is_none() {
            self.defaults.faults.clear();
        }
        Ok(())
    }

    /// Whatever leaders propose, the reports of a fault alternate between its start and its end.
    pub(super) fn note_fault(&mut self, fault: Fault, active: bool) {
        let Defaults { settings, faults, reports, .. } = &mut self.defaults;
        let Some(url) = &settings.notify.node else { return };
        if if active { faults.insert(fault) } else { faults.remove(&fault) } {
            reports.push((if active { "node_fault" } else { "node_recovered" }, url.clone()));
        }
    }

    /// The notification settings that a task or run gets from the cluster, if it gets any.
    pub(super) fn default_conditions(&self, record: &Record) -> Option<Conditions> {
        let (own, settings) = (record.profile.conditions(), &self.defaults.settings);
        let applies = own.notify.is_empty() && !own.no_default_notify && !record.id.contains('~');
        (applies && !settings.notify.tasks.is_empty()).then(|| Conditions {
            notify: settings.notify.tasks.clone(),
            late_after_ms: Some(settings.late_after_ms),
            ..Conditions::default()
        })
    }

    /// After how many milliseconds a run gets the default `late` notification, if it ever does.
    pub(super) fn default_late_after(&self, serial: u64) -> Option<u64> {
        let run = &self.records[&serial];
        let is_new_run =
            matches!(run.kind, Kind::Run { .. }) && serial > self.defaults.late_after_serial;
        let conditions = self
            .default_conditions(run)
            .filter(|_| is_new_run && self.schedule_of(serial).is_some())?;
        conditions.url(Event::Late).and(conditions.late_after_ms)
    }

    fn schedule_of(&self, serial: u64) -> Option<u64> {
        let task =
            if let Kind::Run { parent } = self.records[&serial].kind { parent } else { serial };
        self.records[&task].recurrence().map(|_| task)
    }

    pub(super) fn owe_default(&mut self, serial: u64, event: Event, url: &str) {
        let name = format!("{}~{}", self.records[&serial].id, event.name());
        let schedule = self.schedule_of(serial);
        self.defaults.events.push(Owed { name, event, url: url.into(), schedule });
    }

    /// Closes the window of the limit if it is over. This comes before an entry's commands.
    pub(super) fn close_window(&mut self) {
        let (at, Defaults { settings, window, reports, .. }) = (self.at, &mut self.defaults);
        let Some(window) = window.take_if(|window| window.start + WINDOW <= at) else { return };
        for event in window.suppressed.into_keys() {
            let is_skip = matches!(event, Event::Missed | Event::Overlap);
            let url =
                settings.notify.url(event).or(settings.notify.url(Event::Late).filter(|_| is_skip));
            reports.extend(url.map(|url| ("suppressed", url.into())));
        }
    }

    /// S48: a default notification has its cause and the cluster's URL, and is within the limit.
    pub(super) fn s48_a_default_notification_has_its_cause(&mut self, task: &TaskView) -> Verdict {
        let (id, payload) = (&task.id, String::from_utf8_lossy(&task.payload));
        let goes_to = |url: &str| payload.starts_with(&format!(r#"{{"url":"{url}","#));
        hold!("S48", &*task.profile.queue == "notify", "{id} is in queue {}", task.profile.queue);
        let Defaults { events, reports, window, .. } = &mut self.defaults;
        let is_report = |(event, url): &(&str, Box<str>)| {
            id.starts_with(&format!("cluster~{event}.")) && goes_to(url)
        };
        if let Some(place) = reports.iter().position(is_report) {
            reports.remove(place);
            return Ok(());
        }
        let place = events.iter().position(|it| *it.name == *task.name && goes_to(&it.url));
        hold!("S48", place.is_some(), "{id} ({}) has no cause: {payload}", task.name);
        let schedule = events.remove(place.unwrap_or_default()).schedule;
        let window = window.get_or_insert(Window { start: self.at, ..Window::default() });
        hold!("S48", !window.is_full_for(schedule), "{id} exceeds the limit: {window:?}");
        window.sent[usize::from(schedule.is_some())] += 1;
        if let Some(serial) = schedule {
            *window.by_schedule.entry(serial).or_default() += 1;
        }
        Ok(())
    }

    /// S48: an event without a notification met the limit and is counted, and the state has the
    /// settings and faults that the log says.
    pub(super) fn s48_nothing_is_dropped_silently(&mut self, state: &State) -> Verdict {
        let Defaults { settings, faults, events, reports, window, suppressed, .. } =
            &mut self.defaults;
        hold!("S48", reports.is_empty(), "{reports:?} are not sent");
        for owed in events.drain(..) {
            let full = window.as_mut().filter(|window| window.is_full_for(owed.schedule));
            hold!("S48", full.is_some(), "{owed:?} is not sent, although the limit allows it");
            if let Some(window) = full {
                *window.suppressed.entry(owed.event).or_default() += 1;
            }
            *suppressed += 1;
        }
        let row = state.settings().cloned().unwrap_or_default();
        let agrees = row.values == *settings
            && row.suppressed == *suppressed
            && BTreeSet::from_iter(row.faults.iter().copied()) == *faults;
        hold!("S48", agrees, "the state has {row:?}, but the log says {:?}", self.defaults);
        Ok(())
    }
}
