//! The liveness phase. After the healing, the healed nodes (the *core*) must elect a leader (L1),
//! accept and run new (*fresh*) tasks (L2), finish the due tasks (L3), empty the history backlog
//! (L4) and converge (L5).

use bytes::Bytes;
use dtask_core::api::{Reply, Request};
use dtask_core::spec::{Backoff, NewTask, Profile, RetryPolicy, Schedule, TaskMetadata};
use dtask_core::state::view::TaskStatus;

use super::World;
use super::call::ClientCall;
use super::client::Purpose;
use super::divergence::FRAGILE;
use super::event::SimEvent;
use super::names::FRESH_KIND;
use super::resends::has_unknown_id;
use crate::check::{Verdict, hold};

/// L1's time limit: 10 of the longest election timeouts, and as long again until the leader is
/// ready. It may first have to send a snapshot to its only follower.
const LEAD_MICROS: u64 = 20_000_000;
/// L2's time limit, counted from the election.
const FRESH_MICROS: u64 = 30_000_000;
/// How many fresh tasks L2 requires.
const FRESH_TASKS: u32 = 10;
/// L4's time limit, counted from the end of the database outage.
const LAG_MICROS: u64 = 60_000_000;
/// L3's time limit. It covers leases, run timeouts and all retries with their backoff, doubled
/// because replicated time may run at half speed (P6.1), and time in the queue.
const DUE_MICROS: u64 = 400_000_000;
/// The wait before a request for a fresh task is retried.
const FRESH_PAUSE_MICROS: u64 = 100_000;
/// After all goals are reached, how many more checks wait for an empty history backlog.
const LAG_CHECKS: u32 = 40;
/// The interval of the checks.
const CHECK_MICROS: u64 = 250_000;

/// Which goals of the liveness phase have been reached.
#[derive(Debug, Default)]
pub struct LivenessGoals {
    /// When a leader was first seen after the healing.
    led_at: Option<u64>,
    /// Whether each fresh task has been seen to succeed.
    fresh: Vec<bool>,
    /// The change number that history must reach.
    lag_goal: Option<u64>,
    /// History has reached `lag_goal`.
    lag_zero: bool,
    /// Every run that was due has finished.
    due_over: bool,
    /// The log index that all core nodes must apply.
    apply_goal: Option<u64>,
    /// All core nodes have reached `apply_goal`.
    converged: bool,
    /// How long after the healing nothing was paused for the last time.
    resumed_after: u64,
    /// The number of checks since all goals were reached.
    idle: u32,
}

impl World {
    pub(super) fn start_liveness(&mut self) {
        self.progress = LivenessGoals::default();
    }

    /// Checks the goals, and ends the run when all are reached.
    pub(super) fn check_liveness(&mut self) -> Verdict {
        let since = self.at - self.healed_at;
        self.l1_leader_is_elected(since)?;
        self.l2_fresh_tasks_run()?;
        self.l4_history_catches_up()?;
        self.l5_nodes_converge(since)?;
        self.resume_all();
        // A schedule with `pause_after_failures` can pause itself again after each resume.
        if self.is_all_resumed() {
            self.progress.resumed_after = since;
        }
        hold!("L3", since - self.progress.resumed_after <= DUE_MICROS, "a pause cannot be lifted");
        self.l3_due_tasks_end(since)?;
        let odd = self.l9_degraded_node_does_not_lead()?;
        self.l6_no_slot_stays_idle(self.undisturbed_leader().filter(|_| odd))?;
        self.l15_requests_get_replies()?;
        self.l11_doctor_reports_faults()?;
        let seats = self.l10_free_seats_are_taken(since)?;
        let lull = self.advance_idle_period(odd)? && seats;
        // A cluster without a majority of equal states never runs the later fresh tasks.
        if lull && odd && self.has_settled() && (self.is_split() || !self.has_fresh_open()) {
            let exact = self.history.through() == self.chain.changes();
            self.over = exact || self.progress.idle >= LAG_CHECKS;
            self.progress.idle += 1;
        }
        if !self.over {
            self.agenda.push(self.at + CHECK_MICROS, SimEvent::Sample);
        }
        Ok(())
    }

    /// Whether L1 to L5 hold, the flood is over and all pauses are lifted.
    pub(super) fn has_settled(&self) -> bool {
        let progress = &self.progress;
        let fresh = progress.fresh.get(..FRESH_TASKS as usize);
        let fresh = fresh.is_some_and(|fresh| fresh.iter().all(|&done| done));
        let calm = self.flood_is_over() && self.is_all_resumed();
        fresh && calm && progress.lag_zero && progress.converged && progress.due_over
    }

    /// Whether any fresh task is not yet known to have succeeded.
    pub(super) fn has_fresh_open(&self) -> bool {
        self.progress.fresh.iter().any(|&done| !done)
    }

    /// L1: a leader is elected within 10 election timeouts.
    fn l1_leader_is_elected(&mut self, since: u64) -> Verdict {
        if self.progress.led_at.is_some() {
            return Ok(());
        }
        let led = self.core.iter().any(|&node| self.nodes[node].leads_since.is_some());
        hold!("L1", led || since <= LEAD_MICROS, "no leader {since} us after the healing");
        if led {
            self.progress.led_at = Some(self.at);
            self.progress.fresh = vec![false; FRESH_TASKS as usize];
            for number in 0..FRESH_TASKS {
                self.fresh_submit(number, format!("fresh-{number}").into());
            }
            self.start_flood();
        }
        Ok(())
    }

    /// L2: fresh tasks are accepted and run within 30 s of the election.
    fn l2_fresh_tasks_run(&self) -> Verdict {
        let Some(led_at) = self.progress.led_at else { return Ok(()) };
        // P9.5: new work may be refused until history is back.
        let led_at = led_at.max(self.history.down_until);
        // Without spare workers, they queue behind the clients' remaining tasks.
        let bound = if self.without_spares { DUE_MICROS } else { FRESH_MICROS };
        let first = self.progress.fresh.len().min(FRESH_TASKS as usize);
        let open: Vec<usize> = (0..first).filter(|&number| !self.progress.fresh[number]).collect();
        hold!(
            "L2",
            open.is_empty() || self.at <= led_at + bound,
            "fresh tasks {open:?} have not run within {} s of a leader: {}",
            bound / 1_000_000,
            self.describe(open.first().map(|number| format!("fresh-{number}")))
        );
        Ok(())
    }

    fn describe(&self, id: Option<String>) -> String {
        let Some(id) = id else { return String::new() };
        match self.chain.ledger().find(&id) {
            Some((serial, record)) => format!("{id} is serial {serial}, {record:?}"),
            None => format!("{id} is not in the log"),
        }
    }

    /// L3: the runs that were due at the healing finish. L23: so do those that were ending.
    fn l3_due_tasks_end(&mut self, since: u64) -> Verdict {
        // Scanning all records is expensive, so only every 8th check does it.
        if self.progress.due_over || !(since / CHECK_MICROS).is_multiple_of(8) {
            return Ok(());
        }
        let overdue = self.chain.overdue(self.heal_time);
        let ending = self.chain.ledger().overdue_ending(self.heal_time);
        let is_early = since <= DUE_MICROS + self.config.worker.lease_micros;
        hold!("L3", is_early || overdue.is_none(), "{}", overdue.unwrap_or_default());
        hold!("L23", is_early || ending.is_none(), "a run is still ending: {ending:?}");
        self.progress.due_over = overdue.is_none() && ending.is_none();
        Ok(())
    }

    /// L4: within 60 s of becoming available, history holds everything that happened before.
    fn l4_history_catches_up(&mut self) -> Verdict {
        let back = self.healed_at.max(self.history.down_until);
        if self.progress.led_at.is_none() || self.progress.lag_zero || self.at < back {
            return Ok(());
        }
        let since = self.at - back;
        let goal = *self.progress.lag_goal.get_or_insert(self.chain.changes());
        let stored = self.history.through();
        self.progress.lag_zero = stored >= goal;
        hold!(
            "L4",
            stored >= goal || since <= LEAD_MICROS + LAG_MICROS,
            "history holds {stored} of {goal} changes {since} us after it came back"
        );
        Ok(())
    }

    /// L5: every core node applies the whole log. S6 compares the digests at every index.
    fn l5_nodes_converge(&mut self, since: u64) -> Verdict {
        if self.progress.led_at.is_none() || self.progress.converged {
            return Ok(());
        }
        let goal = *self.progress.apply_goal.get_or_insert(self.chain.len());
        let late = self
            .core
            .iter()
            .copied()
            .find(|&node| self.nodes[node].applied < goal && !self.is_removed(node));
        self.progress.converged = late.is_none();
        hold!(
            "L5",
            late.is_none() || since <= LEAD_MICROS + LAG_MICROS,
            "node {} has applied {} of {goal} entries {since} us after the healing",
            late.unwrap_or(0) + 1,
            self.nodes[late.unwrap_or(0)].applied
        );
        Ok(())
    }

    /// Submits another fresh task, with a payload that a degraded node corrupts.
    pub(super) fn fragile_submit(&mut self) {
        let number = self.progress.fresh.len() as u32;
        if number >= FRESH_TASKS {
            self.progress.fresh.push(false);
            self.fresh_submit(number, format!("fresh-{number}").into());
        }
    }

    /// Submits another fresh task with the given schedule.
    pub(super) fn later_submit(&mut self, id: Box<str>, schedule: Schedule) {
        let number = self.progress.fresh.len() as u32;
        self.progress.fresh.push(false);
        self.submit_fresh(number, id, b"due later", schedule);
    }

    fn fresh_submit(&mut self, number: u32, id: Box<str>) {
        let payload = if number < FRESH_TASKS { &b"fresh"[..] } else { FRAGILE };
        self.submit_fresh(number, id, payload, Schedule::Now);
    }

    fn submit_fresh(
        &mut self,
        number: u32,
        id: Box<str>,
        payload: &'static [u8],
        schedule: Schedule,
    ) {
        let task = NewTask {
            id,
            name: "".into(),
            payload: Bytes::from_static(payload),
            priority: 9,
            schedule,
            profile: self.fresh_profile(),
            archived_upstreams: Vec::new(),
            absent_as_of: Some(dtask_core::spec::task::Absence::GENERATED),
            trace: dtask_core::spec::TraceContext::default(),
        };
        self.send_request(0, Request::Submit(vec![task]), Purpose::Liveness(number), 0);
    }

    pub(super) fn on_fresh_reply(&mut self, number: u32, call: &ClientCall, reply: Reply) {
        let id: Box<str> = match &call.request {
            Request::Submit(tasks) | Request::Resubmit(tasks) => tasks[0].id.clone(),
            Request::Wait { id, .. } => id.clone(),
            _ => return,
        };
        match reply {
            // The task may have run. To be sure of a run, the client uses another id.
            Reply::Submitted(results) if has_unknown_id(&results) => {
                self.fresh_submit(number, format!("{id}-again").into());
            }
            Reply::Submitted(results) if results.iter().all(Result::is_ok) => {
                self.send_request(0, Request::Wait { id, run: None }, Purpose::Liveness(number), 0);
            }
            Reply::Task(view) if view.status == TaskStatus::Succeeded => self.fresh_done(number),
            // The task has finished and left memory.
            Reply::NotLive { .. } if matches!(call.request, Request::Wait { .. }) => {
                self.fresh_done(number);
            }
            _ => self.retry_fresh(call.clone()),
        }
    }

    fn fresh_done(&mut self, number: u32) {
        if let Some(done) = self.progress.fresh.get_mut(number as usize) {
            *done = true;
        }
    }

    /// Retries a request at another node after a short wait.
    pub(super) fn retry_fresh(&mut self, call: ClientCall) {
        let call = super::requests::mark_as_resend(call);
        self.agenda.push(self.at + FRESH_PAUSE_MICROS, SimEvent::Retry(Box::new(call)));
    }

    /// The profile of fresh tasks. The second spare worker runs them or, without spare workers, the
    /// others do.
    pub(super) fn fresh_profile(&self) -> Profile {
        let retry = RetryPolicy {
            max_retries: 3,
            backoff: Backoff::Fixed,
            backoff_base_ms: 100,
            backoff_max_ms: 100,
            no_retry_exit: Vec::new(),
        };
        let names = &self.config.names;
        let (kind, queue) = if self.without_spares {
            (names.kinds[0], names.queues[0])
        } else {
            (FRESH_KIND, "fresh")
        };
        let about = TaskMetadata::default();
        Profile {
            kind: kind.into(),
            queue: queue.into(),
            retry,
            run_timeout_ms: 10_000,
            key: "".into(),
            debounce: None,
            about,
            conditions: None,
        }
    }
}
