//! Exhaustive search of small scopes: 3 nodes, 1 task and a few steps, in every order within a
//! bound. It finds the coincidences that seeds rarely draw. See docs/internals/scopes.md.

mod checks;
mod cluster;
mod explorer;
mod network;
mod phases;
mod scripts;
mod storage;
mod upgrade;

use std::time::Instant;

use anyhow::{Context as _, Result};
use dtask_core::seeded_bugs::Bug;
use rayon::prelude::*;

pub use explorer::Exploration;

/// A script whose schedules are enumerated.
#[derive(Debug)]
pub struct Scope {
    pub name: &'static str,
    /// The default limit on a schedule's deviations from the default order.
    pub bound: u32,
    /// The seeded bugs that the scope must find within that bound.
    pub bugs: &'static [Bug],
    script: explorer::Script,
}

pub const ALL: &[Scope] = &[
    Scope {
        name: "read",
        bound: 1,
        bugs: &[Bug::DeposedLeaderServesRead, Bug::ReadJoinsEarlierRound],
        script: scripts::read,
    },
    Scope {
        name: "submit",
        bound: 1,
        bugs: &[Bug::ResendCreatesSecondTask],
        script: scripts::submit,
    },
    Scope { name: "lease", bound: 1, bugs: &[Bug::LateResultFinishesRun], script: scripts::lease },
    Scope { name: "cancel", bound: 1, bugs: &[Bug::CancelledRunRetries], script: scripts::cancel },
    Scope {
        name: "membership",
        bound: 1,
        bugs: &[Bug::RemovalAckedUnconfirmed],
        script: scripts::membership,
    },
    Scope {
        name: "torn-write",
        bound: 0,
        bugs: &[Bug::TornWriteLooksCorrupt, Bug::DirectoryNotSynced],
        script: scripts::torn_write,
    },
    Scope {
        name: "upgrade",
        bound: 0,
        bugs: &[Bug::ServesBelowFloor, Bug::FloorRaisedWithoutMajority],
        script: scripts::upgrade,
    },
];

impl Scope {
    /// Runs every schedule with at most `bound` deviations, until one violates an invariant.
    pub fn explore(&self, bound: u32) -> Exploration {
        explorer::explore(self.script, bound)
    }
}

/// Finds the scope with this name.
pub fn parse(text: &str) -> Result<&'static Scope> {
    ALL.iter().find(|scope| scope.name == text).with_context(|| {
        let names: Vec<_> = ALL.iter().map(|scope| scope.name).collect();
        format!("no scope is named {text}; use one of {}", names.join(", "))
    })
}

/// The scope that must find `bug`, if there is one.
pub fn planted_in(bug: Bug) -> Option<&'static Scope> {
    ALL.iter().find(|scope| scope.bugs.contains(&bug))
}

/// Explores the scopes in parallel and prints their results. Returns whether all of them pass.
pub fn run(scopes: &[&Scope], bound: Option<u32>) -> bool {
    let explore = |scope: &&Scope| {
        let (name, bound, started) = (scope.name, bound.unwrap_or(scope.bound), Instant::now());
        let Exploration { schedules, states, failure } = scope.explore(bound);
        let report = failure.as_ref().map_or_else(String::new, |(violation, steps)| {
            format!("  {}\nVIOLATION in scope {name}\n{violation}\n", steps.join("\n  "))
        });
        println!(
            "{report}scope={name} bound={bound} schedules={schedules} states={states} \
             wall_s={:.1} violations={}",
            started.elapsed().as_secs_f64(),
            u32::from(failure.is_some())
        );
        failure.is_some()
    };
    scopes.par_iter().map(explore).filter(|fails| *fails).count() == 0
}
