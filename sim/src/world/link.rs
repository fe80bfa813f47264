//! Connections between workers and nodes. They keep frames in order, break as a whole, and either
//! end may notice the break late.

use dtask_core::api::Request;
use dtask_core::frame::{LeaderFrame, WorkerFrame};
use dtask_core::id::SessionId;
use dtask_core::spec::StopReason;
use dtask_core::worker::{ConnectionId, Input};

use super::World;
use super::event::{ProcessRef, SimEvent};
use super::trace::Probe;
use crate::check::{Verdict, codecs, hold};

/// The longest time that a connection stays backlogged.
const CLOG_MICROS_MAX: u64 = 400_000;

/// A worker's connection to a node.
#[derive(Clone, Debug)]
pub struct WorkerLink {
    /// The worker's id for the connection.
    pub connection: ConnectionId,
    pub node: ProcessRef,
    /// The node's id for the connection.
    pub session: SessionId,
    /// When the latest frame to the node arrives. The next one arrives after it.
    pub to_node: u64,
    /// When the latest frame to the worker arrives.
    pub to_worker: u64,
    /// Frames are dropped, and both ends will notice.
    pub broken: bool,
    /// The node has answered the `Hello`.
    pub is_answered: bool,
}

impl World {
    /// Closes the connection at the worker. After an abrupt end, the node may notice late.
    pub(super) fn worker_unlink(&mut self, who: usize, abrupt: bool) {
        let Some(link) = self.workers[who].link.take() else { return };
        let late = if abrupt && self.rng.net.chance(1, 4) {
            self.rng.net.below(15_000_000)
        } else {
            self.net.delay()
        };
        let at = (self.at + late).max(link.to_node + 1);
        self.agenda.push(at, SimEvent::SessionGone(link.node, link.session));
    }

    /// Breaks the connection. Each end notices after its own delay.
    pub(super) fn link_break(&mut self, who: usize) {
        let incarnation = self.workers[who].incarnation;
        let Some(link) = &mut self.workers[who].link else { return };
        if std::mem::replace(&mut link.broken, true) {
            return;
        }
        let (node, session, connection) = (link.node, link.session, link.connection);
        let near = self.at + self.rng.net.below(8_000_000);
        let far = self.at + self.rng.net.below(8_000_000);
        self.agenda.push(near, SimEvent::Disconnected(ProcessRef { who, incarnation }, connection));
        self.agenda.push(far, SimEvent::SessionGone(node, session));
    }

    pub(super) fn worker_disconnected(&mut self, who: usize, connection: ConnectionId) {
        let host = &mut self.workers[who];
        host.wanted = host.wanted.filter(|&wanted| wanted != connection);
        if host.link.as_ref().is_some_and(|link| link.connection == connection) {
            host.link = None;
        }
        self.note(101 + who as u32, "disconnected", [connection.0, 0, 0]);
        self.worker_feed(who, Input::Disconnected { connection });
    }

    /// Sends a connection request. It fails after a delay if the node is unreachable.
    pub(super) fn worker_connect(
        &mut self,
        life: ProcessRef,
        connection: ConnectionId,
        node: Option<usize>,
    ) {
        let place = self.nodes.len() + life.who;
        let there = node.filter(|&node| self.net.is_reachable(self.at, place, node));
        match there {
            Some(node) => {
                let at = self.at + self.net.delay();
                self.agenda.push(at, SimEvent::Connect(life, connection, node));
            }
            None => {
                let at = self.at + 1_000 + self.rng.net.below(3_000_000);
                self.agenda.push(at, SimEvent::Disconnected(life, connection));
            }
        }
    }

    pub(super) fn on_connect(&mut self, life: ProcessRef, connection: ConnectionId, node: usize) {
        let worker = &self.workers[life.who];
        if worker.incarnation != life.incarnation || worker.wanted != Some(connection) {
            return;
        }
        let at = self.at + self.net.delay();
        if !self.nodes[node].is_up() {
            self.agenda.push(at, SimEvent::Disconnected(life, connection));
            return;
        }
        let host = &mut self.nodes[node];
        host.next_session += 1;
        let session = SessionId(host.next_session);
        host.sessions.insert(session, (life, connection));
        let node = ProcessRef { who: node, incarnation: host.incarnation };
        let link = WorkerLink {
            connection,
            node,
            session,
            to_node: 0,
            to_worker: at,
            broken: false,
            is_answered: false,
        };
        self.worker_unlink(life.who, false);
        self.workers[life.who].link = Some(link);
        self.agenda.push(at, SimEvent::Connected(life, connection));
    }

    pub(super) fn worker_send(
        &mut self,
        who: usize,
        connection: ConnectionId,
        named: Option<SessionId>,
        frame: WorkerFrame,
    ) {
        if let Err(violation) = codecs::s93_worker_frame_survives(named, &frame) {
            return self.violate(violation);
        }
        let at = self.at + self.net.delay();
        let (place, now) = (self.nodes.len() + who, self.at);
        let host = &mut self.workers[who];
        let Some(link) = &mut host.link else { return };
        if link.connection != connection || link.broken {
            return;
        }
        let (node, session) = (link.node, link.session);
        if named.is_some_and(|named| named != session) {
            self.fail("P7.2", format!("worker {} names session {named:?} on {session}", who + 1));
            return;
        }
        if !self.net.is_reachable(now, place, node.who) {
            self.link_break(who);
            return;
        }
        let at = at.max(link.to_node + 1);
        link.to_node = at;
        self.flood_on_worker_frame(node, &frame);
        if let WorkerFrame::Reports(reports) = &frame {
            self.settled.worker_reports(reports);
        }
        self.note(101 + who as u32, worker_frame(&frame), [node.who as u64 + 1, session.0, 0]);
        self.agenda.push(at, SimEvent::ToNode(node, session, Box::new(frame)));
    }

    /// Records a worker's frame as it reaches a node. Progress is read back at once (S93).
    pub(super) fn on_worker_frame(&mut self, who: usize, session: SessionId, frame: &WorkerFrame) {
        self.nodes[who].relay.on_frame(self.at, session, frame);
        let (WorkerFrame::Progress(list), ledger) = (frame, self.chain.ledger()) else { return };
        let attempt = list.first().and_then(|(token, _)| ledger.attempt(*token));
        if let Some(run) = attempt.and_then(|attempt| ledger.record(attempt.serial)) {
            let id = run.id.clone();
            self.send_probe(who, Request::Attempts { id, with_output: None, stale: true });
        }
    }

    /// Checks a node's frame and sends it to the worker.
    pub(super) fn send_to_worker(&mut self, who: usize, session: SessionId, frame: LeaderFrame) {
        let verdict = self
            .l9_diverged_node_takes_no_session(who, &frame)
            .and_then(|()| self.s43_backlogged_worker_gets_nothing(who, session, &frame))
            .and_then(|()| self.check_frame_to_worker(who, &frame))
            .and_then(|()| codecs::s93_leader_frame_survives(&frame));
        if let Err(violation) = verdict {
            return self.violate(violation);
        }
        let Some(&(life, connection)) = self.nodes[who].sessions.get(&session) else { return };
        let (place, at) = (self.nodes.len() + life.who, self.at + self.net.delay());
        let worker = &mut self.workers[life.who];
        let current = worker.incarnation == life.incarnation
            && worker.link.as_ref().is_some_and(|link| link.connection == connection);
        if !current {
            return;
        }
        if !self.net.is_reachable(self.at, who, place) {
            self.link_break(life.who);
            return;
        }
        self.flood_on_leader_frame(&frame);
        if let LeaderFrame::NotLeader { .. } = &frame {
            self.probes.hit(Probe::WorkerRedirected);
        }
        let Some(link) = &mut self.workers[life.who].link else { return };
        if link.broken {
            return;
        }
        let is_answer = matches!(
            frame,
            LeaderFrame::Welcome { .. }
                | LeaderFrame::NotLeader { .. }
                | LeaderFrame::Refused { .. }
        );
        if !std::mem::replace(&mut link.is_answered, true) && !is_answer {
            return self.fail("S93", format!("{session} begins with {frame:?}"));
        }
        let at = at.max(link.to_worker + 1);
        link.to_worker = at;
        let node = link.node;
        if self.config.has_backlogs
            && matches!(frame, LeaderFrame::Open(_))
            && self.rng.clog.chance(1, 8)
        {
            let until = self.at + 2 + self.rng.clog.below(CLOG_MICROS_MAX);
            self.agenda.push(self.at + 1, SimEvent::SessionBehind(node, session, true));
            self.agenda.push(until, SimEvent::SessionBehind(node, session, false));
            self.probes.hit(Probe::WorkerBehind);
        }
        self.agenda.push(at, SimEvent::ToWorker(life, connection, Box::new(frame)));
    }

    /// S43: a worker with a backlogged connection is sent only attempts that must be killed.
    fn s43_backlogged_worker_gets_nothing(
        &self,
        who: usize,
        session: SessionId,
        frame: &LeaderFrame,
    ) -> Verdict {
        let LeaderFrame::Open(given) = frame else { return Ok(()) };
        if !self.nodes[who].offers.backlogged.contains(&session) {
            return Ok(());
        }
        for attempt in given {
            let open = self.chain.state().open_attempt(attempt.token);
            let killed = open.is_none_or(|open| open.stop == Some(StopReason::Terminated));
            hold!("S43", killed, "{session} is behind, and is sent token {}", attempt.token);
        }
        Ok(())
    }

    pub(super) fn close_session(&mut self, who: usize, session: SessionId) {
        let Some((life, connection)) = self.nodes[who].sessions.remove(&session) else { return };
        self.nodes[who].offers.on_disconnect(session);
        let link = self.workers[life.who].link.as_ref();
        let last = link.filter(|link| link.connection == connection).map_or(0, |it| it.to_worker);
        let at = (self.at + self.net.delay()).max(last + 1);
        self.agenda.push(at, SimEvent::Disconnected(life, connection));
    }
}

/// The name of a leader's frame in the trace.
pub(super) fn leader_frame(frame: &LeaderFrame) -> &'static str {
    use LeaderFrame as F;
    match frame {
        F::Welcome { .. } => "is welcomed",
        F::NotLeader { .. } => "is redirected",
        F::Refused { .. } => "is refused",
        F::Open(_) => "is given attempts",
        F::Renewed { .. } => "is renewed",
        F::Written(_) => "is told of writes",
        F::Dismiss => "is dismissed",
        F::Stop { .. } => "is told to stop one",
        F::Acknowledged(_) => "is acknowledged",
        F::Follow { .. } | F::Unfollow { .. } | F::Taken { .. } => "is followed",
    }
}

fn worker_frame(frame: &WorkerFrame) -> &'static str {
    match frame {
        WorkerFrame::Hello(_) => "says hello",
        WorkerFrame::Heartbeat { .. } => "heartbeat",
        WorkerFrame::Started(_) => "says started",
        WorkerFrame::Reports(_) => "reports",
        WorkerFrame::Output { .. } => "sends output",
        WorkerFrame::Draining => "says draining",
        WorkerFrame::Save { .. } => "saves",
        WorkerFrame::Writes(_) => "writes",
        WorkerFrame::Progress(_) => "sends progress",
    }
}
