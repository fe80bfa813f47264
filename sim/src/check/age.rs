//! Checks the order in which runs start (L12, L13), on every entry that a leader writes. A run's
//! age comes from when it was first seen queued. The state's sequence numbers only break ties.

use std::collections::BTreeMap;

use dtask_core::consensus::LogEntry;
use dtask_core::frame::Hello;
use dtask_core::spec::Needs;
use dtask_core::state::command::entry::EntryRef;
use dtask_core::state::{Command, State};

use super::ledger::Ledger;
use super::ledger::Record;
use super::offers::{Offer, Offers};
use super::{Verdict, hold};

/// How many consecutive starts on equivalent workers can overtake the oldest run.
const PASSED_MAX: u32 = 16;

/// The types and queues that a worker serves.
type Taken = (Vec<Box<str>>, Vec<Box<str>>);

/// The dispatch order within one leadership.
#[derive(Clone, Debug, Default)]
pub struct Turns {
    term: u64,
    /// The queued runs, by serial.
    line: BTreeMap<u64, Standing>,
    looks: u64,
    /// The leader's applied index at the last scan.
    looked: u64,
    /// The last two entries that started runs. A plan fills at most two entries and waits until the
    /// previous plan is applied, so anything unchanged since the older one is as the leader saw it.
    plans: [u64; 2],
    /// Runs that start in entries that the leader has not yet applied, with the entry's index.
    started: BTreeMap<u64, u64>,
    /// The consecutive starts that overtook an older run.
    passed: BTreeMap<Taken, u32>,
}

/// A run in a ready queue.
#[derive(Clone, Debug)]
struct Standing {
    /// Its sequence number in the state.
    number: u64,
    /// The scan that first saw it, or `None` if its age is unknown.
    since: Option<u64>,
    priority: u8,
    queue: Box<str>,
    kind: Box<str>,
    /// Whether it waits only for a worker.
    free: bool,
}

impl Turns {
    /// A worker has connected, so the leader may restart its count for equivalent workers.
    pub fn begins(&mut self, hello: &Hello) {
        self.passed.remove(&taken(hello));
    }

    /// Checks an entry that the leader writes. The queued runs come from its `state`, which S32
    /// checks.
    pub fn take(
        &mut self,
        entry: &LogEntry,
        state: &State,
        ledger: &Ledger,
        offers: &Offers,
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
        self.look(state, ledger);
        for (serial, instance) in opens {
            self.started.insert(serial, entry.index);
            let own = self.line.get_mut(&serial).map(|own| {
                own.free = false;
                own.clone()
            });
            let Some(offer) = offers.of(instance) else { continue };
            let Some(own) = own.filter(|own| own.since.is_some()) else {
                // The run may have been the oldest.
                self.begins(&offer.hello);
                continue;
            };
            self.l13_nobody_as_urgent_is_passed(serial, &own, offer)?;
            self.l12_nobody_is_passed_for_ever(&own, offer)?;
        }
        self.plans = [self.plans[1], entry.index];
        Ok(())
    }

    fn look(&mut self, state: &State, ledger: &Ledger) {
        self.looks += 1;
        self.started.retain(|_, index| *index > state.applied_index());
        let before = std::mem::take(&mut self.line);
        for class in state.ready_classes() {
            let (queue, kind) = (class.queue, class.kind);
            let open_since = |index| !ledger.is_limited(queue) && ledger.moved_at(queue) <= index;
            let (seen, quiet) = (open_since(self.looked), open_since(self.plans[0]));
            for run in state.ready(class.class) {
                let (serial, number) = (run.target.serial.0, run.sequence);
                let known = before.get(&serial).filter(|it| it.number == number);
                // A requeued run has no age, and a run with needs waits for other workers.
                let has_age = *class.needs == Needs::default()
                    && !ledger.record(serial).is_some_and(Record::was_handed_back);
                let new = (has_age && (seen || self.looks == 1)).then_some(self.looks);
                let standing = Standing {
                    number,
                    since: known.map_or(new, |it| it.since),
                    priority: run.priority,
                    queue: queue.into(),
                    kind: kind.into(),
                    free: quiet && run.key.is_none() && !self.started.contains_key(&serial),
                };
                self.line.insert(serial, standing);
            }
        }
        self.looked = state.applied_index();
    }

    /// The runs that are older than `own` and could have used its slot.
    fn older<'a>(
        &'a self,
        own: &'a Standing,
        offer: &'a Offer,
    ) -> impl Iterator<Item = (&'a u64, &'a Standing)> {
        let longer = move |other: &Standing| {
            other.since.is_some() && (other.since, other.number) < (own.since, own.number)
        };
        self.line.iter().filter(move |(_, other)| {
            other.free && longer(other) && offer.serves(&other.queue, &other.kind)
        })
    }

    /// L13: a start overtakes no older run of equal or higher priority. The next run of a
    /// concurrency key therefore queues behind the other keys.
    fn l13_nobody_as_urgent_is_passed(
        &self,
        serial: u64,
        own: &Standing,
        offer: &Offer,
    ) -> Verdict {
        let passed = self.older(own, offer).find(|(_, other)| other.priority >= own.priority);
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
    fn l12_nobody_is_passed_for_ever(&mut self, own: &Standing, offer: &Offer) -> Verdict {
        let older = self.older(own, offer).next().map(|(serial, _)| *serial);
        let passed = self.passed.entry(taken(&offer.hello)).or_default();
        *passed = if older.is_some() { *passed + 1 } else { 0 };
        hold!(
            "L12",
            *passed <= PASSED_MAX,
            "worker {} and its like have overtaken an older run {passed} times in a row, now serial \
             {older:?}",
            offer.hello.name
        );
        Ok(())
    }
}

fn taken(hello: &Hello) -> Taken {
    (hello.kinds.clone(), hello.queues.clone())
}
