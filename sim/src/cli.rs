//! The `dtask-sim` command line: runs seeds, explores small scopes, prints trace hashes and checks
//! that the simulator detects deliberate bugs.

use std::path::PathBuf;

use anyhow::{Context as _, Result, anyhow, ensure};
use clap::{Parser, Subcommand};
use dtask_core::seeded_bugs::Bug;

use crate::mutants::catalog;
use crate::run::{
    EXIT_NONDETERMINISM, EXIT_SAFETY, EXIT_UNPROBED, RunPlan, exit_code, failing_regression,
    find_nondeterminism, report, run, run_seed,
};
use crate::scopes::{self, Scope};
use crate::world::Sabotage;
use crate::world::config::{Config, FaultProfile};
use crate::world::record::record;
use crate::{check, mutants};

/// Runs DTask in deterministic simulations and prints the seed of each failure.
#[derive(Debug, Parser)]
#[command(name = "dtask-sim", version)]
pub struct Cli {
    #[command(subcommand)]
    command: Command,
    /// Disable these checks, by id (L14) or file (idle.rs), to see if another one finds a bug.
    #[arg(long, global = true, value_delimiter = ',', value_parser = parse_check)]
    without: Vec<String>,
}

/// The options of `run` that have no meaning for a single seed.
const FOR_MANY_SEEDS: [&str; 5] = ["seeds", "first", "seconds", "keep_going", "probed_within"];

fn parse_check(text: &str) -> Result<String> {
    let is_id = text.strip_prefix(['S', 'L', 'B']).is_some_and(|it| it.parse::<u8>().is_ok());
    ensure!(
        is_id || text.ends_with(".rs"),
        "expected an id such as L14, or a file such as idle.rs"
    );
    Ok(text.to_owned())
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run simulations. Exit status: 127 crash, 128 liveness violation, 129 safety violation, 130
    /// nondeterminism, 131 a required coverage probe was not reached.
    Run {
        /// Run only this seed and print its result.
        #[arg(long, conflicts_with_all = FOR_MANY_SEEDS)]
        seed: Option<u64>,
        /// Number of seeds to run.
        #[arg(long, default_value_t = 300, value_parser = clap::value_parser!(u64).range(1..))]
        seeds: u64,
        /// First seed.
        #[arg(long, default_value_t = 0)]
        first: u64,
        /// Fault profile: swarm, elections, disk, snapshot, leases, history, cron, clock, durable,
        /// service or calm (default: rotate through the profiles that inject faults).
        #[arg(long)]
        profile: Option<FaultProfile>,
        /// Run seeds for this much real time.
        #[arg(long, conflicts_with = "seeds")]
        seconds: Option<u64>,
        /// Continue after a failure.
        #[arg(long)]
        keep_going: bool,
        /// Print every event of the seed.
        #[arg(long, requires = "seed", conflicts_with_all = FOR_MANY_SEEDS)]
        verbose: bool,
        /// Require every coverage probe to be reached. Run further seeds if necessary, up to this
        /// many in total.
        #[arg(long, default_value_t = 0)]
        probed_within: u64,
        /// Print how often each coverage probe was reached.
        #[arg(long)]
        probes: bool,
        /// Switch on this seeded bug. Requires the `seeded-bugs` feature.
        #[arg(long, value_parser = mutants::parse)]
        bug: Option<Bug>,
    },
    /// Enumerate the orders of messages, crashes and timers in small scopes. On a violation, print
    /// its schedule and exit with status 129.
    Scopes {
        /// Names of the scopes: read, submit, lease, cancel, membership, torn-write or upgrade
        /// (default: all).
        #[arg(value_parser = scopes::parse)]
        only: Vec<&'static Scope>,
        /// Most deviations from the default order in one schedule (default: each scope's own
        /// bound). Each further one takes about 50 times as long.
        #[arg(long)]
        bound: Option<u32>,
        /// Switch on this seeded bug. Requires the `seeded-bugs` feature.
        #[arg(long, value_parser = mutants::parse)]
        bug: Option<Bug>,
    },
    /// Print the trace hash of each seed, one per line: `profile seed hash`. Report a violation
    /// on stderr, with the exit status of `run`.
    Hashes {
        /// First seed.
        #[arg(long, default_value_t = 0)]
        first: u64,
        /// Number of seeds.
        #[arg(long, default_value_t = 20)]
        seeds: u64,
    },
    /// Check that the simulator detects a host that skips fsync. Exit with status 1 if it does not.
    Canary,
    /// Run the seeds in sim/seeds/regressions.txt. Exit with status 1 if one fails.
    Regressions,
    /// Record the disks and digests of a run that loses power under load, for sim/recordings.
    Record {
        /// The seed of the run, which has the durable profile.
        seed: u64,
        /// The file to write.
        file: PathBuf,
        /// Crash soon after this many entries are committed.
        #[arg(long, default_value_t = 800)]
        entries: u64,
        /// Let the nodes take snapshots.
        #[arg(long)]
        snapshots: bool,
    },
    /// Switch on each seeded bug in turn and find a seed or scope that catches it. Exit with status
    /// 1 if a bug survives. Requires the `seeded-bugs` feature.
    Mutants {
        /// Names of the bugs to run (default: all).
        #[arg(value_parser = mutants::parse)]
        only: Vec<Bug>,
        /// Number of seeds to search when a bug's recorded seed misses it.
        #[arg(long, default_value_t = 200)]
        seeds: u64,
        /// Save newly found seeds in sim/seeds/mutants.txt.
        #[arg(long, conflicts_with = "without")]
        record: bool,
        /// Describe the bugs instead of running them.
        #[arg(long)]
        list: bool,
    },
}

impl Cli {
    /// Runs the command and returns the process's exit status.
    pub fn run(self) -> Result<i32> {
        check::leave_out(self.without);
        if let Command::Run { bug: Some(bug), .. } | Command::Scopes { bug: Some(bug), .. } =
            self.command
        {
            mutants::switch_on(bug)?;
        }
        Ok(match self.command {
            Command::Run { seed: Some(seed), profile, verbose, probes, .. } => {
                run_one(seed, profile, verbose, probes)
            }
            Command::Run {
                seeds,
                first,
                profile,
                seconds,
                keep_going,
                probed_within,
                probes,
                ..
            } => {
                ensure!(first.checked_add(seeds).is_some(), "--first {first} is too large");
                let count = if seconds.is_some() { u64::MAX } else { seeds };
                let plan = RunPlan {
                    first,
                    count,
                    profile,
                    seconds,
                    stop_at_failure: !keep_going,
                    probed_within,
                    sabotage: Sabotage::Honest,
                };
                run_many(&plan, probes)
            }
            Command::Scopes { only, bound, .. } => {
                let chosen = if only.is_empty() { scopes::ALL.iter().collect() } else { only };
                if scopes::run(&chosen, bound) { 0 } else { EXIT_SAFETY }
            }
            Command::Hashes { first, seeds } => hashes(first, seeds),
            Command::Canary => canary(),
            Command::Record { seed, file, entries, snapshots } => {
                let bytes = record(seed, entries, snapshots)
                    .map_err(|it| anyhow!("seed {seed} fails with {it}"))?;
                std::fs::write(&file, bytes)
                    .with_context(|| format!("cannot write {}", file.display()))?;
                0
            }
            Command::Regressions => {
                let failure = failing_regression();
                println!("{}", failure.as_deref().unwrap_or("all regression seeds pass"));
                i32::from(failure.is_some())
            }
            Command::Mutants { only, seeds, record, list } => {
                let bugs = if only.is_empty() { catalog::ALL } else { &only };
                if list {
                    for &bug in bugs {
                        println!("{:<28} {}", mutants::name(bug), catalog::describe(bug));
                    }
                    return Ok(0);
                }
                i32::from(mutants::run(bugs, seeds, record)? > 0)
            }
        })
    }
}

fn plan(first: u64, count: u64, profile: Option<FaultProfile>) -> RunPlan {
    let sabotage = Sabotage::Honest;
    RunPlan {
        first,
        count,
        profile,
        seconds: None,
        stop_at_failure: true,
        probed_within: 0,
        sabotage,
    }
}

fn run_one(seed: u64, profile: Option<FaultProfile>, verbose: bool, probes: bool) -> i32 {
    let config: Config = plan(seed, 1, profile).config(seed);
    let begun = std::time::Instant::now();
    let outcome = run_seed(config.clone(), Sabotage::Honest, verbose);
    let code = outcome.failure.as_ref().map_or(0, exit_code);
    if code == 0 {
        println!("{config:?}");
        for (name, count) in outcome.probes.counts().filter(|(_, count)| probes && *count > 0) {
            println!("  {count:>8} {name}");
        }
    } else {
        println!("{}", report(&config, &outcome));
    }
    println!(
        "seed={seed} profile={} hash={:016x} simulated_s={} wall_s={:.2} events={} entries={} \
         acknowledged={} violations={}",
        config.profile,
        outcome.hash,
        outcome.simulated / 1_000_000,
        begun.elapsed().as_secs_f64(),
        outcome.events,
        outcome.entries,
        outcome.acknowledged,
        u32::from(code != 0)
    );
    code
}

/// The number of seeds that are run a second time to detect nondeterminism.
const RERUN_SEEDS: usize = 4;

fn run_many(plan: &RunPlan, probes: bool) -> i32 {
    let mut repeat = Vec::new();
    let summary = run(plan, |config, outcome| {
        if repeat.len() < RERUN_SEEDS {
            repeat.push((config.clone(), outcome.hash));
        }
        if outcome.failure.is_some() {
            println!("{}", report(config, outcome));
        }
    });
    if probes {
        for (name, count) in summary.probes.counts() {
            println!("  {count:>8} {name}");
        }
    } else if summary.seeds >= 300 || plan.probed_within > 0 {
        for name in summary.probes.missed() {
            println!("probe never met: {name}");
        }
    }
    let different = find_nondeterminism(&repeat, plan.sabotage);
    for it in &different {
        let (seed, profile) = (it.config.seed, it.config.profile);
        println!(
            "NONDETERMINISM seed {seed}, profile {profile}: trace {:016x}, then {:016x}",
            it.first, it.second
        );
    }
    println!("{}", summary.line());
    let unprobed = plan.probed_within > 0 && !summary.probes.missed().is_empty();
    match summary.exit_code() {
        _ if !different.is_empty() => EXIT_NONDETERMINISM,
        0 if unprobed => EXIT_UNPROBED,
        code => code,
    }
}

fn hashes(first: u64, seeds: u64) -> i32 {
    let plan = RunPlan { stop_at_failure: false, ..plan(first, seeds, None) };
    let summary = run(&plan, |config, outcome| {
        println!("{} {} {:016x}", config.profile, config.seed, outcome.hash);
        if outcome.failure.is_some() {
            eprintln!("{}", report(config, outcome));
        }
    });
    summary.exit_code()
}

/// The number of seeds within which a host that skips fsync must be detected.
const CANARY_SEEDS: u64 = 64;

fn canary() -> i32 {
    let lying = RunPlan {
        sabotage: Sabotage::PersistedBeforeSync,
        ..plan(0, CANARY_SEEDS, Some(FaultProfile::Elections))
    };
    let summary = run(&lying, |_, _| {});
    match summary.failures.first() {
        Some((config, outcome)) if summary.exit_code() == EXIT_SAFETY => {
            let violation = outcome.failure.as_ref().map_or("", |violation| violation.id);
            println!("caught: {violation} by seed {}", config.seed);
            0
        }
        _ => {
            println!(
                "a host that reports Persisted before the fsync survived {CANARY_SEEDS} seeds"
            );
            1
        }
    }
}
