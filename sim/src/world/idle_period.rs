//! The idle period at the end of the liveness phase. First, a few tasks fall due in an otherwise
//! idle cluster (L6). Then, if no spare workers hide damage from the faults, the surviving workers
//! must fill all of their slots (L14).

use bytes::Bytes;
use dtask_core::api::{Reply, Request};
use dtask_core::rng::Rng;
use dtask_core::spec::{NewTask, Profile, Schedule, StopReason};
use dtask_core::time::Timestamp;

use super::World;
use super::call::ClientCall;
use super::client::Purpose;
use super::config::FaultProfile as Bias;
use super::resends::has_unknown_id;
use super::trace::Probe;
use crate::check::{Violation, hold};

/// How many tasks fall due, and the time between them.
const TIMERS: i64 = 3;
const BETWEEN_MICROS: i64 = 1_500_000;
/// The time limit for those tasks. It is generous even if replicated time runs at half speed.
const QUIET_MICROS: u64 = 120_000_000;
/// How long a handler that fills a slot runs.
pub const FILL_MICROS: u64 = 15_000_000;
/// L14's time limit. It is below [`FILL_MICROS`], so all of these handlers must run at once.
const FILLED_MICROS: u64 = 10_000_000;
/// The time until a worker that was draining at the healing has restarted.
const BACK_MICROS: u64 = 60_000_000;
/// The payload of the tasks that fill slots.
pub const FILL: &[u8] = b"fills a slot";

/// The stage of the idle period. Each active stage holds the time at which it began.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum IdlePeriod {
    /// Earlier phases are still running.
    #[default]
    Before,
    /// Waiting for the delayed tasks to fall due and finish.
    Quiet(u64),
    /// Waiting for all workers to connect.
    Gathering(u64),
    /// Waiting for all slots to fill.
    Filling(u64),
    Over,
}

impl IdlePeriod {
    /// Ends the stage at its time limit, even if the check of that limit is disabled.
    const fn within(self, long: u64, bound: u64) -> Self {
        if long <= bound { self } else { Self::Over }
    }
}

impl World {
    /// Advances the idle period. Returns whether it is over.
    pub(super) fn advance_idle_period(&mut self, calm: bool) -> Result<bool, Violation> {
        let quiet = calm && self.has_settled() && !self.has_fresh_open();
        self.idle_period = match self.idle_period {
            // Without a majority of equal states, nothing is dispatched.
            IdlePeriod::Before if self.is_split() || self.config.profile == Bias::Calm => {
                IdlePeriod::Over
            }
            IdlePeriod::Before if quiet => {
                self.submit_timers();
                IdlePeriod::Quiet(self.at)
            }
            IdlePeriod::Quiet(_) if quiet && self.without_spares => IdlePeriod::Gathering(self.at),
            IdlePeriod::Quiet(_) if quiet => IdlePeriod::Over,
            IdlePeriod::Quiet(since) => {
                let long = self.at - since;
                hold!("L6", long <= QUIET_MICROS, "delayed tasks are unfinished after {long} us");
                // If that check is disabled, the run must still end.
                self.over |= long > QUIET_MICROS;
                IdlePeriod::Quiet(since)
            }
            IdlePeriod::Gathering(since) => self.wait_for_workers(since)?,
            IdlePeriod::Filling(since) => self.l14_workers_can_be_filled(since)?,
            other => other,
        };
        Ok(self.idle_period == IdlePeriod::Over)
    }

    /// Submits the tasks that only the passing of time makes due.
    fn submit_timers(&mut self) {
        self.note(0, "idle period starts", [0, 0, 0]);
        let wall = Timestamp::from_micros(self.true_wall());
        let now = wall.max(self.chain.ledger().at());
        for timer in 1..=TIMERS {
            let due = now.plus_micros(timer * BETWEEN_MICROS);
            self.later_submit(format!("timer-{timer}").into(), Schedule::At(due));
        }
    }

    /// Waits until every worker is connected, then submits enough tasks to fill them: for one class
    /// that each worker serves, as many as there are slots for that class.
    fn wait_for_workers(&mut self, since: u64) -> Result<IdlePeriod, Violation> {
        let leader = self.nodes.iter().position(|node| node.leads_since.is_some());
        let offers = leader.map(|leader| &self.nodes[leader].offers);
        let away = self.workers[..self.first_spare].iter().find(|worker| {
            let offer = offers.and_then(|offers| offers.of(worker.config.instance));
            worker.driver.is_none() || offer.is_none_or(|offer| offer.drains_since.is_some())
        });
        if let Some(worker) = away {
            let name = &worker.config.name;
            hold!("L14", self.at - since <= BACK_MICROS, "worker {name} does not come back");
            return Ok(IdlePeriod::Gathering(since).within(self.at - since, BACK_MICROS));
        }
        let mut unfilled: Vec<usize> = (0..self.first_spare).collect();
        for (class, (queue, kind)) in self.config.names.classes().enumerate() {
            let before = unfilled.len();
            unfilled.retain(|&who| !self.workers[who].serves(queue, kind));
            if unfilled.len() == before {
                continue;
            }
            let serving =
                self.workers[..self.first_spare].iter().filter(|it| it.serves(queue, kind));
            let slots: u32 = serving.map(|worker| worker.config.slots).sum();
            let (queue, kind) = (queue.into(), kind.into());
            let profile = Profile { queue, kind, run_timeout_ms: 60_000, ..self.fresh_profile() };
            let tasks: Vec<NewTask> = (0..slots)
                .map(|slot| NewTask {
                    id: format!("fill-{class}-{slot}").into(),
                    name: "".into(),
                    payload: Bytes::from_static(FILL),
                    priority: 5,
                    schedule: Schedule::Now,
                    profile: profile.clone(),
                    archived_upstreams: Vec::new(),
                    absent_as_of: Some(dtask_core::spec::task::Absence::GENERATED),
                    trace: dtask_core::spec::TraceContext::default(),
                })
                .collect();
            self.send_request(0, Request::Submit(tasks), Purpose::Fill, 0);
        }
        Ok(IdlePeriod::Filling(self.at))
    }

    pub(super) fn on_fill_reply(&mut self, call: ClientCall, reply: &Reply) {
        match reply {
            // It is unknown whether the tasks exist, and so whether the slots can be filled (P8.2).
            Reply::Submitted(results) if has_unknown_id(results) => {
                self.idle_period = IdlePeriod::Over;
            }
            Reply::Submitted(_) => {}
            _ => self.retry_fresh(call),
        }
    }

    /// L14: at some time, every slot runs a handler.
    fn l14_workers_can_be_filled(&mut self, since: u64) -> Result<IdlePeriod, Violation> {
        let running = |worker: &super::WorkerHost| worker.handlers.len() as u32;
        let workers = &self.workers[..self.first_spare];
        let Some(short) = workers.iter().find(|worker| running(worker) < worker.config.slots)
        else {
            self.probes.hit(Probe::Filled);
            return Ok(IdlePeriod::Over);
        };
        // The leader keeps a worker's slots free for a run that needs several of them.
        let ledger = self.chain.ledger();
        let awaits_slots = ledger.multi_slot_runs().any(|run| {
            let is_due = run.open.is_none() && run.not_before <= ledger.at();
            is_due && short.serves(&run.profile.queue, &run.profile.kind)
        });
        // The worker can also be busy with a backlog of short runs that were queued earlier.
        let has_backlog = || {
            let newest = ledger.attempt(ledger.newest_of(short.config.instance));
            let is_fill = |id: &str| id.starts_with("fill-");
            newest.is_some_and(|it| ledger.at().since(it.opened_at).as_secs() == 0)
                && ledger.records().all(|(_, run)| !is_fill(&run.id) || run.began.is_none())
        };
        // An attempt that was terminated before it reached the worker ends only with its lease.
        let awaits_lease = self.chain.state().open_attempts().any(|it| {
            it.instance == short.config.instance
                && it.stop == Some(StopReason::Terminated)
                && !short.handlers.contains_key(&it.token)
        });
        if self.at - since > FILLED_MICROS && (awaits_slots || awaits_lease || has_backlog()) {
            return Ok(IdlePeriod::Over);
        }
        hold!(
            "L14",
            self.at - since <= FILLED_MICROS,
            "worker {} runs {} of {} although more wait for it",
            short.config.name,
            running(short),
            short.config.slots
        );
        Ok(IdlePeriod::Filling(since).within(self.at - since, FILLED_MICROS))
    }

    /// Whether the liveness phase does without spare workers. That is so in 2 of 3 seeds in which
    /// every class has enough slots for the schedules, which keep firing.
    pub(super) fn workers_suffice(&self) -> bool {
        let odds = Rng::new(self.config.seed).fork("no spare workers").chance(2, 3);
        if self.config.profile == Bias::Calm || !odds {
            return false;
        }
        let schedules = self.chain.ledger().next_fire_times().count() as u32;
        let workers = &self.workers[..self.first_spare];
        let slots = |queue: &str, kind: &str| -> u32 {
            let serving = workers.iter().filter(|it| it.serves(queue, kind));
            let serving =
                serving.filter(|it| it.config.durable || self.config.profile != Bias::Durable);
            serving.map(|worker| worker.config.slots).sum()
        };
        let classes = self.config.names.classes();
        classes.map(|(queue, kind)| slots(queue, kind)).all(|it| it > 0 && schedules <= 4 * it)
    }
}
