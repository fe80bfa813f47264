//! A restored cluster: one real node, started from the disk that a restore writes, with one worker.
//! It suffers no faults. Its disk and database reply at once, and its worker fails some attempts.

pub(super) mod files;

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use dtask_core::api::{Mutation, Request};
use dtask_core::consensus::{
    Envelope, EnvelopeBody, LogEntry, RaftMessage, SnapshotMeta, cluster_id,
};
use dtask_core::effect::{Effect, LogEvent};
use dtask_core::frame::{Assignment, AttemptReport, Hello, LeaderFrame, WorkerFrame};
use dtask_core::id::{ClusterId, Incarnation, InstanceId, NodeId, SessionId, Ticket, Token};
use dtask_core::limits;
use dtask_core::log::{LogIdentity, LogWriter};
use dtask_core::machine::Driver;
use dtask_core::member::FeatureLevels;
use dtask_core::node::{Input, Node, NodeConfig};
use dtask_core::spec::AttemptOutcome;
use dtask_core::state::command::entry::EntryBuilder;
use dtask_core::state::{Changes, Command, State};
use dtask_core::time::{Instant, Now, Timestamp};

use self::files::{broken, decode_snapshot, encode_snapshot, read_disk};
use super::call::ClientCall;
use super::disk::Disk;
use super::history::HistoryDb;
use super::log_thread::{GROUP, perform, snapshot_name};
use super::names::{KINDS, worker_labels, worker_name};
use crate::check::chain::{CommittedLog, WrittenEntries};
use crate::check::clients::ClientRecord;
use crate::check::restore::RestoreBaseline;
use crate::check::wire::kind;
use crate::check::{Verdict, Violation, history, hold};

/// Event-loop iterations (turns) of the node per second.
pub(super) const TURNS_PER_SECOND: u64 = 20;
/// The epoch that the node gives to an empty database.
const EPOCH: u64 = 7;
/// The term and membership version that the old nodes claim. The new cluster never reaches them.
const FOREIGN_TERM: u64 = 1 << 20;

/// A copy of the old cluster's checked log, continued with the entries of the restored cluster.
pub(super) struct ContinuedLog {
    chain: CommittedLog,
    written: WrittenEntries,
}

impl ContinuedLog {
    /// Continues `chain` at `restored`, which must have been restored from the state of `chain` at
    /// that state's own time. The ledger has not seen the entry by which the restore paused the
    /// cluster, so this applies the same pause again, to both.
    pub(super) fn new(
        chain: &CommittedLog,
        restored: &mut State,
        ended_ids_max: u64,
        promises: &ClientRecord,
    ) -> Result<Self, Violation> {
        let replica = decode_snapshot(&encode_snapshot(restored)?)?;
        let chain = chain.fork(replica.with_dedup_capacity(ended_ids_max));
        let mut log = Self { chain, written: WrittenEntries::default() };
        let mut entry = EntryBuilder::new(restored.level(), restored.at());
        entry.push(&Command::SetQueuePause { queue: "", pause: Some("restored") });
        let (index, data) = (restored.applied_index() + 1, entry.finish());
        restored.apply(index, &data, &mut Changes::default()).map_err(broken)?;
        log.written.restart(&[LogEntry { index, term: 0, conf_change: false, data }]);
        log.check(restored, promises)?;
        Ok(log)
    }

    /// Runs every check of the log on the entries that `state` has applied since the last call.
    fn check(&mut self, state: &State, promises: &ClientRecord) -> Verdict {
        let index = state.applied_index();
        self.chain.applied(0, &self.written, self.chain.len(), index, promises)?;
        self.chain.s6_equal_index_equal_digest(0, index, state.digest())
    }
}

/// The result of a restore, from which a [`RestoredCluster`] starts.
pub(super) struct Restored {
    pub(super) state: State,
    /// The old cluster's membership and term at the backup.
    pub(super) meta: SnapshotMeta,
    pub(super) baseline: RestoreBaseline,
    /// Present if the ledger can describe the restored state.
    pub(super) log: Option<ContinuedLog>,
}

/// The node of a restored cluster, with its database, its worker and its own clock.
pub(super) struct RestoredCluster {
    cluster: ClusterId,
    id: NodeId,
    driver: Driver<Node>,
    now: Now,
    turns: u64,
    tickets: u64,
    history: HistoryDb,
    baseline: RestoreBaseline,
    log: Option<ContinuedLog>,
    /// The worker's running attempts, each with the turn in which it ends and its report.
    running: BTreeMap<Token, (u64, AttemptReport)>,
}

impl RestoredCluster {
    /// Writes a disk, claims the database and starts the node at the time `wall`.
    pub(super) fn start(
        Restored { mut state, mut meta, baseline, log }: Restored,
        wall: Timestamp,
        finished_ids_max: u64,
        seed: u64,
    ) -> Result<Self, Violation> {
        meta.index = state.applied_index();
        let (id, incarnation) = (meta.next_node_id(), Incarnation(seed | 1));
        let founders = vec![(id, incarnation)];
        let (cluster, meta) = (cluster_id(&founders), meta.with_founders(&founders));
        let mut disk = Disk::default();
        disk.append(&snapshot_name(meta.index), &encode_snapshot(&mut state)?);
        let identity = LogIdentity { group: GROUP, node: id, incarnation };
        for op in LogWriter::restore(identity, (cluster, founders), meta, 0) {
            perform(&mut disk, &op);
        }
        let mut history = baseline.history().copy();
        history.set_owner(cluster);
        let found = read_disk(&disk, id)?.ok_or_else(|| broken("its log is not found"))?;
        let levels = FeatureLevels { max: state.level(), ..FeatureLevels::SUPPORTED };
        let defaults = NodeConfig::new(id, vec![id], incarnation, seed);
        Ok(Self {
            cluster,
            id,
            driver: Driver::new(Node::new(
                NodeConfig { levels, finished_ids_max, ..defaults },
                found,
            )),
            now: Now { mono: Instant::from_micros(1), wall },
            turns: 0,
            tickets: 0,
            history,
            baseline,
            log,
            running: BTreeMap::new(),
        })
    }

    /// Lets nodes of the old cluster claim that they lead this one and have removed its node.
    pub(super) fn receive_from<'a>(&mut self, senders: impl Iterator<Item = &'a Envelope>) {
        let heartbeat =
            RaftMessage { kind: kind::HEARTBEAT, term: FOREIGN_TERM, ..RaftMessage::default() };
        for sender in senders.filter(|sender| sender.cluster.is_some()) {
            let farewell = EnvelopeBody::Removed { changes: FOREIGN_TERM };
            for body in [EnvelopeBody::Raft(vec![heartbeat.clone()]), farewell] {
                self.feed(Input::Peer(Box::new(Envelope { to: self.id, body, ..sender.clone() })));
            }
        }
    }

    /// Checks that the node leads alone and starts nothing while paused, then resumes the cluster.
    pub(super) fn resume(&mut self, promises: &ClientRecord) -> Verdict {
        self.run(TURNS_PER_SECOND, promises)?;
        let view = self.driver.machine().cluster_view();
        let alone = view.members.ids().eq([self.id]) && view.term < FOREIGN_TERM;
        let leads = view.leader == Some(self.id);
        hold!("S45", alone && leads, "the restored node does not lead alone: {view:?}");
        self.feed_frame(WorkerFrame::Hello(Hello {
            name: worker_name(0),
            instance: InstanceId(self.cluster.0 | 1),
            slots: limits::WORKER_SLOTS_MAX,
            kinds: KINDS.map(Box::from).into(),
            queues: Vec::new(),
            labels: worker_labels(0),
            tokens: Vec::new(),
            draining: false,
            lease: limits::LEASE_TTL,
            durable: true,
            app: "".into(),
            urls: None,
        }));
        self.run(TURNS_PER_SECOND, promises)?;
        let opened = self.state().attempts_opened() - view.attempts_opened;
        hold!("S44", opened == 0, "the restored cluster opens {opened} attempts while paused");
        self.set_pause(None);
        Ok(())
    }

    /// Sends the node a copy of a client's request to the old cluster. The reply is discarded.
    pub(super) fn mirror(&mut self, call: &ClientCall) {
        let mut request = call.request.clone();
        match &mut request {
            // These concern the old cluster's nodes, or need a host that streams data.
            Request::Members(_)
            | Request::Transfer { .. }
            | Request::Backup
            | Request::Follow { .. } => return,
            // What was read from the old cluster's history database is not true of this one.
            Request::Submit(tasks) | Request::Resubmit(tasks) => {
                tasks.iter_mut().for_each(|task| task.archived_upstreams.clear());
            }
            Request::Mutate(Mutation::Trigger { upstreams, stored_run, .. }) => {
                upstreams.clear();
                *stored_run = None;
            }
            _ => {}
        }
        // An id that is free in the old cluster may be in use here, so the submit is a repeat.
        if let (Request::Submit(tasks), Some(log)) = (&mut request, &self.log) {
            let is_used = |id| log.chain.ledger().find(id).is_some_and(|(_, task)| !task.deleted);
            if tasks.iter().any(|task| is_used(&task.id)) {
                request = Request::Resubmit(std::mem::take(tasks));
            }
        }
        let ticket = self.next_ticket();
        let by = dtask_core::api::Requester { actor: call.by.clone(), ..Default::default() };
        self.feed(Input::Request { ticket, request, by });
    }

    /// Pauses the cluster, lets history catch up and runs the final checks.
    pub(super) fn finish(mut self, promises: &ClientRecord) -> Verdict {
        self.set_pause(Some("finished".into()));
        self.run(2 * TURNS_PER_SECOND, promises)?;
        let goal = self.state().changes();
        self.run(TURNS_PER_SECOND, promises)?;
        let stored = self.history.through();
        hold!("L4", stored >= goal, "the restored cluster has stored {stored} of {goal} changes");
        self.state().check_consistency().map_err(broken)?;
        if let Some(ContinuedLog { chain, .. }) = &self.log {
            chain.s10_everything_unfinished_is_awaited()?;
            history::s18_history_is_exact(chain, &self.history)?;
        }
        self.baseline.s45_history_continues(self.state(), &self.history)
    }

    /// Advances the cluster by a number of turns.
    pub(super) fn run(&mut self, turns: u64, promises: &ClientRecord) -> Verdict {
        let step = Duration::from_micros(1_000_000 / TURNS_PER_SECOND);
        for _ in 0..turns {
            self.turns += 1;
            self.now = Now { mono: self.now.mono + step, wall: self.now.wall + step };
            self.step_worker();
            self.driver.wake(self.now);
            self.driver.flush(self.now);
            let effects: Vec<Effect> = self.driver.effects().collect();
            if let Some(log) = &mut self.log {
                for effect in &effects {
                    if let Effect::Persist(persist) = effect {
                        log.written.on_persist(persist);
                    }
                }
                log.check(self.driver.machine().state(), promises)?;
            }
            effects.into_iter().try_for_each(|effect| self.perform(effect))?;
        }
        Ok(())
    }

    fn step_worker(&mut self) {
        let finished = self.running.extract_if(.., |_, (end, _)| *end <= self.turns);
        let reports: Vec<AttemptReport> = finished.map(|(_, (_, report))| report).collect();
        if !reports.is_empty() {
            self.feed_frame(WorkerFrame::Reports(reports));
        }
        if self.turns.is_multiple_of(TURNS_PER_SECOND) {
            let tokens = self.running.keys().copied().collect();
            self.feed_frame(WorkerFrame::Heartbeat { seq: self.turns, tokens });
        }
    }

    fn perform(&mut self, effect: Effect) -> Verdict {
        let refused = |why| broken(format!("the database refuses it: {why:?}"));
        match effect {
            Effect::Persist(persist) => self.feed(Input::Persisted { n: persist.n }),
            Effect::OpenHistory { cluster } => {
                let cursor = self.history.open(cluster, EPOCH).map_err(refused)?;
                self.feed(Input::HistoryReady { epoch: cursor.epoch, through: cursor.through });
            }
            Effect::StoreHistory(batch) => {
                if let Some(log) = &self.log {
                    history::s18_rows_are_committed(&log.chain, &batch)?;
                }
                let cursor = self.history.store(&batch).map_err(refused)?;
                self.feed(Input::HistoryStored { epoch: cursor.epoch, through: cursor.through });
            }
            Effect::ToWorker { frame: LeaderFrame::Open(assignments), .. } => {
                for given in &assignments {
                    self.baseline.s45_nothing_known_runs_again(self.state(), given)?;
                    if let Some(log) = &self.log {
                        log.chain.ledger().s33_assignment_matches(given)?;
                    }
                    // Most attempts end in the next turn, so that a short check sees retries.
                    let turns = if given.token.0 % 3 == 0 { given.token.0 % 32 } else { 0 };
                    self.running.insert(given.token, (self.turns + turns, report(given)));
                }
            }
            Effect::Halt { reason, .. } => return Err(broken(reason)),
            Effect::Note(LogEvent::HistoryRefused { text, .. }) => return Err(broken(text)),
            _ => {}
        }
        Ok(())
    }

    fn set_pause(&mut self, pause: Option<Box<str>>) {
        let (ticket, request) = (
            self.next_ticket(),
            Request::Mutate(Mutation::SetQueuePause { queue: "".into(), pause }),
        );
        self.feed(Input::Request { ticket, request, by: Default::default() });
    }

    const fn next_ticket(&mut self) -> Ticket {
        self.tickets += 1;
        Ticket(self.tickets)
    }

    fn feed_frame(&mut self, frame: WorkerFrame) {
        self.feed(Input::Worker { session: SessionId(1), frame });
    }

    fn feed(&mut self, input: Input) {
        if let Some(ContinuedLog { chain, .. }) = &mut self.log {
            let index = chain.len();
            match &input {
                Input::Request { ticket, request, by } => {
                    chain.intents.on_request(*ticket, request, by.actor.as_deref(), index);
                }
                Input::Worker { frame, .. } => chain.worker_messages.on_frame(frame),
                _ => {}
            }
        }
        self.driver.feed(self.now, input);
    }

    fn state(&self) -> &State {
        self.driver.machine().state()
    }
}

/// The worker's report. Most retries fail, so that runs use up the retries that they have left.
pub(super) fn report(given: &Assignment) -> AttemptReport {
    let fails = given.token.0.is_multiple_of(8) != (given.attempt > 1);
    AttemptReport {
        token: given.token,
        outcome: if fails { AttemptOutcome::Failed } else { AttemptOutcome::Succeeded },
        started_at: None,
        finished_at: None,
        exit_code: None,
        retryable: fails,
        output: Bytes::new(),
        error: "".into(),
        tail: Bytes::new(),
        again_after_ms: None,
        retry_after_ms: None,
        retry_exactly: false,
        error_class: Default::default(),
        progress: None,
        not_started: false,
        saved: None,
        suspension: None,
    }
}
