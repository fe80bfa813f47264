//! Rolling upgrades and rollbacks (P15.1 to P15.3). Nodes switch between releases with different
//! feature levels in any order, under load. The level above the current one exists only in tests.

use dtask_core::member::{FIRST, Levels, REHEARSAL};
use dtask_core::rng::Rng;

use super::World;
use super::config::{Profile, log_uniform, maybe};
use super::event::{Event, Fault};
use super::trace::Probe;
use crate::check::levels::raises_above;

/// The feature levels of release 0.1.0.
const OLD: Levels = Levels { from: FIRST, to: FIRST };
const CURRENT: Levels = Levels::OWN;
/// The next release, which opens the state of every earlier one.
const NEW: Levels = Levels { from: FIRST, to: REHEARSAL };
/// A release that no longer opens older state.
const NEXT: Levels = Levels { from: REHEARSAL, to: REHEARSAL };

/// The releases that the nodes run.
#[derive(Clone, Debug)]
pub struct Programs {
    /// The feature levels of each node's release.
    pub now: Vec<Levels>,
    /// Mean time between changes, in microseconds; zero means none.
    pub change_every: u64,
}

impl Programs {
    /// Draws them: the same release on every node, or a mixture.
    pub(super) fn draw(rng: &mut Rng, profile: Profile, nodes: usize) -> Self {
        if profile == Profile::Calm {
            return Self { now: vec![CURRENT; nodes], change_every: 0 };
        }
        let all =
            [Some(OLD), Some(CURRENT), Some(CURRENT), Some(NEW), None, None][rng.below(6) as usize];
        let mut one = || [OLD, CURRENT, CURRENT, NEW][rng.below(4) as usize];
        let now = (0..nodes).map(|_| all.unwrap_or_else(&mut one)).collect();
        Self { now, change_every: maybe(rng, 2_000_000, 30_000_000) }
    }
}

impl World {
    /// Installs a random release on a node and restarts it.
    pub(super) fn change_program(&mut self, who: usize) {
        let levels = [OLD, CURRENT, CURRENT, NEW, NEXT][self.rng.operator.below(5) as usize];
        self.install(who, levels);
    }

    fn install(&mut self, who: usize, levels: Levels) {
        let before = std::mem::replace(&mut self.programs.now[who], levels);
        if before == levels || !self.nodes[who].is_up() {
            return;
        }
        self.probes.hit(if levels.to < before.to { Probe::WentBack } else { Probe::Upgraded });
        self.node_crash(who, false);
        self.starts_later(who);
    }

    fn starts_later(&mut self, who: usize) {
        let down = log_uniform(&mut self.rng.operator, 1_000, 1_000_000);
        self.agenda.push(self.at + down, Event::Fault(Fault::Restart(who)));
    }

    /// L7: a node may halt only if its release does not support the cluster's feature level, or if
    /// it is not a member. The operator then installs a release that does.
    pub(super) fn node_halts(&mut self, who: usize, reason: &str) {
        if self.halts_for_its_place(who, reason) {
            return;
        }
        let host = &self.nodes[who];
        let Levels { from, to } = self.programs.now[who];
        let newer = self.chain.state().level() > to || raises_above(to, &host.said, host.applied);
        if !reason.contains("feature level") || !(from > FIRST || newer) {
            return self.fail("L7", format!("node {} halts: {reason}", who + 1));
        }
        self.probes.hit(if newer { Probe::ProgramTooOld } else { Probe::ProgramTooNew });
        self.note(who as u32 + 1, "halts: wrong release", [from.into(), to.into(), 0]);
        self.node_crash(who, false);
        self.programs.now[who] = NEW;
        self.starts_later(who);
    }
}
