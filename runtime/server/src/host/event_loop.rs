//! The event loop of a node. Each iteration (a turn) feeds the queued inputs to the state machine,
//! flushes it and performs its effects. It makes no decisions about tasks.
//!
//! The inputs that arrive during one turn are fed in the next, up to a budget for each inbox, so
//! they share one log entry, one append per follower and one fsync.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::pin::Pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use dtask_client::clock::Clock;
use dtask_core::api::Reply;
use dtask_core::effect::Effect;
use dtask_core::frame::LeaderFrame;
use dtask_core::id::{SessionId, Ticket};
use dtask_core::machine::{Driver, Machine};
use dtask_core::node::Input;
use dtask_core::time::Now;
use tokio::sync::watch;
use tokio::time::Sleep;

use super::backup;
use super::inbox::{HostMessage, Inbox, ReplySender};
use super::peers::Peers;
use super::session::FrameSender;
use super::status::NodeStatus;
use crate::ports::{Disk, HistorySink};

/// How long a stopping leader waits for its leadership transfer.
const TRANSFER_MAX: Duration = Duration::from_secs(2);
/// How long a stopping node without peers keeps replying to requests that it has proposed.
const SETTLE_MAX: Duration = Duration::from_millis(300);
/// How late the timer may be. Two readings of the clocks give slightly different deadlines.
const TIMER_SLACK: Duration = Duration::from_micros(100);

#[derive(Debug, PartialEq, Eq)]
pub enum StopReason {
    ShutDown,
    /// The node cannot continue. The message says why and what to do.
    Halted(String),
    /// A write or fsync failed, so nothing more can be acknowledged (P4.4).
    DiskFailed,
}

/// The state machine and the I/O resources that the event loop runs on.
pub struct HostParts<M, C, D, H> {
    pub node: M,
    pub clock: C,
    pub disk: D,
    /// The number of the newest durable `Persist`, which the disk publishes.
    pub durable: watch::Receiver<u64>,
    pub history: H,
    pub peers: Peers,
    pub inbox: Inbox,
    pub status: Arc<NodeStatus>,
    /// Becomes true when the process must stop.
    pub shutdown: watch::Receiver<bool>,
}

/// Runs a node until it is shut down or halts, or its disk fails.
pub async fn run<M, C, D, H>(parts: HostParts<M, C, D, H>) -> StopReason
where
    M: Machine<Input = Input, Effect = Effect>,
    C: Clock,
    D: Disk,
    H: HistorySink,
{
    let HostParts { node, clock, disk, durable, history, peers, inbox, status, shutdown } = parts;
    if let Some(directory) = disk.directory() {
        status.metrics().watch_disk(directory);
    }
    let effects = EffectRunner {
        disk,
        history,
        peers,
        status,
        waiters: HashMap::new(),
        cut_off: Vec::new(),
        sessions: HashMap::new(),
        behind: BTreeMap::new(),
        unsynced: VecDeque::new(),
        snapshot_bytes: 0,
        halted: None,
    };
    let host = EventLoop {
        driver: Driver::new(node),
        clock,
        effects,
        inbox,
        durable,
        reported: 0,
        shutdown,
        timer: None,
    };
    host.run().await
}

struct EventLoop<M: Machine, C, D, H> {
    driver: Driver<M>,
    clock: C,
    /// Must be dropped before the disk. Dropping the disk joins its thread, which may be waiting
    /// for capacity in the inbox.
    inbox: Inbox,
    effects: EffectRunner<D, H>,
    durable: watch::Receiver<u64>,
    /// The newest durable number that the node has received.
    reported: u64,
    shutdown: watch::Receiver<bool>,
    /// It is kept between turns, because setting a timer costs two system calls. If the node's next
    /// deadline has moved to a later time, the timer only causes an idle turn.
    timer: Option<Pin<Box<Sleep>>>,
}

/// The event that ended the wait between two turns.
enum Wakeup {
    Stop,
    Durable,
    DiskGone,
    Arrived(HostMessage),
    Time,
}

impl<M, C, D, H> EventLoop<M, C, D, H>
where
    M: Machine<Input = Input, Effect = Effect>,
    C: Clock,
    D: Disk,
    H: HistorySink,
{
    async fn run(mut self) -> StopReason {
        // A sole voter has no input to wait for, so it needs a first turn to start.
        self.turn();
        let mut stopping: Option<tokio::time::Instant> = None;
        loop {
            if let Some(reason) = self.effects.halted.take() {
                return StopReason::Halted(reason);
            }
            let over = stopping.is_some_and(|until| {
                tokio::time::Instant::now() >= until || self.effects.has_stepped_down()
            });
            if over {
                return StopReason::ShutDown;
            }
            match self.wait(stopping).await {
                Wakeup::Stop => stopping = Some(self.begin_shutdown()),
                Wakeup::DiskGone => return StopReason::DiskFailed,
                Wakeup::Arrived(arrival) => {
                    Self::feed(&mut self.driver, &mut self.effects, self.clock.now(), arrival)
                }
                Wakeup::Durable | Wakeup::Time => {}
            }
            // Yield once, so that this thread's other tasks run. They wake the I/O threads and may
            // carry Raft streams.
            tokio::task::yield_now().await;
            self.turn();
        }
    }

    async fn wait(&mut self, stopping: Option<tokio::time::Instant>) -> Wakeup {
        let mut sleep = self.driver.sleep(self.clock.now());
        if let Some(until) = stopping {
            let left = until.saturating_duration_since(tokio::time::Instant::now());
            sleep = Some(sleep.map_or(left, |sleep| sleep.min(left)));
        }
        let timer = async {
            match sleep {
                // The timer has a resolution of 1 ms, and work that is already due must not wait.
                Some(Duration::ZERO) => {}
                Some(sleep) => {
                    let due = tokio::time::Instant::now() + sleep;
                    self.timer.take_if(|timer| timer.deadline() > due + TIMER_SLACK);
                    let new = || Box::pin(tokio::time::sleep_until(due));
                    self.timer.get_or_insert_with(new).await;
                    self.timer = None;
                }
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            biased;
            asked = self.shutdown.wait_for(|stop| *stop), if stopping.is_none() => {
                // A dropped sender also counts as a request to stop.
                drop(asked);
                Wakeup::Stop
            }
            durable = self.durable.changed() => match durable {
                Ok(()) => Wakeup::Durable,
                Err(_) => Wakeup::DiskGone,
            },
            Some(arrival) = self.inbox.arrivals.recv() => Wakeup::Arrived(arrival),
            () = timer => Wakeup::Time,
        }
    }

    /// Runs one turn: feeds the queued inputs, flushes the node and performs its effects (P1.2).
    fn turn(&mut self) {
        let now = self.clock.now();
        let n = *self.durable.borrow_and_update();
        if n > self.reported {
            self.reported = n;
            self.effects.synced(n);
            self.driver.feed(now, Input::Persisted { n });
        }
        let Self { inbox, driver, clock, effects, .. } = self;
        inbox.arrivals.take_turn(|arrival| Self::feed(driver, effects, clock.now(), arrival));
        for ticket in std::mem::take(&mut self.effects.cut_off) {
            self.driver.feed(now, Input::Abandon { ticket });
        }
        self.report_slow_workers();
        if self.inbox.take_missed_cancel() {
            self.cancel_abandoned();
        }
        let now = self.clock.now();
        if self.driver.sleep(now) == Some(Duration::ZERO) {
            self.driver.wake(now);
        }
        self.driver.flush(now);
        for effect in self.driver.effects() {
            self.effects.perform(effect);
        }
    }

    fn feed(
        driver: &mut Driver<M>,
        effects: &mut EffectRunner<D, H>,
        now: Now,
        arrival: HostMessage,
    ) {
        match arrival {
            HostMessage::Input(input) => {
                match &input {
                    Input::Abandon { ticket } => {
                        effects.waiters.remove(ticket);
                    }
                    Input::WorkerDisconnected { session } => {
                        effects.sessions.remove(session);
                    }
                    _ => {}
                }
                driver.feed(now, input);
            }
            // The client disconnected while its request was queued.
            HostMessage::Request { reply_to, .. } if reply_to.is_closed() => {}
            HostMessage::Request { ticket, request, by, reply_to } => {
                effects.waiters.insert(ticket, reply_to);
                driver.feed(now, Input::Request { ticket, request, by });
            }
            HostMessage::SessionOpened { session, frames } => {
                effects.sessions.insert(session, frames);
            }
        }
    }

    /// Tells the node which workers have fallen behind or caught up. The network has usually
    /// drained the queue since the last turn. A worker that catches up sends a frame, which causes
    /// a turn.
    fn report_slow_workers(&mut self) {
        let EffectRunner { behind, sessions, .. } = &mut self.effects;
        behind.retain(|&session, reported| {
            let behind = sessions.get(&session).is_some_and(FrameSender::is_behind);
            if std::mem::replace(reported, behind) != behind {
                self.driver.feed(self.clock.now(), Input::WorkerBehind { session, behind });
            }
            behind
        });
    }

    /// Cancels every request whose client has disconnected.
    fn cancel_abandoned(&mut self) {
        let now = self.clock.now();
        for (ticket, _) in self.effects.waiters.extract_if(|_, answer| answer.is_closed()) {
            self.driver.feed(now, Input::Abandon { ticket });
        }
    }

    fn begin_shutdown(&mut self) -> tokio::time::Instant {
        self.driver.feed(self.clock.now(), Input::Shutdown);
        let grace = if self.effects.peers.is_empty() { SETTLE_MAX } else { TRANSFER_MAX };
        tokio::time::Instant::now() + grace
    }
}

/// Performs the node's effects, and owns the resources that they need.
struct EffectRunner<D, H> {
    disk: D,
    history: H,
    peers: Peers,
    status: Arc<NodeStatus>,
    /// The reply channels of the requests in progress.
    waiters: HashMap<Ticket, ReplySender>,
    /// Streams that were dropped for being too slow. The node learns of them in the next turn.
    cut_off: Vec<Ticket>,
    /// The connected workers. An entry is removed on disconnect or by `CloseSession`.
    sessions: HashMap<SessionId, FrameSender>,
    /// The sessions that were behind at their last frame, and whether the node knows it.
    behind: BTreeMap<SessionId, bool>,
    /// The records that are being written, with their start times, for the fsync metric.
    unsynced: VecDeque<(u64, Instant)>,
    /// The size so far of the snapshot that is being written, for its metric.
    snapshot_bytes: u64,
    halted: Option<String>,
}

impl<D: Disk, H: HistorySink> EffectRunner<D, H> {
    fn perform(&mut self, effect: Effect) {
        match effect {
            Effect::Persist(persist) => {
                self.unsynced.push_back((persist.n, Instant::now()));
                self.disk.persist(persist);
            }
            Effect::Send(envelope) => self.peers.send(*envelope),
            Effect::SendSnapshot { to, index, term } => {
                let file = self.disk.snapshot_read(index);
                self.peers.send_snapshot(to, index, term, file);
            }
            Effect::SendBackup { ticket, index, head } => {
                if let Some(ReplySender::Stream(sender)) = self.waiters.remove(&ticket) {
                    tokio::spawn(backup::stream_backup(
                        sender,
                        head,
                        self.disk.snapshot_read(index),
                    ));
                }
            }
            Effect::SnapshotWrite { index, data } => {
                self.snapshot_bytes += data.len() as u64;
                self.disk.snapshot_write(index, data);
            }
            Effect::SnapshotFinish { index } => {
                self.status.metrics().snapshot(std::mem::take(&mut self.snapshot_bytes));
                self.disk.snapshot_finish(index);
            }
            Effect::SnapshotAbort { index } => {
                self.snapshot_bytes = 0;
                self.disk.snapshot_abort(index);
            }
            Effect::Reply { ticket, reply } => self.reply(ticket, reply),
            Effect::ToWorker { session, frame } => self.send_to_worker(session, frame),
            Effect::CloseSession { session } => {
                self.sessions.remove(&session);
            }
            Effect::OpenHistory { cluster } => self.history.open(cluster),
            Effect::StoreHistory(batch) => {
                self.status.metrics().count_history_batch(&batch);
                self.history.store(batch);
            }
            Effect::CloseHistory => self.history.close(),
            Effect::Links(links) => self.peers.set_links(&links),
            Effect::SetTokenGrants(passes) => self.status.authenticator().set_grants(*passes),
            Effect::Note(note) => self.status.record(&note),
            Effect::Halt { reason, .. } => self.halted = Some(reason),
        }
    }

    fn synced(&mut self, n: u64) {
        while let Some((_, began)) = self.unsynced.pop_front_if(|(number, _)| *number <= n) {
            self.status.metrics().synced(began.elapsed());
        }
    }

    /// Sends a reply. If the receiver is gone, its `Abandon` input is already in flight.
    fn reply(&mut self, ticket: Ticket, reply: Reply) {
        let more = matches!(reply, Reply::Output { end: false, .. } | Reply::Results(_));
        let Some(answer) = self.waiters.remove(&ticket) else { return };
        let sender = match answer {
            ReplySender::Once(sender) => return drop(sender.send(reply)),
            ReplySender::Stream(sender) => sender,
        };
        // A full queue means that the reader is too slow. Drop it, so that it resumes at its offset
        // (P7.9). The node learns of this in the next turn.
        let sent = sender.try_send(reply);
        if more && sent {
            self.waiters.insert(ticket, ReplySender::Stream(sender));
        } else if more {
            self.cut_off.push(ticket);
        }
    }

    /// Sends a frame. A worker whose queue is full loses its session and reconnects, and its Hello
    /// synchronizes both sides again.
    fn send_to_worker(&mut self, session: SessionId, frame: LeaderFrame) {
        let Some(frames) = self.sessions.get(&session) else { return };
        if !frames.send(frame) {
            self.sessions.remove(&session);
        } else if frames.is_behind() {
            self.behind.entry(session).or_default();
        }
    }

    fn has_stepped_down(&self) -> bool {
        !self.peers.is_empty() && !self.status.is_leader()
    }
}
