//! Enumerates every schedule of a script within a bound.
//!
//! A script asks the [`Explorer`] at each decision, and option 0 is the default. A *free* decision
//! is always enumerated. Any other option of a *bounded* decision is a *deviation*, and a schedule
//! has at most `bound` of them. raft-rs cannot be cloned, so each schedule runs from the start.

use std::collections::HashSet;
use std::fmt::Debug;
use std::panic::{AssertUnwindSafe, catch_unwind};

use dtask_core::rng::mix;

use crate::check::Violation;

/// Why a schedule ends before its script does.
pub(super) enum Stop {
    /// Another schedule has reached this state with no more deviations.
    Seen,
    Violation(Violation),
}

impl From<Violation> for Stop {
    fn from(violation: Violation) -> Self {
        Self::Violation(violation)
    }
}

pub(super) type Flow<T = ()> = Result<T, Stop>;
pub(super) type Script = fn(&mut Explorer) -> Flow;

/// The decisions that differ from the default: the number of each, and its option.
type Schedule = Vec<(u32, u8)>;

/// The result of a search.
#[derive(Debug, Default)]
pub struct Exploration {
    pub schedules: u64,
    /// The number of distinct fingerprints.
    pub states: usize,
    /// A violation with the fewest deviations, and the steps that lead to it.
    pub failure: Option<(Violation, Vec<String>)>,
}

/// Follows one schedule at a time, and collects the schedules that branch off after its end.
#[derive(Default)]
pub(super) struct Explorer {
    schedule: Schedule,
    /// How many decisions of `schedule` have been taken.
    taken: usize,
    decisions: u32,
    /// The hash of the script's own choices, which determine its local variables.
    choices: u64,
    seen: HashSet<u64>,
    /// The schedules to run with as many deviations as the current one.
    same: Vec<Schedule>,
    /// The schedules with one more deviation. `None` at the bound.
    deeper: Option<Vec<Schedule>>,
    /// Collected only when a failing schedule is repeated.
    pub(super) steps: Option<Vec<String>>,
}

/// Extends a hash by one word.
pub(super) const fn fold(hash: u64, word: u64) -> u64 {
    mix(mix(hash).wrapping_add(word) ^ 0x9e37_79b9_7f4a_7c15)
}

/// Runs all schedules in the order of their number of deviations, until one fails. The first visit
/// of a state therefore has the most deviations left, and later visits can end there.
pub(super) fn explore(script: Script, bound: u32) -> Exploration {
    let mut explorer = Explorer { same: vec![Schedule::new()], ..Explorer::default() };
    let mut result = Exploration::default();
    for deviations in 0..=bound {
        explorer.deeper = (deviations < bound).then(Vec::new);
        while let Some(schedule) = explorer.same.pop() {
            result.schedules += 1;
            if let Some(violation) = explorer.run(script, schedule) {
                let mut repeat = Explorer { steps: Some(Vec::new()), ..Explorer::default() };
                repeat.run(script, explorer.schedule);
                result.failure = Some((violation, repeat.steps.unwrap_or_default()));
                return Exploration { states: explorer.seen.len(), ..result };
            }
        }
        explorer.same = explorer.deeper.take().unwrap_or_default();
    }
    Exploration { states: explorer.seen.len(), ..result }
}

impl Explorer {
    fn run(&mut self, script: Script, schedule: Schedule) -> Option<Violation> {
        (self.schedule, self.taken, self.decisions, self.choices) = (schedule, 0, 0, 0);
        match catch_unwind(AssertUnwindSafe(|| script(self))) {
            Ok(Ok(()) | Err(Stop::Seen)) => None,
            Ok(Err(Stop::Violation(violation))) => Some(violation),
            Err(_) => Some(Violation::new("PANIC", "the panic's message is on stderr")),
        }
    }

    /// A free decision of the script itself.
    pub(super) fn choose<T: Copy + Debug>(&mut self, what: &str, options: &[T]) -> T {
        let option = self.free(options.len());
        self.choices = fold(self.choices, option as u64);
        self.note(|| format!("{what}: {:?}", options[option]));
        options[option]
    }

    /// A free decision. The caller's next fingerprint must reflect the result.
    pub(super) fn free(&mut self, options: usize) -> usize {
        self.decide(options, false)
    }

    /// A decision whose other options are deviations.
    pub(super) fn bounded(&mut self, options: usize) -> usize {
        self.decide(options, true)
    }

    fn decide(&mut self, options: usize, deviates: bool) -> usize {
        self.decisions += 1;
        if let Some(&(decision, option)) = self.schedule.get(self.taken) {
            let is_due = decision == self.decisions;
            self.taken += usize::from(is_due);
            return if is_due { option.into() } else { 0 };
        }
        if let Some(open) = if deviates { self.deeper.as_mut() } else { Some(&mut self.same) } {
            let branch = |option| [&self.schedule[..], &[(self.decisions, option as u8)]].concat();
            open.extend((1..options).map(branch));
        }
        0
    }

    /// Ends the schedule if this state has been explored. Together with the script's choices,
    /// `fingerprint` must determine everything that can follow.
    pub(super) fn visit(&mut self, fingerprint: u64) -> Flow {
        let is_replay = self.taken < self.schedule.len();
        let continues = is_replay || self.seen.insert(fold(self.choices, fingerprint));
        if continues { Ok(()) } else { Err(Stop::Seen) }
    }

    /// Describes a step, for the report of a violation.
    pub(super) fn note(&mut self, step: impl FnOnce() -> String) {
        if let Some(steps) = &mut self.steps {
            steps.push(step());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Decides 4 bits, and fails if 3 are set. Only their sum is part of the state.
    fn bits(explorer: &mut Explorer) -> Flow {
        let mut sum = 0;
        for bit in 0..4 {
            explorer.visit(fold(bit, sum))?;
            sum += explorer.bounded(2) as u64;
            explorer.note(|| format!("{sum}"));
        }
        if sum < 3 { Ok(()) } else { Err(Violation::new("S1", "3 bits are set").into()) }
    }

    #[test]
    fn search_visits_each_state_within_the_bound_once() {
        let result = explore(bits, 2);
        assert_eq!((result.states, result.failure), (1 + 2 + 3 + 3, None));
    }

    #[test]
    fn violation_at_the_bound_is_reported_with_its_steps() {
        let (violation, steps) = explore(bits, 3).failure.expect("3 deviations set 3 bits");
        assert_eq!((violation.id, steps.len(), &*steps[3]), ("S1", 4, "3"));
    }

    #[test]
    fn free_decisions_are_enumerated_without_deviations() {
        let script: Script = |explorer| {
            explorer.choose("first", &[1, 2, 3]);
            explorer.choose("second", &[1, 2]);
            explorer.visit(0)
        };
        assert_eq!(explore(script, 0).states, 6);
    }
}
