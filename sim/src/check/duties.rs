//! The leader's housekeeping, checked in both directions even during faults: it never acts too
//! early (S68), and it does not stay idle while something is due (L16, L24).
//!
//! A leader is *idle* at the end of a turn (event-loop iteration) if it has applied all of its
//! entries, so that it has just planned and found nothing to propose.

use std::collections::BTreeMap;
use std::time::Duration;

use dtask_core::effect::{Effect, LogEvent};
use dtask_core::frame::WorkerFrame;
use dtask_core::id::{InstanceId, NodeId, RecordRef, Serial, SessionId, Token};
use dtask_core::state::command::entry::EntryRef;
use dtask_core::state::{ClusterFault, Command, FaultKind, State};
use dtask_core::time::{Instant, Timestamp};

use super::chain::CommittedLog;
use super::leases::{LeaseTracker, PAUSE_TOLERANCE, TimeRange};
use super::ledger::LedgerRecord;
use super::members::MemberRole;
use super::offers::WorkerOffers;
use super::{Verdict, hold};

/// How often an idle leader's duties are listed.
const SAMPLE_PERIOD: Duration = Duration::from_secs(1);
/// How long a duty can stay due while the leader commits other entries.
const OVERDUE_MAX: Duration = Duration::from_secs(4);
/// The same while it commits nothing, because leadership transfers block all proposals.
const OVERDUE_BLOCKED_MAX: Duration = Duration::from_secs(15);
/// How long a worker must have been gone before its instance is retired.
const RETIRE_AFTER: Duration = Duration::from_secs(300);
/// How long a new leader waits for workers to reconnect before it starts a broadcast.
const GATHER_WORKERS: Duration = Duration::from_secs(15);
/// How long the leader can take to notice that a node or the history database is down or back.
const DETECT_FAULT: Duration = Duration::from_secs(10);
/// The unfinished runs that one sample examines.
const SAMPLE_RUNS_MAX: usize = 64;

/// Something that the leader must put into the log. It changes with every step of progress.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Duty {
    ExpireLease(Token),
    TimeOut(Token),
    Retire(InstanceId),
    Fire { task: Box<str>, fire_time: Timestamp },
    Replan { task: Box<str>, next: Timestamp },
    Release { task: Box<str>, fire_time: Timestamp },
    Backfill { serial: u64, next: Timestamp },
    Alarm(Timestamp),
    RaiseLevel(u32),
    Evict { stored: u64 },
    BeginSteps { serial: u64 },
    Dispatch { serial: u64, worker: InstanceId, newest: Token },
    ReportNode { node: NodeId, is_down: bool, delay: Duration },
}

/// One turn of a leader.
pub struct LeaderTurn<'a> {
    /// The node's monotonic clock.
    pub now: Instant,
    /// The simulator's clock, in microseconds.
    pub at: u64,
    pub effects: &'a [Effect],
    /// The node's own state, which can be behind the chain's.
    pub state: &'a State,
    pub chain: &'a CommittedLog,
    pub offers: &'a WorkerOffers,
    pub backlog_limit: u64,
    /// The last change in the history database, or 0 unless the leader has long been able to reach it.
    pub history_through: u64,
}

/// Follows one node through its leaderships.
#[derive(Clone, Debug, Default)]
pub struct Duties {
    last_turn: Instant,
    leadership: Option<Leadership>,
}

#[derive(Clone, Debug, Default)]
struct Leadership {
    term: u64,
    began: TimeRange,
    leases: LeaseTracker,
    /// Whether the history backlog has come close to its limit.
    was_backlog_full: bool,
    /// The smallest `node_fault_after` that was in effect.
    fault_delay_min: Duration,
    /// The same for `trouble_after`.
    trouble_delay_min: Option<Duration>,
    sampled_at: Instant,
    /// When each duty was first seen to be due, and the applied index at that time.
    due: BTreeMap<Duty, (Instant, u64)>,
}

impl Duties {
    /// Records a frame that the node receives from a worker.
    pub fn on_frame(
        &mut self,
        now: Instant,
        session: SessionId,
        instance: InstanceId,
        frame: &WorkerFrame,
    ) {
        if let Some(leadership) = &mut self.leadership {
            leadership.leases.on_worker_frame(now, session, instance, frame);
        }
    }

    /// Records a turn in which the node does not lead.
    pub fn on_follower_turn(&mut self, now: Instant) {
        *self = Self { last_turn: now, leadership: None };
    }

    /// S68: nothing that the leader does in this turn is early.
    pub fn s68_nothing_is_early(&mut self, turn: &LeaderTurn<'_>) -> Verdict {
        let earliest = std::mem::replace(&mut self.last_turn, turn.now).min(turn.now);
        let now = TimeRange { earliest, latest: turn.now };
        let (mut is_new, mut has_applied) = (false, false);
        for effect in turn.effects {
            match effect {
                Effect::Note(LogEvent::Leading { term }) => {
                    let (term, fault_delay_min) = (*term, Duration::MAX);
                    self.leadership = Some(Leadership {
                        term,
                        began: now,
                        fault_delay_min,
                        ..Default::default()
                    });
                    is_new = true;
                }
                Effect::Note(LogEvent::Applied { .. }) => has_applied = true,
                _ => {}
            }
        }
        let Some(leadership) = &mut self.leadership else { return Ok(()) };
        let pause = turn.now.since(earliest);
        if pause > PAUSE_TOLERANCE / 2 {
            leadership.leases.on_pause(pause);
            leadership.due.clear();
        }
        if is_new || has_applied {
            leadership.leases.on_applied(now, is_new, turn.state, turn.chain.ledger());
            leadership.was_backlog_full |= turn.state.outbox_bytes() > turn.backlog_limit / 10 * 8;
            let delay = turn.state.settings().map(|row| row.values.node_fault_after_ms);
            let delay = delay.map_or(Duration::MAX, Duration::from_millis);
            leadership.fault_delay_min = leadership.fault_delay_min.min(delay);
            let delay =
                turn.state.settings().map(|row| Duration::from_millis(row.values.trouble_after_ms));
            leadership.trouble_delay_min =
                leadership.trouble_delay_min.into_iter().chain(delay).min();
        }
        turn.effects.iter().try_for_each(|effect| leadership.on_effect(now, effect, turn))
    }

    /// Whether [`Self::l16_nothing_stays_due`] should be called if the leader is idle.
    pub fn wants_sample(&self, now: Instant) -> bool {
        self.leadership.as_ref().is_some_and(|it| now.since(it.sampled_at) >= SAMPLE_PERIOD)
    }

    /// L16: no duty stays due under an idle leader that has applied the whole chain. Replicated
    /// time has reached at least `time`. `is_down` tells whether a node is certainly down or
    /// certainly reachable. Duplicates of a dead node's messages can arrive for the time `echo`.
    pub fn l16_nothing_stays_due(
        &mut self,
        turn: &LeaderTurn<'_>,
        time: Timestamp,
        is_down: impl Fn(usize) -> Option<bool>,
        echo: Duration,
    ) -> Verdict {
        let Some(leadership) = &mut self.leadership else { return Ok(()) };
        leadership.sampled_at = turn.now;
        let mut duties = leadership.timer_duties(turn, time);
        leadership.add_dispatch_duties(turn, &mut duties);
        let (ledger, members) = (turn.chain.ledger(), turn.chain.members().now());
        for place in members.all(MemberRole::Voter).chain(members.all(MemberRole::Learner)) {
            let node = NodeId(place as u64 + 1);
            let reported = ledger.is_reported(ClusterFault { kind: FaultKind::Unreachable, node });
            let is_down = is_down(place).filter(|is_down| reported == Some(!is_down));
            // A shorter delay can make an old fault due at once, and the leader needs time to react.
            let delay = ledger.node_fault_after();
            duties.extend(is_down.map(|is_down| Duty::ReportNode { node, is_down, delay }));
        }
        if turn.chain.level().may_rise(&members) {
            duties.push(Duty::RaiseLevel(turn.chain.level().now() + 1));
        }

        let before = std::mem::take(&mut leadership.due);
        for duty in duties {
            let (since, index) = before.get(&duty).copied().unwrap_or((turn.now, turn.chain.len()));
            let is_blocked = turn.chain.len() == index;
            let limit = if is_blocked { OVERDUE_BLOCKED_MAX } else { OVERDUE_MAX };
            let limit = match duty {
                Duty::ReportNode { delay, is_down: true, .. } => {
                    limit + DETECT_FAULT + delay + echo
                }
                Duty::ReportNode { delay, .. } => limit + DETECT_FAULT + delay,
                Duty::Evict { .. } => limit + DETECT_FAULT,
                _ => limit,
            };
            let overdue = turn.now.since(since);
            hold!(
                match duty {
                    Duty::Replan { .. } => "L24",
                    Duty::Release { .. } => "L33",
                    _ => "L16",
                },
                overdue <= limit,
                "the leader is idle, but {duty:?} is due for {overdue:?}"
            );
            leadership.due.insert(duty, (since, index));
        }
        Ok(())
    }
}

impl Leadership {
    fn on_effect(&mut self, now: TimeRange, effect: &Effect, turn: &LeaderTurn<'_>) -> Verdict {
        match effect {
            Effect::ToWorker { session, frame } => {
                self.leases.on_leader_frame(now, *session, frame)
            }
            Effect::Note(LogEvent::LeaseExpired { token, .. }) => {
                self.leases.s68_lease_has_expired(turn.now, *token)
            }
            Effect::Persist(persist) => {
                let own =
                    persist.entries.iter().filter(|it| it.term == self.term && !it.conf_change);
                own.filter_map(|entry| EntryRef::parse(&entry.data).ok())
                    .flat_map(|entry| entry.commands().flatten())
                    .try_for_each(|command| self.s68_command_is_due(&command, turn))
            }
            _ => Ok(()),
        }
    }

    fn s68_command_is_due(&self, command: &Command<'_>, turn: &LeaderTurn<'_>) -> Verdict {
        let led = turn.now.since(self.began.earliest);
        let is_due = match command {
            Command::TimeOut { token, .. } => {
                return self.leases.s68_attempt_has_timed_out(turn.now, *token);
            }
            Command::RetireInstance { instance } => {
                let silence = self.leases.last_heard(*instance).map(|at| turn.now.since(at));
                // The worker can return between the plan and its proposal.
                let has_left = |silence| silence >= RETIRE_AFTER || silence < OVERDUE_MAX;
                led >= RETIRE_AFTER && silence.is_none_or(has_left)
            }
            Command::HistoryDropped { .. } => self.was_backlog_full,
            Command::Trouble(_) => Some(led) >= self.trouble_delay_min,
            Command::Fault { .. } => led >= self.fault_delay_min,
            _ => true,
        };
        hold!("S68", is_due, "{command:?} is proposed early, after leading for {led:?}");
        Ok(())
    }

    /// The duties that only time makes due.
    fn timer_duties(&self, turn: &LeaderTurn<'_>, time: Timestamp) -> Vec<Duty> {
        let ledger = turn.chain.ledger();
        let mut duties = Vec::new();
        duties.extend(self.leases.expired(turn.now).map(Duty::ExpireLease));
        duties.extend(self.leases.timed_out(turn.now).map(Duty::TimeOut));
        // The leader looks for instances to retire once per period.
        if turn.now.since(self.began.latest) > 3 * RETIRE_AFTER {
            let gone = ledger.instances().filter(|instance| {
                turn.offers.of(*instance).is_none() && ledger.open_of(*instance) == 0
            });
            duties.extend(gone.map(Duty::Retire));
        }
        let fires = ledger.fire_times().filter(|(_, since)| *since <= time);
        duties.extend(fires.map(|(id, fire_time)| Duty::Fire { task: id.into(), fire_time }));
        let outdated = ledger.outdated_plans(time.max(ledger.at()));
        duties.extend(outdated.map(|(id, next)| Duty::Replan { task: id.into(), next }));
        let held = ledger.needless_holds(time.max(ledger.at()));
        duties.extend(held.map(|(id, fire_time)| Duty::Release { task: id.into(), fire_time }));
        // A backfill waits while the history backlog is large (P9.5).
        if turn.state.outbox_bytes() < turn.backlog_limit / 2 {
            duties.extend(
                ledger.due_backfills().map(|(serial, next)| Duty::Backfill { serial, next }),
            );
        }
        // A cluster that a restore has replaced is paused, and no longer owns the database.
        let stored = turn.state.stored();
        if stored < turn.history_through && ledger.queue_paused_at("").is_none() {
            duties.push(Duty::Evict { stored });
        }
        duties.extend(ledger.first_alarm().filter(|alarm| *alarm <= time).map(Duty::Alarm));
        duties
    }

    /// Adds the queued runs that could start, also in queues with limits and for concurrency keys.
    fn add_dispatch_duties(&self, turn: &LeaderTurn<'_>, duties: &mut Vec<Duty>) {
        let ledger = turn.chain.ledger();
        let workers: Vec<_> = turn.offers.available(turn.at).collect();
        // A worker keeps slots free for a run that needs several.
        let free = workers.iter().filter(|offer| {
            ledger.slots_of(offer.hello.instance) < offer.hello.slots
                && !ledger.multi_slot_runs().any(|run| offer.fits(&run.profile))
        });
        let free: Vec<_> = free.collect();
        let may_start = |(serial, run): &(u64, &LedgerRecord)| {
            turn.state.is_ready(RecordRef { slot: run.slot, serial: Serial(*serial) })
                && ledger.has_room(&run.profile.queue)
                && !ledger.is_key_full(run)
        };
        for (serial, run) in ledger.unfinished().take(SAMPLE_RUNS_MAX).filter(may_start) {
            let profile = &run.profile;
            if !profile.has_steps() {
                let worker = free.iter().find(|offer| offer.fits(profile));
                duties.extend(worker.map(|offer| {
                    let worker = offer.hello.instance;
                    Duty::Dispatch { serial, worker, newest: ledger.newest_of(worker) }
                }));
            } else if profile.key.is_empty() {
                let has_workers = turn.now.since(self.began.latest) > GATHER_WORKERS
                    && workers.iter().any(|offer| offer.can_run(profile));
                let may_begin = !profile.conditions().needs.broadcast || has_workers;
                duties.extend(may_begin.then_some(Duty::BeginSteps { serial }));
            }
        }
    }
}
