//! After everything else, a lull: first nothing happens but that some tasks fall due (L6), then,
//! where no spare worker hides what the faults left behind, those that lived through them are
//! filled to the capacity that they state (L14).

use bytes::Bytes;
use dtask_core::ask::{Rejection, Reply, Request};
use dtask_core::rng::Rng;
use dtask_core::spec::{NewTask, Profile, Schedule};
use dtask_core::time::Timestamp;

use super::World;
use super::call::Call;
use super::client::Purpose;
use super::config::Profile as Bias;
use super::event::Event;
use super::trace::Probe;
use super::worker::{KINDS, QUEUES};
use crate::check::{Violation, hold};

/// Tasks that fall due one by one, and the time between them.
const TIMERS: i64 = 3;
const BETWEEN_MICROS: i64 = 1_500_000;
/// They have ended long before this, even where replicated time runs at half speed.
const QUIET_MICROS: u64 = 120_000_000;
/// Handlers that fill a slot run for so long, …
pub const FILL_MICROS: u64 = 15_000_000;
/// … and L14's bound is below that: all of them run at once.
const FILLED_MICROS: u64 = 10_000_000;
/// A worker that was asked to shut down before the healing has come back by then.
const BACK_MICROS: u64 = 60_000_000;
/// Between two tries to submit them.
const AGAIN_MICROS: u64 = 100_000;
/// The payload of tasks that fill slots.
pub const FILL: &[u8] = b"fills a slot";

/// How far the lull is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Lull {
    /// Something else still goes on.
    #[default]
    Before,
    /// Nothing happens but that tasks fall due, since then.
    Quiet(u64),
    /// Workers come back, since then.
    Gathering(u64),
    /// Slots are being filled, since then.
    Filling(u64),
    /// All was seen.
    Over,
}

impl Lull {
    /// It ends at its bound also where the check of that bound is left out.
    const fn within(self, long: u64, bound: u64) -> Self {
        if long <= bound { self } else { Self::Over }
    }
}

impl World {
    /// Goes on with the lull, once nothing else does. True when there is nothing more to see.
    pub(super) fn lull_goes_on(&mut self, calm: bool) -> Result<bool, Violation> {
        let quiet = calm && self.has_settled() && !self.has_fresh_open();
        self.lull = match self.lull {
            // Where no majority is right nothing is dispatched.
            Lull::Before if self.is_split() || self.config.profile == Bias::Calm => Lull::Over,
            Lull::Before if quiet => {
                self.timers_begin();
                Lull::Quiet(self.at)
            }
            Lull::Quiet(_) if quiet && self.alone => Lull::Gathering(self.at),
            Lull::Quiet(_) if quiet => Lull::Over,
            Lull::Quiet(since) => {
                let long = self.at - since;
                hold!("L6", long <= QUIET_MICROS, "tasks of the lull are open after {long} us");
                // Where that check is left out, they would be waited for without end.
                self.over |= long > QUIET_MICROS;
                Lull::Quiet(since)
            }
            Lull::Gathering(since) => self.workers_gather(since)?,
            Lull::Filling(since) => self.l14_workers_can_be_filled(since)?,
            other => other,
        };
        Ok(self.lull == Lull::Over)
    }

    /// Tasks that nothing but time makes due.
    fn timers_begin(&mut self) {
        self.note(0, "a lull begins", [0, 0, 0]);
        let wall = Timestamp::from_micros(self.true_wall());
        let now = wall.max(self.chain.ledger().at());
        for timer in 1..=TIMERS {
            let due = now.plus_micros(timer * BETWEEN_MICROS);
            self.later_submit(format!("timer-{timer}").into(), Schedule::At(due));
        }
    }

    /// Waits until each worker is back, and gives them more than they can run at once: as many
    /// tasks of each class as there are slots that serve it.
    fn workers_gather(&mut self, since: u64) -> Result<Lull, Violation> {
        let leader = self.nodes.iter().position(|node| node.leads_since.is_some());
        let offers = leader.map(|leader| &self.nodes[leader].offers);
        let away = self.workers[..self.spare].iter().find(|worker| {
            let offer = offers.and_then(|offers| offers.of(worker.config.instance));
            worker.driver.is_none() || offer.is_none_or(|offer| offer.drains_since.is_some())
        });
        if let Some(worker) = away {
            let name = &worker.config.name;
            hold!("L14", self.at - since <= BACK_MICROS, "worker {name} does not come back");
            return Ok(Lull::Gathering(since).within(self.at - since, BACK_MICROS));
        }
        for (queue, kind) in
            QUEUES.iter().flat_map(|queue| KINDS[..3].iter().map(move |k| (queue, k)))
        {
            let serving = self.workers[..self.spare].iter().filter(|it| it.serves(queue, kind));
            let slots: u32 = serving.map(|worker| worker.config.slots).sum();
            let (queue, kind) = ((*queue).into(), (*kind).into());
            let profile = Profile { queue, kind, run_timeout_ms: 60_000, ..self.fresh_profile() };
            let tasks: Vec<NewTask> = (0..slots)
                .map(|slot| NewTask {
                    id: format!("fill-{}-{}-{slot}", profile.queue, profile.kind).into(),
                    name: "".into(),
                    payload: Bytes::from_static(FILL),
                    priority: 5,
                    schedule: Schedule::Now,
                    profile: profile.clone(),
                    recalled: Vec::new(),
                    trace: dtask_core::spec::Trace::default(),
                })
                .collect();
            for task in &tasks {
                self.promises.invoked(task);
            }
            let each = tasks.iter().map(|task| task.id.len() + task.payload.len());
            self.largest_submit = self.largest_submit.max(each.sum());
            self.ask(0, Request::Submit(tasks), Purpose::Fill, 0);
        }
        Ok(Lull::Filling(self.at))
    }

    /// What became of tasks that are to fill slots.
    pub(super) fn fill_answered(&mut self, call: Call, reply: &Reply) {
        match reply {
            // Whether they are there is unknown, and so whether slots can be filled (P8.2).
            Reply::Submitted(results) if results.contains(&Err(Rejection::Forgotten)) => {
                self.lull = Lull::Over;
            }
            Reply::Submitted(_) => {}
            // Nothing was done.
            Reply::Rejected(Rejection::Full { .. }) => {
                self.agenda.push(self.at + AGAIN_MICROS, Event::Again(Box::new(call)));
            }
            _ => self.fresh_again(call),
        }
    }

    /// L14: at some moment every slot runs something.
    fn l14_workers_can_be_filled(&mut self, since: u64) -> Result<Lull, Violation> {
        let running = |worker: &super::WorkerHost| worker.handlers.len() as u32;
        let workers = &self.workers[..self.spare];
        let Some(short) = workers.iter().find(|worker| running(worker) < worker.config.slots)
        else {
            self.probes.hit(Probe::Filled);
            return Ok(Lull::Over);
        };
        // The leader keeps a worker's slots free for a run that needs several of them.
        let ledger = self.chain.ledger();
        let awaits_slots = ledger.large().any(|run| {
            let is_due = run.open.is_none() && run.not_before <= ledger.at();
            is_due && short.serves(&run.profile.queue, &run.profile.kind)
        });
        if awaits_slots && self.at - since > FILLED_MICROS {
            return Ok(Lull::Over);
        }
        hold!(
            "L14",
            self.at - since <= FILLED_MICROS,
            "worker {} runs {} of {} although more wait for it",
            short.config.name,
            running(short),
            short.config.slots
        );
        Ok(Lull::Filling(since).within(self.at - since, FILLED_MICROS))
    }

    /// Whether those that lived through the faults do without spare workers: in half of the seeds
    /// where each class of what clients ask for has slots enough for all schedules, which go on.
    pub(super) fn workers_suffice(&self) -> bool {
        let odds = Rng::new(self.config.seed).fork("no spare workers").chance(1, 2);
        if self.config.profile == Bias::Calm || !odds {
            return false;
        }
        let schedules = self.chain.ledger().clocks().count() as u32;
        let workers = &self.workers[..self.spare];
        let slots = |queue: &str, kind: &str| -> u32 {
            let serving = workers.iter().filter(|it| it.serves(queue, kind));
            serving.map(|worker| worker.config.slots).sum()
        };
        let classes =
            QUEUES.iter().flat_map(|queue| KINDS[..3].iter().map(move |kind| (queue, kind)));
        classes.map(|(queue, kind)| slots(queue, kind)).all(|it| it > 0 && schedules <= 4 * it)
    }
}
