//! The cluster that begins again: one real node, started from the disk that a restore writes. Nothing goes
//! wrong around it: its disk and its database answer at once, and one worker succeeds with everything.

use std::time::Duration;

use bytes::Bytes;
use dtask_core::ask::Request;
use dtask_core::consensus::{Body, Envelope, RaftMessage, SnapshotMeta, cluster_id};
use dtask_core::effect::{Effect, Note};
use dtask_core::frame::{Assignment, Hello, LeaderFrame, Report, WorkerFrame};
use dtask_core::id::{ClusterId, Incarnation, InstanceId, NodeId, SessionId, Ticket};
use dtask_core::limits;
use dtask_core::log::{Identity, Writer};
use dtask_core::machine::Driver;
use dtask_core::member::{FIRST, Levels};
use dtask_core::node::{Input, Node, NodeConfig};
use dtask_core::spec::AttemptOutcome;
use dtask_core::state::State;
use dtask_core::time::{Instant, Now};

use super::disk::Disk;
use super::history::HistoryDb;
use super::recovery::{broken, look, walk};
use super::store::{GROUP, perform, snapshot_name};
use super::worker::KINDS;
use crate::check::heritage::Heritage;
use crate::check::wire::kind;
use crate::check::{Verdict, Violation, hold};

/// Turns in a second.
const TURNS: u32 = 20;
/// Of a database that it finds empty.
const EPOCH: u64 = 7;

/// The node, and its host.
pub(super) struct Heir {
    cluster: ClusterId,
    id: NodeId,
    driver: Driver<Node>,
    now: Now,
    history: HistoryDb,
}

impl Heir {
    /// Writes a disk, takes the database over, and starts.
    pub(super) fn begin(
        before: &SnapshotMeta,
        mut state: State,
        mut history: HistoryDb,
        seed: u64,
    ) -> Result<Self, Violation> {
        let (id, incarnation) = (before.heir(), Incarnation(seed | 1));
        let founders = vec![(id, incarnation)];
        let (cluster, meta) = (cluster_id(&founders), before.founded_anew(&founders));
        let mut disk = Disk::default();
        disk.append(&snapshot_name(meta.index), &walk(&mut state)?);
        let identity = Identity { group: GROUP, node: id, incarnation };
        for op in Writer::restore(identity, (cluster, founders), meta, 0) {
            perform(&mut disk, &op);
        }
        history.hand_to(cluster);
        let found = look(&disk, id)?.ok_or_else(|| broken("its log is not found"))?;
        let levels = Levels { from: FIRST, to: state.level() };
        let config = NodeConfig { levels, ..NodeConfig::new(id, vec![id], incarnation, seed) };
        let now = Now { mono: Instant::from_micros(1), wall: state.at() };
        Ok(Self { cluster, id, driver: Driver::new(Node::new(config, found)), now, history })
    }

    /// These senders claim to lead it, and to have removed it.
    pub(super) fn hears<'a>(&mut self, senders: impl Iterator<Item = &'a Envelope>) {
        let word = RaftMessage { kind: kind::HEARTBEAT, term: 1 << 20, ..RaftMessage::default() };
        for sender in senders.filter(|sender| sender.cluster.is_some()) {
            for body in [Body::Raft(vec![word.clone()]), Body::Farewell { changes: 1 << 20 }] {
                self.feed(Input::Peer(Box::new(Envelope { to: self.id, body, ..sender.clone() })));
            }
        }
    }

    /// It leads by itself, starts nothing until it is resumed, works for so long, and is paused again.
    pub(super) fn works(&mut self, seconds: u32, heritage: &Heritage<'_>) -> Verdict {
        self.goes_on(1, heritage)?;
        let view = self.driver.machine().cluster_view();
        let alone = view.members.ids().eq([self.id]) && view.term < 1 << 20;
        hold!(
            "S45",
            alone && view.leader == Some(self.id),
            "the heir does not lead alone: {view:?}"
        );
        self.worker_says(WorkerFrame::Hello(Hello {
            name: "new".into(),
            instance: InstanceId(self.cluster.0 | 1),
            slots: limits::WORKER_SLOTS_MAX,
            kinds: KINDS.map(Box::from).into(),
            queues: Vec::new(),
            labels: (0..8).map(|place| format!("place={place}").into()).collect(),
            tokens: Vec::new(),
            draining: false,
            lease: limits::LEASE_TTL,
        }));
        self.goes_on(1, heritage)?;
        let opened = self.state().attempts_opened() - view.attempts_opened;
        hold!("S44", opened == 0, "the heir opens {opened} attempts before it is resumed");
        for (pause, seconds) in [(None, seconds), (Some("enough".into()), 2)] {
            let request = Request::Valve { queue: "".into(), pause };
            self.feed(Input::Ask { ticket: Ticket(1), request, by: None });
            self.goes_on(seconds, heritage)?;
        }
        let goal = self.state().changes();
        self.goes_on(1, heritage)?;
        let stored = self.history.through();
        hold!("L4", stored >= goal, "the heir has stored {stored} of {goal} changes");
        self.state().audit().map_err(broken)?;
        heritage.s45_history_goes_on(self.state(), &self.history)
    }

    fn goes_on(&mut self, seconds: u32, heritage: &Heritage<'_>) -> Verdict {
        for turn in 0..seconds * TURNS {
            let step = Duration::from_secs(1) / TURNS;
            self.now = Now { mono: self.now.mono + step, wall: self.now.wall + step };
            if turn % TURNS == TURNS - 1 {
                self.worker_says(WorkerFrame::Heartbeat { seq: 1, tokens: Vec::new() });
            }
            self.driver.wake(self.now);
            self.driver.flush(self.now);
            for effect in self.driver.effects().collect::<Vec<_>>() {
                self.perform(effect, heritage)?;
            }
        }
        Ok(())
    }

    fn perform(&mut self, effect: Effect, heritage: &Heritage<'_>) -> Verdict {
        let refused = |why| broken(format!("the database says {why:?}"));
        match effect {
            Effect::Persist(persist) => self.feed(Input::Persisted { n: persist.n }),
            Effect::OpenHistory { cluster } => {
                let cursor = self.history.open(cluster, EPOCH).map_err(refused)?;
                self.feed(Input::HistoryReady { epoch: cursor.epoch, through: cursor.through });
            }
            Effect::StoreHistory(batch) => {
                let cursor = self.history.store(&batch).map_err(refused)?;
                self.feed(Input::HistoryStored { epoch: cursor.epoch, through: cursor.through });
            }
            Effect::ToWorker { frame: LeaderFrame::Open(given), .. } => {
                given
                    .iter()
                    .try_for_each(|it| heritage.s45_nothing_known_runs_again(self.state(), it))?;
                self.worker_says(WorkerFrame::Reports(given.iter().map(success).collect()));
            }
            Effect::Halt { reason } => return Err(broken(reason)),
            Effect::Note(Note::HistoryRefused { text }) => return Err(broken(text)),
            _ => {}
        }
        Ok(())
    }

    fn worker_says(&mut self, frame: WorkerFrame) {
        self.feed(Input::Worker { session: SessionId(1), frame });
    }

    fn feed(&mut self, input: Input) {
        self.driver.feed(self.now, input);
    }

    fn state(&self) -> &State {
        self.driver.machine().state()
    }
}

fn success(given: &Assignment) -> Report {
    Report {
        token: given.token,
        outcome: AttemptOutcome::Succeeded,
        started_at: None,
        finished_at: None,
        exit_code: None,
        retryable: false,
        output: Bytes::new(),
        error: "".into(),
        tail: Bytes::new(),
        again_after_ms: None,
        retry_after_ms: None,
        not_started: false,
        saved: None,
    }
}
