//! Workers' connections to the leader (P7.2, P7.3): who is there, what may run where, and what
//! has to be said to whom when the turn ends.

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

/// What the types of all workers may weigh in a list, and so their queues and their labels: whoever
/// names very many must not make the list too large to be sent.
const LIST_BYTES_MAX: usize = 3 << 20;
/// Sessions that one turn may visit to explain why runs wait: some tens of milliseconds.
const SCANNED_MAX: usize = 500_000;

/// A worker that has missed two heartbeats and a half gets nothing new.
const SILENCE_MAX: Duration =
    Duration::from_millis(limits::LEASE_HEARTBEAT.as_millis() as u64 * 5 / 2);

/// One life of a worker's connection.
#[derive(Debug)]
pub struct Session {
    /// Its introduction; `hello.tokens` is taken when it is answered.
    pub hello: Hello,
    /// It was answered with Welcome and may get attempts.
    pub active: bool,
    /// A ReadIndex round begun after its Hello has confirmed it (P7.3).
    pub confirmed: bool,
    /// When its last frame arrived.
    pub heard: Instant,
    /// Somebody has asked it to finish and end: it gets nothing new, whether or not it has heard.
    pub dismissed: bool,
    /// Its host has more for it than the network takes: attempts wait here.
    pub behind: bool,
    /// Those who offer the same.
    pub crew: CrewId,
    /// Which of all that ever were, from 1.
    arrival: u64,
    opens: Vec<Assignment>,
    acks: Vec<Token>,
    frames: Vec<LeaderFrame>,
}

/// What one life of a worker process carries: kept while it has attempts or a session.
#[derive(Clone, Copy, Debug, Default)]
pub struct Load {
    /// Open attempts.
    pub running: u32,
    /// Slots that these take beyond one each.
    more: u32,
    /// Slots promised by commands in flight (P2.3).
    pub promised: u32,
    /// It stands in `Sessions::reloaded`.
    noted: bool,
}

impl Load {
    /// The slots that its open attempts occupy.
    const fn used_slots(&self) -> u32 {
        self.running.saturating_add(self.more)
    }

    /// It has no attempt, and none on its way.
    pub const fn is_idle(&self) -> bool {
        self.running == 0 && self.promised == 0
    }
}

/// All sessions of one leadership.
#[derive(Debug, Default)]
pub struct Sessions {
    sessions: BTreeMap<SessionId, Session>,
    crews: Crews,
    /// The newest session of each instance.
    by_instance: BTreeMap<InstanceId, SessionId>,
    loads: BTreeMap<InstanceId, Load>,
    /// What instances said that have no session and still carry something, and when each was last
    /// heard: people who look for a worker that fell silent find it.
    away: BTreeMap<InstanceId, (Hello, Instant)>,
    /// Open attempts that take several slots: how many beyond the first.
    large: BTreeMap<Token, u32>,
    /// Sessions that ever were.
    arrivals: u64,
    by_arrival: BTreeMap<u64, SessionId>,
    /// Sessions with something to say, each once.
    talkative: Vec<SessionId>,
    /// Sessions that have changed or ended since the last plan.
    stirred: BTreeMap<SessionId, CrewId>,
    /// Instances whose loads have changed since then.
    reloaded: Vec<InstanceId>,
    /// How many sessions [`Sessions::scan`] has visited in this turn.
    scanned: Cell<usize>,
}

impl Sessions {
    /// Takes a Hello in. An older session of the same instance ends; a Hello that is out of
    /// bounds is refused for good.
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
        // A worker whose connection broke is here before its old session is seen to have ended, and takes the
        // place of that one. Others try again: one that is refused ends what it runs.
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

    /// A connection ended. Its leases go on until they end by themselves.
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

    /// Who offers what.
    pub const fn crews(&self) -> &Crews {
        &self.crews
    }

    /// One session.
    pub fn session(&self, id: SessionId) -> Option<&Session> {
        self.sessions.get(&id)
    }

    /// One session, to change.
    pub fn session_mut(&mut self, id: SessionId) -> Option<&mut Session> {
        let session = self.sessions.get_mut(&id)?;
        self.stirred.insert(id, session.crew);
        Some(session)
    }

    /// Says whether a session is behind; tells whether it was.
    pub fn set_behind(&mut self, id: SessionId, behind: bool) -> bool {
        self.sessions.get_mut(&id).is_some_and(|it| core::mem::replace(&mut it.behind, behind))
    }

    /// Takes the next session that may have more or fewer slots free than the last plan saw.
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

    /// The newest session of an instance.
    pub fn of(&self, instance: InstanceId) -> Option<SessionId> {
        self.by_instance.get(&instance).copied()
    }

    /// Every session, oldest id first.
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

    /// What an instance carries.
    pub fn load(&self, instance: InstanceId) -> Load {
        self.loads.get(&instance).copied().unwrap_or_default()
    }

    /// Changes whenever a worker has come.
    pub const fn arrivals(&self) -> u64 {
        self.arrivals
    }

    /// Those that have come after so many.
    pub fn arrived_after(&self, arrivals: u64) -> impl Iterator<Item = &Session> {
        self.by_arrival.range(arrivals + 1..).filter_map(|(_, id)| self.session(*id))
    }

    /// Those that take attempts of this type, in this queue.
    pub fn serving(&self, queue: &str, kind: &str) -> impl Iterator<Item = &Session> {
        self.sessions.values().filter(move |it| it.takes_more() && self.serves(it, queue, kind))
    }

    /// Whether it runs the type, in the queue.
    pub fn serves(&self, session: &Session, queue: &str, kind: &str) -> bool {
        self.crews.offer(session.crew).serves(queue, kind)
    }

    /// An attempt opened.
    pub fn opened(&mut self, attempt: &OpenAttempt) {
        let load = self.load_mut(attempt.instance);
        load.running += 1;
        if attempt.more_slots > 0 {
            load.more = load.more.saturating_add(attempt.more_slots);
            self.large.insert(attempt.token, attempt.more_slots);
        }
    }

    /// An attempt of the instance ended.
    pub fn closed(&mut self, instance: InstanceId, token: Token) {
        let more = self.large.remove(&token).unwrap_or(0);
        self.change(instance, |load| {
            load.running = load.running.saturating_sub(1);
            load.more = load.more.saturating_sub(more);
        });
    }

    /// Slots were promised to a command.
    pub fn promise(&mut self, instance: InstanceId, slots: u32) {
        self.load_mut(instance).promised += slots;
    }

    /// The instance was given a run out of a line.
    pub fn started(&mut self, instance: InstanceId) {
        let session = self.of(instance).and_then(|id| self.sessions.get(&id));
        if let Some(crew) = session.map(|session| session.crew) {
            self.crews.started(crew);
        }
    }

    /// The command was answered, or lost.
    pub fn unpromise(&mut self, instance: InstanceId, slots: u32) {
        self.change(instance, |load| load.promised = load.promised.saturating_sub(slots));
    }

    /// Slots of a session that may be given away: none of a worker that has been silent for a
    /// while, since its leases are about to end.
    pub fn free(&self, now: Instant, session: &Session) -> u32 {
        if !session.takes_more() || session.silent_from() <= now {
            return 0;
        }
        let load = self.load(session.hello.instance);
        session.hello.slots.saturating_sub(load.running + load.promised).saturating_sub(load.more)
    }

    /// Says at the turn's end: run this.
    pub fn send_open(&mut self, id: SessionId, assignment: Assignment) {
        self.say(id, |session| session.opens.push(assignment));
    }

    /// Says at the turn's end: this report is settled.
    pub fn send_ack(&mut self, id: SessionId, token: Token) {
        self.say(id, |session| session.acks.push(token));
    }

    /// Says this at the turn's end, after attempts and acknowledgements.
    pub fn send(&mut self, id: SessionId, frame: LeaderFrame) {
        self.say(id, |session| session.frames.push(frame));
    }

    /// Lets the workers of a name finish and end.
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

    /// Tells a worker that it may go, if that was asked.
    pub fn send_dismissal(&mut self, id: SessionId) {
        if self.sessions.get(&id).is_some_and(|session| session.dismissed) {
            self.send(id, LeaderFrame::Dismiss);
        }
    }

    /// Emits what there is to say.
    pub fn flush(&mut self, out: &mut Outbox<Effect>) {
        self.scanned.set(0);
        for id in core::mem::take(&mut self.talkative) {
            let Some(session) = self.sessions.get_mut(&id) else { continue };
            // A Welcome names the session and so goes before anything else.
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

    /// Workers that are connected, and those that are not and have attempts; by name.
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
    /// From when on it gets nothing new, unless it is heard before.
    pub fn silent_from(&self) -> Instant {
        self.heard + SILENCE_MAX
    }

    /// Whether it is there to take attempts, and not about to leave.
    pub fn takes_more(&self) -> bool {
        self.active
            && (!self.hello.draining || Bug::DrainingWorkerGetsWork.is_on())
            && !self.dismissed
    }

    /// Whether it has the labels that a run requires, and as many slots, free or not.
    pub fn meets(&self, needs: &Needs) -> bool {
        needs.slots() <= self.hello.slots && needs.require.iter().all(|label| self.has(label))
    }

    /// Whether it has a label.
    pub fn has(&self, label: &str) -> bool {
        match label.strip_prefix(WORKER_LABEL) {
            Some(name) => *name == *self.hello.name,
            None => self.hello.labels.iter().any(|own| **own == *label),
        }
    }
}

/// The first names, as far as they fit, and then a sign that there are more.
fn within(mut bytes: usize, names: &[Box<str>]) -> Vec<Box<str>> {
    let mut fits = |len: usize| bytes.checked_sub(len + 3).map(|left| bytes = left).is_some();
    let mut shown: Vec<_> = names.iter().take_while(|name| fits(name.len())).cloned().collect();
    shown.extend((shown.len() < names.len()).then(|| "…".into()));
    shown
}

#[cfg(test)]
#[path = "sessions_tests.rs"]
mod tests;
