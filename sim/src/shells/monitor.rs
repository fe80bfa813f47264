//! The monitor of one simulation run. It records each node's effects and disk syncs, and each
//! handler start, transaction and restart, and passes them to the invariant checkers.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use dtask_core::api::{Reply, Request};
use dtask_core::consensus::EnvelopeBody;
use dtask_core::effect::{Effect, LogEvent};
use dtask_core::frame::{Assignment, LeaderFrame};
use dtask_core::id::{InstanceId, NodeId, Ticket};
use dtask_core::log::{LogMetadata, Recovered};
use dtask_core::node::Node;

use super::clock::at;
use super::coverage;
use super::coverage::EventCounts;
use super::features::FeatureRecords;
use super::params::RunParams;
use crate::check::chain::{CommittedLog, WrittenEntries};
use crate::check::clients::ClientRecord;
use crate::check::durable::DiskModel;
use crate::check::effects::HandlerTracker;
use crate::check::ledger::LedgerEvent;
use crate::check::wire::RaftTraffic;
use crate::check::{Verdict, Violation};
use crate::world::history::HistoryDb;
use crate::world::trace::{RunTrace, TraceLine};

/// How long a worker that was paused has to stop its handlers after it resumes.
const RESUME_MICROS: u64 = 2_000_000;

/// A shared handle to the run's `Monitor`.
#[derive(Clone)]
pub struct MonitorHandle(Arc<Mutex<Monitor>>);

/// The monitor's record of one node, across restarts.
#[derive(Debug, Default)]
pub struct NodeMonitor {
    /// The number of times that the node has started.
    pub starts: u32,
    pub up: bool,
    /// The data that is certain to be on its disk.
    pub image: DiskModel,
    /// The log entries that it has written.
    pub said: WrittenEntries,
    /// The last applied index that it has reported.
    pub applied: u64,
    /// When it reported becoming leader, unless it has stepped down since.
    pub leads_since: Option<u64>,
    /// The result of auditing its state, once that has been requested.
    pub audit: Option<Result<(), String>>,
}

/// The monitor's record of one worker, across restarts.
#[derive(Debug, Default)]
pub struct WorkerMonitor {
    /// The number of times that the worker has started.
    pub starts: u32,
    pub up: bool,
    pub paused: bool,
    /// When it last resumed after a pause.
    pub resumed_at: Option<u64>,
}

/// Everything that the checkers know about a simulation run.
pub struct Monitor {
    pub draw: Arc<RunParams>,
    /// The first violation of an invariant.
    pub failure: Option<Violation>,
    /// The running hash of all events, and the most recent ones.
    pub trace: RunTrace,
    pub seen: EventCounts,
    pub nodes: Vec<NodeMonitor>,
    pub workers: Vec<WorkerMonitor>,
    /// The index of the worker that each instance belongs to.
    pub instances: BTreeMap<InstanceId, usize>,
    /// The committed Raft log.
    pub chain: CommittedLog,
    /// The submits that the cluster has acknowledged.
    pub promises: ClientRecord,
    /// The running handlers and their side effects.
    pub outside: HandlerTracker,
    pub history: HistoryDb,
    pub features: FeatureRecords,
    /// Fault injection has ended.
    pub healed: bool,
    /// Each node's state is to be audited at its next step.
    pub audit: bool,
    /// The deadline for the fresh tasks of the liveness phase, set once a leader exists.
    pub fresh_until: Option<u64>,
    /// The number of fresh tasks that have succeeded.
    pub fresh_done: usize,
    /// Tells the clients to read back the acknowledged tasks.
    pub read_back: bool,
    /// The clients have finished reading back.
    pub read: bool,
    /// The number of the newest access token that the cluster has acknowledged, or 0.
    pub newest_token: u8,
    /// The node that was leader most recently.
    leader: Option<usize>,
    wire: RaftTraffic,
}

/// The requests in flight at one node since its start, with their arrival times.
pub type PendingRequests = BTreeMap<Ticket, (Request, u64)>;

impl MonitorHandle {
    pub fn new(draw: Arc<RunParams>, verbose: bool) -> Self {
        let mut trace = RunTrace::default();
        trace.verbose = verbose;
        let books = Monitor {
            failure: None,
            trace,
            seen: EventCounts::default(),
            nodes: draw.node_places().map(|_| NodeMonitor::default()).collect(),
            workers: (0..draw.total_workers()).map(|_| WorkerMonitor::default()).collect(),
            instances: BTreeMap::new(),
            chain: CommittedLog::new(),
            promises: ClientRecord::default(),
            outside: HandlerTracker::default(),
            history: HistoryDb::default(),
            features: FeatureRecords::default(),
            healed: false,
            audit: false,
            fresh_until: None,
            fresh_done: 0,
            read_back: false,
            read: false,
            newest_token: 0,
            leader: None,
            wire: RaftTraffic::default(),
            draw,
        };
        Self(Arc::new(Mutex::new(books)))
    }

    pub fn books(&self) -> MutexGuard<'_, Monitor> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Monitor {
    /// Adds an event to the trace. `who` counts nodes from 1, workers from 101 and clients from
    /// 201. Fault injection is 0.
    pub fn note(&mut self, who: u32, kind: &'static str, numbers: [u64; 3]) {
        self.trace.push(TraceLine { at: at(), who, kind, numbers });
    }

    /// Records a verdict, keeping only the first violation.
    pub fn record_verdict(&mut self, verdict: Verdict) {
        if let Err(violation) = verdict {
            self.failure.get_or_insert(violation);
        }
    }

    /// Checks the effects of one step of the node at `place`, before its host performs them.
    pub fn on_step(
        &mut self,
        place: usize,
        input: &'static str,
        node: &Node,
        effects: &[Effect],
        asked: &mut PendingRequests,
    ) {
        let state = node.state();
        let digest = state.digest() as u64;
        let numbers = [effects.len() as u64, state.applied_index(), digest];
        self.note(place as u32 + 1, input, numbers);
        let verdict = self.check_effects(place, node, effects, asked);
        self.record_verdict(verdict);
        if self.audit && self.nodes[place].audit.is_none() {
            self.nodes[place].audit =
                Some(state.check_consistency().map_err(|error| error.to_string()));
        }
    }

    fn check_effects(
        &mut self,
        place: usize,
        node: &Node,
        effects: &[Effect],
        asked: &mut PendingRequests,
    ) -> Verdict {
        for effect in effects {
            if let Effect::Persist(persist) = effect {
                self.nodes[place].said.on_persist(persist);
                self.nodes[place].image.written(persist);
                if let Some(LogMetadata::Formed { voters, .. }) = &persist.metadata {
                    self.chain.formed(voters);
                }
            }
        }
        let mut applied = None;
        for effect in effects {
            if let Effect::Note(note) = effect {
                self.on_log_event(place, note, &mut applied)?;
            }
        }
        if let Some(index) = applied {
            self.applied(place, index)?;
        }
        let state = node.state();
        self.chain.s6_equal_index_equal_digest(place, state.applied_index(), state.digest())?;
        for effect in effects {
            match effect {
                Effect::Send(envelope) => {
                    let EnvelopeBody::Raft(messages) = &envelope.body else { continue };
                    let from = NodeId(place as u64 + 1);
                    for message in messages {
                        self.wire.sent(from, envelope.to, message)?;
                        let image = &self.nodes[place].image;
                        image.s4_claims_are_durable(from, envelope.to, message)?;
                    }
                }
                Effect::Reply { ticket, reply } => {
                    let more = matches!(reply, Reply::Output { end: false, .. });
                    let Some((request, asked_at)) = asked.get(ticket) else { continue };
                    self.check_reply(place, *asked_at, request, reply)?;
                    if !more {
                        asked.remove(ticket);
                    }
                }
                Effect::ToWorker { frame: LeaderFrame::Written(answers), .. } => {
                    let ledger = self.chain.ledger();
                    answers.iter().try_for_each(|it| ledger.s118_write_is_committed(it))?;
                }
                Effect::Halt { reason, .. } => {
                    return Err(Violation::new(
                        "L7",
                        format!("node {} halts: {reason}", place + 1),
                    ));
                }
                _ => {}
            }
        }
        Ok(())
    }

    fn on_log_event(
        &mut self,
        place: usize,
        note: &LogEvent,
        applied: &mut Option<u64>,
    ) -> Verdict {
        match note {
            LogEvent::Applied { index } => *applied = Some(*index),
            LogEvent::SnapshotInstalled { index } => {
                self.seen.hit(coverage::SNAPSHOT_INSTALLED);
                let books = &mut self.nodes[place];
                books.applied = books.applied.max(*index);
            }
            LogEvent::Leading { .. } => {
                if self.leader.replace(place).is_some_and(|before| before != place) {
                    self.seen.hit(coverage::LEADER_CHANGED);
                }
                self.nodes[place].leads_since = Some(at());
            }
            LogEvent::Following { .. } => self.nodes[place].leads_since = None,
            LogEvent::LeaseExpired { .. } => self.seen.hit(coverage::LEASE_EXPIRED),
            LogEvent::HistoryRefused { text, .. } => {
                return Err(Violation::new("S18", format!("node {}: {text}", place + 1)));
            }
            // This simulator never corrupts a state, so a node must not report that.
            LogEvent::Diverged { index } => {
                let what = format!("node {} reports a diverged state at {index}", place + 1);
                return Err(Violation::new("S6", what));
            }
            LogEvent::Fenced { .. } => self.seen.hit(coverage::STALE_REPORT),
            LogEvent::Formed { .. }
            | LogEvent::SnapshotTaken { .. }
            | LogEvent::Attempts(_)
            | LogEvent::StrictDedup(_)
            | LogEvent::ChosenIdsChecked(_)
            | LogEvent::RunFailed { .. }
            | LogEvent::TransferringLeadership { .. }
            | LogEvent::Warning { .. } => {}
        }
        Ok(())
    }

    fn applied(&mut self, place: usize, index: u64) -> Verdict {
        let node = &mut self.nodes[place];
        let from = node.applied.min(index);
        let meanings = self.chain.applied(place, &node.said, from, index, &self.promises)?;
        node.applied = index;
        node.said.trim(index.saturating_sub(64));
        for meaning in meanings {
            let what = match meaning {
                LedgerEvent::Closed { retried: true, .. } => coverage::RETRIED,
                LedgerEvent::Fired { .. } => coverage::FIRED,
                LedgerEvent::Triggered | LedgerEvent::Backfilled => coverage::TRIGGERED,
                LedgerEvent::Rerun { .. } => coverage::RAN_AGAIN,
                LedgerEvent::CancelledWaiting => coverage::CANCELLED_WAITING,
                LedgerEvent::CancelledRunning => coverage::CANCELLED_RUNNING,
                LedgerEvent::StaleReport => coverage::STALE_REPORT,
                LedgerEvent::Deleted { .. } => coverage::DELETED,
                LedgerEvent::Nothing
                | LedgerEvent::RepeatedAfterEdit
                | LedgerEvent::Edited { .. }
                | LedgerEvent::EditOvertaken
                | LedgerEvent::Resumed { .. }
                | LedgerEvent::Revived
                | LedgerEvent::RefusedByPause
                | LedgerEvent::SkippedAhead
                | LedgerEvent::Waits(_)
                | LedgerEvent::WriteRepeated
                | LedgerEvent::EventDelivered
                | LedgerEvent::EarlyEventTaken
                | LedgerEvent::EventNotAwaited
                | LedgerEvent::RaceWon(_)
                | LedgerEvent::SuccessReplaced
                | LedgerEvent::CompensationFailed
                | LedgerEvent::EndingFinished { .. }
                | LedgerEvent::JournalReused { .. }
                | LedgerEvent::LimitReached
                | LedgerEvent::StaleRow
                | LedgerEvent::RequestRepeated
                | LedgerEvent::RequestReused
                | LedgerEvent::Created { .. }
                | LedgerEvent::DeletedSince
                | LedgerEvent::Closed { retried: false, .. }
                | LedgerEvent::CancelTooLate
                | LedgerEvent::Forbidden
                | LedgerEvent::Notified
                | LedgerEvent::Hooked { .. }
                | LedgerEvent::MetHolder(_)
                | LedgerEvent::RerunMetHolder
                | LedgerEvent::NotifiedByDefault
                | LedgerEvent::AlarmExpired
                | LedgerEvent::FinishedByUpstream
                | LedgerEvent::Broadcast
                | LedgerEvent::StepsStopped
                | LedgerEvent::StepBegan { .. }
                | LedgerEvent::Dropped
                | LedgerEvent::Stored { .. }
                | LedgerEvent::Repeated
                | LedgerEvent::Conflict => continue,
            };
            self.seen.hit(what);
        }
        Ok(())
    }

    /// Records the start of a node, and checks the log that it has recovered (S25).
    pub fn node_starts(&mut self, place: usize, recovered: &Recovered) {
        if let Some((_, voters)) = &recovered.formed {
            self.chain.formed(voters);
        }
        let node = &mut self.nodes[place];
        node.starts += 1;
        node.up = true;
        node.said.restart(&recovered.entries);
        node.applied = recovered.meta.as_ref().map_or(0, |meta| meta.index);
        let life = node.starts;
        let verdict = node.image.s25_recovery_yields_a_written_prefix(recovered);
        self.record_verdict(verdict);
        self.note(place as u32 + 1, "starts", [u64::from(life), 0, 0]);
    }

    pub fn node_ends(&mut self, place: usize, why: &'static str) {
        let node = &mut self.nodes[place];
        node.up = false;
        node.leads_since = None;
        self.note(place as u32 + 1, why, [0, 0, 0]);
    }

    /// Returns a running node that considers itself leader.
    pub fn current_leader(&self) -> Option<usize> {
        self.nodes.iter().position(|node| node.up && node.leads_since.is_some())
    }

    /// Checks the start of a handler: its attempt must be committed (P7.2), S11 and S17 must hold,
    /// and its assignment must match the log (S33, S63, S118).
    pub fn handler_starts(&mut self, instance: InstanceId, assignment: &Assignment) {
        let verdict = self.start(instance, assignment);
        self.record_verdict(verdict);
    }

    fn start(&mut self, instance: InstanceId, assignment: &Assignment) -> Verdict {
        let instances = self.instances.keys().copied();
        let frozen = Vec::from_iter(instances.filter(|other| self.is_frozen(*other)));
        let ledger = self.chain.ledger();
        self.outside.started(ledger, instance, assignment, |other| frozen.contains(&other))?;
        ledger.s33_assignment_matches(assignment)
    }

    /// Whether a worker is paused, or has resumed too recently to have stopped its handlers.
    pub fn is_frozen(&self, instance: InstanceId) -> bool {
        self.instances.get(&instance).is_some_and(|&place| {
            let worker = &self.workers[place];
            worker.paused || worker.resumed_at.is_some_and(|thawed| at() < thawed + RESUME_MICROS)
        })
    }
}
