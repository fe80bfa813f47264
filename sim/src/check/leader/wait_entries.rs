//! S81: once nothing has changed for a few seconds, the log has exactly the true reason of every
//! line, with all its details. S82 checks that reasons are true at other times, but accepts fewer.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use dtask_core::id::InstanceId;
use dtask_core::id::{RecordRef, Serial};
use dtask_core::spec::workflows::steps;
use dtask_core::state::view::WaitCode;
use dtask_core::state::{
    Command, LineDetail, LineReason, OpenAttempt, SlotHolder, WaitEvent, key_line_name, line_name,
};
use dtask_core::time::{Instant, Timestamp};

use super::Facts;
use super::lines::Line;
use super::plans::{Plan, Plans};
use super::sessions::{Session, SessionModel};
use crate::check::ledger::LedgerRecord;
use crate::check::{Verdict, hold};

/// The time between two samples of the leader.
const PERIOD: Duration = Duration::from_secs(1);
/// The time for 3 samples and a commit, if neither takes longer than [`DELAY_MAX`].
const SETTLED: Duration = Duration::from_secs(5);
const DELAY_MAX: Duration = Duration::from_millis(300);
/// More lines than this take the leader more than 2 rounds of entries.
const LINES_MAX: usize = 200;
/// With more lines than this, the leader compares only some of their priorities.
const RIVALS_MAX: usize = 8;
/// After this many entries about one line, the leader adds details only now and then.
const ADDITIONS_BURST: u32 = 15;

type Reasons = BTreeMap<Box<str>, LineReason>;

/// Tells how long the lines of a leader have been unchanged.
#[derive(Debug, Default)]
pub(super) struct QuietLines {
    /// The true reasons, and since when they have been the same without any disturbance.
    reasons: Option<(Instant, Reasons)>,
    disturbed_at: Instant,
    planned_at: (Instant, Timestamp),
    sampled_at: Option<Instant>,
    /// The number of entries about each line.
    entries: BTreeMap<Box<str>, u32>,
    /// The epoch of the history database.
    epoch: u64,
}

impl QuietLines {
    pub(super) fn on_turn(
        &mut self,
        now: Instant,
        plan: Option<&Plan<'_>>,
        sessions: &SessionModel,
        plans: &Plans,
    ) -> Verdict {
        let (then, before) = std::mem::replace(&mut self.planned_at, (now, plans.at));
        let is_steady = now.since(then) <= DELAY_MAX
            && before <= plans.at
            && plans.at.since(before) <= DELAY_MAX
            && plans.in_flight_since().is_none_or(|since| now.since(since) <= DELAY_MAX)
            && sessions.changed_at < then;
        let mut is_quiet = is_steady && plan.is_some_and(|plan| plan.paired.is_some());
        let previous = self.sampled_at;
        for command in plan.iter().flat_map(|plan| &plan.commands) {
            if let Command::Observe(entry) = command
                && let WaitEvent::Line { line, .. } = &entry.event
            {
                let is_due = previous.is_none_or(|at| now.since(at) >= PERIOD);
                hold!("S81", is_due, "{entry:?} follows the previous round within a second");
                self.sampled_at = Some(now);
                *self.entries.entry(line.clone()).or_default() += 1;
            } else {
                is_quiet &= matches!(command, Command::HistoryStored { .. } | Command::Observe(_));
            }
        }
        if !is_quiet {
            (self.disturbed_at, self.reasons) = (now, None);
        }
        Ok(())
    }

    pub(super) fn s81_lasting_reasons_are_recorded(&mut self, facts: &Facts<'_>) -> Verdict {
        let now = facts.now.mono;
        // P9.7: the leader ends all reasons in a new database, and then records them again.
        if std::mem::replace(&mut self.epoch, facts.state.history_epoch()) != self.epoch {
            self.disturbed_at = now;
        }
        let classes = facts.state.ready_class_ids().take(LINES_MAX + 1).count();
        if now.since(self.disturbed_at) < 2 * DELAY_MAX || classes > LINES_MAX {
            self.reasons = None;
            return Ok(());
        }
        let reasons = facts.line_reasons();
        let Some((since, _)) = self.reasons.as_ref().filter(|(_, before)| *before == reasons)
        else {
            self.reasons = Some((now, reasons));
            return Ok(());
        };
        if now.since(*since) < SETTLED {
            return Ok(());
        }
        let recorded: BTreeMap<_, _> = facts.ledger.line_reasons().collect();
        for line in reasons.keys().map(|line| &**line).chain(recorded.keys().copied()) {
            let is_detailed = classes <= RIVALS_MAX
                && self.entries.get(line).is_none_or(|count| *count < ADDITIONS_BURST);
            let (expected, found) = (reasons.get(line), recorded.get(line).copied());
            let is_same = match is_detailed {
                true => expected == found,
                false => expected.map(|it| it.code) == found.map(|it| it.code),
            };
            hold!("S81", is_same, "line {line} has the reason {found:?} instead of {expected:?}");
        }
        Ok(())
    }
}

impl<'a> Facts<'a> {
    /// The reasons of all lines, if no start is in flight.
    fn line_reasons(&self) -> Reasons {
        let lines: Vec<_> = self.state.ready_class_ids().filter_map(|it| self.line(it)).collect();
        let named = lines.iter().filter_map(|line| {
            let reason = self.with_details(self.reason(line)?, line, &lines);
            Some((line_name(line.queue, line.kind, line.needs), reason))
        });
        let mut reasons: Reasons = named.collect();
        let ledger = self.ledger;
        let keyed = ledger.unfinished().filter(|(_, run)| !run.profile.key.is_empty());
        for (serial, run) in keyed {
            let (queue, key) = (&run.profile.queue, &run.profile.key);
            let name = key_line_name(queue, key);
            // Where jitter or other runs leave the ledger in doubt, the state decides.
            let (may_be_queued, must_be_queued) = ledger.is_queued(run);
            let target = RecordRef { slot: run.slot, serial: Serial(serial) };
            let is_queued = must_be_queued
                || may_be_queued
                    && (self.state.is_ready(target) || self.state.key_waiter(run.slot).is_some());
            if !reasons.contains_key(&name) && is_queued && ledger.is_key_full(run) {
                let holders = self.holders(|open| {
                    let profile = self.state.profile_of(open.target)?;
                    (profile.queue == *queue && profile.key == *key).then_some(1)
                });
                let detail = Some(LineDetail::default());
                let reason = LineReason { holders, detail, ..LineReason::new(WaitCode::KeyLimit) };
                reasons.insert(name, reason);
            } else if !reasons.contains_key(&name) {
                reasons.extend(self.paced_key(run).map(|reason| (name, reason)));
            }
        }
        reasons
    }

    /// The reason of a key that has room, if its rate or its order keeps this run waiting.
    fn paced_key(&self, run: &LedgerRecord) -> Option<LineReason> {
        let (ledger, state) = (self.ledger, self.state);
        state.key_waiter(run.slot).filter(|_| !ledger.is_key_full(run))?;
        let same_key = ledger.unfinished().filter(|(_, it)| {
            (&it.profile.queue, &it.profile.key) == (&run.profile.queue, &run.profile.key)
        });
        let due = same_key.filter(|(serial, it)| {
            let target = RecordRef { slot: it.slot, serial: Serial(*serial) };
            it.began.is_some() || state.is_ready(target) || state.key_waiter(it.slot).is_some()
        });
        let due = Vec::from_iter(due.map(|(_, it)| it));
        let is_due = |run: &LedgerRecord| due.iter().any(|it| it.slot == run.slot);
        let first = due.iter().find(|it| ledger.is_first_in_order(it, is_due));
        let (rate, reserved_for) = (ledger.closing_key_rate(run), first.map(|it| it.id.clone()));
        (rate.is_some() || reserved_for.is_some()).then(|| LineReason {
            rate,
            detail: Some(LineDetail { reserved_for, ..LineDetail::default() }),
            ..LineReason::new(WaitCode::KeyLimit)
        })
    }

    fn reason(&self, line: &Line<'_>) -> Option<LineReason> {
        if let Some(reason) = self.ledger.restriction(line.queue, self.plans.at) {
            return Some(reason);
        } else if line.runs.iter().all(|run| self.state.is_key_full(run.key)) {
            return Some(LineReason::new(WaitCode::KeyLimit));
        } else if line.kind == steps::KIND {
            return None;
        } else if line.responding.is_empty() {
            let mut serving = self.sessions.serving(line.queue, line.kind);
            return Some(LineReason::new(match serving.any(|it| !it.is_silent(self.now.mono)) {
                true => WaitCode::NoWorkerForLabels,
                false => WaitCode::NoWorkerForType,
            }));
        }
        let is_kept = |it: &Session| self.planner.kept_for(it.hello.instance).is_some();
        let can_start = line.responding.iter().any(|it| self.fits_a_run(it, line) && !is_kept(it));
        let limit: u32 = line.responding.iter().map(|it| it.hello.slots).sum();
        let unused = line.responding.iter().map(|it| self.sessions.unused_slots(it, self.plans));
        let used = limit - unused.sum::<u32>();
        let reason = LineReason { used, limit, ..LineReason::new(WaitCode::NoFreeSlot) };
        (!can_start && !line.needs.broadcast).then_some(reason)
    }

    fn with_details(&self, reason: LineReason, line: &Line<'_>, all: &[Line<'_>]) -> LineReason {
        let code = reason.code;
        let holders = self.holders(|open| match code {
            WaitCode::NoFreeSlot => {
                let is_own = line.responding.iter().any(|it| it.hello.instance == open.instance);
                is_own.then_some(1 + open.more_slots)
            }
            WaitCode::QueueLimit if open.instance != InstanceId::SCHEDULER => {
                (self.state.class_of(open.target)?.0 == line.queue).then_some(1)
            }
            _ => None,
        });
        // The highest priority that goes before some of the line's runs, for the same slots or
        // limit.
        let goes_before = |other: &&Line<'_>| {
            let is_own = std::ptr::eq(*other, line);
            let can_start = !other.needs.broadcast && !other.responding.is_empty();
            let shares = |it: &&Session| other.responding.iter().any(|own| std::ptr::eq(*own, *it));
            match code {
                WaitCode::NoFreeSlot => {
                    can_start
                        && self.ledger.restriction(other.queue, self.plans.at).is_none()
                        && line.responding.iter().any(shares)
                }
                WaitCode::QueueLimit | WaitCode::RateLimit => {
                    is_own || can_start && other.queue == line.queue
                }
                _ => false,
            }
        };
        let firsts = all.iter().filter(goes_before).filter_map(|other| other.runs.first());
        let highest = firsts.filter(|run| !self.state.is_key_full(run.key)).map(|run| run.priority);
        let lowest = line.runs.last().map(|run| run.priority);
        let is_about_workers = matches!(
            code,
            WaitCode::NoFreeSlot | WaitCode::NoWorkerForType | WaitCode::NoWorkerForLabels
        );
        let silent = line.silent.iter().filter(|_| is_about_workers).take(LineReason::HOLDERS_MAX);
        let detail = LineDetail {
            silent: silent.map(|name| Box::from(*name)).collect(),
            reserved_for: self.reserved_for(line).filter(|_| is_about_workers).map(Box::from),
            priority: highest.max().filter(|it| Some(*it) > lowest).unwrap_or(0),
        };
        LineReason { holders, detail: Some(detail), ..reason }
    }

    /// The tasks that hold the most, if `held` gives the part of each attempt. The oldest win a
    /// tie.
    fn holders(&self, held: impl Fn(&OpenAttempt) -> Option<u32>) -> Vec<SlotHolder> {
        let mut holders: Vec<SlotHolder> = Vec::new();
        for open in self.state.open_attempts() {
            let Some((slots, task)) = held(&open).zip(self.state.id_of(open.target)) else {
                continue;
            };
            match holders.iter_mut().find(|it| *it.task == *task) {
                Some(holder) => holder.slots += slots,
                None => holders.push(SlotHolder { task: task.into(), slots }),
            }
        }
        holders.sort_by_key(|holder| Reverse(holder.slots));
        holders.truncate(LineReason::HOLDERS_MAX);
        holders
    }

    fn fits_a_run(&self, worker: &Session, line: &Line<'_>) -> bool {
        self.sessions.unused_slots(worker, self.plans) >= line.needs.slots()
    }

    /// Whether a worker of the line has the slots for one of its runs.
    pub(super) fn has_room(&self, line: &Line<'_>) -> bool {
        line.responding.iter().any(|it| self.fits_a_run(it, line))
    }

    /// The large task for which the leader keeps slots that the line could use.
    pub(super) fn reserved_for(&self, line: &Line<'_>) -> Option<&'a str> {
        let mut roomy = line.responding.iter().rev().filter(|it| self.fits_a_run(it, line));
        self.state.id_of(roomy.find_map(|it| self.planner.kept_for(it.hello.instance))?)
    }
}
