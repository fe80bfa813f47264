//! Follows one node's leaderships from its inputs and effects, and checks the decisions that the
//! log alone does not show: when it plans, in which order it serves its budgets, what it holds
//! back, and how it explains a wait.

pub mod admission;
mod confirmations;
mod delivery;
mod faults;
mod lines;
mod order;
mod overdue;
mod plans;
mod refusals;
mod sessions;
mod troubles;
mod wait_entries;
mod writes;

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use dtask_core::api::{Reply, Request, Requester};
use dtask_core::consensus::RaftRole;
use dtask_core::effect::Effect;
use dtask_core::id::{InstanceId, Ticket};
use dtask_core::leader::dispatch::observer::{DispatchEvent, DispatchObserver};
use dtask_core::machine::Driver;
use dtask_core::node::{Input, Node};
use dtask_core::state::State;
use dtask_core::time::{Instant, Now};

use self::confirmations::Confirmations;
use self::delivery::Deliveries;
use self::faults::PeerContact;
use self::plans::Plans;
use self::refusals::Figures;
use self::sessions::SessionModel;
use self::wait_entries::QuietLines;
use self::writes::Writes;
use super::ledger::Ledger;
use super::planner::ReferencePlanner;
use super::{Verdict, Violation};

/// How often the leader is asked for its workers, its troubles and the wait reasons of some tasks.
const QUERY_PERIOD: Duration = Duration::from_secs(1);
/// How many edited schedules are among those tasks.
const EDITED_MAX: usize = 3;

/// The checker of one node process.
#[derive(Clone, Debug, Default)]
pub struct LeaderChecker(Arc<Mutex<Model>>);

#[derive(Debug, Default)]
struct Model {
    sessions: SessionModel,
    peers: PeerContact,
    term: Term,
    /// The node runs without a history database, so it writes no wait entries.
    has_no_history: bool,
    /// The node shuts down. It then closes sessions that its leader does not forget.
    is_stopping: bool,
}

/// The part of the model that ends with a leadership.
#[derive(Debug, Default)]
struct Term {
    planner: ReferencePlanner,
    plans: Plans,
    deliveries: Deliveries,
    confirmations: Confirmations,
    figures: Figures,
    writes: Writes,
    lines: QuietLines,
    queried_at: Instant,
    /// The serial of the run whose wait reason was asked for last.
    queried_run: u64,
    /// A violation that the observer found during the current turn.
    violation: Option<Violation>,
}

/// One turn (event-loop iteration) of a node.
#[derive(Clone, Copy)]
pub struct Turn<'a> {
    pub now: Now,
    pub effects: &'a [Effect],
    /// The ledger of the committed log, which can be ahead of the node.
    pub ledger: &'a Ledger,
    /// Whether the ledger has exactly the entries that the node has applied.
    pub is_current: bool,
    /// Whether some node's state was corrupted, so that a leader may stop planning (L9).
    pub is_degraded: bool,
    pub delivery_bytes_max: usize,
    pub backlog_limit: u64,
}

impl LeaderChecker {
    /// The observer for a new leadership of the node.
    pub fn observer(&self) -> Box<dyn DispatchObserver> {
        self.model().term = Term::default();
        Box::new(self.clone())
    }

    /// The slots of a worker that the leader's commands in flight will take.
    pub fn reserved_slots(&self, instance: InstanceId) -> u32 {
        self.model().term.plans.reserved(instance)
    }

    /// Records an input that `node` is about to receive.
    pub fn on_input(&self, now: Instant, node: &Node, input: &Input) {
        let mut model = self.model();
        model.sessions.on_input(now, node, input);
        model.peers.on_input(now, node, input);
        model.term.confirmations.on_input(now, node, input);
        if node.is_leading() {
            model.term.writes.on_input(input);
        }
        model.is_stopping |= matches!(input, Input::Shutdown);
        model.has_no_history |= matches!(input, Input::HistoryReady { epoch: 0, .. });
    }

    /// Checks a turn whose effects were taken from `driver`, and now and then queries the leader.
    /// The queries change neither the node nor the trace.
    pub fn check_turn(&self, driver: &mut Driver<Node>, turn: &Turn<'_>) -> Verdict {
        let (Model { sessions, peers, term, has_no_history, is_stopping }, node) =
            (&mut *self.model(), driver.machine());
        if *is_stopping {
            return Ok(());
        }
        term.violation.take().map_or(Ok(()), Err)?;
        let (state, now) = (node.state(), turn.now.mono);
        if node.consensus().role() != RaftRole::Leader || !node.is_leading() {
            sessions.on_effects(now, state, turn.effects);
            sessions.on_inactive_turn(node);
            *peers = PeerContact::default();
            return term.writes.check_step_down(turn.effects);
        }
        let were_gathered = sessions.are_gathered(now);
        sessions.on_effects(now, state, turn.effects);
        sessions.count_slots(state);
        peers.on_turn(now, state);
        term.confirmations.s68_answers_are_confirmed(now, node, turn.effects)?;
        term.figures.s67_refusals_are_true(state, turn)?;
        let planned_at = term.plans.at;
        let plan = term.plans.end_turn(node, sessions, turn)?;
        if let Some(plan) = &plan {
            order::check(plan, state, sessions, were_gathered, turn)?;
            peers.s68_faults_have_lasted(now, &plan.commands)?;
            if !*has_no_history {
                overdue::s81_late_leader_is_recorded(plan, planned_at, state)?;
            }
        }
        let is_idle = plan.is_some() && term.plans.in_flight_since().is_none() && !turn.is_degraded;
        term.writes.check_turn(now, turn.effects, is_idle)?;
        term.deliveries.check_turn(state, sessions, &term.plans, turn)?;
        term.lines.on_turn(
            now,
            plan.as_ref().filter(|_| !*has_no_history),
            sessions,
            &term.plans,
        )?;
        if now.since(term.queried_at) < QUERY_PERIOD || !turn.is_current || turn.is_degraded {
            return Ok(());
        }
        term.queried_at = now;
        term.check_answers(driver, sessions, turn)
    }

    fn model(&self) -> MutexGuard<'_, Model> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl DispatchObserver for LeaderChecker {
    fn observe(&mut self, event: DispatchEvent<'_>) {
        let Model { sessions, term, .. } = &mut *self.model();
        term.plans.observe(event);
        if let DispatchEvent::Began { now, state, sessions: found, .. } = event {
            sessions.count_slots(state);
            let verdict = sessions.s43_free_slots_match(now, found, &term.plans);
            term.violation = term.violation.take().or(verdict.err());
        }
        term.planner.observe(event);
    }
}

impl Term {
    fn check_answers(
        &mut self,
        driver: &mut Driver<Node>,
        sessions: &SessionModel,
        turn: &Turn<'_>,
    ) -> Verdict {
        if let Some(Reply::Workers(views)) = ask(driver, turn.now, Request::Workers) {
            sessions.s43_listing_is_exact(turn.now.mono, &views, &self.plans)?;
        }
        let next = |after| turn.ledger.unfinished_after(after).next();
        self.queried_run = next(self.queried_run).or_else(|| next(0)).unwrap_or(0);
        // A run that has begun stays in its queue when its task is edited.
        let edited = turn.ledger.live_schedules().filter(|(_, task)| task.revision > 1);
        let edited = edited.flat_map(|(task, _)| turn.ledger.unfinished_runs(task).pop());
        let runs = edited.take(EDITED_MAX).chain([self.queried_run]);
        let ids = runs.filter_map(|run| turn.ledger.record(run)).map(|run| run.id.clone());
        let tasks: Vec<_> =
            ids.filter_map(|id| ask(driver, turn.now, Request::Task { id, stale: true })).collect();
        let troubles = ask(driver, turn.now, Request::Troubles);

        let state = driver.machine().state();
        let facts = Facts {
            now: turn.now,
            state,
            ledger: turn.ledger,
            sessions,
            plans: &self.plans,
            planner: &self.planner,
        };
        for reply in tasks {
            if let Reply::Task(view) = reply {
                facts.s27_leader_explains_the_wait(&view)?;
            }
        }
        if let Some(Reply::Troubles { troubles, capped }) = troubles {
            facts.s46_troubles_are_exact(troubles, capped)?;
        }
        self.lines.s81_lasting_reasons_are_recorded(&facts)
    }
}

/// Everything that is known about a leader at the end of a turn, if the ledger is current.
struct Facts<'a> {
    now: Now,
    /// The leader's state, whose queued runs and views S32 and S66 compare with the ledger.
    state: &'a State,
    ledger: &'a Ledger,
    sessions: &'a SessionModel,
    plans: &'a Plans,
    planner: &'a ReferencePlanner,
}

/// The reply to a query that a node answers at once.
fn ask(driver: &mut Driver<Node>, now: Now, request: Request) -> Option<Reply> {
    let (ticket, by) = (Ticket(u64::MAX), Requester::default());
    driver.feed(now, Input::Request { ticket, request, by });
    driver.effects().find_map(|effect| match effect {
        Effect::Reply { reply, .. } => Some(reply),
        _ => None,
    })
}

/// Whether a message shows a name or a number, and not only as a part of a longer one.
pub(super) fn mentions(text: &str, value: &str) -> bool {
    text.match_indices(value).any(|(at, _)| {
        let (before, after) = (&text[..at], &text[at + value.len()..]);
        !before.ends_with(char::is_alphanumeric) && !after.starts_with(char::is_alphanumeric)
    })
}
