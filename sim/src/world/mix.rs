//! The workload mix of a seed: how many tasks clients submit, and how often each optional feature
//! appears in one.

use dtask_core::rng::Rng;

use super::names::pick;
use super::profile::FaultProfile;

/// An optional part of a task's spec. Each is drawn independently, so tasks combine them.
#[derive(Clone, Copy, Debug)]
pub enum Feature {
    Key,
    Debounce,
    QueueTimeout,
    Deadline,
    AtMostOnce,
    Notify,
    Retain,
    After,
    Workflow,
    Broadcast,
    Hooks,
    Unique,
    LostRetries,
    Labels,
    Slots,
}

const FEATURES: usize = Feature::Slots as usize + 1;

/// The workload mix. A *dense* seed has few tasks that use many features and are changed often.
/// The other seeds build large backlogs of plain tasks.
#[derive(Clone, Debug)]
pub struct Mix {
    pub is_dense: bool,
    /// The probability of each [`Feature`], in sixteenths.
    odds: [u64; FEATURES],
}

impl Mix {
    pub fn draw(rng: &mut Rng, profile: FaultProfile) -> Self {
        let is_dense =
            profile == FaultProfile::Durable || profile != FaultProfile::Calm && rng.chance(3, 4);
        let mut odds = [0; FEATURES].map(|_| if is_dense { pick(rng, &[0, 2, 3, 7]) } else { 0 });
        odds[Feature::Key as usize] = pick(rng, &[2, 6, 10]);
        odds[Feature::Debounce as usize] = pick(rng, &[4, 8, 12]);
        // These keep a task from running when no worker fits, which hides its other features.
        odds[Feature::Labels as usize] /= 2;
        odds[Feature::Slots as usize] /= 2;
        // A hook doubles the cost of each run of a schedule.
        odds[Feature::Hooks as usize] /= 2;
        Self { is_dense, odds }
    }

    /// Draws whether a task gets `feature`.
    pub fn has(&self, rng: &mut Rng, feature: Feature) -> bool {
        rng.chance(self.odds[feature as usize], 16)
    }

    /// How many tasks clients may have submitted after `elapsed` of the safety phase's `length`. A
    /// dense seed spreads its tasks over the phase, so that late faults still meet live ones.
    pub const fn tasks_max(&self, elapsed: u64, length: u64) -> u64 {
        if self.is_dense { 40 + 360 * elapsed / length } else { 3_000 }
    }

    /// How many of them may be schedules, which cost time for as long as the seed runs.
    pub const fn schedules_max(&self, elapsed: u64, length: u64) -> u64 {
        if self.is_dense { 8 + 32 * elapsed / length } else { u64::MAX }
    }

    pub const fn batch_max(&self) -> u64 {
        if self.is_dense { 12 } else { 100 }
    }
}
