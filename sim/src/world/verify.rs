//! Passes the simulator's events to the checkers: each node's inputs and effects, each reply, each
//! handler's start and the end of the run.

mod probes;

use dtask_core::api::{Mutation, Rejection, Reply, Request};
use dtask_core::effect::{Effect, LogEvent};
use dtask_core::frame::Assignment;
use dtask_core::id::{InstanceId, Ticket, Token};
use dtask_core::node::Input;
use dtask_core::state::view::TaskStatus;

use super::World;
use super::call::{ClientCall, request_id_of};
use super::node::NodeHost;
use super::trace::Probe;
use crate::check::duties::LeaderTurn;
use crate::check::floor::s133_nothing_is_served_below_the_floor;
use crate::check::gaps::GapCoverage;
use crate::check::ledger::{LedgerEvent, PriorTask};
use crate::check::{Verdict, history, hold, replies};

/// How long after healing, and after an election, clocks and connections count as reliable.
const SETTLED_MICROS: u64 = 8_000_000;

impl World {
    /// Records the requests and worker frames that reach a node, for S65 and S68.
    pub(super) fn record_input(&mut self, who: usize, input: &Input) {
        let host = &mut self.nodes[who];
        let Some(state) = host.driver.as_ref().map(|driver| driver.machine().state()) else {
            return;
        };
        match input {
            Input::Request { ticket, request, by } => {
                let (key, by) = ((who, *ticket), by.actor.as_deref());
                let applied = state.applied_index();
                let intents = self.chain.intents.on_request(*ticket, request, by, applied);
                self.chain.intents.open.on_request(key, host.term(), intents);
                self.calls.reads.on_request(key, request, self.chain.len(), self.chain.ledger());
            }
            Input::Worker { session, frame } => {
                self.chain.worker_messages.on_frame(frame);
                if let Some(instance) = host.offers.instance_of(*session) {
                    host.duties.on_frame(host.clock.mono(self.at), *session, instance, frame);
                }
            }
            _ => {}
        }
    }

    /// Checks a leader's housekeeping after a turn (S68, L16).
    fn check_duties(&mut self, who: usize, effects: &[Effect]) -> Verdict {
        let mut duties = std::mem::take(&mut self.nodes[who].duties);
        let (host, now) = (&self.nodes[who], self.nodes[who].clock.mono(self.at));
        let leader = host.driver.as_ref().map(|it| it.machine()).filter(|node| node.is_leading());
        if let Some(node) = leader.filter(|_| !self.may_have_diverged(who)) {
            let led = self.at - host.leads_since.unwrap_or(self.at);
            let is_settled = self.healed && led.min(self.at - self.healed_at) > SETTLED_MICROS;
            let has_history = is_settled && self.history.down_until + SETTLED_MICROS < self.at;
            let turn = LeaderTurn {
                now,
                at: self.at,
                effects,
                state: node.state(),
                chain: &self.chain,
                offers: &host.offers,
                backlog_limit: self.config.history.backlog_limit(),
                history_through: if has_history { self.history.through() } else { 0 },
            };
            duties.s68_nothing_is_early(&turn)?;
            let is_idle =
                host.applied == self.chain.len() && host.written.term(host.applied + 1).is_none();
            // A degraded node can make the leader stop planning on purpose (L9).
            if is_idle && self.degradation.is_none() && duties.wants_sample(now) {
                let time = self.chain.ledger().at();
                let time = if is_settled { time.max(self.replicated_now(led)) } else { time };
                let is_down = |place: usize| match self.nodes.get(place)?.is_up() {
                    true => (is_settled && self.core.contains(&place)).then_some(false),
                    false => Some(true),
                };
                let has_duplicates = self.config.net.duplicate_permille > 0;
                let echo = if has_duplicates { super::doctor::ECHO_MICROS } else { 0 };
                let echo = std::time::Duration::from_micros(echo);
                duties.l16_nothing_stays_due(&turn, time, is_down, echo)?;
            }
        } else {
            duties.on_follower_turn(now);
        }
        self.nodes[who].duties = duties;
        Ok(())
    }

    /// Checks the effects of a turn (event-loop iteration) before any of them is performed.
    pub(super) fn check_turn(&mut self, who: usize, effects: &[Effect]) -> Verdict {
        if let Some(driver) = &self.nodes[who].driver {
            s133_nothing_is_served_below_the_floor(driver.machine(), effects)?;
        }
        for effect in effects {
            if let Effect::Persist(persist) = effect {
                self.nodes[who].written.on_persist(persist);
            }
        }
        let wrote = |effect: &Effect| match effect {
            Effect::Persist(persist) => !persist.entries.is_empty(),
            _ => false,
        };
        if self.nodes[who].leads_since.is_some() && effects.iter().any(wrote) {
            self.b1_new_work_leaves_room(who)?;
        }
        let heard = effects.windows(2).any(|pair| match pair {
            [Effect::Note(LogEvent::SnapshotInstalled { .. }), Effect::SetTokenGrants(passes)] => {
                **passes != self.nodes[who].enforced_tokens
            }
            _ => false,
        });
        if heard {
            self.probes.hit(Probe::PassBySnapshot);
        }
        let mut applied = None;
        for effect in effects {
            match effect {
                Effect::Note(LogEvent::Applied { index }) => applied = Some(*index),
                Effect::Note(LogEvent::SnapshotInstalled { index }) => {
                    self.on_state_replaced(who);
                    self.nodes[who].applied_at = self.at;
                    self.nodes[who].applied = self.nodes[who].applied.max(*index);
                }
                _ => {}
            }
        }
        if let Some(index) = applied
            && self.may_have_diverged(who)
        {
            let host = &mut self.nodes[who];
            host.applied = index;
            host.written.trim(index.saturating_sub(64));
            return Ok(());
        }
        if let Some(index) = applied {
            let host = &mut self.nodes[who];
            host.applied_at = self.at;
            let from = host.applied.min(index);
            let meanings = self.chain.applied(who, &host.written, from, index, &self.promises)?;
            host.applied = index;
            host.written.trim(index.saturating_sub(64));
            if !meanings.is_empty() {
                self.b1_within_bounds()?;
                self.aim_at_short_states();
            }
            self.b1_history_is_bounded()?;
            for meaning in meanings {
                match meaning {
                    LedgerEvent::Closed { token, .. } => {
                        self.outside.s11_closed_attempt_has_no_handler(token)?;
                    }
                    LedgerEvent::Stored { epoch, through } => {
                        self.settled.s42_stored_changes_are_confirmed(epoch, through)?;
                    }
                    LedgerEvent::EndingFinished { run, end } => {
                        self.s123_compensations_follow_the_oracle(run, end)?;
                    }
                    LedgerEvent::JournalReused { run, old, copy } => {
                        self.s125_retry_is_as_asked(run, old, copy)?;
                    }
                    _ => {}
                }
                self.s9_resend_creates_nothing(meaning)?;
                self.probe_observation(who, meaning);
            }
        }
        self.check_proposals(who, effects)?;
        self.check_duties(who, effects)?;

        for effect in effects {
            if let Effect::Persist(persist) = effect {
                self.chain.level().s24_nothing_is_written_above_the_level(who, persist)?;
            }
        }
        let halts = effects.iter().any(|effect| matches!(effect, Effect::Halt { .. }));
        if let Some(driver) = self.nodes[who].driver.as_ref().filter(|_| !halts) {
            let (node, members) = (driver.machine(), self.chain.members());
            let (index, table) = (node.state().applied_index(), node.consensus().members());
            members.s23_all_have_one_table(who, index, table)?;
        }
        self.check_digest(who)
    }

    /// B1: new work in flight takes at most 75% of the limit, unless it is a single submit (P8.4).
    fn b1_new_work_leaves_room(&self, who: usize) -> Verdict {
        let host = &self.nodes[who];
        let new = host.written.new_work(host.applied);
        let share = self.config.inflight_bytes / 4 * 3;
        hold!(
            "B1",
            new <= share.max(self.largest_submit),
            "node {} has proposed {new} bytes of new work, of {share}",
            who + 1
        );
        Ok(())
    }

    /// L8: a cancel is admitted under every overload (P8.4).
    fn l8_a_cancel_is_admitted(&mut self, who: usize, call: &ClientCall, reply: &Reply) -> Verdict {
        let full = matches!(reply, Reply::Rejected(Rejection::Full { .. }));
        let cancel = matches!(call.request, Request::Mutate(Mutation::Cancel { .. }));
        hold!("L8", !(full && cancel), "node {} refuses a cancel: {reply:?}", who + 1);
        let host = &mut self.nodes[who];
        if full {
            host.refused_at = self.at;
            self.probes.hit(Probe::FullRefused);
        } else if cancel && matches!(reply, Reply::Task(_)) && host.refused_at >= call.sent_at {
            self.probes.hit(Probe::CancelUnderLoad);
        }
        Ok(())
    }

    /// S6 for the node's own state.
    fn check_digest(&mut self, who: usize) -> Verdict {
        if self.may_have_diverged(who) {
            self.check_repaired(who);
            return Ok(());
        }
        let Some(driver) = &self.nodes[who].driver else { return Ok(()) };
        let state = driver.machine().state();
        let (index, digest) = (state.applied_index(), state.digest());
        self.trace.fold(digest as u64);
        self.chain.s6_equal_index_equal_digest(who, index, digest)?;
        if self.nodes[who].applied_at == self.at {
            self.chain.s6_equal_index_equal_views(who, state)?;
        }
        Ok(())
    }

    /// S9: a marked resend for a deleted task creates nothing (P8.2), unless that task's id was
    /// evicted.
    fn s9_resend_creates_nothing(&self, meaning: LedgerEvent) -> Verdict {
        let LedgerEvent::Created { serial, after: PriorTask::DeletedBeforeResend, .. } = meaning
        else {
            return Ok(());
        };
        hold!(
            "S9",
            self.evicts_ids_early(),
            "serial {serial} is a re-send of a task that was deleted"
        );
        Ok(())
    }

    /// Whether the history backlog is so large that new work is refused (P9.5).
    pub(super) fn is_history_backlog_full(&self) -> bool {
        self.chain.state().outbox_bytes() > self.config.history.backlog_limit() / 4 * 3
    }

    /// Checks a reply as it leaves a node.
    pub(super) fn check_reply(
        &mut self,
        who: usize,
        (ticket, call): (Ticket, &ClientCall),
        reply: &Reply,
    ) -> Verdict {
        self.l8_a_cancel_is_admitted(who, call, reply)?;
        if self.may_have_diverged(who) {
            return self.l9_diverged_node_serves_nothing(who, &call.request, reply);
        }
        self.s22_token_change_is_enforced_before_reply(who, &call.request, reply)?;
        self.check_request_id(call, reply)?;
        self.chain.intents.s65_acknowledged_change_is_committed(
            ticket,
            &call.request,
            call.by.as_deref(),
            reply,
        )?;
        // The reply is as old as the request, and the node may have applied more in the same turn.
        if self.nodes[who].applied == self.chain.len() && self.nodes[who].applied_at < self.at {
            self.chain.ledger().s66_reply_matches(&call.request, reply)?;
            self.chain.ledger().s67_rejection_has_a_reason(&call.request, reply)?;
        }
        self.check_reply_to_client(who, ticket, &call.request, reply)?;
        match (&call.request, reply) {
            (Request::Submit(tasks) | Request::Resubmit(tasks), Reply::Submitted(results)) => {
                hold!(
                    "S8",
                    tasks.len() == results.len(),
                    "{} answers for {} tasks",
                    results.len(),
                    tasks.len()
                );
                for (task, result) in tasks.iter().zip(results) {
                    if let Err(Rejection::Forgotten | Rejection::Evicted(_)) = result {
                        self.s9_only_resend_is_forgotten(call)?;
                    }
                    if result == &Err(Rejection::Forgotten) {
                        let has_gap = self.history.gaps().next().is_some();
                        self.chain.ledger().s9_forgotten_submit_has_a_cause(&task.id, has_gap)?;
                    }
                    let Ok(accepted) = result else { continue };
                    let (id, serial) = (&task.id, accepted.serial);
                    let images: Vec<_> = self.nodes.iter().map(NodeHost::durable_image).collect();
                    replies::s4_an_acknowledged_task_is_durable(
                        &self.chain,
                        &images,
                        who,
                        id,
                        serial,
                    )?;
                    self.chain.ledger().s66_acceptance_matches(id, accepted)?;
                    if accepted.holder.is_some() {
                        self.chain.ledger().s111_reply_names_the_holder(task, accepted)?;
                        continue;
                    }
                    self.promises.s7_accepted_task_is_not_deleted(call.sent_at, id, accepted)?;
                    let before = self.promises.acknowledged(
                        (who, self.at),
                        &task.id,
                        accepted,
                        self.chain.ledger(),
                    )?;
                    if before.is_some_and(|before| before.leader != who) {
                        self.probes.hit(Probe::RepeatAfterFailover);
                    }
                }
            }
            (_, Reply::Rejected(Rejection::Forgotten)) => {
                self.s9_only_resend_is_forgotten(call)?;
            }
            (Request::Mutate(Mutation::Cancel { id, .. }), Reply::Task(view)) => {
                if view.status != TaskStatus::Cancelled {
                    return Ok(());
                }
                let outside = &mut self.outside;
                replies::s17_cancelled_task_is_idle(&self.chain, outside, id, view)?;
            }
            (
                Request::Task { stale: false, id } | Request::Wait { id, .. },
                Reply::NotLive { .. } | Reply::Rejected(Rejection::NotFound { .. }),
            ) => {
                let ledger = self.chain.ledger();
                let moment = (call.sent_at, self.nodes[who].applied);
                self.promises.s19_read_sees_acknowledged_task(id, moment, ledger)?;
            }
            (Request::Task { stale: false, .. }, Reply::Task(view)) => {
                self.told.s19_a_read_sees_a_change(call.sent_at, view, self.chain.ledger())?;
                self.check_wait_reason(who, view)?;
            }
            (Request::Task { stale: true, .. }, Reply::Task(view)) => {
                self.check_wait_reason(who, view)?
            }
            (Request::Queues { only: None, stale: false }, Reply::Queues(views)) => {
                let ledger = self.chain.ledger();
                self.told.s19_a_read_sees_a_paused_queue(call.sent_at, views, ledger)?;
            }
            _ => {}
        }
        Ok(())
    }

    /// S7 and S9 for a request with an id.
    fn check_request_id(&mut self, call: &ClientCall, reply: &Reply) -> Verdict {
        let Some(request) = request_id_of(&call.request) else { return Ok(()) };
        let ledger = self.chain.ledger();
        match reply {
            Reply::Task(_) | Reply::Claimed { .. } | Reply::Event(_) | Reply::Repeated { .. } => {
                if matches!(reply, Reply::Repeated { .. }) {
                    self.probes.hit(Probe::RepeatedAfterItsTask);
                }
                self.promises.s7_an_answered_request_is_in_the_log(self.at, request, ledger)
            }
            // A small deduplication table also evicts request ids early.
            _ if self.evicts_ids_early() => Ok(()),
            // A repeat is told if its task was deleted in the meantime, even if the id is used again.
            Reply::Rejected(Rejection::NotFound { id })
                if ledger.records().any(|(_, task)| task.id == *id && task.deleted) =>
            {
                Ok(())
            }
            Reply::NotLive { .. }
            | Reply::Rejected(
                Rejection::NotFound { .. }
                | Rejection::Terminal { .. }
                | Rejection::Running
                | Rejection::InGap
                | Rejection::Invalid { .. },
            ) => self.promises.s9_an_answered_request_is_recognised(
                (call.sent_at, &call.request),
                request,
                reply,
                ledger,
            ),
            _ => Ok(()),
        }
    }

    /// S9: only a marked resend, a first try that one may have overtaken, or a chosen id is refused
    /// because the id may have been evicted, and only if the table has overflowed (P8.2).
    fn s9_only_resend_is_forgotten(&self, call: &ClientCall) -> Verdict {
        let ledger = self.chain.ledger();
        let marked = match &call.request {
            Request::Resubmit(_) => true,
            Request::Submit(tasks) => tasks.iter().any(|it| {
                ledger.is_strict(&it.id) || ledger.was_resent(&it.id) || ledger.is_chosen(it)
            }),
            Request::Mutate(
                Mutation::Trigger { request, retry, .. }
                | Mutation::Cancel { request, retry, .. }
                | Mutation::Backfill { request, retry, .. },
            ) => request.as_ref().is_some_and(|key| *retry || ledger.was_resent(key)),
            Request::Mutate(Mutation::SendEvent(it)) => {
                it.request.as_ref().is_some_and(|key| it.retry || ledger.was_resent(key))
            }
            _ => false,
        };
        let kept = ledger.ids_kept();
        hold!(
            "S9",
            marked && kept > self.config.ended_ids_max,
            "{:?} is refused as forgotten when {kept} ids have been kept",
            call.request
        );
        Ok(())
    }

    /// Checks the start of a handler: its attempt is committed (P7.2), and S11 and S17 hold.
    pub(super) fn check_handler_start(
        &mut self,
        instance: InstanceId,
        assignment: &Assignment,
    ) -> Verdict {
        // No worker is exempt, even if it is frozen, dead or cut off, because its watchdog is not
        // (P7.4).
        self.outside.started(self.chain.ledger(), instance, assignment, |_| false)
    }

    /// S11: when a lease expires, its handler is already dead (P7.4).
    pub(super) fn lease_expired(&mut self, token: Token) {
        if let Some(who) = self.workers.iter().position(|w| w.handlers.contains_key(&token)) {
            let what = format!("the lease of {token} ends while worker {} runs it", who + 1);
            self.fail("S11", what);
        }
    }

    /// S18: whether the newest task with this id finished in a gap that the database records.
    fn is_excused(&self, id: &str) -> bool {
        let gaps = self.history.gaps().map(|gap| (gap.from, gap.to));
        let excuses = GapCoverage::new(gaps, self.chain.departed(), self.chain.state());
        self.chain.ledger().find(id).is_some_and(|(serial, _)| excuses.task(id, serial))
    }

    /// Checks S6, S7, S10 and S18 in full at the end of a run.
    pub(super) fn check_final_state(&self) -> Verdict {
        let (ledger, state) = (self.chain.ledger(), self.chain.state());
        self.promises.s7_nothing_acknowledged_is_lost(
            ledger,
            |id| state.find(id).is_some(),
            |id| self.history.task(id).is_some() || self.is_excused(id),
        )?;
        history::s18_history_is_exact(&self.chain, &self.history)?;
        for &node in self.core.iter().filter(|&&node| !self.may_have_diverged(node)) {
            self.s6_derived_structures_fit(node)?;
        }
        self.chain.s10_everything_unfinished_is_awaited()
    }
}
