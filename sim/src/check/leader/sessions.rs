//! Models a leader's worker sessions from the frames and disconnections that it receives. The free
//! slots with which it plans, and its list of workers, must match the model exactly (S43).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dtask_core::api::{Request, WorkerView};
use dtask_core::consensus::RaftRole;
use dtask_core::effect::{Effect, LogEvent};
use dtask_core::frame::{Hello, LeaderFrame, WorkerFrame};
use dtask_core::id::{InstanceId, SessionId};
use dtask_core::leader::workers::sessions::Sessions;
use dtask_core::member::LEVEL_FLOOR;
use dtask_core::node::{Input, Node};
use dtask_core::spec::WorkerRequirements;
use dtask_core::state::State;
use dtask_core::time::Instant;

use super::plans::Plans;
use crate::check::ledger::queue_matches;
use crate::check::{Verdict, hold};

/// A worker that has been silent for this long gets no attempts.
const SILENCE_MAX: Duration = Duration::from_millis(7_500);
/// How long a new leader waits for its predecessor's workers before it begins a broadcast.
const GATHER_WORKERS: Duration = Duration::from_secs(15);
/// How many lost workers a leader remembers.
const LOST_MAX: usize = 16;

/// One connection of a worker.
#[derive(Clone, Debug)]
pub(super) struct Session {
    pub hello: Hello,
    heard: Instant,
    pub is_welcomed: bool,
    is_dismissed: bool,
    pub is_backlogged: bool,
}

#[derive(Debug, Default)]
pub(super) struct SessionModel {
    pub open: BTreeMap<SessionId, Session>,
    /// The last sessions of the instances that have disconnected from the active leader.
    gone: BTreeMap<InstanceId, Session>,
    /// The workers that disconnected without draining and have not come back, oldest first.
    pub lost: Vec<Session>,
    /// The instances that a new leader waits for.
    absent: BTreeSet<InstanceId>,
    term: u64,
    woke_at: Instant,
    /// When a worker last connected, disconnected, began to drain or ended a silence.
    pub changed_at: Instant,
    /// The open attempts and their slots, by instance, as of the applied index `counted`.
    loads: BTreeMap<InstanceId, (u32, u32)>,
    counted: u64,
}

impl Session {
    pub(super) const fn accepts_work(&self) -> bool {
        self.is_welcomed && !self.hello.draining && !self.is_dismissed
    }

    pub(super) fn is_silent(&self, now: Instant) -> bool {
        now.since(self.heard) >= SILENCE_MAX
    }

    pub(super) fn serves(&self, queue: &str, kind: &str) -> bool {
        let Hello { kinds, queues, .. } = &self.hello;
        kinds.iter().any(|own| **own == *kind)
            && (queues.is_empty() || queues.iter().any(|own| queue_matches(own, queue)))
    }

    pub(super) fn meets(&self, needs: &WorkerRequirements) -> bool {
        let Hello { name, labels, slots, durable, .. } = &self.hello;
        let has = |it: &str| {
            labels.iter().any(|own| **own == *it) || it.strip_prefix("worker=") == Some(&**name)
        };
        needs.extra_slots < *slots
            && (*durable || !needs.durable)
            && needs.require.iter().all(|label| has(label))
    }
}

impl SessionModel {
    pub(super) fn on_input(&mut self, now: Instant, node: &Node, input: &Input) {
        match input {
            // P15.4: the node refuses the worker, even if it begins to serve later in this turn.
            Input::Worker { .. } if node.state().level() < LEVEL_FLOOR => return,
            Input::Worker { session, frame: WorkerFrame::Hello(hello) } => {
                self.open.retain(|_, older| older.hello.instance != hello.instance);
                self.gone.remove(&hello.instance);
                self.absent.remove(&hello.instance);
                // A watchdog reports under its worker's name, and offers no types.
                self.lost.retain(|lost| lost.hello.name != hello.name || hello.kinds.is_empty());
                let new = Session {
                    hello: hello.clone(),
                    heard: now,
                    is_welcomed: false,
                    is_dismissed: false,
                    is_backlogged: false,
                };
                self.open.insert(*session, new);
            }
            Input::Worker { session, frame } => {
                let Some(session) = self.open.get_mut(session) else { return };
                let (was_silent, drains) =
                    (session.is_silent(now), *frame == WorkerFrame::Draining);
                session.heard = now;
                session.hello.draining |= drains;
                if !was_silent && !drains {
                    return;
                }
            }
            Input::WorkerDisconnected { session } => {
                self.absent.extend(self.open.get(session).map(|it| it.hello.instance));
                self.close(*session, node.is_leading());
            }
            Input::Request { request: Request::Dismiss { worker }, .. }
                if node.is_leading() || node.state().grants().is_empty() =>
            {
                self.open.values_mut().for_each(|it| it.is_dismissed |= it.hello.name == *worker);
            }
            Input::WorkerBehind { session, behind } => {
                self.open.entry(*session).and_modify(|it| it.is_backlogged = *behind);
                return;
            }
            _ => return,
        }
        self.changed_at = now;
    }

    pub(super) fn on_effects(&mut self, now: Instant, state: &State, effects: &[Effect]) {
        for effect in effects {
            match effect {
                Effect::ToWorker { session, frame: LeaderFrame::Welcome { .. } } => {
                    self.open.entry(*session).and_modify(|it| it.is_welcomed = true);
                }
                Effect::CloseSession { session } => self.close(*session, true),
                Effect::Note(LogEvent::Leading { .. }) => {
                    let registered = state.instances().map(|(instance, ..)| instance);
                    let absent: Vec<_> = registered.filter(|it| self.of(*it).is_none()).collect();
                    self.absent.extend(absent);
                    self.woke_at = now;
                }
                _ => continue,
            }
            self.changed_at = now;
        }
    }

    /// Ends a turn in which the node is not an active leader. A leader that is not active yet
    /// keeps its sessions, and any other node has just closed them.
    pub(super) fn on_inactive_turn(&mut self, node: &Node) {
        let term = node.consensus().term();
        if std::mem::replace(&mut self.term, term) != term
            || node.consensus().role() != RaftRole::Leader
        {
            self.absent.clear();
        }
        self.gone.clear();
        self.lost.clear();
    }

    fn close(&mut self, id: SessionId, is_active: bool) {
        let Some(session) = self.open.remove(&id) else { return };
        if session.accepts_work() && !session.hello.kinds.is_empty() {
            self.lost.push(session.clone());
            self.lost.drain(..self.lost.len().saturating_sub(LOST_MAX));
        }
        self.gone.extend(is_active.then_some((session.hello.instance, session)));
    }

    pub(super) fn of(&self, instance: InstanceId) -> Option<(SessionId, &Session)> {
        self.open.iter().map(|(id, it)| (*id, it)).find(|(_, it)| it.hello.instance == instance)
    }

    /// The workers that accept attempts of this queue and type, whether or not they respond.
    pub(super) fn serving(&self, queue: &str, kind: &str) -> impl Iterator<Item = &Session> {
        self.open.values().filter(move |it| it.accepts_work() && it.serves(queue, kind))
    }

    /// Whether the previous leader's workers have reconnected, or have had the time to.
    pub(super) fn are_gathered(&self, now: Instant) -> bool {
        now.since(self.woke_at) >= GATHER_WORKERS
            || self.absent.is_empty() && self.open.values().all(|it| it.is_welcomed)
    }

    /// Counts the open attempts of each instance, if the leader has applied further entries.
    pub(super) fn count_slots(&mut self, state: &State) {
        if std::mem::replace(&mut self.counted, state.applied_index()) != state.applied_index() {
            self.loads.clear();
            for open in state.open_attempts() {
                let (attempts, slots) = self.loads.entry(open.instance).or_default();
                (*attempts, *slots) = (*attempts + 1, *slots + 1 + open.more_slots);
            }
        }
    }

    fn load(&self, instance: InstanceId) -> (u32, u32) {
        self.loads.get(&instance).copied().unwrap_or_default()
    }

    /// The slots of a worker that are neither in use nor reserved for a command in flight.
    pub(super) fn unused_slots(&self, session: &Session, plans: &Plans) -> u32 {
        let Hello { instance, slots, .. } = session.hello;
        slots.saturating_sub(self.load(instance).1 + plans.reserved(instance))
    }

    /// S43: a plan counts exactly the unused slots of the workers that respond and do not drain.
    pub(super) fn s43_free_slots_match(
        &self,
        now: Instant,
        found: &Sessions,
        plans: &Plans,
    ) -> Verdict {
        for (id, theirs) in found.iter() {
            // The `Welcome` of this turn has not left the node yet.
            let is_open = |it: &&Session| {
                theirs.active && !it.hello.draining && !it.is_dismissed && !it.is_silent(now)
            };
            let session = self.open.get(&id);
            let expected = session.filter(is_open).map_or(0, |it| self.unused_slots(it, plans));
            let free = found.free_slots(now, theirs);
            hold!(
                "S43",
                free == expected,
                "at {now:?} the leader counts {free} free slots, not {expected}, for {session:?}"
            );
        }
        Ok(())
    }

    /// S43: the leader lists the workers that are connected or still have attempts, by name.
    pub(super) fn s43_listing_is_exact(
        &self,
        now: Instant,
        views: &[WorkerView],
        plans: &Plans,
    ) -> Verdict {
        let is_busy = |instance| self.load(instance).0 + plans.reserved(instance) > 0;
        let gone = self.gone.values().filter(|it| is_busy(it.hello.instance)).map(|it| (it, false));
        let view = |(session, connected): (&Session, bool)| {
            let Hello { name, instance, slots, kinds, queues, labels, draining, .. } =
                session.hello.clone();
            let (running, used_slots) = self.load(instance);
            WorkerView {
                name,
                instance: instance.0,
                slots,
                running,
                used_slots,
                kinds,
                queues,
                labels,
                draining,
                connected,
                unresponsive: connected && session.is_silent(now),
                silent_ms: now.since(session.heard).as_millis() as u64,
            }
        };
        let mut expected: Vec<_> =
            self.open.values().map(|it| (it, true)).chain(gone).map(view).collect();
        expected.sort_by(|a, b| (&a.name, a.instance).cmp(&(&b.name, b.instance)));
        hold!("S43", views == expected, "the leader lists {views:?} instead of {expected:?}");
        Ok(())
    }
}
