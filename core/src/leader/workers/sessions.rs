//! The workers' connections to the leader (P7.2, P7.3): each worker's capabilities and load, and
//! the frames to send to it at the end of the turn.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::cell::Cell;
use core::time::Duration;

use super::crews::{CrewId, Crews, Offer};
use super::frames::{open_frames, ranges};
use super::hello::objection;
use crate::ask::WorkerView;
use crate::effect::Effect;
use crate::frame::{Assignment, Hello, LeaderFrame};
use crate::id::{InstanceId, SessionId, Token};
use crate::limits;
use crate::machine::Outbox;
use crate::seeded_bugs::Bug;
use crate::spec::Needs;
use crate::spec::conditions::WORKER_LABEL;
use crate::state::OpenAttempt;
use crate::time::Instant;

/// The size limit for the types of all workers in a list, and likewise for queues and labels. It
/// keeps the reply sendable even if workers declare very many.
const LIST_BYTES_MAX: usize = 3 << 20;
/// Sessions that one turn may visit to explain why runs wait: some tens of milliseconds.
const SCANNED_MAX: usize = 500_000;

/// A worker that has been silent for 2.5 heartbeat intervals gets no new attempts.
const SILENCE_MAX: Duration =
    Duration::from_millis(limits::LEASE_HEARTBEAT.as_millis() as u64 * 5 / 2);

/// One connection of a worker to this leader.
#[derive(Debug)]
pub struct Session {
    /// The worker's introduction. `hello.tokens` is emptied when `Welcome` is sent.
    pub hello: Hello,
    /// `Welcome` was sent, so the worker may get attempts.
    pub active: bool,
    /// A ReadIndex round that began after the `Hello` has completed (P7.3).
    pub confirmed: bool,
    pub heard: Instant,
    /// An operator has dismissed the worker. It gets no new attempts, even before it is told.
    pub dismissed: bool,
    pub behind: bool,
    pub crew: CrewId,
    /// The value of `Sessions::arrivals` when this session began, counted from 1.
    arrival: u64,
    opens: Vec<Assignment>,
    acks: Vec<Token>,
    frames: Vec<LeaderFrame>,
}

/// The slots in use on one worker instance. It is kept while the instance has attempts or a
/// session.
#[derive(Clone, Copy, Debug, Default)]
pub struct Load {
    pub running: u32,
    more: u32,
    /// The slots reserved for commands in flight (P2.3).
    pub promised: u32,
    /// The instance is listed in `Sessions::changed_loads`.
    noted: bool,
}

impl Load {
    const fn used_slots(&self) -> u32 {
        self.running.saturating_add(self.more)
    }

    pub const fn is_idle(&self) -> bool {
        self.running == 0 && self.promised == 0
    }
}

/// All worker sessions and loads. It records which ones changed, so that the slot pool can refresh
/// only those.
#[derive(Debug, Default)]
pub struct Sessions {
    sessions: BTreeMap<SessionId, Session>,
    crews: Crews,
    /// The newest session of each instance.
    by_instance: BTreeMap<InstanceId, SessionId>,
    loads: BTreeMap<InstanceId, Load>,
    /// The `Hello` and last contact of disconnected instances that still have attempts, so that
    /// worker lists show them.
    away: BTreeMap<InstanceId, (Hello, Instant)>,
    /// The extra slots of each open attempt that takes more than 1.
    large: BTreeMap<Token, u32>,
    /// The number of sessions ever opened.
    arrivals: u64,
    by_arrival: BTreeMap<u64, SessionId>,
    /// The sessions that have queued frames, each listed once.
    talkative: Vec<SessionId>,
    stirred: BTreeMap<SessionId, CrewId>,
    reloaded: Vec<InstanceId>,
    /// How many sessions [`Sessions::scan`] has visited in this turn.
    scanned: Cell<usize>,
}

impl Sessions {
    /// Opens a session and closes any older one of the same instance. Returns `false` if the worker
    /// is refused, which is permanent for an invalid `Hello`.
    pub fn hello(
        &mut self,
        now: Instant,
        id: SessionId,
        hello: Hello,
        out: &mut Outbox<Effect>,
    ) -> bool {
        if let Some(reason) = objection(&hello) {
            out.push(Effect::ToWorker { session: id, frame: LeaderFrame::Refused { reason } });
            out.push(Effect::CloseSession { session: id });
            return false;
        }
        // The limit does not apply to a reconnecting worker, which can arrive before its old
        // session is seen to end. Others are only disconnected, because a refused worker aborts its
        // attempts.
        let returns =
            self.by_instance.contains_key(&hello.instance) || self.load(hello.instance).running > 0;
        if !returns && self.sessions.len() >= limits::WORKERS_MAX {
            out.push(Effect::CloseSession { session: id });
            return false;
        }
        if let Some(older) = self.by_instance.insert(hello.instance, id)
            && older != id
            && self.remove(older).is_some()
        {
            out.push(Effect::CloseSession { session: older });
        }
        self.away.remove(&hello.instance);
        let crew = self.crews.join(Offer::of(&hello));
        self.arrivals += 1;
        self.by_arrival.insert(self.arrivals, id);
        let session = Session {
            hello,
            active: false,
            confirmed: false,
            heard: now,
            dismissed: false,
            behind: false,
            crew,
            arrival: self.arrivals,
            opens: Vec::new(),
            acks: Vec::new(),
            frames: Vec::new(),
        };
        self.sessions.insert(id, session);
        true
    }

    /// Removes a session whose connection has closed. Its leases run on until they expire.
    pub fn gone(&mut self, id: SessionId) {
        if let Some(session) = self.remove(id)
            && self.by_instance.get(&session.hello.instance) == Some(&id)
        {
            let instance = session.hello.instance;
            self.by_instance.remove(&instance);
            if self.load(instance).is_idle() {
                self.loads.remove(&instance);
            } else {
                self.away.insert(instance, (session.hello, session.heard));
            }
        }
    }

    fn remove(&mut self, id: SessionId) -> Option<Session> {
        let session = self.sessions.remove(&id)?;
        self.crews.leave(session.crew);
        self.by_arrival.remove(&session.arrival);
        self.stirred.insert(id, session.crew);
        Some(session)
    }

    pub const fn crews(&self) -> &Crews {
        &self.crews
    }

    pub fn session(&self, id: SessionId) -> Option<&Session> {
        self.sessions.get(&id)
    }

    /// Returns a session for modification, and marks it as changed.
    pub fn session_mut(&mut self, id: SessionId) -> Option<&mut Session> {
        let session = self.sessions.get_mut(&id)?;
        self.stirred.insert(id, session.crew);
        Some(session)
    }

    /// Sets whether a session is congested, and returns the previous value.
    pub fn set_behind(&mut self, id: SessionId, behind: bool) -> bool {
        self.sessions.get_mut(&id).is_some_and(|it| core::mem::replace(&mut it.behind, behind))
    }

    /// Removes the next session whose free slots may have changed since the last plan.
    pub fn next_stirred(&mut self) -> Option<(SessionId, CrewId)> {
        while let Some(instance) = self.reloaded.pop() {
            self.loads.entry(instance).and_modify(|load| load.noted = false);
            if let Some(found) = self.of(instance).and_then(|id| Some((id, self.session(id)?.crew)))
            {
                return Some(found);
            }
        }
        self.stirred.pop_last()
    }

    pub fn of(&self, instance: InstanceId) -> Option<SessionId> {
        self.by_instance.get(&instance).copied()
    }

    pub fn iter(&self) -> impl Iterator<Item = (SessionId, &Session)> {
        self.sessions.iter().map(|(id, session)| (*id, session))
    }

    /// Iterates over the sessions and charges each one to this turn's scan budget.
    pub fn scan(&self) -> impl Iterator<Item = &Session> {
        self.sessions.values().inspect(|_| self.scanned.update(|count| count + 1))
    }

    /// Whether any of the scan budget is left. Thousands of waiting runs could otherwise each scan
    /// thousands of workers.
    pub const fn may_scan(&self) -> bool {
        self.scanned.get() < SCANNED_MAX
    }

    pub fn load(&self, instance: InstanceId) -> Load {
        self.loads.get(&instance).copied().unwrap_or_default()
    }

    pub const fn arrivals(&self) -> u64 {
        self.arrivals
    }

    /// The sessions that opened since [`Self::arrivals`] returned `arrivals`.
    pub fn arrived_after(&self, arrivals: u64) -> impl Iterator<Item = &Session> {
        self.by_arrival.range(arrivals + 1..).filter_map(|(_, id)| self.session(*id))
    }

    /// The sessions that accept new attempts of this queue and type.
    pub fn serving(&self, queue: &str, kind: &str) -> impl Iterator<Item = &Session> {
        self.sessions.values().filter(move |it| it.takes_more() && self.serves(it, queue, kind))
    }

    pub fn serves(&self, session: &Session, queue: &str, kind: &str) -> bool {
        self.crews.offer(session.crew).serves(queue, kind)
    }

    pub fn opened(&mut self, attempt: &OpenAttempt) {
        let load = self.load_mut(attempt.instance);
        load.running += 1;
        if attempt.more_slots > 0 {
            load.more = load.more.saturating_add(attempt.more_slots);
            self.large.insert(attempt.token, attempt.more_slots);
        }
    }

    pub fn closed(&mut self, instance: InstanceId, token: Token) {
        let more = self.large.remove(&token).unwrap_or(0);
        self.change(instance, |load| {
            load.running = load.running.saturating_sub(1);
            load.more = load.more.saturating_sub(more);
        });
    }

    /// Reserves slots for a command until [`Self::release`] is called.
    pub fn promise(&mut self, instance: InstanceId, slots: u32) {
        self.load_mut(instance).promised += slots;
    }

    pub fn started(&mut self, instance: InstanceId) {
        let session = self.of(instance).and_then(|id| self.sessions.get(&id));
        if let Some(crew) = session.map(|session| session.crew) {
            self.crews.started(crew);
        }
    }

    pub fn unpromise(&mut self, instance: InstanceId, slots: u32) {
        self.change(instance, |load| load.promised = load.promised.saturating_sub(slots));
    }

    /// The slots that can be assigned now. An unresponsive worker has none, because its leases are
    /// about to expire.
    pub fn free(&self, now: Instant, session: &Session) -> u32 {
        if !session.takes_more() || session.silent_from() <= now {
            return 0;
        }
        let load = self.load(session.hello.instance);
        session.hello.slots.saturating_sub(load.running + load.promised).saturating_sub(load.more)
    }

    pub fn send_open(&mut self, id: SessionId, assignment: Assignment) {
        self.say(id, |session| session.opens.push(assignment));
    }

    pub fn send_ack(&mut self, id: SessionId, token: Token) {
        self.say(id, |session| session.acks.push(token));
    }

    /// Queues a frame, which is sent after the turn's attempts and acknowledgements.
    pub fn send(&mut self, id: SessionId, frame: LeaderFrame) {
        self.say(id, |session| session.frames.push(frame));
    }

    /// Tells the workers with this name to finish their attempts and exit.
    pub fn dismiss(&mut self, name: &str) {
        let named = self.sessions.iter_mut().filter(|(_, session)| *session.hello.name == *name);
        let mut told = Vec::new();
        for (id, session) in named {
            session.dismissed = true;
            self.stirred.insert(*id, session.crew);
            if session.active && !session.hello.draining {
                told.push(*id);
            }
        }
        for id in told {
            self.send_dismissal(id);
        }
    }

    pub fn send_dismissal(&mut self, id: SessionId) {
        if self.sessions.get(&id).is_some_and(|session| session.dismissed) {
            self.send(id, LeaderFrame::Dismiss);
        }
    }

    /// Emits all queued frames, and resets the scan budget.
    pub fn flush(&mut self, out: &mut Outbox<Effect>) {
        self.scanned.set(0);
        for id in core::mem::take(&mut self.talkative) {
            let Some(session) = self.sessions.get_mut(&id) else { continue };
            // `Welcome` establishes the session, so it must be the first frame.
            let welcome = |frame: &LeaderFrame| matches!(frame, LeaderFrame::Welcome { .. });
            if session.frames.first().is_some_and(welcome) {
                let frame = session.frames.remove(0);
                out.push(Effect::ToWorker { session: id, frame });
            }
            for frame in open_frames(core::mem::take(&mut session.opens)) {
                out.push(Effect::ToWorker { session: id, frame });
            }
            if !session.acks.is_empty() {
                let ranges = ranges(core::mem::take(&mut session.acks));
                out.push(Effect::ToWorker {
                    session: id,
                    frame: LeaderFrame::Acknowledged(ranges),
                });
            }
            for frame in session.frames.drain(..) {
                out.push(Effect::ToWorker { session: id, frame });
            }
        }
    }

    /// The workers that are connected or still have attempts, sorted by name.
    pub fn views(&self, now: Instant) -> Vec<WorkerView> {
        let here = self.sessions.values().map(|session| (&session.hello, session.heard, true));
        let away = self.away.values().map(|(hello, heard)| (hello, *heard, false));
        let share = LIST_BYTES_MAX / (self.sessions.len() + self.away.len()).max(1);
        let mut views: Vec<WorkerView> = here
            .chain(away)
            .map(|(hello, heard, connected)| WorkerView {
                name: hello.name.clone(),
                instance: hello.instance.0,
                slots: hello.slots,
                running: self.load(hello.instance).running,
                used_slots: self.load(hello.instance).used_slots(),
                kinds: within(share, &hello.kinds),
                queues: within(share, &hello.queues),
                labels: within(share, &hello.labels),
                draining: hello.draining,
                connected,
                unresponsive: connected && now.since(heard) >= SILENCE_MAX,
                silent_ms: u64::try_from(now.since(heard).as_millis()).unwrap_or(u64::MAX),
            })
            .collect();
        views.sort_by(|a, b| (&a.name, a.instance).cmp(&(&b.name, b.instance)));
        views
    }

    fn say(&mut self, id: SessionId, add: impl FnOnce(&mut Session)) {
        let Some(session) = self.sessions.get_mut(&id) else { return };
        let silent =
            session.opens.is_empty() && session.acks.is_empty() && session.frames.is_empty();
        add(session);
        if silent {
            self.talkative.push(id);
        }
    }

    fn load_mut(&mut self, instance: InstanceId) -> &mut Load {
        let load = self.loads.entry(instance).or_default();
        if !core::mem::replace(&mut load.noted, true) {
            self.reloaded.push(instance);
        }
        load
    }

    fn change(&mut self, instance: InstanceId, change: impl FnOnce(&mut Load)) {
        let load = self.load_mut(instance);
        change(load);
        if load.is_idle() && !self.by_instance.contains_key(&instance) {
            self.loads.remove(&instance);
            self.away.remove(&instance);
        }
    }
}

impl Session {
    /// When the worker counts as unresponsive, unless another frame arrives first.
    pub fn silent_from(&self) -> Instant {
        self.heard + SILENCE_MAX
    }

    pub fn takes_more(&self) -> bool {
        self.active
            && (!self.hello.draining || Bug::DrainingWorkerGetsWork.is_on())
            && !self.dismissed
    }

    /// Whether the worker has a run's required labels, and enough slots in total.
    pub fn meets(&self, needs: &Needs) -> bool {
        needs.slots() <= self.hello.slots && needs.require.iter().all(|label| self.has(label))
    }

    pub fn has(&self, label: &str) -> bool {
        match label.strip_prefix(WORKER_LABEL) {
            Some(name) => *name == *self.hello.name,
            None => self.hello.labels.iter().any(|own| **own == *label),
        }
    }
}

/// As many `names` as fit into `bytes`, followed by `…` if some are left out.
fn within(mut bytes: usize, names: &[Box<str>]) -> Vec<Box<str>> {
    let mut fits = |len: usize| bytes.checked_sub(len + 3).map(|left| bytes = left).is_some();
    let mut shown: Vec<_> = names.iter().take_while(|name| fits(name.len())).cloned().collect();
    shown.extend((shown.len() < names.len()).then(|| "…".into()));
    shown
}

#[cfg(test)]
#[path = "sessions_tests.rs"]
mod tests;
