//! `cargo xtask sweep`: runs a range of fresh simulator seeds on the current commit.

use std::time::SystemTime;

use anyhow::{Context as _, Result, bail};

use crate::binaries::{SIMULATOR, build_simulator};
use crate::command::{Lane, check, command, output};

const SEEDS: u64 = 3_000;

/// More seeds than any machine runs in a second, so that sweeps on it never overlap.
const SEEDS_PER_SECOND: u64 = 1_000;

pub(crate) fn run(mut words: &[&str]) -> Result<()> {
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH)?;
    let (mut first, mut seeds) = (now.as_secs() * SEEDS_PER_SECOND, SEEDS);
    while let [flag, rest @ ..] = words {
        let option = match *flag {
            "--first" => &mut first,
            "--seeds" => &mut seeds,
            _ => bail!("unexpected argument `{flag}`; `sweep` takes --first and --seeds"),
        };
        let value = rest.first().and_then(|value| value.parse().ok());
        *option = value.with_context(|| format!("{flag} needs a whole number"))?;
        words = &rest[1..];
    }
    let last = seeds.checked_sub(1).and_then(|more| first.checked_add(more));
    let last = last.context("--seeds must be at least 1, and the last seed must fit 64 bits")?;
    let commit = output(command("git", &["describe", "--always", "--dirty", "--exclude=*"]));
    let commit = commit.unwrap_or_else(|_| "unknown".into());
    let range = format!("seeds {first} to {last} on commit {}", commit.trim());
    build_simulator(Lane::Foreground)?;
    println!("Running {range}");
    let mut simulator = command(SIMULATOR, &["run", "--keep-going"]);
    simulator.arg(format!("--first={first}")).arg(format!("--seeds={seeds}"));
    check(simulator).with_context(|| format!("not all {range} passed"))?;
    println!("All {range} passed");
    Ok(())
}
