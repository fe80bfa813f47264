//! Decides when a trouble of a queue has begun or ended, and words its notification (P17.16).
//!
//! As with faults, the replicated state lists what was notified, and the leader only times how long
//! it has observed something else. A trouble that it cannot judge stays as it is.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::time::Duration;

use crate::api::{RecentFailures, TroubleKind};
use crate::leader::Leader;
use crate::leader::draft::Drafts;
use crate::leader::origin::Origin;
use crate::limits;
use crate::spec::chat::inline;
use crate::spec::conditions::NOTIFY_QUEUE;
use crate::spec::text::shell_option;
use crate::state::{Command, QueueTrouble, State, TroubleKey, TroubleNotice, TroubleRow};
use crate::time::{Instant, Now, Timestamp};

/// An observation costs as much as `dtask troubles`, so there are only this many in `trouble_after`.
const OBSERVATIONS: u32 = 6;
/// The longest time between two observations, however long `trouble_after` is.
const INTERVAL_MAX: Duration = Duration::from_secs(5);

/// Times how long each observed trouble or end has lasted under this leader.
#[derive(Debug, Default)]
pub(in crate::leader) struct TroubleMonitor {
    /// Since when each observation has differed from the replicated state without interruption.
    differing: BTreeMap<(TroubleKey, bool), Instant>,
    /// The count that this leader has seen of each open trouble.
    peaks: BTreeMap<TroubleKey, Peak>,
    observed_at: Instant,
    /// The notices to propose in the next plan.
    due: Vec<TroubleNotice>,
}

/// The highest count of a trouble. An error can have several episodes before its trouble ends.
#[derive(Debug)]
struct Peak {
    count: u64,
    /// The start of the latest episode, and the failures before it.
    since: Timestamp,
    earlier: u64,
}

/// What the leader sees of one trouble.
struct Observed {
    facts: TroubleRow,
    /// Whether the trouble exists. `None` if it can neither begin nor end now.
    active: Option<bool>,
    /// Why runs wait, and what to do. Empty for failures.
    summary: String,
}

impl Leader {
    /// Compares the troubles of queues with the notified ones. Called twice a second.
    pub(crate) fn watch_troubles(&mut self, now: Now, state: &State, recent: &RecentFailures) {
        let settings = state.settings().map(|row| &row.values);
        let Some(settings) = settings.filter(|it| self.awake && it.notify.trouble.is_some()) else {
            self.notices = TroubleMonitor::default();
            return;
        };
        let delay = Duration::from_millis(settings.trouble_after_ms);
        if now.mono.since(self.notices.observed_at) < (delay / OBSERVATIONS).min(INTERVAL_MAX) {
            return;
        }
        let at = now.wall.max(state.at());
        let mut observed = failures(at, delay, state, recent);
        self.observe_waits(
            now,
            Duration::from_millis(settings.late_after_ms),
            state,
            &mut observed,
        );
        let has_scanned_all = self.workers.sessions().may_scan();
        for (key, facts) in state.open_troubles() {
            let is_over = match key.trouble {
                QueueTrouble::Failing => recent.has_observed(&key.queue, &key.kind, at),
                QueueTrouble::NoWorker | QueueTrouble::Late => {
                    has_scanned_all && state.pause_of("").or(state.pause_of(&key.queue)).is_none()
                }
            };
            let (active, summary) = (is_over.then_some(false), String::new());
            observed.entry(key.clone()).or_insert(Observed {
                facts: facts.clone(),
                active,
                summary,
            });
        }
        // A notification about notifications that fail would fail too, and its end would start it again.
        observed.retain(|key, _| *key.queue != *NOTIFY_QUEUE);
        self.notices.compare(now.mono, delay, observed, state);
    }

    fn observe_waits(
        &self,
        now: Now,
        late_after: Duration,
        state: &State,
        observed: &mut BTreeMap<TroubleKey, Observed>,
    ) {
        for (queue, kind, found) in self.late_classes(now, state) {
            let (trouble, begins) = match found.kind == TroubleKind::NoWorker {
                true => (QueueTrouble::NoWorker, true),
                false => (QueueTrouble::Late, now.wall.since(found.since) >= late_after),
            };
            let key = TroubleKey { trouble, queue: queue.into(), kind: kind.into(), group: 0 };
            // A backlog whose last worker is gone has not ended.
            let backlog = TroubleKey { trouble: QueueTrouble::Late, ..key.clone() };
            let others = (key != backlog).then_some((backlog, false));
            for (key, begins) in [(key, begins)].into_iter().chain(others) {
                let facts = TroubleRow { since: found.since, count: 0, error: Box::default() };
                let new = Observed { facts, active: None, summary: String::new() };
                let seen = observed.entry(key).or_insert(new);
                seen.facts.count += found.count;
                seen.facts.since = seen.facts.since.min(found.since);
                if begins && seen.active.replace(true).is_none() {
                    seen.summary = format!("{}\n{}", inline(&found.summary), inline(&found.advice));
                }
            }
        }
    }
}

/// The groups of errors. A few failures begin a trouble only while `dtask troubles` lists their type,
/// which it stops doing when their runs have succeeded after a retry.
fn failures(
    at: Timestamp,
    delay: Duration,
    state: &State,
    recent: &RecentFailures,
) -> BTreeMap<TroubleKey, Observed> {
    let listed =
        BTreeSet::from_iter(recent.failing(at, state).iter().map(|it| (it.queue, it.kind)));
    let observed = recent.causes(at, delay).filter_map(|cause| {
        let (queue, kind) = (cause.queue.into(), cause.kind.into());
        let key = TroubleKey { trouble: QueueTrouble::Failing, queue, kind, group: cause.group };
        let active = match cause.is_trouble {
            Some(true) if cause.has_surged => Some(true),
            Some(true) => listed.contains(&(cause.queue, cause.kind)).then_some(true),
            Some(false) | None if !state.open_troubles().contains_key(&key) => return None,
            Some(false) => Some(false),
            None => recent.has_observed(cause.queue, cause.kind, at).then_some(false),
        };
        let facts =
            TroubleRow { since: cause.since, count: cause.count, error: cause.error.into() };
        Some((key, Observed { facts, active, summary: String::new() }))
    });
    observed.collect()
}

impl TroubleMonitor {
    fn compare(
        &mut self,
        now: Instant,
        delay: Duration,
        observed: BTreeMap<TroubleKey, Observed>,
        state: &State,
    ) {
        let (open, mut before) = (state.open_troubles(), core::mem::take(&mut self.differing));
        if now.since(core::mem::replace(&mut self.observed_at, now)) > 2 * INTERVAL_MAX {
            before.clear();
        }
        self.peaks.retain(|key, _| open.contains_key(key));
        self.due.clear();
        let mut room = limits::OPEN_TROUBLES_MAX.saturating_sub(open.len());
        for (key, Observed { mut facts, active, summary }) in observed {
            if let Some(notified) = open.get(&key) {
                let first = Peak { count: notified.count, since: facts.since, earlier: 0 };
                let peak = self.peaks.entry(key.clone()).or_insert(first);
                if key.trouble == QueueTrouble::Failing && facts.since > peak.since {
                    (peak.since, peak.earlier) = (facts.since, peak.count);
                }
                let earlier = if facts.since == peak.since { peak.earlier } else { 0 };
                peak.count = peak.count.max(earlier + facts.count);
                facts = TroubleRow { count: peak.count, ..notified.clone() };
            }
            let Some(active) = active.filter(|it| *it != open.contains_key(&key)) else { continue };
            let change = (key, active);
            let since = before.get(&change).copied().unwrap_or(now);
            if now.since(since) < delay || active && room == 0 {
                self.differing.insert(change, since);
            } else {
                // If the command is lost or refused, it is proposed again after the same delay.
                room -= usize::from(active);
                self.due.push(notice(change, facts, &summary));
            }
        }
    }

    pub(in crate::leader) fn plan(&mut self, at: Timestamp, drafts: &mut Drafts) {
        for notice in core::mem::take(&mut self.due) {
            drafts.push(at, &Command::Trouble(Box::new(notice)), Origin::Fault);
        }
    }
}

fn notice((key, active): (TroubleKey, bool), facts: TroubleRow, summary: &str) -> TroubleNotice {
    let what = format!("type {} in queue {}", inline(&key.kind), inline(&key.queue));
    let (count, since) =
        (facts.count, Timestamp::from_seconds(facts.since.as_micros() / 1_000_000));
    let error = match key.group {
        0 => format!("various errors, such as: {}", inline(&facts.error)),
        _ => format!("the error: {}", inline(&facts.error)),
    };
    let text = match (key.trouble, active) {
        (QueueTrouble::Failing, true) => {
            let (queue, kind) =
                (shell_option("--queue", &key.queue), shell_option("--type", &key.kind));
            let command = inline(&format!("dtask errors {queue} {kind}"));
            let select = match key.group {
                0 => String::new(),
                group => {
                    format!("\nTo list or retry only these tasks, pass --error-group {group:012x}")
                }
            };
            format!(
                "Tasks of {what} are failing. Since {since}, {count} attempts had {error}\nRun: {command}{select}"
            )
        }
        (QueueTrouble::Failing, false) => format!(
            "Tasks of {what} no longer fail often. Since {since}, at least {count} attempts had {error}"
        ),
        (QueueTrouble::NoWorker | QueueTrouble::Late, true) => {
            format!("Runs of {what} have waited since {since}: {summary}")
        }
        (QueueTrouble::NoWorker, false) => format!("No run of {what} lacks a worker any more."),
        (QueueTrouble::Late, false) => {
            format!("The backlog of {what} is gone. It had at least {count} runs.")
        }
    };
    let (queue, kind) = (percent_encoded(&key.queue), percent_encoded(&key.kind));
    let path = match key.trouble {
        QueueTrouble::Failing => format!("/errors?queue={queue}&type={kind}"),
        QueueTrouble::NoWorker | QueueTrouble::Late => format!("/queues/{queue}"),
    };
    TroubleNotice { key, facts, active, text: text.into(), path: path.into() }
}

fn percent_encoded(text: &str) -> String {
    let encode = |byte: u8| match byte.is_ascii_alphanumeric() || byte == b'-' {
        true => String::from(char::from(byte)),
        false => format!("%{byte:02X}"),
    };
    text.bytes().map(encode).collect()
}
