//! Samples the true reasons for which runs wait, from the ledger and from what workers told the
//! leader. Samples are dated in replicated time, so that wrong clocks do not shift them.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{BitOr, Range};

use dtask_core::spec::{Profile, Recurrence, WorkerRequirements};
use dtask_core::state::view::WaitCode;
use dtask_core::time::Timestamp;
use dtask_explain::why::Code;

use super::facts::{FactLog, Started};
use crate::check::ledger::{Causes, RecordKind};
use crate::check::timetable::Timetable;
use crate::world::World;

/// The time between two samples.
const SAMPLE_MICROS: u64 = 250_000;
/// The unfinished runs that are sampled at once.
const RUNS_MAX: usize = 48;
/// A leader whose entry takes longer than this to commit plans on an outdated state.
const COMMIT_MICROS: u64 = 1_000_000;
/// How long after such trouble the leader may still report outdated reasons.
const RECOVERY_MICROS: u64 = 1_000_000;
/// The longest step of replicated time over which a skipped state can be ignored.
const STEP_MICROS: i64 = 500_000;
/// S82's tolerance.
pub(super) const TOLERANCE_MICROS: i64 = 3_000_000;

/// The causes that were true, each set from its time until that of the next.
#[derive(Debug, Default)]
pub(super) struct Timeline(Vec<(Timestamp, Causes)>);

impl Timeline {
    /// Adds a sample. Without a new entry, replicated time stands still, and so `is_repeat` adds
    /// the causes to those of the previous sample.
    fn push(&mut self, at: Timestamp, causes: Causes, is_repeat: bool) {
        match self.0.last_mut() {
            Some((since, last)) if *since == at => *last |= causes,
            Some((_, last)) if is_repeat && *last | causes != *last => {
                let both = *last | causes;
                self.0.push((at, both));
            }
            Some((_, last)) if is_repeat || *last == causes => {}
            Some(_) | None => self.0.push((at, causes)),
        }
    }

    /// The periods in which `code` was true, or that precede the first sample.
    pub(super) fn periods(&self, code: Code) -> impl Iterator<Item = Range<Timestamp>> {
        let ends = self.0.iter().skip(1).map(|(at, _)| *at).chain([Timestamp::MAX]);
        let sampled = self.0.iter().zip(ends).filter(move |((_, it), _)| it.contains(code));
        let first = self.0.first().map_or(Timestamp::MAX, |(at, _)| *at);
        sampled.map(|((from, _), to)| *from..to).chain([Timestamp::default()..first])
    }
}

/// A queue, a type and worker requirements.
type Line = (Box<str>, Box<str>, WorkerRequirements);

pub(super) fn line_of(profile: &Profile) -> Line {
    (profile.queue.clone(), profile.kind.clone(), profile.conditions().needs.clone())
}

/// A schedule as it was at one time.
#[derive(Debug)]
pub(super) struct PastRule {
    pub(super) at: Timestamp,
    pub(super) task: u64,
    pub(super) timetable: Option<Timetable>,
    pub(super) recurrence: Recurrence,
    /// A time since which the schedule had this revision.
    pub(super) since: Timestamp,
    pub(super) is_closing: bool,
}

/// Everything that was sampled so far.
#[derive(Debug, Default)]
pub(in crate::world) struct TrueReasons {
    /// The timelines of runs and of schedules, by serial.
    pub(super) records: BTreeMap<u64, Timeline>,
    /// Each line's timeline, with a profile of that line.
    pub(super) lines: BTreeMap<Line, (Profile, Timeline)>,
    pub(super) rules: Vec<PastRule>,
    pub(super) facts: FactLog,
    /// The unfinished runs that are being sampled.
    pub(super) watched: BTreeSet<u64>,
    pub(super) samples: u64,
    /// The periods in which the state is unknown, because replicated time jumped between samples.
    blind: Vec<Range<Timestamp>>,
    /// The revision of each schedule, and when it was first sampled.
    revisions: BTreeMap<u64, (u32, Timestamp)>,
    next_sample: u64,
    /// The log's length and replicated time after the latest event, and at the latest sample.
    seen: (u64, Timestamp),
    sampled: (u64, Timestamp),
    /// When replicated time last advanced.
    grown_at: u64,
    /// The first entry that the leader has written but not applied, and since when.
    pending: Option<(u64, u64)>,
    unsteady_until: u64,
}

impl TrueReasons {
    /// The first time in `period` that is not within the tolerance of one of `true_in`.
    pub(super) fn first_untrue(
        &self,
        true_in: impl Iterator<Item = Range<Timestamp>>,
        period: Range<Timestamp>,
    ) -> Option<Timestamp> {
        let mut true_in: Vec<_> = true_in.chain(self.blind.iter().cloned()).collect();
        true_in.sort_by_key(|it| it.start);
        let mut at = period.start;
        for Range { start, end } in true_in {
            if start.plus_micros(-TOLERANCE_MICROS) <= at {
                at = at.max(end.plus_micros(TOLERANCE_MICROS));
            }
        }
        (at < period.end).then_some(at)
    }
}

impl World {
    /// Takes a sample if one is due, and returns whether it did. Call it after every event.
    pub(super) fn sample_reasons(&mut self) -> bool {
        let (truth, log) = (&mut self.reasons, (self.chain.len(), self.chain.ledger().at()));
        let is_unsampled = truth.sampled.0 != truth.seen.0 || log.0 > truth.seen.0 + 1;
        // A clock that steps forward uses up the tolerance before the leader can take a sample.
        let passed = if is_unsampled { 0 } else { (self.at - truth.grown_at) as i64 };
        if log.1 != truth.seen.1 {
            truth.grown_at = self.at;
        }
        if log.1 > truth.seen.1.plus_micros(passed + STEP_MICROS) {
            truth.blind.push(truth.sampled.1..log.1);
        }
        if std::mem::replace(&mut truth.seen, log).0 != log.0 {
            truth.facts.follow_attempts(self.chain.ledger());
        }
        if self.at < truth.next_sample {
            return false;
        }
        let mut truth = std::mem::take(truth);
        let is_repeat = truth.sampled.1 == log.1;
        (truth.next_sample, truth.sampled) = (self.at + SAMPLE_MICROS, log);
        truth.samples += 1;
        self.sample_lines_and_runs(&mut truth, is_repeat);
        self.reasons = truth;
        true
    }

    /// The leader, if there has been exactly one for a while and it commits promptly.
    fn steady_leader(&self, truth: &mut TrueReasons) -> Option<usize> {
        let mut leaders = self.leaders();
        let leader = leaders.next().filter(|_| leaders.next().is_none());
        let next = leader.map_or(0, |it| self.nodes[it].applied + 1);
        let is_pending = leader.is_some_and(|it| self.nodes[it].written.term(next).is_some());
        let pending = truth.pending.filter(|(index, _)| *index == next);
        truth.pending = is_pending.then(|| pending.unwrap_or((next, self.at)));
        let is_working = leader.is_some_and(|leader| {
            let host = &self.nodes[leader];
            host.is_up()
                && host.leads_since.is_some_and(|since| since + 2 * SAMPLE_MICROS < self.at)
                && host.paused_until <= self.at
                && !self.may_have_diverged(leader)
        });
        if !is_working || truth.pending.is_some_and(|(_, since)| since + COMMIT_MICROS < self.at) {
            truth.unsteady_until = self.at + RECOVERY_MICROS;
        }
        leader.filter(|_| truth.unsteady_until < self.at)
    }

    fn sample_lines_and_runs(&self, truth: &mut TrueReasons, is_repeat: bool) {
        let (ledger, leader) = (self.chain.ledger(), self.steady_leader(truth));
        let at = ledger.at();
        truth.watched.retain(|run| ledger.record(*run).is_some_and(|it| it.done.is_none()));
        let newest = truth.watched.last().copied().unwrap_or(0);
        let room = RUNS_MAX - truth.watched.len();
        truth.watched.extend(ledger.unfinished_after(newest).take(room));
        let runs = truth.watched.iter().filter_map(|run| Some((*run, ledger.record(*run)?)));
        let runs: Vec<_> = runs.map(|(serial, run)| (serial, run, line_of(&run.profile))).collect();
        for (_, run, line) in &runs {
            if !truth.lines.contains_key(line) {
                truth.lines.insert(line.clone(), (run.profile.clone(), Timeline::default()));
            }
        }
        let started = self.sample_facts(&mut truth.facts);
        let mut causes_of = BTreeMap::new();
        for (line, (profile, timeline)) in &mut truth.lines {
            let starting = started.by_queue.get(&profile.queue).copied().unwrap_or(0);
            // Without a working leader, no worker can connect or get a run.
            let unled =
                [WaitCode::NoLeader, WaitCode::NoWorkerForType, WaitCode::NoWorkerForLabels];
            let unled = Causes::of(unled.map(|code| (code, leader.is_none())));
            let causes = self.leaders().map(|leader| self.worker_causes(leader, profile, &started));
            let causes = causes.fold(unled | ledger.queue_causes(profile, starting), BitOr::bitor);
            timeline.push(at, causes, is_repeat);
            causes_of.insert(line, causes);
        }
        let clocks = &self.config.clock;
        let are_clocks_wrong = clocks.skew_ms > 500 || clocks.step_every + clocks.jump_every > 0;
        for (serial, run, line) in &runs {
            // Only the worker's clock dates the end of an attempt that is retried. The wait for the
            // retry then includes the time until the worker's report was committed.
            let is_over = |token| self.workers.iter().all(|it| !it.handlers.contains_key(&token));
            let is_undated = are_clocks_wrong && run.began.is_some();
            let may_be_over = is_undated || run.open.is_some_and(is_over);
            let mut causes = Causes::when(is_undated || run.open.is_some(), Code::Running);
            if run.open.is_none() || may_be_over {
                causes |= ledger.run_causes(run) | causes_of[line];
                // An attempt can hold the key for less than the time between two samples.
                let own = (&run.profile.queue, &run.profile.key);
                let was_held = started.keys.iter().any(|(queue, key)| (queue, key) == own);
                causes |=
                    Causes::of([(WaitCode::Backoff, may_be_over), (WaitCode::KeyLimit, was_held)]);
            }
            truth.records.entry(*serial).or_default().push(at, causes, is_repeat);
        }
        for (serial, task) in ledger.live_schedules() {
            let causes = Causes::of([
                (WaitCode::PausedTask, task.paused.is_some()),
                (WaitCode::PausedCluster, ledger.queue_paused_at("").is_some()),
                (WaitCode::NoLeader, leader.is_none()),
            ]);
            truth.records.entry(serial).or_default().push(at, causes, is_repeat);
            let (revision, since) = truth.revisions.entry(serial).or_default();
            let is_new = std::mem::replace(revision, task.revision) != task.revision;
            *since = if is_new { at } else { *since };
            if let RecordKind::Recurring { recurrence, timetable, closing, .. } = &task.kind
                && (is_new || !is_repeat && (truth.samples + serial).is_multiple_of(64))
            {
                truth.rules.push(PastRule {
                    at,
                    task: serial,
                    timetable: timetable.clone(),
                    recurrence: (**recurrence).clone(),
                    since: *since,
                    is_closing: closing.is_some(),
                });
            }
        }
    }

    /// The nodes that act as leaders, including one that does not know yet that it was replaced.
    pub(super) fn leaders(&self) -> impl Iterator<Item = usize> {
        (0..self.nodes.len()).filter(|it| self.nodes[*it].leads_since.is_some())
    }

    /// The reasons that depend on what workers have told a leader.
    fn worker_causes(&self, leader: usize, profile: &Profile, started: &Started) -> Causes {
        use WaitCode::{NoFreeSlot, NoWorkerForLabels, NoWorkerForType};
        let offers = &self.nodes[leader].offers;
        let (ledger, slots) = (self.chain.ledger(), profile.conditions().needs.slots());
        let (queue, kind) = (&profile.queue, &profile.kind);
        let (mut is_served, mut is_met, mut is_free) = (false, false, false);
        for offer in offers.available(self.at).filter(|offer| offer.serves(queue, kind)) {
            is_served = true;
            if offer.can_run(profile) {
                is_met = true;
                // A slot is also taken while the start of its attempt is being committed.
                let instance = offer.hello.instance;
                let reserved = started.by_worker.get(&instance).copied().unwrap_or(0)
                    + self.nodes[leader].leader.reserved_slots(instance);
                // A worker keeps its free slots for a run that needs more of them.
                is_free |= ledger.slots_of(instance) + reserved + slots <= offer.hello.slots
                    && !ledger.multi_slot_runs().any(|run| offer.fits(&run.profile));
            }
        }
        Causes::of([
            (NoWorkerForType, !is_served),
            (NoWorkerForLabels, !is_met && offers.all().any(|it| it.serves(queue, kind))),
            (NoFreeSlot, !is_free && (is_met || offers.all().any(|it| it.can_run(profile)))),
        ])
    }
}
