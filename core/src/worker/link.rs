//! A worker's connection to the leader: server selection, reconnect backoff and heartbeat tracking.
//! It knows nothing about attempts, and ignores events from an older connection.

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::time::Duration;

use super::config::{
    BACKOFF_MAX, BACKOFF_MIN, BACKOFF_QUICK_MAX, CONNECT_WAIT, QUICK_TRIES, SILENCE_MAX,
    TRANSFER_SILENCE_MAX, WELCOME_WAIT,
};
use super::io::{ConnectionId, Effect, WorkerEvent};
use crate::id::SessionId;
use crate::machine::Outbox;
use crate::rng::Rng;
use crate::seeded_bugs::Bug;
use crate::time::Instant;

/// Leader redirects that are followed without a backoff. Two, because the first may be stale.
const HOPS_MAX: u8 = 2;

/// The state machine of a worker's connection and session.
#[derive(Debug)]
pub(super) struct LeaderLink {
    servers: Vec<Box<str>>,
    /// The index of the server to try next if there is no leader hint.
    next: usize,
    hint: Option<Box<str>>,
    /// The server whose connection failed last. A frozen process still accepts connections, so
    /// another server is tried first.
    silent: Option<Box<str>>,
    /// Redirects followed since the last backoff.
    hops: u8,
    /// Failed tries since the last `Welcome`.
    failures: u32,
    rng: Rng,
    connection: ConnectionId,
    state: LinkState,
}

#[derive(Debug)]
enum LinkState {
    /// Backing off before the next try.
    Waiting {
        until: Instant,
    },
    Connecting {
        server: Box<str>,
        until: Instant,
    },
    /// The `Hello` was sent, and the `Welcome` is pending.
    Handshaking {
        server: Box<str>,
        sent: Instant,
        until: Instant,
    },
    Open(LinkSession),
    /// The link never reconnects.
    Closed,
}

#[derive(Debug)]
struct LinkSession {
    server: Box<str>,
    id: SessionId,
    /// When the newest acknowledged `Hello` or heartbeat was sent.
    last_acked: Instant,
    heartbeat_interval: Duration,
    next: Instant,
    /// The number and send time of each unanswered heartbeat, oldest first. The session ends at the
    /// latest when the oldest is a lease old.
    unanswered: VecDeque<(u64, Instant)>,
    /// Until this time, a bulk transfer explains unanswered heartbeats.
    excused_until: Instant,
}

impl LeaderLink {
    /// Creates a link whose first connect is due at once.
    pub(super) const fn new(servers: Vec<Box<str>>, rng: Rng) -> Self {
        Self {
            servers,
            next: 0,
            hint: None,
            silent: None,
            hops: 0,
            failures: 0,
            rng,
            connection: ConnectionId(0),
            state: LinkState::Waiting { until: Instant::from_micros(0) },
        }
    }

    pub(super) fn is_current(&self, connection: ConnectionId) -> bool {
        self.connection == connection
            && !matches!(self.state, LinkState::Waiting { .. } | LinkState::Closed)
    }

    pub(super) const fn session(&self) -> Option<(ConnectionId, SessionId)> {
        match &self.state {
            LinkState::Open(session) => Some((self.connection, session.id)),
            LinkState::Waiting { .. }
            | LinkState::Connecting { .. }
            | LinkState::Handshaking { .. }
            | LinkState::Closed => None,
        }
    }

    /// When the session's newest acknowledged `Hello` or heartbeat was sent.
    pub(super) const fn last_acked(&self) -> Option<Instant> {
        match &self.state {
            LinkState::Open(session) => Some(session.last_acked),
            LinkState::Waiting { .. }
            | LinkState::Connecting { .. }
            | LinkState::Handshaking { .. }
            | LinkState::Closed => None,
        }
    }

    /// The next deadline and its reason.
    pub(super) fn due(&self) -> Option<(Instant, &'static str)> {
        match &self.state {
            LinkState::Waiting { until } => Some((*until, "try to connect")),
            LinkState::Connecting { until, .. } => Some((*until, "the connection does not stand")),
            LinkState::Handshaking { until, .. } => Some((*until, "the hello is unanswered")),
            LinkState::Open(session) => Some(match session.silent_at() {
                Some(at) if at <= session.next => (at, "heartbeats are unanswered"),
                Some(_) | None => (session.next, "send a heartbeat"),
            }),
            LinkState::Closed => None,
        }
    }

    /// Handles timeouts, and starts a connect if one is due.
    pub(super) fn tick(&mut self, now: Instant, out: &mut Outbox<Effect>) {
        let overdue = match &self.state {
            LinkState::Connecting { until, .. } => {
                (now >= *until).then_some("connecting timed out")
            }
            LinkState::Handshaking { until, .. } => {
                (now >= *until).then_some("the handshake timed out")
            }
            LinkState::Open(session) => session
                .silent_at()
                .is_some_and(|at| now >= at)
                .then_some("the leader did not answer heartbeats"),
            LinkState::Waiting { .. } | LinkState::Closed => None,
        };
        if let Some(why) = overdue {
            self.disconnect(now, why, out);
        }
        if let LinkState::Waiting { until } = self.state
            && now >= until
        {
            self.connection.0 += 1;
            let server = self.choose();
            out.push(Effect::Connect { connection: self.connection, server: server.clone() });
            self.state = LinkState::Connecting { server, until: now + CONNECT_WAIT };
        }
    }

    /// Handles an established connection. Returns true if a `Hello` must be sent.
    pub(super) fn connected(&mut self, now: Instant) -> bool {
        let LinkState::Connecting { server, .. } = &mut self.state else { return false };
        let server = core::mem::take(server);
        self.state = LinkState::Handshaking { server, sent: now, until: now + WELCOME_WAIT };
        true
    }

    /// Handles a `Welcome`. Returns when the `Hello` was sent, or `None` if none is pending.
    pub(super) fn on_welcome(
        &mut self,
        id: SessionId,
        heartbeat_interval: Duration,
        out: &mut Outbox<Effect>,
    ) -> Option<Instant> {
        let LinkState::Handshaking { server, sent, .. } = &mut self.state else { return None };
        let (server, sent) = (core::mem::take(server), *sent);
        out.push(Effect::Log(WorkerEvent::SessionStarted { server: server.clone(), session: id }));
        (self.failures, self.hops) = (0, 0);
        self.state = LinkState::Open(LinkSession {
            server,
            id,
            last_acked: sent,
            heartbeat_interval,
            next: sent + heartbeat_interval,
            unanswered: VecDeque::new(),
            excused_until: sent,
        });
        Some(sent)
    }

    pub(super) fn heartbeat_due(&self, now: Instant) -> bool {
        matches!(&self.state, LinkState::Open(session) if now >= session.next)
    }

    pub(super) fn heartbeat_sent(&mut self, now: Instant, seq: u64) {
        if let LinkState::Open(session) = &mut self.state {
            session.next = now + session.heartbeat_interval;
            session.unanswered.push_back((seq, now));
        }
    }

    /// Handles the reply to heartbeat `seq`, and returns when that was sent. Returns `None` if it
    /// belongs to another session or a newer one was already answered.
    pub(super) fn renewed(&mut self, seq: u64) -> Option<Instant> {
        let LinkState::Open(session) = &mut self.state else { return None };
        let index = session.unanswered.iter().position(|&(sent, _)| sent == seq)?;
        let (_, sent) = session.unanswered.drain(..=index).next_back()?;
        session.last_acked = sent;
        Some(sent)
    }

    /// Bulk data on the connection excuses an unanswered heartbeat until it is `lease` old.
    pub(super) fn transferring(&mut self, now: Instant, lease: Duration) {
        if let LinkState::Open(session) = &mut self.state
            && let Some(&(_, sent)) = session.unanswered.front()
        {
            session.excused_until = (now + TRANSFER_SILENCE_MAX).min(sent + lease);
        }
    }

    pub(super) fn disconnected(&mut self, now: Instant, out: &mut Outbox<Effect>) {
        self.log_session_end("the connection was closed", out);
        self.avoid();
        self.retry(now);
    }

    /// Closes the connection and schedules a reconnect.
    pub(super) fn disconnect(&mut self, now: Instant, why: &'static str, out: &mut Outbox<Effect>) {
        out.push(Effect::Disconnect { connection: self.connection });
        self.log_session_end(why, out);
        self.avoid();
        self.retry(now);
    }

    /// Marks the current server, so that the next try uses another one.
    fn avoid(&mut self) {
        self.silent = match &mut self.state {
            LinkState::Connecting { server, .. } | LinkState::Handshaking { server, .. } => {
                Some(core::mem::take(server))
            }
            LinkState::Open(session) => Some(core::mem::take(&mut session.server)),
            LinkState::Waiting { .. } | LinkState::Closed => None,
        };
    }

    /// Handles a `NotLeader` reply, which may name the leader.
    pub(super) fn redirected(
        &mut self,
        now: Instant,
        leader: Option<Box<str>>,
        out: &mut Outbox<Effect>,
    ) {
        out.push(Effect::Disconnect { connection: self.connection });
        self.log_session_end("the node is not the leader", out);
        if leader.is_some() && self.hops < HOPS_MAX {
            self.hops += 1;
            self.state = LinkState::Waiting { until: now };
        } else {
            self.hops = 0;
            self.retry(now);
        }
        self.hint = leader;
    }

    /// Closes the link permanently.
    pub(super) fn close(&mut self, out: &mut Outbox<Effect>) {
        if !matches!(self.state, LinkState::Waiting { .. } | LinkState::Closed) {
            out.push(Effect::Disconnect { connection: self.connection });
        }
        self.state = LinkState::Closed;
    }

    fn log_session_end(&self, why: &'static str, out: &mut Outbox<Effect>) {
        if let LinkState::Open(session) = &self.state {
            out.push(Effect::Log(WorkerEvent::SessionEnded {
                server: session.server.clone(),
                why,
            }));
        }
    }

    /// Schedules the next try: at once after a session, and then with exponential backoff. Jitter
    /// keeps a thousand workers from reconnecting together.
    fn retry(&mut self, now: Instant) {
        let wait = match self.failures {
            0 => Duration::ZERO,
            n if n > QUICK_TRIES && Bug::WorkerBacksOffTooLong.is_on() => 15 * BACKOFF_MAX,
            n => {
                let bound = if n <= QUICK_TRIES { BACKOFF_QUICK_MAX } else { BACKOFF_MAX };
                let full = (BACKOFF_MIN * (1 << (n - 1).min(8))).min(bound);
                let micros = u64::try_from(full.as_micros()).unwrap_or(u64::MAX);
                Duration::from_micros(self.rng.range(micros / 2, micros))
            }
        };
        self.failures = self.failures.saturating_add(1);
        self.state = LinkState::Waiting { until: now + wait };
    }

    fn choose(&mut self) -> Box<str> {
        let silent = self.silent.take();
        // Ignore a hint to the failed server. A follower may not have noticed the failure yet.
        if let Some(hint) = self.hint.take().filter(|hint| Some(hint) != silent.as_ref()) {
            return hint;
        }
        let mut server = self.next_in_rotation();
        if Some(&server) == silent.as_ref() {
            server = self.next_in_rotation();
        }
        server
    }

    fn next_in_rotation(&mut self) -> Box<str> {
        let server = self.servers.get(self.next).cloned().unwrap_or_default();
        self.next = (self.next + 1) % self.servers.len().max(1);
        server
    }
}

impl LinkSession {
    fn silent_at(&self) -> Option<Instant> {
        self.unanswered.front().map(|&(_, sent)| (sent + SILENCE_MAX).max(self.excused_until))
    }
}
