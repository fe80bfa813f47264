//! Records in history why runs wait (P9.7): the reason of each line that has queued runs, and the
//! times without a working leader.
//!
//! The leader samples the lines once a second, in a turn that Raft's ticks cause anyway. It sets no
//! deadline, and writes nothing while nothing changes.

mod line;
mod reason;
#[cfg(test)]
mod tests;

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::time::Duration;

use self::line::WatchedLine;
use self::reason::{ATTEMPTS_MAX, has_holders};
use super::Leader;
use super::origin::Origin;
use crate::limits;
use crate::member::LEVEL_2;
use crate::state::{ClassId, Command, State, WaitEntry, WaitEvent, line_name};
use crate::time::{Instant, Now, Timestamp};

/// The time between two rounds of samples.
const PERIOD: Duration = Duration::from_secs(1);
/// A leader that finds work overdue for this long, and has not planned since, was stalled.
const STALL: Duration = Duration::from_secs(3);
/// How long a reason keeps its holders before a new entry may replace them.
const HOLDERS_PERIOD: Duration = Duration::from_secs(300);
/// The lines that one round samples. The next round continues after them.
const SAMPLES_MAX: usize = 1_000;
/// The workers that one round visits for its samples: a few milliseconds.
const WORKER_VISITS_MAX: usize = 50_000;
/// The attempts and workers that one round visits to find holders. Further entries name none.
const HOLDER_VISITS_MAX: usize = 2 * ATTEMPTS_MAX;
/// The lines that a leader follows at once. History has no reasons for further ones.
const WATCHED_MAX: usize = 10_000;

/// The samples that one leader has taken.
#[derive(Debug, Default)]
pub(super) struct WaitObserver {
    /// The time of this leader's latest plan at level 2.
    planned_at: Option<(Instant, Timestamp)>,
    next_round: Instant,
    /// The id of the class with which the next round begins.
    next_class: u32,
    /// The lines that have a recorded or sampled reason, by name.
    lines: BTreeMap<Box<str>, WatchedLine>,
}

impl Leader {
    /// Drafts the wait entries that are due. Call it after the dispatcher has planned.
    pub(super) fn plan_waits(&mut self, now: Now, at: Timestamp, state: &State) {
        if state.level() < LEVEL_2 || self.history.is_disabled() {
            return;
        }
        self.record_takeover(now.mono, at, state);
        if now.mono < self.waits.next_round {
            return;
        }
        self.waits.next_round = now.mono + PERIOD;
        let mut lines = core::mem::take(&mut self.waits.lines);
        self.sample_lines(now, at, state, &mut lines);
        self.record_lines(at, state, &mut lines);
        lines.retain(|_, line| line.recorded.is_some() || !line.is_settled());
        self.waits.lines = lines;
    }

    /// Drafts a leader's entry in the first plan of a term, and after a stall.
    fn record_takeover(&mut self, now: Instant, at: Timestamp, state: &State) {
        let previous = self.waits.planned_at.replace((now, at));
        if previous.is_some_and(|(then, _)| now.since(then) < STALL) {
            return;
        }
        let last_active_at = previous.map_or(state.at(), |(_, then)| then);
        // An idle leader writes no entries, so only overdue work proves that none was active.
        let due = self.next_due(state).map(|due| due.max(last_active_at));
        let (overdue_since, is_stall) = (due.filter(|due| *due < at), previous.is_some());
        if is_stall && overdue_since.is_none_or(|due| at.since(due) < STALL) {
            return;
        }
        // A leader that committed other entries in the meantime was busy, not absent.
        let overdue_since = overdue_since.map(|due| due.max(state.at())).filter(|due| *due < at);
        self.waits.lines.clear();
        let node = self.config.node;
        self.draft_wait(
            at,
            at,
            WaitEvent::Leader { node, overdue_since, last_active_at, is_stall },
        );
    }

    fn sample_lines(
        &mut self,
        now: Now,
        at: Timestamp,
        state: &State,
        lines: &mut BTreeMap<Box<str>, WatchedLine>,
    ) {
        let first = ClassId(self.waits.next_class);
        let wrapped = state.ready_class_ids().take_while(|class| *class < first);
        let samples = WORKER_VISITS_MAX / self.workers.sessions().count().max(1);
        for class in
            state.ready_class_ids_from(first).chain(wrapped).take(samples.clamp(1, SAMPLES_MAX))
        {
            self.waits.next_class = class.0.wrapping_add(1);
            let Some((queue, kind, needs)) = state.names_of(class) else { continue };
            let name = line_name(queue, kind, needs);
            if lines.len() < WATCHED_MAX || lines.contains_key(&name) {
                let identity = (class, state.class_generation(class));
                let line = lines.entry(name).or_insert(WatchedLine::new(identity, at));
                line.class = identity;
                line.sample(at, self.line_reason(now, class, state));
            }
        }
        for line in lines.values_mut() {
            let (class, generation) = line.class;
            if state.ready_count(class) == 0 || state.class_generation(class) != generation {
                // An empty line needs no second look.
                line.sample(at, None);
                line.sample(at, None);
            }
        }
    }

    /// Drafts the oldest confirmed changes, and then the reasons whose holders have changed.
    fn record_lines(
        &mut self,
        at: Timestamp,
        state: &State,
        lines: &mut BTreeMap<Box<str>, WatchedLine>,
    ) {
        let due = lines.iter_mut().filter_map(|(name, line)| {
            let is_old = line.is_settled() && at.since(line.checked_at) >= HOLDERS_PERIOD;
            let code =
                line.recorded.as_ref().map(|it| it.code).filter(|it| is_old && has_holders(*it));
            let (since, code) = line.due().or(code.map(|code| (at, Some(code))))?;
            Some((since, code, name, line))
        });
        let mut due: Vec<_> = due.collect();
        due.sort_by_key(|(since, ..)| *since);
        let attempts = (state.attempts_running() as usize).min(ATTEMPTS_MAX);
        let mut searches =
            HOLDER_VISITS_MAX.div_ceil(attempts + self.workers.sessions().count() + 1);
        for (since, code, name, line) in due.into_iter().take(limits::WAIT_ENTRIES_PER_SECOND_MAX) {
            let mut reason = code.and(line.current.clone());
            if let Some(reason) = reason.as_mut().filter(|it| has_holders(it.code)) {
                if searches > 0 {
                    searches -= 1;
                    reason.holders = self.slot_holders(line.class.0, reason.code, state);
                } else if line.is_settled() {
                    continue;
                }
            }
            if reason != line.recorded {
                let event = WaitEvent::Line { line: name.clone(), reason: reason.clone() };
                self.draft_wait(at, since, event);
            }
            line.set_recorded(at, reason);
        }
    }

    fn draft_wait(&mut self, at: Timestamp, since: Timestamp, event: WaitEvent) {
        let command = Command::Observe(Box::new(WaitEntry { at: since, event }));
        self.drafts.push(at, &command, Origin::Observation);
    }
}
