//! The simulated host of a scheduler node. It runs the `Node` state machine's event-loop iterations
//! (`turn`s) and timers, performs its effects in order, and can crash between any two of them.

use std::collections::BTreeMap;

use dtask_core::consensus::Envelope;
use dtask_core::effect::{Effect, PeerAddresses};
use dtask_core::frame::WorkerFrame;
use dtask_core::grant::TokenGrants;
use dtask_core::id::{ClusterId, SessionId};
use dtask_core::machine::{Driver, Machine as _};
use dtask_core::node::{Input, Node};
use dtask_core::rng::Rng;
use dtask_core::worker::ConnectionId;

use super::World;
use super::clock::MachineClock;
use super::config::Config;
use super::disk::Disk;
use super::event::{ProcessRef, SimEvent};
use super::log_thread::LogThread;
use super::node_faults::Disturbances;
use super::snapshot_thread::SnapshotThread;
use super::trace::Probe;
use super::transfer::HeldBytes;
use crate::check::chain::WrittenEntries;
use crate::check::durable::DiskModel;
use crate::check::duties::Duties;
use crate::check::fairness::FairnessChecker;
use crate::check::history::delay::DelayChecker;
use crate::check::leader::LeaderChecker;
use crate::check::node::NodeMonitor;
use crate::check::offers::WorkerOffers;
use crate::check::relay::Relay;

/// A scheduler process, its machine, and what the checkers track about it.
pub struct NodeHost {
    /// How often the process has been started.
    pub incarnation: u32,
    /// `None` while the process is down.
    pub driver: Option<Driver<Node>>,
    /// The checkers of the running process.
    pub monitor: Option<NodeMonitor>,
    pub(super) faults: Disturbances,
    pub clock: MachineClock,
    pub disk: Disk,
    pub log: LogThread,
    pub files: SnapshotThread,
    /// Received snapshot bytes that are not yet on its disk.
    pub held: HeldBytes,
    /// What is certainly durable on its disk, according to the checkers.
    pub image: DiskModel,
    /// The image of a disk that was wiped. Its owner never votes again, so its contents still count
    /// as held: a quorum then needs all remaining nodes.
    pub lost: Option<DiskModel>,
    /// The log entries that it has written.
    pub written: WrittenEntries,
    /// The latest applied index that it has reported.
    pub applied: u64,
    /// When it reported `applied`.
    pub applied_at: u64,
    pub paused_until: u64,
    /// Events that arrived while it was paused.
    pub backlog: Vec<SimEvent>,
    /// When its current iteration ends.
    pub turn_at: Option<u64>,
    pub wake_at: Option<u64>,
    /// It crashes after performing this many more effects.
    pub crash_after: Option<u32>,
    pub sessions: BTreeMap<SessionId, (ProcessRef, ConnectionId)>,
    /// The peers that it connects to, with their addresses.
    pub links: PeerAddresses,
    /// The access tokens that its authentication layer accepts.
    pub enforced_tokens: TokenGrants,
    /// How often the node updated those tokens in this iteration.
    pub token_updates: u32,
    /// What workers have told it about themselves.
    pub offers: WorkerOffers,
    /// The order in which it starts runs (L12, L13).
    pub turns: FairnessChecker,
    /// The checker of its housekeeping while it leads.
    pub duties: Duties,
    /// What it must pass on while it leads (S93).
    pub relay: Relay,
    /// The checker of its plans, deliveries and explanations while it leads.
    pub leader: LeaderChecker,
    /// The latest session id that it assigned.
    pub next_session: u64,
    pub history: HistoryClient,
    /// The group, cluster and sender of its messages, which snapshot chunks reuse.
    pub header: Option<Envelope>,
    /// The next wake-up is delivered even if the state machine's deadline has not passed.
    pub force_wake: bool,
    /// Consecutive iterations that ended with a deadline in the past (B4).
    pub spins: u32,
    /// When it last refused new work because of overload.
    pub refused_at: u64,
    /// Since when it has considered itself the leader.
    pub leads_since: Option<u64>,
    /// A bit has flipped in the synced part of its log.
    pub is_corrupt: bool,
    /// It has halted and does not restart.
    pub halted: bool,
}

/// The state of a host's connection to the history database.
#[derive(Clone, Debug, Default)]
pub struct HistoryClient {
    /// The cluster for which the node wants the database open.
    pub wanted: Option<ClusterId>,
    /// Counts connections, so that replies on an earlier one are dropped.
    pub generation: u32,
    /// When the latest transaction ends. The next one starts after it.
    pub busy_until: u64,
    pub checker: DelayChecker,
    /// The epoch that the host has last reported to its node, and that process.
    pub seen: Option<(u64, ProcessRef)>,
}

impl NodeHost {
    /// A node that is down and has an empty disk.
    pub fn draw(config: &Config, rng: &mut Rng) -> Self {
        Self {
            incarnation: 0,
            driver: None,
            monitor: None,
            faults: Disturbances::default(),
            clock: MachineClock::draw(rng, config.epoch, &config.clock),
            disk: Disk::default(),
            log: LogThread::default(),
            files: SnapshotThread::default(),
            held: HeldBytes::default(),
            image: DiskModel::default(),
            lost: None,
            written: WrittenEntries::default(),
            applied: 0,
            applied_at: 0,
            paused_until: 0,
            backlog: Vec::new(),
            turn_at: None,
            wake_at: None,
            crash_after: None,
            sessions: BTreeMap::new(),
            links: PeerAddresses::new(),
            enforced_tokens: TokenGrants::new(),
            token_updates: 0,
            offers: WorkerOffers::default(),
            turns: FairnessChecker::default(),
            duties: Duties::default(),
            relay: Relay::default(),
            leader: LeaderChecker::default(),
            next_session: 0,
            history: HistoryClient::default(),
            header: None,
            force_wake: false,
            spins: 0,
            refused_at: 0,
            leads_since: None,
            is_corrupt: false,
            halted: false,
        }
    }

    /// The durable image on which its acknowledgments rest.
    pub fn durable_image(&self) -> &DiskModel {
        self.lost.as_ref().unwrap_or(&self.image)
    }

    /// Its current Raft term, or 0 while it is down.
    pub fn term(&self) -> u64 {
        self.driver.as_ref().map_or(0, |driver| driver.machine().consensus().role_state().term)
    }

    pub const fn is_up(&self) -> bool {
        self.driver.is_some()
    }
}

/// B4: how many consecutive iterations may end with a deadline in the past. Writing a snapshot
/// takes many.
pub(super) const SPINS_MAX: u32 = 2_000;

/// The index of the node at an address.
pub(super) fn node_of(address: &str) -> Option<usize> {
    let number: usize = address.strip_prefix('n')?.split(':').next()?.parse().ok()?;
    number.checked_sub(1)
}

impl World {
    /// Kills a node. With `power`, unsynced data may be lost.
    pub(super) fn node_crash(&mut self, who: usize, power: bool) {
        let host = &mut self.nodes[who];
        if host.driver.take().is_none() {
            return;
        }
        if host.log.is_syncing() {
            self.probes.hit(Probe::CrashInSync);
        }
        self.log_crash(who);
        self.response_times.on_crash(who);
        let host = &mut self.nodes[who];
        host.backlog.clear();
        host.turn_at = None;
        host.wake_at = None;
        host.crash_after = None;
        host.faults.on_crash();
        host.history = HistoryClient::default();
        host.leads_since = None;
        host.offers = WorkerOffers::default();
        host.turns = FairnessChecker::default();
        host.leader = LeaderChecker::default();
        host.paused_until = 0;
        let lost = if power { host.disk.lose_power(&mut self.rng.disk) } else { 0 };
        if lost > 0 {
            self.probes.hit(Probe::SectorsLost);
        }
        let sessions = std::mem::take(&mut self.nodes[who].sessions);
        for (life, connection) in sessions.into_values() {
            // A killed process resets its connections at once, but a machine without power stays
            // silent.
            let late = if power { self.rng.net.below(10_000_000) } else { self.net.delay() };
            self.agenda.push(self.at + late, SimEvent::Disconnected(life, connection));
        }
        if !power {
            (0..self.nodes.len()).for_each(|other| self.reset_link(other, who));
        }
        self.note(who as u32 + 1, "node dies", [u64::from(power), lost as u64, 0]);
    }

    /// Feeds an input to a node, and schedules the end of its iteration.
    pub(super) fn node_feed(&mut self, who: usize, input: Input) {
        self.record_input(who, &input);
        if let Input::Request { request, .. } = &input {
            self.probes.cover(request);
        }
        let (at, turn) = (self.at, self.rng.turn.below(self.config.turn_micros));
        let host = &mut self.nodes[who];
        let Some(driver) = &mut host.driver else { return };
        host.history.checker.on_input(driver.machine(), &input);
        host.leader.on_input(host.clock.mono(at), driver.machine(), &input);
        if let Some(monitor) = &mut host.monitor {
            monitor.on_input(driver.machine(), host.clock.now(at), &input);
        }
        host.faults.wakes_early = false;
        driver.feed(host.clock.now(at), input);
        if host.turn_at.is_none() {
            let due = at + 1 + turn;
            host.turn_at = Some(due);
            self.agenda
                .push(due, SimEvent::NodeTurn(ProcessRef { who, incarnation: host.incarnation }));
        }
    }

    /// Handles a node's event. It is dropped if that incarnation has died, and deferred while the
    /// node is paused.
    pub(super) fn node_event(&mut self, life: ProcessRef, event: SimEvent) {
        let at = self.at;
        let host = &mut self.nodes[life.who];
        if host.driver.is_none() || host.incarnation != life.incarnation {
            return;
        }
        if host.paused_until > at && !matches!(event, SimEvent::NodeResume(_)) {
            host.backlog.push(event);
            return;
        }
        let who = life.who;
        match event {
            SimEvent::NodeTurn(_) => {
                // Only `node_wake` checks that a turn is early. A pause can delay this one.
                host.faults.wakes_early = false;
                self.node_turn(who);
            }
            SimEvent::NodeWake(_) => self.node_wake(who),
            SimEvent::NodeResume(_) => {
                host.offers.on_resume(at);
                self.response_times.on_resume(at, who);
                for event in std::mem::take(&mut host.backlog) {
                    self.agenda.push(at, event);
                }
                self.note(who as u32 + 1, "resumes", [0, 0, 0]);
                self.steer_after_fault(Some(who));
                self.nodes[who].wake_at = Some(at);
                self.nodes[who].force_wake = true;
                self.agenda.push(at, SimEvent::NodeWake(life));
            }
            SimEvent::LogSynced(_) => self.log_synced(who),
            SimEvent::LogIdle(_, offset) => self.log_idle(who, offset),
            SimEvent::SnapshotJob(_) => self.snapshot_job_done(who),
            SimEvent::Unreachable(_, to) => {
                self.note(who as u32 + 1, "unreachable", [to.0, 0, 0]);
                self.node_feed(who, Input::PeerUnreachable { to });
            }
            SimEvent::PeerProbe(_, peer, left) => self.probe_peer(life, peer, left),
            SimEvent::ToNode(_, session, frame)
                if self.nodes[who].sessions.contains_key(&session) =>
            {
                self.note(who as u32 + 1, "worker frame", [session.0, 0, 0]);
                if let WorkerFrame::Hello(hello) = &*frame {
                    self.nodes[who].turns.on_hello(hello);
                }
                self.nodes[who].offers.on_frame(at, session, &frame);
                self.on_worker_frame(who, session, &frame);
                self.node_feed(who, Input::Worker { session, frame: *frame });
            }
            SimEvent::SessionBehind(_, session, behind) => {
                self.nodes[who].offers.set_backlogged(session, behind);
                self.node_feed(who, Input::WorkerBehind { session, behind });
            }
            SimEvent::SessionGone(_, session)
                if self.nodes[who].sessions.remove(&session).is_some() =>
            {
                self.note(who as u32 + 1, "session gone", [session.0, 0, 0]);
                self.nodes[who].offers.on_disconnect(session);
                self.node_feed(who, Input::WorkerDisconnected { session });
            }
            SimEvent::HistoryOpen(_, generation, cluster) => {
                self.history_open(who, generation, cluster);
            }
            SimEvent::HistoryDone(_, generation, result) => {
                self.history_done(who, generation, result);
            }
            SimEvent::Transfer(_, transfer) => self.transfer_step(who, transfer),
            _ => {}
        }
    }

    fn node_wake(&mut self, who: usize) {
        let at = self.at;
        let host = &mut self.nodes[who];
        if host.wake_at.is_none_or(|wake| wake > at) {
            return;
        }
        host.wake_at = None;
        let Some(driver) = &mut host.driver else { return };
        let now = host.clock.now(at);
        let due = driver.sleep(now).is_some_and(|sleep| sleep.is_zero());
        // P1.4: an extra wake-up is harmless, and shows work that the deadline omits.
        let is_forced = std::mem::take(&mut host.force_wake);
        host.faults.wakes_early &= !due && !is_forced && host.turn_at.is_none();
        if !is_forced && !due && !host.faults.wakes_early {
            self.node_sleep(who);
            return;
        }
        let deadline = driver.machine().next_deadline();
        host.faults.wakes_early &= !deadline.is_some_and(|it| host.faults.is_overtaken(it, now));
        driver.wake(now);
        self.trace.push(super::trace::TraceLine {
            at,
            who: who as u32 + 1,
            kind: "wakes",
            numbers: [0, 0, 0],
        });
        self.node_turn(who);
    }

    /// Ends a node's iteration and performs its effects.
    pub(super) fn node_turn(&mut self, who: usize) {
        self.history_observe(who);
        let at = self.at;
        let host = &mut self.nodes[who];
        host.turn_at = None;
        let Some(driver) = &mut host.driver else { return };
        driver.machine_mut().observe_dispatch(|| host.leader.observer());
        driver.flush(*host.faults.last_turn.insert(host.clock.now(at)));
        let effects: Vec<Effect> = driver.effects().collect();
        if let Err(violation) = self.check_turn(who, &effects) {
            self.violate(violation);
            return;
        }
        if let Err(violation) = self.check_node(who, &effects) {
            self.violate(violation);
            return;
        }
        if let Err(violation) = self.l20_history_is_sent(who, &effects) {
            self.violate(violation);
            return;
        }
        if let Err(violation) = self.check_leader(who, &effects) {
            self.violate(violation);
            return;
        }
        let told = effects.iter().filter(|effect| matches!(effect, Effect::SetTokenGrants(_)));
        self.nodes[who].token_updates = told.count() as u32;
        for effect in effects {
            if !self.nodes[who].is_up() || self.failure.is_some() {
                return;
            }
            if let Some(fuse) = &mut self.nodes[who].crash_after {
                if *fuse == 0 {
                    self.probes.hit(Probe::CrashBetweenEffects);
                    self.crash_and_restart(who);
                    return;
                }
                *fuse -= 1;
            }
            self.node_effect(who, effect);
        }
        if let Err(violation) = self.s22_enforced_tokens_match_state(who) {
            self.violate(violation);
            return;
        }
        self.exit_if_due(who);
        self.node_sleep(who);
    }

    fn node_sleep(&mut self, who: usize) {
        let at = self.at;
        let host = &mut self.nodes[who];
        let Some(driver) = &host.driver else { return };
        let Some(sleep) = driver.sleep(host.clock.now(at)) else { return };
        host.spins = if sleep.is_zero() { host.spins + 1 } else { 0 };
        if host.spins > SPINS_MAX {
            let why = driver.machine().next_deadline().map_or("nothing", |deadline| deadline.why);
            self.fail("B4", format!("node {} spins on {why}", who + 1));
            return;
        }
        let span = host.clock.true_span(sleep).max(1);
        host.faults.wakes_early =
            span > 1_000 && host.turn_at.is_none() && self.node_faults.rng.chance(1, 32);
        let due = at + span - if host.faults.wakes_early { 100 } else { 0 };
        if host.wake_at.is_none_or(|wake| wake > due) {
            host.wake_at = Some(due);
            self.agenda
                .push(due, SimEvent::NodeWake(ProcessRef { who, incarnation: host.incarnation }));
        }
    }
}
