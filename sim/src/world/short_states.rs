//! Aims pairs of requests at tasks in short-lived states, such as a run that is being stopped or a
//! hook that has not finished. Random requests rarely meet such a task, and hardly ever two at once.

use dtask_core::rng::Rng;
use dtask_core::spec::role::{self, Role};

use super::World;
use super::config::{Config, around, log_uniform};
use super::names::pick;
use super::operations::Operation;
use super::trace::Probe;
use crate::check::ledger::LedgerRecord;

/// The shortest time between two searches for such tasks.
const SEARCH_GAP_MICROS: u64 = 20_000;
/// The longest delay of a request. Most come within one commit.
const DELAY_MICROS_MAX: u64 = 100_000;

/// Whether an unfinished run is in a state.
type StateTest = fn(&LedgerRecord) -> bool;

const STATES: [(Probe, StateTest); 8] = [
    (Probe::AimedAtStopping, |run| run.cancelled && run.open.is_some()),
    (Probe::AimedAtEnding, |run| run.ending().is_some()),
    (Probe::AimedAtBackoff, |run| run.counted > 0 && run.open.is_none()),
    (Probe::AimedAtManualRun, |run| run.is_manual || run.backfilled),
    (Probe::AimedAtStep, |run| matches!(Role::of(&run.id), Role::Step(_))),
    (Probe::AimedAtChild, |run| Role::of(&run.id) == Role::Child),
    (Probe::AimedAtFollowUp, |run| Role::of(&run.id).is_follow_up()),
    (Probe::AimedAtNotification, |run| Role::of(&run.id) == Role::Notification),
];

/// The operations that need only a task's id.
const BY_ID: [Operation; 7] = [
    Operation::Cancel,
    Operation::Cancel,
    Operation::Delete,
    Operation::Trigger,
    Operation::Pause,
    Operation::Wait,
    Operation::Get,
];

/// The rate limits of these requests.
#[derive(Debug)]
pub(super) struct ShortStates {
    rng: Rng,
    /// The mean time between two pairs for one state. Zero disables them.
    gap_micros: u64,
    next_search_at: u64,
    /// Each state has its own limit, so that a frequent one does not crowd out the others.
    next_at: [u64; STATES.len()],
}

impl ShortStates {
    pub(super) fn draw(mut rng: Rng, config: &Config) -> Self {
        // In the other seeds, these states last long enough to meet faults instead.
        let is_on = config.mix.is_dense && rng.chance(2, 3);
        let gap_micros = if is_on { log_uniform(&mut rng, 2_000_000, 16_000_000) } else { 0 };
        Self { rng, gap_micros, next_search_at: 0, next_at: [0; STATES.len()] }
    }
}

impl World {
    /// Sends 2 requests for a task in each state whose turn it is. Called when the log has grown.
    pub(super) fn aim_at_short_states(&mut self) {
        let aims = &mut self.short_states;
        if self.healed || aims.gap_micros == 0 || self.at < aims.next_search_at {
            return;
        }
        aims.next_search_at = self.at + SEARCH_GAP_MICROS;
        for (place, (probe, is_in_state)) in STATES.into_iter().enumerate() {
            let ShortStates { rng, gap_micros, next_at, .. } = &mut self.short_states;
            if self.at < next_at[place] {
                continue;
            }
            let runs = self.chain.ledger().unfinished().filter(|(_, run)| is_in_state(run));
            let Some((_, run)) = runs.last() else { continue };
            next_at[place] = self.at + around(rng, *gap_micros);
            let id = run.id.clone();
            self.probes.hit(probe);
            for _ in 0..2 {
                let rng = &mut self.short_states.rng;
                // A request can also go to the task from which this one descends.
                let is_for_root = Role::of(&id) == Role::Submitted || rng.chance(1, 3);
                let operation = (!is_for_root).then(|| pick(rng, &BY_ID));
                let target = if is_for_root { role::root_of(&id) } else { &id };
                let delay = log_uniform(rng, 100, DELAY_MICROS_MAX);
                self.send_follow_up(target, operation, self.at + delay);
            }
        }
    }
}
