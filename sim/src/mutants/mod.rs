//! Mutation testing of the simulator: switches on each seeded bug of `dtask-core` in turn and
//! looks for a seed that fails. `sim/seeds/mutants.txt` records such a seed for each bug, so a
//! search is needed only after behavior has changed. A bug that is planted for a scope must be
//! found by that scope, and needs no seed.

pub mod catalog;

use std::collections::BTreeMap;
use std::process::{Command, Stdio};
use std::time::Instant;

use anyhow::{Context as _, Result, bail, ensure};
use dtask_core::seeded_bugs::Bug;
use rayon::prelude::*;

use crate::run::{default_profile, run_seed};
use crate::scopes::{self, Scope};
use crate::world::Sabotage;
use crate::world::config::Config;

const SEEDS_FILE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/seeds/mutants.txt");
const SEEDS_HEADER: &str = "# Seeded bug, a seed that catches it, and the violated invariant.\n\
                            # Refresh this file with `cargo xtask mutants --record`.\n";

/// A seed that fails with a bug switched on, and the id of the invariant that it violates.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Catch {
    pub seed: u64,
    pub invariant: String,
}

/// The name of a bug on the command line and in the seeds file.
pub fn name(bug: Bug) -> String {
    format!("{bug:?}")
}

/// Finds the bug with this name, ignoring case.
pub fn parse(text: &str) -> Result<Bug> {
    let found = catalog::ALL.iter().find(|bug| name(**bug).eq_ignore_ascii_case(text));
    found.copied().with_context(|| format!("no seeded bug is named {text}; see `mutants --list`"))
}

/// Switches `bug` on for the whole process.
#[cfg(feature = "seeded-bugs")]
pub fn switch_on(bug: Bug) -> Result<()> {
    bug.switch_on();
    Ok(())
}

/// Fails, because this build has no faulty branches.
#[cfg(not(feature = "seeded-bugs"))]
pub fn switch_on(bug: Bug) -> Result<()> {
    bail!("cannot switch on {bug:?}; build dtask-sim with `--features seeded-bugs`")
}

/// Reads the recorded catches, by bug name.
pub fn recorded() -> Result<BTreeMap<String, Catch>> {
    let text = std::fs::read_to_string(SEEDS_FILE).context(SEEDS_FILE)?;
    let mut catches = BTreeMap::new();
    for line in text.lines().filter(|line| !line.starts_with('#') && !line.is_empty()) {
        let [bug, seed, invariant] = line.split_whitespace().collect::<Vec<_>>()[..] else {
            bail!("{SEEDS_FILE}: expected `bug seed invariant`, found `{line}`");
        };
        let seed = seed.parse().with_context(|| format!("{SEEDS_FILE}: {line}"))?;
        catches.insert(bug.to_owned(), Catch { seed, invariant: invariant.to_owned() });
    }
    Ok(catches)
}

fn save(catches: &BTreeMap<String, Catch>) -> Result<()> {
    let mut text = SEEDS_HEADER.to_owned();
    for bug in catalog::ALL.iter().copied().map(name) {
        if let Some(Catch { seed, invariant }) = catches.get(&bug) {
            text.push_str(&format!("{bug} {seed} {invariant}\n"));
        }
    }
    std::fs::write(SEEDS_FILE, text).context(SEEDS_FILE)
}

/// Tries each of `bugs` in its scope, on its recorded seed and then on the seeds below `seeds`.
/// Prints a table and returns the number of survivors. With `record`, it saves the new seeds.
pub fn run(bugs: &[Bug], seeds: u64, record: bool) -> Result<usize> {
    let mut catches = recorded()?;
    let mut survivors = 0;
    println!("{:<28} {:>4}  {:<9} {:>7}", "BUG", "SEED", "INVARIANT", "TIME");
    for &bug in bugs {
        switch_on(bug)?;
        let name = name(bug);
        let known = catches.get(&name);
        if let Some(scope) = scopes::planted_in(bug) {
            let is_found = try_scope(&name, scope)?;
            survivors += usize::from(!is_found);
            if !is_found || known.is_none() {
                continue;
            }
        }
        let started = Instant::now();
        let found = search(known.map(|catch| catch.seed), seeds);
        let time = started.elapsed().as_secs_f64();
        let Some(catch) = found else {
            println!("{name:<28} {:>4}  {:<9} {time:>6.1}s", "-", "SURVIVED");
            survivors += 1;
            continue;
        };
        let is_new = known != Some(&catch);
        if is_new {
            ensure_passes_without_bug(&["run", "--seed", &catch.seed.to_string()])?;
        }
        let remark = if is_new { "  (new)" } else { "" };
        println!("{name:<28} {:>4}  {:<9} {time:>6.1}s{remark}", catch.seed, catch.invariant);
        if is_new && record {
            catches.insert(name, catch);
            save(&catches)?;
        }
    }
    println!("bugs={} caught={}", bugs.len(), bugs.len() - survivors);
    Ok(survivors)
}

/// Finds a failing seed. Seeds with the fault profile of `recorded` come first, because a profile
/// usually still suits a bug after a behavior change has made the recorded seed miss it.
fn search(recorded: Option<u64>, seeds: u64) -> Option<Catch> {
    recorded.and_then(try_seed).or_else(|| {
        let mut others: Vec<u64> = (0..seeds).filter(|seed| Some(*seed) != recorded).collect();
        others.sort_by_key(|seed| Some(default_profile(*seed)) != recorded.map(default_profile));
        let mut batches = others.chunks(rayon::current_num_threads());
        batches.find_map(|batch| batch.par_iter().copied().find_map_first(try_seed))
    })
}

fn try_seed(seed: u64) -> Option<Catch> {
    let outcome = run_seed(Config::draw(seed, default_profile(seed)), Sabotage::Honest, false);
    Some(Catch { seed, invariant: outcome.failure?.id.to_owned() })
}

/// Prints the row of a bug that is planted for `scope`, and returns whether the scope finds it.
fn try_scope(name: &str, scope: &Scope) -> Result<bool> {
    let started = Instant::now();
    let found = scope.explore(scope.bound).failure.map(|(violation, _)| violation.id);
    let (invariant, time) = (found.unwrap_or("SURVIVED"), started.elapsed().as_secs_f64());
    if found.is_some() {
        ensure_passes_without_bug(&["scopes", scope.name])?;
    }
    println!("{name:<28} {:>4}  {invariant:<9} {time:>6.1}s  (scope {})", "-", scope.name);
    Ok(found.is_some())
}

/// A seed or scope that fails anyway would appear to catch every bug. The control run needs another
/// process, because a switch applies to all of this one.
fn ensure_passes_without_bug(arguments: &[&str]) -> Result<()> {
    let mut control = Command::new(std::env::current_exe()?);
    let status = control.args(arguments).stdout(Stdio::null()).status()?;
    let command = arguments.join(" ");
    ensure!(status.success(), "`{command}` also fails without a seeded bug; fix that first");
    Ok(())
}
