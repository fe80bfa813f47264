//! Rolling upgrades and rollbacks (P15.1 to P15.3). Nodes switch between releases with different
//! feature levels in any order, under load. The level above the current one exists only in tests.

use dtask_core::effect::HaltCause;
use dtask_core::member::{FeatureLevels, LEVEL_1, LEVEL_2, LEVEL_3, LEVEL_4};
use dtask_core::rng::Rng;

use super::World;
use super::config::{FaultProfile, log_uniform, maybe};
use super::event::{OperatorAction, SimEvent};
use super::trace::Probe;
use crate::check::levels::raises_above;

/// The release that introduced `level`, or a later one that `--max-level` holds there.
const fn up_to(level: u32) -> FeatureLevels {
    FeatureLevels { min: LEVEL_1, max: level }
}

/// The releases that the nodes run.
#[derive(Clone, Debug)]
pub struct Releases {
    /// The feature levels of each node's release.
    pub now: Vec<FeatureLevels>,
    /// Mean time between changes, in microseconds; zero means none.
    pub change_every: u64,
    /// The level of the seed's most common release. The newest release has one level more.
    common: u32,
}

impl Releases {
    /// Draws them: the same release on every node, or a mixture.
    pub(super) fn draw(rng: &mut Rng, profile: FaultProfile, nodes: usize) -> Self {
        if profile == FaultProfile::Calm {
            let current = FeatureLevels::SUPPORTED;
            return Self { now: vec![current; nodes], change_every: 0, common: current.max };
        }
        // Some seeds upgrade from the previous release to this one, and the others to the next.
        let common = if rng.fork("common level").chance(3, 8) { LEVEL_3 } else { LEVEL_4 };
        // A quarter of the seeds start with a mixture.
        let levels = [LEVEL_1, LEVEL_2, common, common, common, common + 1];
        let all = levels.get(rng.below(8) as usize).copied();
        // Durable tasks need level 3, which a cluster of older releases rarely reaches.
        let all =
            if profile == FaultProfile::Durable && rng.chance(7, 8) { Some(common) } else { all };
        let mut one = || levels[rng.below(6) as usize];
        let now = (0..nodes).map(|_| up_to(all.unwrap_or_else(&mut one))).collect();
        Self { now, change_every: maybe(rng, 2_000_000, 30_000_000), common }
    }

    /// The newest release, which opens the state of every earlier one.
    const fn newest(&self) -> FeatureLevels {
        up_to(self.common + 1)
    }
}

impl World {
    /// Installs a random release on a node and restarts it.
    pub(super) fn change_release(&mut self, who: usize) {
        let newest = self.releases.newest();
        let levels = [LEVEL_1, LEVEL_2, LEVEL_3, self.releases.common, newest.max];
        let level = levels.get(self.rng.operator.below(6) as usize).copied();
        // The last choice is a release that no longer opens older state.
        self.install(who, level.map_or(FeatureLevels { min: newest.max, ..newest }, up_to));
    }

    fn install(&mut self, who: usize, levels: FeatureLevels) {
        let before = std::mem::replace(&mut self.releases.now[who], levels);
        if before == levels || !self.nodes[who].is_up() {
            return;
        }
        self.probes.hit(if levels.max < before.max { Probe::WentBack } else { Probe::Upgraded });
        self.node_crash(who, false);
        self.schedule_restart(who);
    }

    fn schedule_restart(&mut self, who: usize) {
        let down = log_uniform(&mut self.rng.operator, 1_000, 1_000_000);
        self.agenda.push(self.at + down, SimEvent::Fault(OperatorAction::Restart(who)));
    }

    /// L7: a node may halt only if its release does not support the cluster's feature level, or if
    /// it is not a member. The operator then installs a release that does.
    pub(super) fn on_node_halt(&mut self, who: usize, cause: HaltCause, reason: &str) {
        if self.halt_if_not_member(who, cause) {
            return;
        }
        let host = &self.nodes[who];
        let FeatureLevels { min, max } = self.releases.now[who];
        let newer =
            self.chain.state().level() > max || raises_above(max, &host.written, host.applied);
        if cause != HaltCause::Level || !(min > LEVEL_1 || newer) {
            return self.fail("L7", format!("node {} halts: {reason}", who + 1));
        }
        self.probes.hit(if newer { Probe::ProgramTooOld } else { Probe::ProgramTooNew });
        self.note(who as u32 + 1, "halts: wrong release", [min.into(), max.into(), 0]);
        self.node_crash(who, false);
        self.releases.now[who] = self.releases.newest();
        self.schedule_restart(who);
    }
}
