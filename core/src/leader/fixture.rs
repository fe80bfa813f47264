//! A test fixture: a state and a leader whose proposals commit immediately.

use alloc::vec::Vec;

use super::tests::{at, leading, profile};
use super::{EntryId, Leader};
use crate::api::RecentFailures;
use crate::id::{IndexKey, InstanceId, NodeId};
use crate::machine::Outbox;
use crate::member::{FeatureLevels, LEVEL_1};
use crate::spec::Profile;
use crate::state::command::entry::EntryBuilder;
use crate::state::{Applied, Changes, Command, RaiseLevel, State};
use crate::time::Now;

/// A registered worker that has no session, so the leader never dispatches to it.
pub(super) const WORKER: InstanceId = InstanceId(91);

pub(super) struct LeaderFixture {
    pub(super) state: State,
    pub(super) leader: Leader,
    pub(super) failures: RecentFailures,
    pub(super) now: Now,
    /// The profile of the tasks that [`LeaderFixture::apply`] creates.
    pub(super) profile: Profile,
    changes: Changes,
}

impl LeaderFixture {
    pub(super) fn new() -> Self {
        Self::at_level(FeatureLevels::SUPPORTED.max)
    }

    /// No leader serves below the floor, so use such a level only to test a rule of `apply`.
    pub(super) fn at_level(level: u32) -> Self {
        let state = State::new(IndexKey([7; 16]));
        let (leader, failures, changes) = (leading(&state), Default::default(), Changes::default());
        let mut rig = Self { state, leader, failures, now: at(0), profile: profile(), changes };
        rig.apply(&Command::RegisterInstance { instance: WORKER, name: "w1", lease_ms: 0 });
        let (node, levels) = (NodeId(1), FeatureLevels { min: LEVEL_1, max: level });
        rig.apply(&Command::SetAddresses { node, grpc: "a:1", http: "a:2", levels });
        for to in LEVEL_1 + 1..=level {
            rig.apply(&Command::RaiseLevel(RaiseLevel { to, release: "", members: [node].into() }));
        }
        assert_eq!(rig.state.level(), level);
        rig
    }

    /// Replaces the leader with one that is elected at the current time.
    pub(super) fn elect(&mut self) {
        self.leader = Leader::new(self.leader.config.clone(), self.leader.term + 1, self.now);
        self.leader.wake(self.now, &self.state, &mut Outbox::new());
    }

    /// Applies one command that the leader did not propose.
    pub(super) fn apply(&mut self, command: &Command<'_>) -> Applied {
        self.apply_together(&[command]);
        self.changes.answers[0]
    }

    /// Applies several commands as one entry.
    pub(super) fn apply_together(&mut self, commands: &[&Command<'_>]) {
        let mut entry = EntryBuilder::new(self.state.level(), self.now.wall);
        entry.intern(&self.profile);
        for command in commands {
            entry.push(command);
        }
        self.commit(&entry.finish());
    }

    /// Lets the leader plan at the current time until it has nothing more to propose.
    pub(super) fn turn(&mut self) {
        assert!((0..100).any(|_| !self.step()), "the leader does not stop proposing");
        self.state.check_consistency().expect("the state is consistent");
    }

    /// Lets the leader plan once, and commits its entries. Returns whether there were any.
    pub(super) fn step(&mut self) -> bool {
        let out = &mut Outbox::new();
        self.leader.plan(self.now, &self.state, &mut Vec::new(), out);
        let has_proposed = self.leader.next_proposal().is_some();
        while let Some(data) = self.leader.next_proposal() {
            let entry = EntryId { term: self.leader.term(), index: self.state.applied_index() + 1 };
            self.leader.on_proposed(entry.term, entry.index);
            self.commit(&data);
            self.leader.on_applied(self.now, entry, &self.state, &self.changes, out);
        }
        has_proposed
    }

    fn commit(&mut self, data: &[u8]) {
        self.changes.clear();
        let index = self.state.applied_index() + 1;
        self.state.apply(index, data, &mut self.changes).expect("the level is supported");
        self.failures.record(&self.state, &self.changes);
    }
}
