//! What workers told a leader of themselves, and what the leader makes of it (S43): an attempt goes
//! to a worker that said that it runs such, and has not said that it takes no more.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use dtask_core::ask::WorkerView;
use dtask_core::frame::{Assignment, Hello, WorkerFrame};
use dtask_core::id::{InstanceId, SessionId};
use dtask_core::spec::Profile;
use dtask_core::state::command::entry::EntryRef;
use dtask_core::state::{Command, Start};

use super::ledger::Ledger;
use super::{Verdict, Violation, hold};

/// What was planned before a worker's word may still wait for raft to take it, for so long.
const PLANNED_MICROS: u64 = 2_000_000;

/// What a worker told one node.
#[derive(Clone, Debug)]
pub struct Offer {
    /// Its introduction.
    pub hello: Hello,
    /// It takes nothing new, since then.
    pub drains_since: Option<u64>,
    /// Its first word behind the introduction, which it says once it is welcomed.
    pub welcomed_at: Option<u64>,
    /// Somebody has asked that it ends; it may not have heard.
    pub dismissed: bool,
    /// Its last word.
    pub heard_at: u64,
}

/// What one node was told, in this life.
#[derive(Clone, Debug, Default)]
pub struct Offers {
    by_instance: BTreeMap<InstanceId, Offer>,
    sessions: BTreeMap<SessionId, InstanceId>,
    /// Those of which the node knows that they are behind.
    pub behind: BTreeSet<SessionId>,
}

impl Offer {
    /// Whether the worker runs what has this profile.
    pub fn fits(&self, profile: &Profile) -> bool {
        let has = |label| {
            self.hello.labels.contains(label) || **label == format!("worker={}", self.hello.name)
        };
        self.serves(&profile.queue, &profile.kind)
            && profile.conditions().needs.require.iter().all(has)
    }

    /// Whether it runs this type, in this queue.
    pub fn serves(&self, queue: &str, kind: &str) -> bool {
        let has = |list: &[Box<str>], it: &str| list.iter().any(|own| **own == *it);
        let queues = &self.hello.queues;
        has(&self.hello.kinds, kind) && (queues.is_empty() || has(queues, queue))
    }
}

impl Offers {
    /// A worker's frame arrives.
    pub fn hears(&mut self, at: u64, session: SessionId, frame: &WorkerFrame) {
        if let WorkerFrame::Hello(hello) = frame {
            let drains_since = hello.draining.then_some(at);
            let offer = Offer {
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

    /// The node was frozen until now, and what it had planned with it.
    pub fn thaws(&mut self, at: u64) {
        for offer in self.by_instance.values_mut() {
            offer.drains_since = offer.drains_since.map(|_| at);
            offer.welcomed_at = None;
        }
    }

    /// The node was asked to let the workers of a name go.
    pub fn dismisses(&mut self, name: &str) {
        for offer in self.by_instance.values_mut() {
            offer.dismissed |= *offer.hello.name == *name;
        }
    }

    /// A worker has fallen behind, or caught up.
    pub fn is_behind(&mut self, session: SessionId, behind: bool) {
        self.behind.remove(&session);
        self.behind.extend(behind.then_some(session));
    }

    /// A connection has ended.
    pub fn ends(&mut self, session: SessionId) {
        self.sessions.remove(&session);
    }

    /// The workers that are connected.
    pub fn connected(&self) -> impl Iterator<Item = (InstanceId, &Offer)> {
        self.sessions.values().filter_map(|&instance| Some((instance, self.of(instance)?)))
    }

    /// Those that ever were, too.
    pub fn all(&self) -> impl Iterator<Item = &Offer> {
        self.by_instance.values()
    }

    /// What an instance told.
    pub fn of(&self, instance: InstanceId) -> Option<&Offer> {
        self.by_instance.get(&instance)
    }

    /// S43: each attempt that an entry of this leader's would open fits what its worker told it.
    pub fn s43_attempts_fit_their_workers(
        &self,
        at: u64,
        ledger: &Ledger,
        data: &Bytes,
    ) -> Verdict {
        let Ok(entry) = EntryRef::parse(data) else { return Ok(()) };
        // The leader may have planned before it knew of an edit.
        let of = |serial: u64, instance: InstanceId| {
            let record = ledger.record(serial)?;
            let fits = |profile: &&Profile| self.of(instance).is_some_and(|it| it.fits(profile));
            Some(record.former.iter().find(fits).unwrap_or(&record.profile).clone())
        };
        let by = |serial: u64, open: Option<InstanceId>| {
            (open, open.and_then(|instance| of(serial, instance)))
        };
        for command in entry.commands() {
            let (instance, profile) = match command {
                Ok(Command::Create(create)) => {
                    let ready = !matches!(create.start, Start::Recurring { .. });
                    (create.open.filter(|_| ready), entry.profile(create.profile).ok())
                }
                Ok(Command::Open(open)) => by(open.target.serial.0, Some(open.instance)),
                Ok(Command::Fire(fire)) => by(fire.target.serial.0, fire.open),
                Ok(Command::Trigger { target, rerun }) => by(target.serial.0, rerun.open),
                Ok(Command::Again { past, rerun }) => by(past.serial.0, rerun.open),
                Ok(_) | Err(_) => (None, None),
            };
            let (Some(instance), Some(profile)) = (instance, profile) else { continue };
            self.s43_an_attempt_fits_its_worker(at, instance, &profile)?;
        }
        Ok(())
    }

    /// S43: an attempt that is sent to a worker is of a type and a queue that it runs, whatever was
    /// changed since it was planned.
    pub fn s43_what_is_given_fits(&self, ledger: &Ledger, given: &Assignment) -> Verdict {
        let Some(attempt) = ledger.attempt(given.token) else { return Ok(()) };
        let run = ledger.record(attempt.serial);
        let (Some(run), Some(offer)) = (run, self.of(attempt.instance)) else { return Ok(()) };
        let Profile { kind, queue, .. } = &run.profile;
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

    fn s43_an_attempt_fits_its_worker(
        &self,
        at: u64,
        instance: InstanceId,
        profile: &Profile,
    ) -> Verdict {
        let (kind, queue) = (&profile.kind, &profile.queue);
        let Some(offer) = self.of(instance) else {
            let detail = format!("{instance} is given type {kind}, and never said hello");
            return Err(Violation::new("S43", detail));
        };
        hold!(
            "S43",
            offer.fits(profile),
            "{instance} is given type {kind} in queue {queue}; it offers {:?} in {:?}",
            offer.hello.kinds,
            offer.hello.queues
        );
        let drained = offer.drains_since.filter(|since| at > since + PLANNED_MICROS);
        hold!(
            "S43",
            drained.is_none(),
            "{instance} is given type {kind} at {at} us, and said at {drained:?} that it drains"
        );
        Ok(())
    }

    /// S43: what a leader shows of its workers is what they told it and, when it has applied the
    /// whole log, what the log gave them.
    pub fn s43_workers_are_shown_as_they_are(
        &self,
        views: &[WorkerView],
        log: Option<&Ledger>,
    ) -> Verdict {
        for view in views {
            let instance = InstanceId(view.instance);
            let Some(offer) = self.of(instance) else {
                let detail = format!("worker {} is shown, and never said hello", view.name);
                return Err(Violation::new("S43", detail));
            };
            let hello = &offer.hello;
            hold!(
                "S43",
                (&view.name, view.slots, &view.kinds, &view.queues, &view.labels)
                    == (&hello.name, hello.slots, &hello.kinds, &hello.queues, &hello.labels)
                    && (!view.draining || offer.drains_since.is_some()),
                "{view:?} is shown of a worker that said {hello:?}"
            );
            let open = log.map_or(view.running, |ledger| ledger.open_of(instance));
            hold!(
                "S43",
                view.running == open,
                "worker {} is shown with {} attempts; the log gave it {open}",
                view.name,
                view.running
            );
        }
        Ok(())
    }
}
