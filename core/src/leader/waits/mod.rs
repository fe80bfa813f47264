//! Records in history why runs wait (P9.7): the reason of each line that has queued runs, and the
//! times in which the leader was absent or behind with due times.
//!
//! The leader samples the lines once a second, in a turn that Raft's ticks cause anyway. It sets no
//! deadline, and writes nothing while nothing changes. An entry states only what two samples in a row
//! have in common, and holds only from the first such sample to the last.

mod holders;
mod line;
mod overdue;
pub(super) mod reason;
#[cfg(test)]
mod tests;

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::time::Duration;

use self::holders::Holders;
use self::line::WatchedLine;
use self::overdue::Backlog;
use self::reason::Survey;
use super::Leader;
use super::origin::Origin;
use crate::limits;
use crate::seeded_bugs::Bug;
use crate::state::{ClassId, Command, State, WaitEntry, WaitEvent, line_name};
use crate::time::{Instant, Now, Timestamp};

/// The time between two rounds of samples.
const PERIOD: Duration = Duration::from_secs(1);
/// A leader that finds work overdue for this long, and has not planned since, was stalled.
const STALL: Duration = Duration::from_secs(3);
/// The most lines of queued runs that a leader follows. History has no reasons for further ones.
const LINES_MAX: usize = 1_000;
/// The workers that one round visits for its samples: a few milliseconds.
const WORKER_VISITS_MAX: usize = 50_000;

/// The samples that one leader has taken.
#[derive(Debug, Default)]
pub(super) struct WaitObserver {
    /// The time of this leader's latest plan.
    planned_at: Option<(Instant, Timestamp)>,
    /// The drafted entries are right up to this time. `None` until this leader has ended the
    /// reasons of its predecessor.
    confirmed_at: Option<Timestamp>,
    /// The epoch of the history database in the latest plan, or 0.
    epoch: u64,
    /// The time of the latest round's samples.
    sampled_at: Timestamp,
    next_round: Instant,
    /// The id of the class with which the next search for new lines begins.
    next_class: u32,
    /// The lines that have a recorded or sampled reason, by name.
    lines: BTreeMap<Box<str>, WatchedLine>,
    /// `None` until this leader has written its own entry.
    backlog: Option<Backlog>,
    /// This leader has written an entry about its backlog to the current history database.
    has_backlog_entry: bool,
}

impl WaitObserver {
    /// Forgets all lines, none of which has an open reason from `at` on.
    fn restart(&mut self, at: Timestamp) {
        self.lines.clear();
        (self.confirmed_at, self.sampled_at) = (Some(at), at);
    }
}

/// The time of the last applied entry, or `at` in a new cluster, whose entries have no time yet.
fn last_entry_at(state: &State, at: Timestamp) -> Timestamp {
    if state.at() == Timestamp::default() { at } else { state.at() }
}

impl Leader {
    /// Drafts the wait entries that are due. Call it after the dispatcher has planned.
    pub(super) fn plan_waits(&mut self, now: Now, at: Timestamp, state: &State) {
        if !self.records_waits() {
            // A database that is added later does not make this a takeover.
            self.waits.planned_at = Some((now.mono, at));
            return;
        }
        // A new database lacks this leader's entry, which shows that later times are recorded.
        let epoch = core::mem::replace(&mut self.waits.epoch, state.history_epoch());
        if ![0, self.waits.epoch].contains(&epoch) {
            (self.waits.confirmed_at, self.waits.backlog) = (None, None);
            self.waits.has_backlog_entry = false;
        }
        self.record_backlog(at, state);
        self.record_takeover(now.mono, at, state);
        self.expire_waits(at, state);
        self.announce_backlogs(at);
        // A sample shows the state before the entries in flight.
        let sampled_at = self.pipeline.unapplied_since().unwrap_or(at);
        if now.mono < self.waits.next_round
            || sampled_at < self.waits.sampled_at
            || at.since(sampled_at) > PERIOD
        {
            return;
        }
        self.waits.next_round = now.mono + PERIOD;
        let mut lines = core::mem::take(&mut self.waits.lines);
        self.add_lines(state, &mut lines);
        self.sample_lines(now, sampled_at, state, &mut lines);
        self.record_lines(at, &mut lines);
        lines.retain(|_, line| !line.is_empty());
        let outdated = lines.values().filter_map(WatchedLine::outdated_since).min();
        self.waits.confirmed_at = outdated.or(Some(sampled_at));
        (self.waits.sampled_at, self.waits.lines) = (sampled_at, lines);
    }

    /// Ends all reasons if the samples have fallen behind, or the clock has jumped. Call it in every
    /// plan, so that no log entry is more than [`limits::WAIT_AGE_MAX`] newer than an open reason.
    pub(super) fn expire_waits(&mut self, at: Timestamp, state: &State) {
        let confirmed = self.waits.confirmed_at;
        let is_fresh = confirmed.is_some_and(|it| at.since(it) <= limits::WAIT_AGE_MAX);
        if is_fresh && at >= self.waits.sampled_at || !self.records_waits() {
            return;
        }
        if confirmed.is_none() || self.waits.lines.values().any(WatchedLine::is_recorded) {
            let last_active_at = confirmed.unwrap_or_else(|| last_entry_at(state, at)).min(at);
            let (node, is_stall) = (self.config.node, confirmed.is_some());
            let event = WaitEvent::Leader { node, overdue_since: None, last_active_at, is_stall };
            self.draft_leader(at, state, event);
        }
        self.waits.restart(at);
    }

    fn records_waits(&self) -> bool {
        !self.history.is_disabled()
    }

    /// Drafts a leader's entry in the first plan of a term, and after a stall.
    fn record_takeover(&mut self, now: Instant, at: Timestamp, state: &State) {
        let previous = self.waits.planned_at.replace((now, at));
        if previous.is_some_and(|(then, _)| now.since(then) < STALL) {
            return;
        }
        let last_active_at = previous.map_or_else(|| last_entry_at(state, at), |(_, then)| then);
        // An idle leader writes no entries, so only overdue work proves that none was active.
        let due = self.next_due(state).map(|due| due.max(last_active_at));
        let (overdue_since, is_stall) = (due.filter(|due| *due < at), previous.is_some());
        if is_stall && overdue_since.is_none_or(|due| at.since(due) < STALL) {
            return;
        }
        // A leader that committed other entries in the meantime was busy, not absent.
        let overdue_since = overdue_since.map(|due| due.max(state.at())).filter(|due| *due < at);
        self.waits.restart(at);
        let node = self.config.node;
        let event = WaitEvent::Leader { node, overdue_since, last_active_at, is_stall };
        self.draft_leader(at, state, event);
    }

    /// Drafts a leader's entry. It ends a backlog too, so one that began earlier is recorded first.
    fn draft_leader(&mut self, at: Timestamp, state: &State, event: WaitEvent) {
        self.record_backlog(at, state);
        self.draft_wait(at, at, event);
        self.waits.backlog = Some(Backlog::new(at));
    }

    /// Drafts an entry if the leader has fallen behind with due times, or has caught up.
    fn record_backlog(&mut self, at: Timestamp, state: &State) {
        if Bug::LateLeaderUnrecorded.is_on() {
            self.waits.backlog = self.waits.backlog.take().map(|_| Backlog::new(at));
            return;
        }
        let due = self.next_timer(state);
        if let Some(entry) = self.waits.backlog.as_mut().and_then(|it| it.update(at, due)) {
            self.draft_wait(at, entry.at, entry.event);
            self.waits.has_backlog_entry = true;
        }
    }

    /// Drafts an entry that the leader is on time, unless it has written one about its backlog.
    /// History has no feature levels, so only such an entry shows that later backlogs are recorded.
    fn announce_backlogs(&mut self, at: Timestamp) {
        if !self.waits.has_backlog_entry {
            self.draft_wait(at, at, WaitEvent::Overdue { is_behind: false });
            (self.waits.backlog, self.waits.has_backlog_entry) = (Some(Backlog::new(at)), true);
        }
    }

    /// The most lines of queued runs that one round can sample.
    fn lines_max(&self) -> usize {
        (WORKER_VISITS_MAX / self.workers.sessions().count().max(1)).clamp(1, LINES_MAX)
    }

    /// Follows further classes with queued runs, as far as there is room.
    fn add_lines(&mut self, state: &State, lines: &mut BTreeMap<Box<str>, WatchedLine>) {
        let (first, max) = (ClassId(self.waits.next_class), self.lines_max());
        let wrapped = state.ready_class_ids().take_while(|class| *class < first);
        let mut room = max.saturating_sub(lines.values().filter(|it| it.class.is_some()).count());
        for class in state.ready_class_ids_from(first).chain(wrapped).take(LINES_MAX) {
            let Some((queue, kind, needs)) = state.names_of(class) else { continue };
            let name = line_name(queue, kind, needs);
            if !lines.contains_key(&name) {
                let Some(left) = room.checked_sub(1) else { continue };
                (room, self.waits.next_class) = (left, class.0.wrapping_add(1));
            }
            lines.entry(name).or_default().class = Some((class, state.class_generation(class)));
        }
    }

    fn sample_lines(
        &self,
        now: Now,
        at: Timestamp,
        state: &State,
        lines: &mut BTreeMap<Box<str>, WatchedLine>,
    ) {
        let mut holders = Holders::new(state, self.waits.sampled_at);
        let mut keys = holders.of_keys();
        for name in keys.keys() {
            lines.entry(name.clone()).or_default();
        }
        if lines.is_empty() {
            return;
        }
        let (survey, mut left) = (Survey::new(self, now, state), self.lines_max());
        let rivals = survey.rivals(self.waits.sampled_at);
        for (name, line) in lines {
            let reason = match line.class {
                None => keys.remove(name),
                Some((class, generation)) if state.class_generation(class) == generation => {
                    let is_sampled = left.checked_sub(1).map(|rest| left = rest).is_some();
                    let found = is_sampled.then(|| survey.reason(class)).flatten();
                    found.map(|found| survey.detailed(found, &rivals, &mut holders))
                }
                Some(_) => None,
            };
            line.sample(at, reason);
        }
    }

    /// Drafts the changes: first those that correct an open reason, and the oldest of each kind.
    fn record_lines(&mut self, at: Timestamp, lines: &mut BTreeMap<Box<str>, WatchedLine>) {
        let mut due: Vec<_> = lines.iter_mut().filter(|(_, it)| it.due().is_some()).collect();
        due.sort_by_key(|(_, line)| (!line.is_recorded(), line.class.is_none(), line.due()));
        for (name, line) in due.into_iter().take(limits::WAIT_ENTRIES_PER_SECOND_MAX) {
            if let Some((since, reason)) = line.record() {
                self.draft_wait(at, since, WaitEvent::Line { line: name.clone(), reason });
            }
        }
    }

    fn draft_wait(&mut self, at: Timestamp, since: Timestamp, event: WaitEvent) {
        let command = Command::Observe(Box::new(WaitEntry { at: since, event }));
        self.drafts.push(at, &command, Origin::Observation);
    }
}
