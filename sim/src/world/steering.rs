//! Aims extra requests at the moments when bugs are most likely: right after a fault or a recovery,
//! and when a task is about to change state. They target the tasks that were touched last, so one
//! task meets several operations in a row.

use std::collections::VecDeque;
use std::sync::Arc;

use dtask_core::grant::Principal;
use dtask_core::rng::Rng;
use dtask_core::spec::role;
use dtask_core::spec::{NewTask, Schedule};
use dtask_core::time::Timestamp;

use super::World;
use super::config::{Config, FaultProfile, around, log_uniform};
use super::event::SimEvent;
use super::names::pick;
use super::operations::Operation;
use super::trace::Probe;

/// How many recently touched tasks are candidates.
const RECENT_MAX: usize = 8;
/// The shortest time between two bursts after faults. An election opens several windows at once.
const BURST_GAP_MICROS: u64 = 150_000;
/// State changes further ahead than this get no follow-up.
const HORIZON_MICROS: u64 = 20_000_000;

/// The operations of follow-ups, with their weights.
const OPERATIONS: [(Operation, usize); 15] = [
    (Operation::Resend, 2),
    (Operation::Conflict, 1),
    (Operation::Cancel, 3),
    (Operation::Get, 3),
    (Operation::Wait, 1),
    (Operation::Trigger, 6),
    (Operation::Delete, 1),
    (Operation::Read, 3),
    (Operation::Edit, 6),
    (Operation::Pause, 4),
    (Operation::Backfill, 3),
    (Operation::Dependent, 1),
    (Operation::Sibling, 3),
    (Operation::PauseQueue, 1),
    (Operation::LimitQueue, 1),
];

/// A request that is drawn when its time comes.
#[derive(Clone, Debug, Default)]
pub struct FollowUp {
    /// The task, or `None` for any recently touched one.
    task: Option<Box<str>>,
    /// The operation, or `None` to draw one.
    operation: Option<Operation>,
    /// The node to ask, or `None` for any.
    node: Option<usize>,
    /// The principal to send it as, or `None` to draw one.
    by: Option<Arc<Principal>>,
}

/// The recently touched tasks, and the rate limits of follow-ups.
#[derive(Debug)]
pub(super) struct Steering {
    rng: Rng,
    /// The mean time between follow-ups on single tasks, in microseconds. Zero disables steering.
    gap_micros: u64,
    recent: VecDeque<Box<str>>,
    next_burst_at: u64,
    /// When the next follow-up is allowed, for each [`FollowUpCause`].
    next_at: [u64; 3],
}

/// Why a single task gets a follow-up. Each cause has its own rate limit, so that a frequent one
/// does not crowd out the others.
#[derive(Clone, Copy, Debug)]
pub(super) enum FollowUpCause {
    /// A client has just submitted or changed it.
    Request,
    /// One of its attempts starts or ends.
    Attempt,
    /// Its due time or next fire time comes.
    Due,
}

impl Steering {
    pub(super) fn draw(mut rng: Rng, config: &Config) -> Self {
        let gap_micros = match config.profile {
            FaultProfile::Calm => 0,
            _ if config.mix.is_dense => log_uniform(&mut rng, 250_000, 2_000_000),
            _ => log_uniform(&mut rng, 2_000_000, 16_000_000),
        };
        Self { rng, gap_micros, recent: VecDeque::new(), next_burst_at: 0, next_at: [0; 3] }
    }

    /// Records that a request or an attempt touched a task. A step counts as its workflow.
    fn touch(&mut self, id: &str) -> Box<str> {
        let id: Box<str> = id.split('~').next().unwrap_or(id).into();
        self.recent.retain(|other| *other != id);
        self.recent.push_front(id.clone());
        self.recent.truncate(RECENT_MAX);
        id
    }
}

impl World {
    /// Sends a burst of requests into the window after a fault or a recovery. Half of them go to
    /// `node`, if the event concerns one.
    pub(super) fn steer_after_fault(&mut self, node: Option<usize>) {
        let steering = &mut self.steering;
        if self.healed || steering.gap_micros == 0 || self.at < steering.next_burst_at {
            return;
        }
        steering.next_burst_at = self.at + BURST_GAP_MICROS;
        let rng = &mut steering.rng;
        for _ in 0..rng.below(6) {
            let node = node.filter(|_| rng.chance(1, 2));
            let at = self.at + log_uniform(rng, 100, 1_500_000);
            self.agenda.push(at, SimEvent::FollowUp(FollowUp { node, ..FollowUp::default() }));
        }
    }

    /// Sends requests with an access token just before and after it expires.
    pub(super) fn steer_at_expiry(&mut self, by: &Arc<Principal>, until: Timestamp) {
        let left = until.since(self.workload_now()).as_micros() as u64;
        for _ in 0..3 {
            let at = self.near(left);
            let by = Some(Arc::clone(by));
            self.agenda.push(at, SimEvent::FollowUp(FollowUp { by, ..FollowUp::default() }));
        }
    }

    /// Records that a task was touched, and may send a request for it about `delay` µs from now.
    pub(super) fn steer_at_task(&mut self, id: &str, cause: FollowUpCause, delay: u64) {
        let steering = &mut self.steering;
        if self.healed || steering.gap_micros == 0 {
            return;
        }
        let task = Some(steering.touch(id));
        let next_at = &mut steering.next_at[cause as usize];
        if self.at < *next_at || delay > HORIZON_MICROS {
            return;
        }
        // The limit saves up for a few seconds, so that one task can get a chain of requests.
        let earliest = self.at.saturating_sub(3 * steering.gap_micros);
        *next_at = earliest.max(*next_at) + around(&mut steering.rng, steering.gap_micros);
        let (at, node) = (self.near(delay), self.leader());
        self.agenda.push(at, SimEvent::FollowUp(FollowUp { task, node, ..FollowUp::default() }));
    }

    /// Follows up on an acknowledged change, at once and when the task next falls due.
    pub(super) fn steer_after_change(&mut self, id: &str) {
        self.steer_at_task(id, FollowUpCause::Request, 0);
        if let Some(due) = self.lookup(id).and_then(|view| view.next_run_at) {
            self.steer_at_task(
                id,
                FollowUpCause::Due,
                due.since(self.workload_now()).as_micros() as u64,
            );
        }
    }

    /// Usually performs `operation` on a task within 2 s.
    pub(super) fn follow_soon(&mut self, id: &str, operation: Operation) {
        if self.steering.rng.chance(5, 6) {
            let (task, operation) = (Some(id.into()), Some(operation));
            let at = self.at + self.steering.rng.range(1, 2_000_000);
            self.agenda
                .push(at, SimEvent::FollowUp(FollowUp { task, operation, ..FollowUp::default() }));
        }
    }

    /// Performs `operation` on a task about `delay` µs from now.
    pub(super) fn steer(&mut self, id: &str, operation: Operation, delay: u64) {
        let at = self.near(delay);
        self.send_follow_up(id, Some(operation), at);
    }

    /// Sends `operation`, or a random one, for a task to the leader at the time `at`.
    pub(super) fn send_follow_up(&mut self, id: &str, operation: Option<Operation>, at: u64) {
        let (task, node) = (Some(id.into()), self.leader());
        self.agenda.push(at, SimEvent::FollowUp(FollowUp { task, operation, node, by: None }));
    }

    pub(super) fn follow_up(&mut self, FollowUp { task, operation, node, by }: FollowUp) {
        let Steering { rng, recent, .. } = &mut self.steering;
        let any = recent.get(rng.below(recent.len() as u64) as usize).cloned();
        let Some(id) = task.or(any).filter(|_| !self.healed) else { return };
        let Some((who, task)) = self.clients.iter().enumerate().find_map(|(who, client)| {
            // An operation on a child or a compensation needs only its id.
            let root = client.known.iter().rev().find(|task| *task.id == *role::root_of(&id))?;
            Some((who, NewTask { id: id.clone(), ..root.clone() }))
        }) else {
            return;
        };
        let recurs = matches!(task.schedule, Schedule::Recurring(_));
        let weighted = OPERATIONS.iter().flat_map(|&(it, weight)| std::iter::repeat_n(it, weight));
        let fitting: Vec<_> = weighted.filter(|it| recurs || *it != Operation::Backfill).collect();
        let operation = operation.unwrap_or_else(|| pick(rng, &fitting));
        let Some(request) = self.draw_operation(who, operation, task) else { return };
        let (mut call, patience) = self.draw_call(who, request, operation.purpose(), 0);
        (call.node, call.by) = (node.unwrap_or(call.node), by.or(call.by));
        self.probes.hit(Probe::FollowUp);
        self.call(call, patience);
    }

    /// Draws a time that is up to 0.5 s before or after `delay` µs from now, and usually close.
    fn near(&mut self, delay: u64) -> u64 {
        let rng = &mut self.steering.rng;
        let offset = log_uniform(rng, 200, 500_000);
        let is_early = offset < delay && rng.chance(1, 2);
        self.at + if is_early { delay - offset } else { delay + offset }
    }
}
