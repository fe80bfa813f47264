//! Checks the order in which runs start (L12, L13), on every entry that a leader writes. A run's
//! age comes from when it was first seen queued. The state's sequence numbers only break ties.

use std::collections::BTreeMap;

use dtask_core::consensus::LogEntry;
use dtask_core::frame::Hello;
use dtask_core::spec::WorkerRequirements;
use dtask_core::state::command::entry::EntryRef;
use dtask_core::state::{Command, State};

use super::ledger::Ledger;
use super::ledger::LedgerRecord;
use super::offers::{WorkerOffer, WorkerOffers};
use super::{Verdict, hold};

/// How many consecutive starts on equivalent workers can overtake the oldest run.
const OVERTAKES_MAX: u32 = 16;

/// The types and queues that a worker serves.
type ServedWork = (Vec<Box<str>>, Vec<Box<str>>);

/// The dispatch order within one leadership.
#[derive(Clone, Debug, Default)]
pub struct FairnessChecker {
    term: u64,
    /// The queued runs, by serial.
    queued: BTreeMap<u64, QueuedRun>,
    scans: u64,
    /// The leader's applied index at the last scan.
    scanned_index: u64,
    /// The last two entries that started runs. A plan fills at most two entries and waits until the
    /// previous plan is applied, so anything unchanged since the older one is as the leader saw it.
    plans: [u64; 2],
    /// Runs that start in entries that the leader has not yet applied, with the entry's index.
    started: BTreeMap<u64, u64>,
    /// The consecutive starts that overtook an older run.
    overtakes: BTreeMap<ServedWork, u32>,
}

/// A run in a ready queue.
#[derive(Clone, Debug)]
struct QueuedRun {
    /// Its sequence number in the state.
    number: u64,
    /// The scan that first saw it, or `None` if its age is unknown.
    since: Option<u64>,
    /// The latest scan that saw it.
    scan: u64,
    priority: u8,
    queue: Box<str>,
    kind: Box<str>,
    /// Whether it waits only for a worker.
    free: bool,
}

impl FairnessChecker {
    /// A worker has connected, so the leader may restart its count for equivalent workers.
    pub fn on_hello(&mut self, hello: &Hello) {
        self.overtakes.remove(&taken(hello));
    }

    /// Checks an entry that the leader writes. The queued runs come from its `state`, which S32
    /// checks.
    pub fn check_entry(
        &mut self,
        entry: &LogEntry,
        state: &State,
        ledger: &Ledger,
        offers: &WorkerOffers,
    ) -> Verdict {
        if self.term != entry.term {
            *self = Self { term: entry.term, ..Self::default() };
        }
        let Ok(bytes) = EntryRef::parse(&entry.data) else { return Ok(()) };
        let opens = bytes.commands().filter_map(|command| match command {
            Ok(Command::Open(open)) => Some((open.target.serial.0, open.instance)),
            Ok(_) | Err(_) => None,
        });
        let mut opens = opens.peekable();
        if opens.peek().is_none() {
            return Ok(());
        }
        self.scan(state, ledger);
        for (serial, instance) in opens {
            self.started.insert(serial, entry.index);
            let own = self.queued.get_mut(&serial).map(|own| {
                own.free = false;
                own.clone()
            });
            let Some(offer) = offers.of(instance) else { continue };
            let Some(own) = own.filter(|own| own.since.is_some()) else {
                // The run may have been the oldest.
                self.on_hello(&offer.hello);
                continue;
            };
            self.l13_no_older_run_is_overtaken(serial, &own, offer)?;
            self.l12_no_run_starves(&own, offer)?;
        }
        self.plans = [self.plans[1], entry.index];
        Ok(())
    }

    fn scan(&mut self, state: &State, ledger: &Ledger) {
        self.scans += 1;
        self.started.retain(|_, index| *index > state.applied_index());
        for class in state.ready_classes() {
            let (queue, kind) = (class.queue, class.kind);
            let open_since =
                |index| !ledger.is_limited(queue) && ledger.queue_changed_at(queue) <= index;
            let (seen, quiet) = (open_since(self.scanned_index), open_since(self.plans[0]));
            for run in state.ready(class.class) {
                let (serial, number) = (run.target.serial.0, run.sequence);
                let free = quiet && run.key.is_none() && !self.started.contains_key(&serial);
                let known = self.queued.get_mut(&serial).filter(|it| it.number == number);
                if let Some(known) = known {
                    (known.scan, known.priority, known.free) = (self.scans, run.priority, free);
                    if (&*known.queue, &*known.kind) != (queue, kind) {
                        (known.queue, known.kind) = (queue.into(), kind.into());
                    }
                    continue;
                }
                // A requeued run has no age, and a run with needs waits for other workers.
                let has_age = *class.needs == WorkerRequirements::default()
                    && !ledger.record(serial).is_some_and(LedgerRecord::was_requeued);
                let standing = QueuedRun {
                    number,
                    since: (has_age && (seen || self.scans == 1)).then_some(self.scans),
                    scan: self.scans,
                    priority: run.priority,
                    queue: queue.into(),
                    kind: kind.into(),
                    free,
                };
                self.queued.insert(serial, standing);
            }
        }
        self.queued.retain(|_, run| run.scan == self.scans);
        self.scanned_index = state.applied_index();
    }

    /// The runs that are older than `own` and could have used its slot.
    fn older<'a>(
        &'a self,
        own: &'a QueuedRun,
        offer: &'a WorkerOffer,
    ) -> impl Iterator<Item = (&'a u64, &'a QueuedRun)> {
        let longer = move |other: &QueuedRun| {
            other.since.is_some() && (other.since, other.number) < (own.since, own.number)
        };
        self.queued.iter().filter(move |(_, other)| {
            other.free && longer(other) && offer.serves(&other.queue, &other.kind)
        })
    }

    /// L13: a start overtakes no older run of higher priority, and none of equal priority in its
    /// own queue. The next run of a concurrency key therefore queues behind the other keys.
    fn l13_no_older_run_is_overtaken(
        &self,
        serial: u64,
        own: &QueuedRun,
        offer: &WorkerOffer,
    ) -> Verdict {
        let passed = self.older(own, offer).find(|(_, other)| {
            other.priority > own.priority
                || other.priority == own.priority && other.queue == own.queue
        });
        hold!(
            "L13",
            passed.is_none(),
            "worker {} is given serial {serial}, {own:?}, before {passed:?}",
            offer.hello.name
        );
        Ok(())
    }

    /// L12: at least 1 of every 17 starts on equivalent workers goes to the oldest run that they
    /// can execute.
    fn l12_no_run_starves(&mut self, own: &QueuedRun, offer: &WorkerOffer) -> Verdict {
        let older = self.older(own, offer).next().map(|(serial, _)| *serial);
        let passed = self.overtakes.entry(taken(&offer.hello)).or_default();
        *passed = if older.is_some() { *passed + 1 } else { 0 };
        hold!(
            "L12",
            *passed <= OVERTAKES_MAX,
            "worker {} and its like have overtaken an older run {passed} times in a row, now serial \
             {older:?}",
            offer.hello.name
        );
        Ok(())
    }
}

fn taken(hello: &Hello) -> ServedWork {
    (hello.kinds.clone(), hello.queues.clone())
}
