//! When a worker connects, to which server, and when it sends heartbeats and gives a connection up.

use std::collections::BTreeMap;
use std::time::Duration;

use dtask_core::time::Instant;
use dtask_core::worker::ConnectionId;

use crate::check::{Verdict, hold};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
const WELCOME_TIMEOUT: Duration = Duration::from_secs(3);
const HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(4);
/// How long bulk data on the connection postpones the heartbeat timeout.
const TRANSFER_TIMEOUT: Duration = Duration::from_millis(2_500);
/// The redirects that are followed between two backoffs.
const HOPS_MAX: u32 = 2;

/// A worker's connection to a node, by the worker's clock.
#[derive(Debug, Default)]
pub(super) struct SessionModel {
    servers: Vec<Box<str>>,
    phase: Phase,
    /// The latest connection, and its server.
    connection: ConnectionId,
    server: Box<str>,
    /// The position in `servers` that the rotation has reached.
    rotation: usize,
    failures: u32,
    hops: u32,
    /// When the newest answered `Hello` or heartbeat was sent.
    pub(super) answered: Instant,
    /// The number of the latest heartbeat.
    pub(super) seq: u64,
}

#[derive(Debug)]
enum Phase {
    /// The next connect is due in this range.
    Waiting {
        earliest: Instant,
        latest: Instant,
        next: NextServer,
    },
    Connecting {
        since: Instant,
    },
    Greeting {
        since: Instant,
    },
    Open(OpenSession),
    Closed,
}

#[derive(Debug)]
enum NextServer {
    InRotation,
    /// The next in the rotation, unless that is the one that has just failed.
    Another,
    Leader(Box<str>),
}

#[derive(Debug)]
struct OpenSession {
    interval: Duration,
    next_heartbeat: Instant,
    /// When each unanswered heartbeat was sent.
    unanswered: BTreeMap<u64, Instant>,
    excused_until: Instant,
}

impl Default for Phase {
    fn default() -> Self {
        let (earliest, latest) = Default::default();
        Self::Waiting { earliest, latest, next: NextServer::InRotation }
    }
}

impl SessionModel {
    pub(super) fn new(servers: Vec<Box<str>>) -> Self {
        Self { servers, ..Self::default() }
    }

    /// The connection that is being set up or in use.
    pub(super) fn current(&self) -> Option<ConnectionId> {
        (!matches!(self.phase, Phase::Waiting { .. } | Phase::Closed)).then_some(self.connection)
    }

    pub(super) const fn is_open(&self) -> bool {
        matches!(self.phase, Phase::Open(_))
    }

    /// S92: a worker connects only after its backoff, to the leader if it was told one, and else to
    /// the next server.
    pub(super) fn s92_connect_is_due(
        &mut self,
        now: Instant,
        connection: ConnectionId,
        server: &str,
    ) -> Verdict {
        let is_due = match &self.phase {
            Phase::Waiting { earliest, next: NextServer::Leader(leader), .. } => {
                now >= *earliest && server == &**leader
            }
            Phase::Waiting { earliest, next, .. } => {
                let listed = |position: usize| &*self.servers[position % self.servers.len()];
                let has_failed = listed(self.rotation) == &*self.server;
                self.rotation += 1 + usize::from(has_failed && matches!(next, NextServer::Another));
                now >= *earliest && server == listed(self.rotation - 1)
            }
            _ => false,
        };
        let is_new = connection > self.connection;
        hold!("S92", is_due && is_new, "a worker connects to {server} at {now:?}: {self:?}");
        (self.connection, self.server) = (connection, server.into());
        self.phase = Phase::Connecting { since: now };
        Ok(())
    }

    /// Returns whether the worker must send its `Hello`.
    pub(super) fn on_connected(&mut self, now: Instant) -> bool {
        let is_expected = matches!(self.phase, Phase::Connecting { .. });
        if is_expected {
            self.phase = Phase::Greeting { since: now };
        }
        is_expected
    }

    pub(super) fn on_welcome(&mut self, interval: Duration) {
        let Phase::Greeting { since } = self.phase else { return };
        (self.failures, self.hops, self.answered) = (0, 0, since);
        self.phase = Phase::Open(OpenSession {
            interval,
            next_heartbeat: since + interval,
            unanswered: BTreeMap::new(),
            excused_until: since,
        });
    }

    /// Returns whether the heartbeat was still unanswered.
    pub(super) fn on_renewed(&mut self, seq: u64) -> bool {
        let Phase::Open(session) = &mut self.phase else { return false };
        let Some(&sent) = session.unanswered.get(&seq) else { return false };
        session.unanswered.retain(|other, _| *other > seq);
        self.answered = sent;
        true
    }

    pub(super) fn on_transfer(&mut self, now: Instant, lease: Duration) {
        if let Phase::Open(session) = &mut self.phase
            && let Some(&oldest) = session.unanswered.values().next()
        {
            session.excused_until = (now + TRANSFER_TIMEOUT).min(oldest + lease);
        }
    }

    /// Returns the number of the heartbeat that is due, if any. With `is_urgent`, one always is.
    pub(super) fn take_heartbeat(&mut self, now: Instant, is_urgent: bool) -> Option<u64> {
        let Phase::Open(session) = &mut self.phase else { return None };
        (is_urgent || now >= session.next_heartbeat).then(|| {
            self.seq += 1;
            session.next_heartbeat = now + session.interval;
            session.unanswered.insert(self.seq, now);
            self.seq
        })
    }

    pub(super) fn on_redirect(&mut self, now: Instant, leader: Option<Box<str>>) {
        let is_hop = leader.is_some() && self.hops < HOPS_MAX;
        self.hops = if is_hop { self.hops + 1 } else { 0 };
        let wait = if is_hop { Duration::ZERO } else { self.back_off() };
        self.wait(now, wait, leader.map_or(NextServer::InRotation, NextServer::Leader));
    }

    pub(super) fn on_failure(&mut self, now: Instant) {
        let wait = self.back_off();
        self.wait(now, wait, NextServer::Another);
    }

    pub(super) fn close(&mut self) {
        self.phase = Phase::Closed;
    }

    /// Counts a failure, and returns the longest wait after it. The first costs no time, and the
    /// next 25 little, because they cover an election.
    fn back_off(&mut self) -> Duration {
        self.failures += 1;
        Duration::from_millis(match self.failures {
            1 => 0,
            2 => 50,
            3 => 100,
            4..=26 => 150,
            _ => 2_000,
        })
    }

    fn wait(&mut self, now: Instant, wait: Duration, next: NextServer) {
        self.phase = Phase::Waiting { earliest: now + wait / 2, latest: now + wait, next };
    }

    /// When the worker gives its connection up.
    pub(super) fn timeout(&self) -> Option<Instant> {
        match &self.phase {
            Phase::Connecting { since } => Some(*since + CONNECT_TIMEOUT),
            Phase::Greeting { since } => Some(*since + WELCOME_TIMEOUT),
            Phase::Open(session) => {
                let oldest = *session.unanswered.values().next()?;
                Some((oldest + HEARTBEAT_TIMEOUT).max(session.excused_until))
            }
            Phase::Waiting { .. } | Phase::Closed => None,
        }
    }

    /// The latest time for the worker's next action.
    pub(super) fn due(&self) -> Option<Instant> {
        let next = match &self.phase {
            Phase::Waiting { latest, .. } => Some(*latest),
            Phase::Open(session) => Some(session.next_heartbeat),
            _ => None,
        };
        next.into_iter().chain(self.timeout()).min()
    }
}
