//! Records the facts behind the names and numbers of an explanation: when each attempt was open,
//! and samples of the workers, the limits and the queued runs.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use dtask_core::id::{InstanceId, Token};
use dtask_core::spec::Rate;
use dtask_core::time::Timestamp;

use crate::check::ledger::Ledger;
use crate::check::offers::WorkerOffer;
use crate::world::World;

/// A worker that has been silent for less than this responds.
const SILENCE_MICROS: u64 = 7_000_000;

/// The attempts that started between two samples.
#[derive(Debug, Default)]
pub(super) struct Started {
    /// Their slots.
    pub(super) by_worker: BTreeMap<InstanceId, u32>,
    /// Their number.
    pub(super) by_queue: BTreeMap<Box<str>, u32>,
    /// Their queues and concurrency keys.
    pub(super) keys: BTreeSet<(Box<str>, Box<str>)>,
}

/// A worker as one leader can see it.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct WorkerFacts {
    pub(super) instance: InstanceId,
    /// The leader must count it. It may also count the other connected ones.
    pub(super) is_available: bool,
    pub(super) is_connected: bool,
    pub(super) is_silent: bool,
    /// The least and the most slots that it can have had in use since the previous sample.
    pub(super) used: (u32, u32),
}

type QueueAndKey = (Box<str>, Box<str>);

/// One sample.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Facts {
    /// The workers of each node that acts as a leader.
    pub(super) workers: Vec<Vec<WorkerFacts>>,
    pub(super) limits: Vec<(Box<str>, Option<u32>, Option<Rate>)>,
    /// The queues and priorities of the runs that may be queued.
    pub(super) queued: Vec<(Box<str>, u8)>,
    /// The tasks among them that need several slots.
    pub(super) large: Vec<Box<str>>,
    /// The rate limits that have closed a key.
    pub(super) key_rates: BTreeMap<QueueAndKey, Rate>,
    /// The tasks that may have to start next in an ordered queue.
    pub(super) firsts: BTreeSet<(QueueAndKey, Box<str>)>,
}

/// The facts of a whole seed.
#[derive(Debug, Default)]
pub(super) struct FactLog {
    /// The samples, each with the replicated times at which it was first and last taken.
    samples: Vec<(Timestamp, Timestamp, Facts)>,
    /// The replicated times of all samples.
    times: BTreeSet<Timestamp>,
    pub(super) offers: BTreeMap<InstanceId, WorkerOffer>,
    /// The attempts of each task id.
    attempts: BTreeMap<Box<str>, Vec<Token>>,
    closed_at: BTreeMap<Token, Timestamp>,
    open: Vec<Token>,
    newest: Token,
    started: Started,
    /// The slots that each worker had in use at the latest sample.
    used: BTreeMap<InstanceId, u32>,
}

impl FactLog {
    /// Notes the attempts that have opened or closed. Call it whenever the log has grown.
    pub(super) fn follow_attempts(&mut self, ledger: &Ledger) {
        let newest = self.newest;
        for (token, attempt) in ledger.attempts().rev().take_while(|(token, _)| *token > newest) {
            let Some(run) = ledger.record(attempt.serial) else { continue };
            self.newest = self.newest.max(token);
            self.open.push(token);
            self.attempts.entry(run.id.clone()).or_default().push(token);
            let slots = run.profile.conditions().needs.slots();
            *self.started.by_worker.entry(attempt.instance).or_default() += slots;
            *self.started.by_queue.entry(run.profile.queue.clone()).or_default() += 1;
            let key = (!run.profile.key.is_empty()).then(|| run.profile.key.clone());
            self.started.keys.extend(key.map(|key| (run.profile.queue.clone(), key)));
        }
        let is_closed = |it: &mut Token| ledger.attempt(*it).is_none_or(|it| it.outcome.is_some());
        self.closed_at.extend(self.open.extract_if(.., is_closed).map(|it| (it, ledger.at())));
    }

    /// The attempts of a task, each with the time at which it closed.
    pub(super) fn attempts_of(&self, id: &str) -> impl Iterator<Item = (Token, Timestamp)> {
        let tokens = self.attempts.get(id).into_iter().flatten();
        tokens.map(|token| (*token, self.closed_at.get(token).copied().unwrap_or(Timestamp::MAX)))
    }

    /// The periods that overlap `within` and whose sample satisfies `holds`. Without a new entry,
    /// replicated time stands still, so a sample counts until that time has advanced.
    pub(super) fn periods(
        &self,
        within: Range<Timestamp>,
        holds: impl Fn(&Facts) -> bool,
    ) -> impl Iterator<Item = Range<Timestamp>> {
        let end = |last: Timestamp| self.times.range(last.plus_micros(1)..).next().copied();
        let first =
            self.samples.partition_point(|it| end(it.1).is_some_and(|it| it < within.start));
        let samples = self.samples[first..].iter().take_while(move |it| it.0 <= within.end);
        let samples = samples.filter(move |(.., facts)| holds(facts));
        samples.map(move |(from, last, _)| *from..end(*last).unwrap_or(Timestamp::MAX))
    }
}

impl World {
    /// Takes a sample, and returns the attempts that started since the previous one.
    pub(super) fn sample_facts(&self, log: &mut FactLog) -> Started {
        let (ledger, started) = (self.chain.ledger(), std::mem::take(&mut log.started));
        let (before, mut facts) = (std::mem::take(&mut log.used), Facts::default());
        for offers in self.leaders().map(|leader| &self.nodes[leader].offers) {
            let workers = offers.all().map(|offer| {
                let instance = offer.hello.instance;
                log.offers.entry(instance).or_insert_with(|| offer.clone());
                let now = *log.used.entry(instance).or_insert_with(|| ledger.slots_of(instance));
                let before = before.get(&instance).copied().unwrap_or(now);
                let new = started.by_worker.get(&instance).copied().unwrap_or(0);
                // The watchdog of a dead worker connects in its place, without any type.
                let is_dead = offer.hello.kinds.is_empty();
                WorkerFacts {
                    instance,
                    is_available: !is_dead
                        && offers.available(self.at).any(|it| it.hello.instance == instance),
                    is_connected: offers.connected().any(|(it, _)| it == instance),
                    is_silent: is_dead || offer.heard_at + SILENCE_MICROS <= self.at,
                    used: (before.min(now).saturating_sub(new), before.max(now) + new),
                }
            });
            facts.workers.push(workers.collect());
        }
        facts.limits.extend(ledger.queue_limits().map(|(queue, a, b)| (queue.into(), a, b)));
        let (mut queued, mut large) = (BTreeSet::new(), BTreeSet::new());
        for (_, run) in ledger.unfinished() {
            let key = || (run.profile.queue.clone(), run.profile.key.clone());
            facts.key_rates.extend(ledger.closing_key_rate(run).map(|rate| (key(), rate)));
            if ledger.is_first_in_order(run, |other| ledger.is_queued(other).1)
                && (run.began.is_some() || ledger.is_queued(run).0)
            {
                facts.firsts.insert((key(), run.id.clone()));
            }
            if run.open.is_none() && run.not_before <= ledger.at() {
                queued.insert((&run.profile.queue, run.priority));
                large.extend((run.profile.conditions().needs.extra_slots > 0).then_some(&run.id));
            }
        }
        facts.queued.extend(queued.into_iter().map(|(queue, priority)| (queue.clone(), priority)));
        facts.large.extend(large.into_iter().cloned());
        log.times.insert(ledger.at());
        match log.samples.last_mut() {
            Some((_, last, same)) if *same == facts => *last = ledger.at(),
            Some(_) | None => log.samples.push((ledger.at(), ledger.at(), facts)),
        }
        started
    }
}
