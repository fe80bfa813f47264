//! The workers' connections to the leader (P7.2, P7.3): each worker's capabilities and load, and
//! the frames to send to it at the end of the turn.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::vec::Vec;
use core::cell::Cell;
use core::time::Duration;

use super::frames::{open_frames, ranges};
use super::groups::{Capabilities, WorkerGroupId, WorkerGroups};
use super::hello::refusal_reason;
use crate::api::WorkerView;
use crate::effect::Effect;
use crate::frame::{Assignment, Hello, LeaderFrame};
use crate::id::{InstanceId, SessionId, Token};
use crate::limits;
use crate::machine::Outbox;
use crate::seeded_bugs::Bug;
use crate::spec::WorkerRequirements;
use crate::spec::conditions::WORKER_LABEL;
use crate::state::OpenAttempt;
use crate::time::Instant;

/// The size limit for the types of all workers in a list, and likewise for queues and labels. It
/// keeps the reply sendable even if workers declare very many.
const LIST_BYTES_MAX: usize = 3 << 20;
/// Sessions that one turn may visit to explain why runs wait: some tens of milliseconds.
const SCANNED_MAX: usize = 500_000;
/// The lost workers that are remembered to explain why runs wait.
const LOST_MAX: usize = 16;

/// A worker that has been silent for 2.5 heartbeat intervals gets no new attempts.
const SILENCE_MAX: Duration =
    Duration::from_millis(limits::LEASE_HEARTBEAT.as_millis() as u64 * 5 / 2);

/// One connection of a worker to this leader.
#[derive(Debug)]
pub struct WorkerSession {
    /// The worker's introduction. `hello.tokens` is emptied when `Welcome` is sent.
    pub hello: Hello,
    /// `Welcome` was sent, so the worker may get attempts.
    pub active: bool,
    /// A ReadIndex round that began after the `Hello` has completed (P7.3).
    pub confirmed: bool,
    pub last_seen: Instant,
    /// An operator has dismissed the worker. It gets no new attempts, even before it is told.
    pub dismissed: bool,
    pub congested: bool,
    pub group: WorkerGroupId,
    /// The value of `Sessions::arrivals` when this session began, counted from 1.
    pub arrival: u64,
    opens: Vec<Assignment>,
    acks: Vec<Token>,
    frames: Vec<LeaderFrame>,
}

/// The slots in use on one worker instance, kept while it has attempts or a session.
#[derive(Clone, Copy, Debug, Default)]
pub struct WorkerLoad {
    pub running: u32,
    extra_slots: u32,
    /// The slots reserved for commands in flight (P2.3).
    pub reserved: u32,
    /// The instance is listed in `Sessions::changed_loads`.
    changed: bool,
}

impl WorkerLoad {
    const fn used_slots(&self) -> u32 {
        self.running.saturating_add(self.extra_slots)
    }

    pub const fn is_idle(&self) -> bool {
        self.running == 0 && self.reserved == 0
    }
}

/// All worker sessions and loads. It records which changed, so dispatch recounts only those.
#[derive(Debug, Default)]
pub struct Sessions {
    sessions: BTreeMap<SessionId, WorkerSession>,
    groups: WorkerGroups,
    /// The newest session of each instance.
    by_instance: BTreeMap<InstanceId, SessionId>,
    loads: BTreeMap<InstanceId, WorkerLoad>,
    /// The `Hello` and last contact of disconnected instances with attempts, for worker lists.
    disconnected: BTreeMap<InstanceId, (Hello, Instant)>,
    /// The latest workers that disconnected without draining and have not come back, oldest first.
    lost: VecDeque<(Capabilities, WorkerSession)>,
    /// The extra slots of each open attempt that takes more than 1.
    large: BTreeMap<Token, u32>,
    /// The number of sessions ever opened.
    arrivals: u64,
    /// The sessions that have queued frames, each listed once.
    pending_output: Vec<SessionId>,
    changed_sessions: BTreeSet<SessionId>,
    changed_loads: Vec<InstanceId>,
    /// How many sessions [`Sessions::scan`] has visited in this turn.
    scanned: Cell<usize>,
}

impl Sessions {
    /// Opens a session and closes any older one of the same instance. Returns `false` if the worker
    /// is refused, which is permanent for an invalid `Hello` or a type of another application.
    pub fn hello(
        &mut self,
        now: Instant,
        id: SessionId,
        hello: Hello,
        out: &mut Outbox<Effect>,
    ) -> bool {
        let offer = Capabilities::of(&hello);
        if let Some(reason) = refusal_reason(&hello).or_else(|| self.app_conflict(&hello, &offer)) {
            out.push(Effect::ToWorker { session: id, frame: LeaderFrame::Refused { reason } });
            out.push(Effect::CloseSession { session: id });
            return false;
        }
        // The limit exempts a reconnecting worker, which can arrive before its old session is seen
        // to end. Others are only disconnected, because a refused worker aborts its attempts.
        let is_reconnect =
            self.by_instance.contains_key(&hello.instance) || self.load(hello.instance).running > 0;
        if !is_reconnect && self.sessions.len() >= limits::WORKERS_MAX {
            out.push(Effect::CloseSession { session: id });
            return false;
        }
        if let Some(older) = self.by_instance.insert(hello.instance, id)
            && older != id
            && self.remove(older).is_some()
        {
            out.push(Effect::CloseSession { session: older });
        }
        self.disconnected.remove(&hello.instance);
        // A watchdog reports a worker's death under its name, and offers no types.
        self.lost.retain(|(_, lost)| lost.hello.name != hello.name || hello.kinds.is_empty());
        let group = self.groups.join(offer);
        self.arrivals += 1;
        self.changed_sessions.insert(id);
        let session = WorkerSession {
            hello,
            active: false,
            confirmed: false,
            last_seen: now,
            dismissed: false,
            congested: false,
            group,
            arrival: self.arrivals,
            opens: Vec::new(),
            acks: Vec::new(),
            frames: Vec::new(),
        };
        self.sessions.insert(id, session);
        true
    }

    /// Why a worker must be refused because it would run the tasks of another application. A
    /// draining worker takes no tasks, so a deploy can rename its application. Upholds S135.
    fn app_conflict(&self, hello: &Hello, offer: &Capabilities) -> Option<Box<str>> {
        if hello.draining || hello.app.is_empty() {
            return None;
        }
        let (other, kind) = self.groups.rivals(offer).find_map(|(group, kind)| {
            let mut members = self.sessions.values().filter(|it| it.group == group);
            Some((&members.find(|it| !it.hello.draining)?.hello.app, kind))
        })?;
        let reason = alloc::format!(
            "the apps {:?} and {other:?} both serve the task type {kind:?} on the same queue, so \
             each would run the other's tasks; give the apps their own queues or namespaces, or \
             rename the type in one of them",
            hello.app
        );
        Some(reason.into())
    }

    /// Removes a session whose connection has closed. Its leases run on until they expire.
    pub fn disconnect(&mut self, id: SessionId) {
        if let Some(session) = self.remove(id)
            && self.by_instance.get(&session.hello.instance) == Some(&id)
        {
            let instance = session.hello.instance;
            self.by_instance.remove(&instance);
            if self.load(instance).is_idle() {
                self.loads.remove(&instance);
            } else {
                self.disconnected.insert(instance, (session.hello.clone(), session.last_seen));
            }
            if session.accepts_work() && !session.hello.kinds.is_empty() {
                self.lost.drain(..(self.lost.len() + 1).saturating_sub(LOST_MAX));
                self.lost.push_back((Capabilities::of(&session.hello), session));
            }
        }
    }

    fn remove(&mut self, id: SessionId) -> Option<WorkerSession> {
        let session = self.sessions.remove(&id)?;
        self.groups.leave(session.group);
        self.changed_sessions.insert(id);
        Some(session)
    }

    pub const fn groups(&self) -> &WorkerGroups {
        &self.groups
    }

    pub fn session(&self, id: SessionId) -> Option<&WorkerSession> {
        self.sessions.get(&id)
    }

    /// Returns a session for modification, and marks it as changed.
    pub fn session_mut(&mut self, id: SessionId) -> Option<&mut WorkerSession> {
        let session = self.sessions.get_mut(&id)?;
        self.changed_sessions.insert(id);
        Some(session)
    }

    /// Sets whether a session is congested, and returns the previous value.
    pub fn set_congested(&mut self, id: SessionId, behind: bool) -> bool {
        self.sessions.get_mut(&id).is_some_and(|it| core::mem::replace(&mut it.congested, behind))
    }

    /// Removes the next session that has opened, ended or may have other free slots since the last
    /// plan.
    pub fn next_changed(&mut self) -> Option<SessionId> {
        while let Some(instance) = self.changed_loads.pop() {
            self.loads.entry(instance).and_modify(|load| load.changed = false);
            if let Some(id) = self.id_of(instance) {
                return Some(id);
            }
        }
        self.changed_sessions.pop_last()
    }

    pub fn id_of(&self, instance: InstanceId) -> Option<SessionId> {
        self.by_instance.get(&instance).copied()
    }

    pub fn iter(&self) -> impl Iterator<Item = (SessionId, &WorkerSession)> {
        self.sessions.iter().map(|(id, session)| (*id, session))
    }

    /// The number of open sessions.
    pub(in crate::leader) fn count(&self) -> usize {
        self.sessions.len()
    }

    /// Iterates over the sessions and charges each one to this turn's scan budget.
    pub fn scan(&self) -> impl Iterator<Item = &WorkerSession> {
        self.sessions.values().inspect(|_| self.scanned.update(|count| count + 1))
    }

    /// Whether any of the scan budget is left. Thousands of waiting runs could otherwise each scan
    /// thousands of workers.
    pub const fn may_scan(&self) -> bool {
        self.scanned.get() < SCANNED_MAX
    }

    pub fn load(&self, instance: InstanceId) -> WorkerLoad {
        self.loads.get(&instance).copied().unwrap_or_default()
    }

    /// The sessions that accept new attempts of this queue and type.
    pub fn serving(&self, queue: &str, kind: &str) -> impl Iterator<Item = &WorkerSession> {
        self.sessions.values().filter(move |it| it.accepts_work() && self.serves(it, queue, kind))
    }

    /// The last sessions of the lost workers that served this queue and type.
    pub fn lost(&self, queue: &str, kind: &str) -> impl Iterator<Item = &WorkerSession> {
        self.lost.iter().filter(move |(offer, _)| offer.serves(queue, kind)).map(|(_, it)| it)
    }

    pub fn serves(&self, session: &WorkerSession, queue: &str, kind: &str) -> bool {
        self.groups.capabilities(session.group).serves(queue, kind)
    }

    pub fn opened(&mut self, attempt: &OpenAttempt) {
        let load = self.load_mut(attempt.instance);
        load.running += 1;
        if attempt.more_slots > 0 {
            load.extra_slots = load.extra_slots.saturating_add(attempt.more_slots);
            self.large.insert(attempt.token, attempt.more_slots);
        }
    }

    pub fn closed(&mut self, instance: InstanceId, token: Token) {
        let more = self.large.remove(&token).unwrap_or(0);
        self.update_load(instance, |load| {
            load.running = load.running.saturating_sub(1);
            load.extra_slots = load.extra_slots.saturating_sub(more);
        });
    }

    /// Reserves slots for a command until [`Self::release`] is called.
    pub fn reserve(&mut self, instance: InstanceId, slots: u32) {
        self.load_mut(instance).reserved += slots;
    }

    pub fn release(&mut self, instance: InstanceId, slots: u32) {
        self.update_load(instance, |load| load.reserved = load.reserved.saturating_sub(slots));
    }

    /// The assignable slots. An unresponsive worker has none, since its leases will soon expire.
    pub fn free_slots(&self, now: Instant, session: &WorkerSession) -> u32 {
        if !session.accepts_work() || session.unresponsive_at() <= now {
            return 0;
        }
        let load = self.load(session.hello.instance);
        session
            .hello
            .slots
            .saturating_sub(load.running + load.reserved)
            .saturating_sub(load.extra_slots)
    }

    pub fn send_open(&mut self, id: SessionId, assignment: Assignment) {
        self.queue(id, |session| session.opens.push(assignment));
    }

    pub fn send_ack(&mut self, id: SessionId, token: Token) {
        self.queue(id, |session| session.acks.push(token));
    }

    /// Queues a frame, which is sent after the turn's attempts and acknowledgements.
    pub fn send(&mut self, id: SessionId, frame: LeaderFrame) {
        // Upholds S93: a worker ends a session that does not begin with `Welcome`. Stops and
        // subscriptions are sent again after it.
        if self.sessions.get(&id).is_some_and(|session| session.active) {
            self.queue(id, |session| session.frames.push(frame));
        }
    }

    /// Tells the workers with this name to finish their attempts and exit.
    pub fn dismiss(&mut self, name: &str) {
        let named = self.sessions.iter_mut().filter(|(_, session)| *session.hello.name == *name);
        let mut to_notify = Vec::new();
        for (id, session) in named {
            session.dismissed = true;
            self.changed_sessions.insert(*id);
            if session.active && !session.hello.draining {
                to_notify.push(*id);
            }
        }
        for id in to_notify {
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
        for id in core::mem::take(&mut self.pending_output) {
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
        let here = self.sessions.values().map(|session| (&session.hello, session.last_seen, true));
        let away = self.disconnected.values().map(|(hello, heard)| (hello, *heard, false));
        let share = LIST_BYTES_MAX / (self.sessions.len() + self.disconnected.len()).max(1);
        let mut views: Vec<WorkerView> = here
            .chain(away)
            .map(|(hello, heard, connected)| WorkerView {
                name: hello.name.clone(),
                instance: hello.instance.0,
                slots: hello.slots,
                running: self.load(hello.instance).running,
                used_slots: self.load(hello.instance).used_slots(),
                kinds: truncate_names(share, &hello.kinds),
                queues: truncate_names(share, &hello.queues),
                labels: truncate_names(share, &hello.labels),
                draining: hello.draining,
                connected,
                unresponsive: connected && now.since(heard) >= SILENCE_MAX,
                silent_ms: u64::try_from(now.since(heard).as_millis()).unwrap_or(u64::MAX),
            })
            .collect();
        views.sort_by(|a, b| (&a.name, a.instance).cmp(&(&b.name, b.instance)));
        views
    }

    fn queue(&mut self, id: SessionId, add: impl FnOnce(&mut WorkerSession)) {
        let Some(session) = self.sessions.get_mut(&id) else { return };
        let silent =
            session.opens.is_empty() && session.acks.is_empty() && session.frames.is_empty();
        add(session);
        if silent {
            self.pending_output.push(id);
        }
    }

    fn load_mut(&mut self, instance: InstanceId) -> &mut WorkerLoad {
        let load = self.loads.entry(instance).or_default();
        if !core::mem::replace(&mut load.changed, true) {
            self.changed_loads.push(instance);
        }
        load
    }

    fn update_load(&mut self, instance: InstanceId, change: impl FnOnce(&mut WorkerLoad)) {
        let load = self.load_mut(instance);
        change(load);
        if load.is_idle() && !self.by_instance.contains_key(&instance) {
            self.loads.remove(&instance);
            self.disconnected.remove(&instance);
        }
    }
}

impl WorkerSession {
    /// When the worker counts as unresponsive, unless another frame arrives first.
    pub fn unresponsive_at(&self) -> Instant {
        self.last_seen + SILENCE_MAX
    }

    pub fn accepts_work(&self) -> bool {
        self.active
            && (!self.hello.draining || Bug::DrainingWorkerGetsWork.is_on())
            && !self.dismissed
    }

    /// Whether the worker has a run's required labels, and enough slots in total. Upholds S121: a
    /// worker that keeps no journal would repeat the steps of a durable run.
    pub fn meets(&self, needs: &WorkerRequirements) -> bool {
        needs.slots() <= self.hello.slots
            && (self.hello.durable || !needs.durable || Bug::OldWorkerGetsDurableRun.is_on())
            && needs.labels().iter().all(|label| self.has_label(label))
            && self.allows(needs)
    }

    /// Whether the worker may send a request to a run's destination, if it has one. Upholds S145.
    pub fn allows(&self, needs: &WorkerRequirements) -> bool {
        self.hello.urls.as_ref().zip(needs.destination()).is_none_or(|(urls, to)| urls.allows(to))
    }

    pub fn has_label(&self, label: &str) -> bool {
        match label.strip_prefix(WORKER_LABEL) {
            Some(name) => *name == *self.hello.name,
            None => self.hello.labels.iter().any(|own| **own == *label),
        }
    }
}

/// As many `names` as fit into `bytes`, followed by `…` if some are left out.
fn truncate_names(mut bytes: usize, names: &[Box<str>]) -> Vec<Box<str>> {
    let mut fits = |len: usize| bytes.checked_sub(len + 3).map(|left| bytes = left).is_some();
    let mut shown: Vec<_> = names.iter().take_while(|name| fits(name.len())).cloned().collect();
    shown.extend((shown.len() < names.len()).then(|| "…".into()));
    shown
}

#[cfg(test)]
#[path = "sessions_tests.rs"]
mod tests;
