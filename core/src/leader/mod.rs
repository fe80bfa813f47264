//! What only the leader does: admission, firing, dispatch, leases, sessions, history.
//!
//! All of it is volatile. It exists while its node leads, wakes when the first entry of its own
//! term is applied (P2.4), and is dropped whole at step-down; losing it costs time, never truth.
//! It proposes and never changes agreed state: that happens in `State::apply` alone.

#[cfg(test)]
mod alerts_tests;
pub mod callers;
pub mod dispatch;
pub mod draft;
mod failures;
mod faults;
pub mod firing;
pub mod history;
mod plan;
mod reports;
#[cfg(test)]
mod rig;
mod settle;
pub mod stamp;
#[cfg(test)]
pub(crate) mod tests;
pub mod workers;

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;
use core::cell::Cell;
use core::time::Duration;

use bytes::Bytes;

use callers::admission::Admission;
use callers::follow::Follow;
use dispatch::Floor;
use draft::{Draft, Drafts, Origin};
use failures::Failures;
use faults::Faults;
use firing::Firing;
use history::projection::{Heard, Projection};
use stamp::Stamp;
use workers::Registry;
use workers::handout::Handout;
use workers::leases::Leases;
use workers::sessions::Sessions;

use crate::ask::{Rejection, Reply};
use crate::effect::{Effect, Note};
use crate::frame::Report;
use crate::id::{ClusterId, InstanceId, NodeId, SessionId, Ticket, Token};
use crate::limits;
use crate::machine::{Deadline, Outbox, When};
use crate::member::{FIRST, Member};
use crate::seeded_bugs::Bug;
use crate::state::{ClassId, State};
use crate::time::{Instant, Now, Timestamp};

pub use history::fit::HistoryCursor;
pub use workers::Confirm;

/// A gap between turns above this means that the process was stopped (P7.8).
const GAP: Duration = Duration::from_millis(5 * limits::TICK.as_millis() as u64);
/// After `apply` refused a plan for a reason that planning again would not cure.
const HOLD: Duration = Duration::from_millis(100);

/// What a leader is told about its node.
#[derive(Clone, Debug)]
pub struct Terms {
    /// The cluster.
    pub cluster: ClusterId,
    /// This node.
    pub node: NodeId,
    /// What it says of itself.
    pub member: Member,
    /// How often workers renew.
    pub heartbeat: Duration,
    /// Proposed and not yet applied bytes (P8.4).
    pub inflight_bytes_max: usize,
    /// What the attempts may weigh that one turn puts together.
    pub handout_bytes_max: usize,
    /// How much may wait for history (P9.5).
    pub outbox_bytes_max: u64,
    /// Ended tasks and runs that stay in memory when there is no history (P9.5).
    pub ended_kept: u64,
}

/// One leadership.
#[derive(Debug)]
pub struct Leader {
    terms: Terms,
    term: u64,
    /// Nothing is planned until then (P2.4).
    awake: bool,
    stamp: Stamp,
    drafts: Drafts,
    /// Complete drafts, in the order to be proposed.
    ready: VecDeque<Draft>,
    ready_bytes: usize,
    /// Proposed entries that are not applied yet, in the log's order.
    in_flight: VecDeque<InFlight>,
    in_flight_bytes: usize,
    /// Commands in flight of the one planning entry (P2.3).
    planning: u32,
    /// Commands in flight that may make a run ready with no slot promised to it (P2.2).
    loose: u32,
    /// Voters differ, and nobody knows who is right: no planning entry (P5.3).
    still: bool,
    /// When a rate lets the next run start that stands in line, as of the last plan.
    next_start: Option<Timestamp>,
    /// No planning before this moment.
    hold_until: Option<Instant>,
    admission: Admission,
    sessions: Sessions,
    floor: Floor,
    /// Of broadcasts, by class: which one of that number, and how many workers have come who could not run it.
    unmet: BTreeMap<ClassId, (u64, u64)>,
    /// Workers that were looked at in this turn, to tell why runs wait.
    looks: Cell<usize>,
    registry: Registry,
    leases: Leases,
    handout: Handout,
    reports: Vec<(SessionId, Report)>,
    /// What attempts have saved in this turn.
    saves: BTreeMap<Token, Bytes>,
    firing: Firing,
    projection: Option<Projection>,
    /// The cluster that has taken the database over, until the next plan.
    heir: Option<ClusterId>,
    /// What history has stored, to be told to the log.
    stored: Vec<(u64, u64)>,
    /// Up to where that was proposed.
    stored_through: u64,
    /// Changes leave memory unstored until there is some room again (P9.5).
    dropping: bool,
    /// What nodes say of themselves, to be agreed (P3.6).
    announced: BTreeMap<NodeId, Member>,
    /// Everybody in the cluster.
    members: Vec<NodeId>,
    /// A raise of the feature level is on its way.
    raising: bool,
    follow: Follow,
    failures: Failures,
    faults: Faults,
    last_turn: Instant,
}

/// A proposed entry.
#[derive(Debug)]
struct InFlight {
    term: u64,
    index: u64,
    bytes: usize,
    at: Timestamp,
    origins: Vec<Origin>,
}

impl Leader {
    /// A leadership that has not woken.
    pub fn new(terms: Terms, term: u64, now: Now) -> Self {
        Self {
            drafts: Drafts::new(FIRST),
            terms,
            term,
            awake: false,
            stamp: Stamp::new(now.wall, now),
            ready: VecDeque::new(),
            ready_bytes: 0,
            in_flight: VecDeque::new(),
            in_flight_bytes: 0,
            planning: 0,
            loose: 0,
            still: false,
            next_start: None,
            hold_until: None,
            admission: Admission::default(),
            sessions: Sessions::default(),
            floor: Floor::default(),
            unmet: BTreeMap::new(),
            looks: Cell::new(0),
            registry: Registry::default(),
            leases: Leases::default(),
            handout: Handout::default(),
            reports: Vec::new(),
            saves: BTreeMap::new(),
            firing: Firing::default(),
            projection: None,
            heir: None,
            stored: Vec::new(),
            stored_through: 0,
            dropping: false,
            announced: BTreeMap::new(),
            members: Vec::new(),
            raising: false,
            follow: Follow::default(),
            failures: Failures::default(),
            faults: Faults::default(),
            last_turn: now.mono,
        }
    }

    /// The term that it leads.
    pub const fn term(&self) -> u64 {
        self.term
    }

    /// Whether the first entry of its own term is applied.
    pub const fn is_awake(&self) -> bool {
        self.awake
    }

    /// The first entry of its own term is applied: state holds all that was ever committed.
    pub fn wake(&mut self, now: Now, state: &State, out: &mut Outbox<Effect>) {
        self.awake = true;
        self.stamp = Stamp::new(state.at(), now);
        for attempt in state.open_attempts().filter(|it| it.instance != InstanceId::SCHEDULER) {
            // P6.4: a run timeout goes on where replicated time left it.
            let spent = state.at().since(attempt.opened_at);
            let left = Duration::from_millis(attempt.run_timeout_ms).saturating_sub(spent);
            // P7.3: a full TTL from waking outlasts every fence that an earlier leader set.
            let (token, target) = (attempt.token, attempt.target);
            let mut lease = (attempt.instance, state.lease_of(attempt.instance));
            if Bug::ShortestLeaseAfterElection.is_on() {
                lease.1 = limits::LEASE_TTL_MIN;
            }
            self.leases.start(now.mono, token, target, lease, left);
            if let Some(why) = attempt.stop {
                self.leases.stop(now.mono, token, why);
            }
            self.sessions.opened(&attempt);
        }
        self.registry.wake(now.mono, state, &self.sessions);
        self.announced(self.terms.node, self.terms.member.clone());
        self.projection = Some(Projection::open(self.terms.cluster, now.mono, out));
        out.push(Effect::Note(Note::Leading { term: self.term }));
    }

    /// A node said something of itself; it repeats that until it is agreed (P3.6).
    pub fn announced(&mut self, node: NodeId, member: Member) {
        let fits = member.grpc.len().max(member.http.len()) <= limits::ADDRESS_BYTES_MAX;
        if fits && !member.grpc.is_empty() {
            self.announced.insert(node, member);
        }
    }

    /// These belong to the cluster; where the others were reached is forgotten (P13.4).
    pub fn know_members(&mut self, members: Vec<NodeId>, state: &State) {
        let gone = state.members().filter(|id| !members.contains(id));
        self.announced.extend(gone.map(|id| (id, Member::default())));
        self.members = members;
    }

    /// Notices time: a long gap since the last turn means that this process was stopped, and
    /// that workers could not be heard (P7.8).
    pub fn notice(&mut self, now: Now) {
        let gap = now.mono.since(self.last_turn);
        self.last_turn = now.mono;
        if gap > GAP {
            self.leases.add_gap(gap);
        }
    }

    /// While voters differ and nobody knows who is right, this leader decides nothing of its own
    /// (P5.3): it starts and fires nothing, and ends no lease and no run by its timeout, since whom
    /// it would end them for is what is in doubt. Workers go on by what they were told and the
    /// clock of their own; what they and callers say is taken. What was left is due at once when a
    /// majority agrees.
    pub const fn stand_still(&mut self, still: bool) {
        self.still = still;
    }

    /// Ends a turn: says to workers what there is to say.
    pub fn end_turn(&mut self, now: Now, state: &State, out: &mut Outbox<Effect>) {
        if let Some(projection) = &mut self.projection {
            projection.offer(now.mono, state, out);
        }
        self.send_unsent(now.mono, state);
        self.sessions.flush(out);
        self.looks.set(0);
        if self.in_flight.is_empty() {
            self.admission.rest();
        }
    }

    /// The bytes that are to be proposed next, if any.
    pub fn next_proposal(&self) -> Option<Bytes> {
        self.ready.front().map(|draft| draft.data.clone())
    }

    /// Those bytes became an entry.
    pub fn proposed(&mut self, term: u64, index: u64) {
        let Some(Draft { data, origins, at }) = self.ready.pop_front() else { return };
        let bytes = data.len();
        self.ready_bytes -= bytes;
        self.in_flight_bytes += bytes;
        self.in_flight.push_back(InFlight { term, index, bytes, at, origins });
    }

    /// The history database is ready. Returns what must be confirmed before it is used.
    pub fn history_ready(
        &mut self,
        now: Instant,
        cursor: HistoryCursor,
        state: &State,
        out: &mut Outbox<Effect>,
    ) -> Option<Confirm> {
        let heard = self.projection.as_mut()?.ready(now, cursor, state, out);
        self.heard(heard)
    }

    /// A history transaction committed. Returns what must be confirmed before the next one.
    pub fn history_stored(
        &mut self,
        now: Instant,
        cursor: HistoryCursor,
        state: &State,
        out: &mut Outbox<Effect>,
    ) -> Option<Confirm> {
        let heard = self.projection.as_mut()?.stored(now, cursor, state, out);
        self.heard(heard)
    }

    fn heard(&mut self, heard: Heard) -> Option<Confirm> {
        match heard {
            Heard::Nothing => None,
            Heard::Stored(cursor) => {
                self.stored.push((cursor.epoch, cursor.through));
                None
            }
            Heard::Confirm(cursor) => Some(Confirm::Cursor(cursor)),
        }
    }

    /// The history database failed.
    pub fn history_failed(&mut self, now: Instant, why: Box<str>) {
        if let Some(projection) = &mut self.projection {
            projection.failed(now, why);
        }
    }

    /// Why history is not stored, as far as anybody said.
    pub fn history_trouble(&self) -> Option<&str> {
        self.projection.as_ref()?.trouble()
    }

    /// When the leader must be woken although nothing arrives.
    pub fn next_deadline(&self, now: Now, state: &State) -> Option<Deadline> {
        if !self.awake {
            return None;
        }
        let mono = |at: Option<Instant>, why| at.map(|at| Deadline { at: When::Mono(at), why });
        let wishes = [
            mono(self.projection.as_ref().and_then(Projection::next), "a history batch"),
            mono(self.registry.next(), "an instance to retire"),
            mono(self.handout.is_behind().then_some(now.mono), "attempts to be sent"),
            self.planning_deadline(now, state),
        ];
        wishes.into_iter().flatten().reduce(|a, b| a.nearer(Some(b), now))
    }

    /// After a turn: until when the calendar brings nothing, if nothing runs and nothing is on its
    /// way. A host of tests moves its clock there.
    pub fn rests_until(&self, state: &State) -> Option<Timestamp> {
        let rests = self.awake
            && self.in_flight.is_empty()
            && self.ready.is_empty()
            && self.hold_until.is_none()
            && self.leases.iter().next().is_none();
        let moments = self.next_due(state).into_iter().chain(self.next_start);
        rests.then(|| moments.min().unwrap_or(Timestamp::MAX))
    }

    /// Leadership has ended: everybody who waits is told, and nothing is kept. `not_done` is the
    /// answer where certainly nothing was done.
    pub fn step_down(
        self,
        not_done: &Rejection,
        not_leader: &crate::frame::LeaderFrame,
        out: &mut Outbox<Effect>,
    ) {
        let mut answer = |ticket: Ticket, why: Rejection| {
            out.push(Effect::Answer { ticket, reply: Reply::Rejected(why) });
        };
        // P3.6: what was proposed and is not known to be lost has an unknown outcome.
        for origin in self.in_flight.into_iter().flat_map(|entry| entry.origins) {
            if let Some(ticket) = origin.ticket() {
                answer(ticket, Rejection::OutcomeUnknown);
            }
        }
        for origin in self.ready.into_iter().flat_map(|draft| draft.origins) {
            if let Some(ticket) = origin.ticket() {
                answer(ticket, not_done.clone());
            }
        }
        for (ticket, why) in self.admission.drop_all(not_done) {
            answer(ticket, why);
        }
        for ticket in self.follow.into_readers() {
            answer(ticket, not_done.clone());
        }
        for (session, _) in self.sessions.iter() {
            out.push(Effect::ToWorker { session, frame: not_leader.clone() });
            out.push(Effect::CloseSession { session });
        }
        if self.awake {
            out.push(Effect::CloseHistory);
        }
    }

    /// When the next planning entry is due. None while one is on its way, or waits to be taken:
    /// its apply, or raft's next tick, is a turn of its own (B4).
    fn planning_deadline(&self, now: Now, state: &State) -> Option<Deadline> {
        if self.planning > 0 || !self.ready.is_empty() || self.still {
            return None;
        }
        if let Some(until) = self.hold_until {
            return Some(Deadline { at: When::Mono(until), why: "planning after a refusal" });
        }
        let lease = self
            .leases
            .next()
            .map(|at| Deadline { at: When::Mono(at), why: "a lease or a run timeout" });
        // An entry on its way wakes what is due by itself.
        let due = self
            .next_due(state)
            .filter(|due| *due > self.stamp.read(now) || self.in_flight.is_empty());
        let due = due.map(|due| Deadline {
            at: self.stamp.reaches(due, now),
            why: "a timer or a fire time",
        });
        let start = self.next_start.map(|at| Deadline {
            at: self.stamp.reaches(at, now),
            why: "a queue whose rate lets the next run start",
        });
        let wishes = [lease, due, start].into_iter().flatten();
        wishes.reduce(|a, b| a.nearer(Some(b), now))
    }

    /// The earliest moment at which something is due that this leader can act on.
    fn next_due(&self, state: &State) -> Option<Timestamp> {
        let fire = state.fires().find(|(_, task)| !self.firing.leaves(task.serial));
        let hand = self.hands(state).next();
        let due = fire.map(|(due, _)| due).into_iter().chain(hand.map(|_| state.at()));
        due.chain(state.next_wake()).min()
    }
}
