//! Rolling upgrades and rollbacks (P15.1 to P15.3). Nodes switch between releases with different
//! feature levels in any order, under load. The level above the current one exists only in tests.

use dtask_core::effect::HaltCause;
use dtask_core::member::{FeatureLevels, LEVEL_FLOOR, TEST_LEVEL};
use dtask_core::rng::Rng;

use super::World;
use super::config::{FaultProfile, log_uniform, maybe};
use super::event::{OperatorAction, SimEvent};
use super::names::pick;
use super::trace::Probe;
use crate::check::levels::raises_above;

/// The release that introduced `level`, or a later one that `--max-level` holds there.
const fn up_to(level: u32) -> FeatureLevels {
    FeatureLevels { max: level, ..FeatureLevels::SUPPORTED }
}

/// The previous release, this one and the next one.
const PREVIOUS: FeatureLevels = up_to(LEVEL_FLOOR);
const CURRENT: FeatureLevels = FeatureLevels::SUPPORTED;
const NEXT: FeatureLevels = up_to(TEST_LEVEL);

/// The releases that the nodes run.
#[derive(Clone, Debug)]
pub struct Releases {
    /// The feature levels of each node's release.
    pub now: Vec<FeatureLevels>,
    /// Mean time between changes, in microseconds; zero means none.
    pub change_every: u64,
}

impl Releases {
    /// Draws them: the same release on every node, or a mixture.
    pub(super) fn draw(rng: &mut Rng, profile: FaultProfile, nodes: usize) -> Self {
        if profile == FaultProfile::Calm {
            return Self { now: vec![CURRENT; nodes], change_every: 0 };
        }
        // A quarter of the seeds start with a mixture.
        let releases = [PREVIOUS, PREVIOUS, CURRENT, CURRENT, CURRENT, NEXT];
        let all = releases.get(rng.below(8) as usize).copied();
        let now = (0..nodes).map(|_| all.unwrap_or_else(|| pick(rng, &releases))).collect();
        Self { now, change_every: maybe(rng, 2_000_000, 30_000_000) }
    }
}

impl World {
    /// Installs a random release on a node and restarts it.
    pub(super) fn change_release(&mut self, who: usize) {
        // The last choice is a release that no longer opens older state.
        let releases =
            [PREVIOUS, PREVIOUS, CURRENT, CURRENT, NEXT, FeatureLevels { min: TEST_LEVEL, ..NEXT }];
        let levels = pick(&mut self.rng.operator, &releases);
        self.install(who, levels);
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
        if cause != HaltCause::Level || !(min > CURRENT.min || newer) {
            return self.fail("L7", format!("node {} halts: {reason}", who + 1));
        }
        self.probes.hit(if newer { Probe::ProgramTooOld } else { Probe::ProgramTooNew });
        self.note(who as u32 + 1, "halts: wrong release", [min.into(), max.into(), 0]);
        self.node_crash(who, false);
        self.releases.now[who] = NEXT;
        self.schedule_restart(who);
    }
}
