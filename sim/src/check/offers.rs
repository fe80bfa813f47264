//! S43: tracks what workers have told a node about themselves, and checks that the leader assigns
//! attempts only to workers that offer their type and queue.

use std::collections::{BTreeMap, BTreeSet};

use dtask_core::frame::{Assignment, Hello, WorkerFrame};
use dtask_core::id::{InstanceId, SessionId};
use dtask_core::spec::Profile;
use dtask_core::state::Command;

use super::ledger::{Ledger, queue_matches};
use super::{Verdict, hold};

/// How long a plan made before a worker's message can wait until Raft accepts it.
const PLANNED_MICROS: u64 = 2_000_000;
/// A connected worker sends a frame at least this often.
const HEARD_MICROS: u64 = 4_000_000;

/// What one worker has told one node. Times are in simulated microseconds.
#[derive(Clone, Debug)]
pub struct WorkerOffer {
    pub hello: Hello,
    pub drains_since: Option<u64>,
    /// When its first frame after `Hello` arrived, which shows that it was welcomed.
    pub welcomed_at: Option<u64>,
    /// Whether a client has asked it to drain. It may not know yet.
    pub dismissed: bool,
    pub heard_at: u64,
}

/// What all workers have told one node since that node started.
#[derive(Clone, Debug, Default)]
pub struct WorkerOffers {
    by_instance: BTreeMap<InstanceId, WorkerOffer>,
    sessions: BTreeMap<SessionId, InstanceId>,
    /// The sessions whose connections the node knows to be backlogged.
    pub backlogged: BTreeSet<SessionId>,
}

impl WorkerOffer {
    /// Whether the worker serves the profile's type and queue and meets its requirements.
    pub fn fits(&self, profile: &Profile) -> bool {
        let has = |label| {
            self.hello.labels.contains(label) || **label == format!("worker={}", self.hello.name)
        };
        self.serves(&profile.queue, &profile.kind)
            && (self.hello.durable || !profile.conditions().needs.durable)
            && profile.conditions().needs.require.iter().all(has)
    }

    /// Whether the worker fits the profile and has enough slots for it.
    pub fn can_run(&self, profile: &Profile) -> bool {
        self.fits(profile) && profile.conditions().needs.extra_slots < self.hello.slots
    }

    pub fn serves(&self, queue: &str, kind: &str) -> bool {
        let has = |list: &[Box<str>], it: &str| list.iter().any(|own| **own == *it);
        let queues = &self.hello.queues;
        has(&self.hello.kinds, kind)
            && (queues.is_empty() || queues.iter().any(|own| queue_matches(own, queue)))
    }
}

impl WorkerOffers {
    pub fn on_frame(&mut self, at: u64, session: SessionId, frame: &WorkerFrame) {
        if let WorkerFrame::Hello(hello) = frame {
            let drains_since = hello.draining.then_some(at);
            let offer = WorkerOffer {
                hello: hello.clone(),
                drains_since,
                welcomed_at: None,
                dismissed: false,
                heard_at: at,
            };
            self.by_instance.insert(hello.instance, offer);
            self.sessions.insert(session, hello.instance);
        }
        let instance = self.sessions.get(&session);
        let offer = instance.and_then(|instance| self.by_instance.get_mut(instance));
        let Some(offer) = offer else { return };
        offer.heard_at = at;
        if !matches!(frame, WorkerFrame::Hello(_)) {
            offer.welcomed_at.get_or_insert(at);
        }
        if *frame == WorkerFrame::Draining {
            offer.drains_since.get_or_insert(at);
        }
    }

    /// Restarts the tolerances after a pause of the node, which also delayed its plans.
    pub fn on_resume(&mut self, at: u64) {
        for offer in self.by_instance.values_mut() {
            offer.drains_since = offer.drains_since.map(|_| at);
            offer.welcomed_at = None;
        }
    }

    /// Records a request to drain the workers with this name.
    pub fn on_dismiss(&mut self, name: &str) {
        for offer in self.by_instance.values_mut() {
            offer.dismissed |= *offer.hello.name == *name;
        }
    }

    pub fn set_backlogged(&mut self, session: SessionId, behind: bool) {
        self.backlogged.remove(&session);
        self.backlogged.extend(behind.then_some(session));
    }

    pub fn on_disconnect(&mut self, session: SessionId) {
        self.sessions.remove(&session);
    }

    pub fn connected(&self) -> impl Iterator<Item = (InstanceId, &WorkerOffer)> {
        self.sessions.values().filter_map(|&instance| Some((instance, self.of(instance)?)))
    }

    /// The workers that the leader must treat as able to take attempts at the time `at`.
    pub fn available(&self, at: u64) -> impl Iterator<Item = &WorkerOffer> {
        let sessions =
            self.sessions.iter().filter(|(session, _)| !self.backlogged.contains(session));
        sessions.filter_map(|(_, instance)| self.of(*instance)).filter(move |offer| {
            offer.drains_since.is_none()
                && !offer.dismissed
                && offer.heard_at + HEARD_MICROS > at
                && offer.welcomed_at.is_some_and(|welcomed| welcomed + PLANNED_MICROS < at)
        })
    }

    /// The instance of a session that has sent its `Hello`.
    pub fn instance_of(&self, session: SessionId) -> Option<InstanceId> {
        self.sessions.get(&session).copied()
    }

    /// Every worker that has ever connected.
    pub fn all(&self) -> impl Iterator<Item = &WorkerOffer> {
        self.by_instance.values()
    }

    pub fn of(&self, instance: InstanceId) -> Option<&WorkerOffer> {
        self.by_instance.get(&instance)
    }

    /// S43: a worker receives only attempts of a type and queue that it serves, even if the task
    /// was edited after the plan.
    pub fn s43_assignment_fits_worker(&self, ledger: &Ledger, given: &Assignment) -> Verdict {
        let Some(attempt) = ledger.attempt(given.token) else { return Ok(()) };
        let run = ledger.record(attempt.serial);
        let (Some(run), Some(offer)) = (run, self.of(attempt.instance)) else { return Ok(()) };
        let Profile { kind, queue, .. } = &run.profile;
        let is_able = offer.hello.durable || !run.is_durable();
        hold!("S121", is_able, "worker {} is sent the durable {}", offer.hello.name, run.id);
        hold!(
            "S43",
            offer.fits(&run.profile),
            "worker {} is sent {} (token {}): type {kind} in queue {queue}; it offers {:?} in {:?}",
            offer.hello.name,
            run.id,
            given.token,
            offer.hello.kinds,
            offer.hello.queues
        );
        Ok(())
    }

    /// S43: a broadcast goes to every available worker that can run it, and to no worker that cannot.
    pub fn s43_broadcast_names_its_workers(
        &self,
        at: u64,
        ledger: &Ledger,
        command: &Command<'_>,
    ) -> Verdict {
        let Command::Begin { target, workers: named } = command else { return Ok(()) };
        // The leader may have planned before it applied an edit.
        let run = ledger.record(target.serial.0).filter(|run| run.former_profiles.is_empty());
        let Some(profile) = run.map(|run| &run.profile) else { return Ok(()) };
        let is_able =
            |offer: &&WorkerOffer| profile.conditions().needs.broadcast && offer.can_run(profile);
        let name = |offer: &WorkerOffer| offer.hello.name.to_string();
        let least: BTreeSet<_> = self.available(at).filter(is_able).map(name).collect();
        let most: BTreeSet<_> = self.all().filter(is_able).map(name).collect();
        let named: BTreeSet<_> = named.iter().map(|name| name.to_string()).collect();
        hold!(
            "S43",
            least.is_subset(&named) && named.is_subset(&most),
            "a broadcast goes to {named:?}; {least:?} are available and {most:?} can run it"
        );
        Ok(())
    }
}
