//! Build and test automation for developers and CI: `cargo xtask ci`, `cargo xtask test` and others.
//!
//! Each stage is one or more ordinary commands. xtask prints and times them, stops at the first
//! failure and says how to repeat it.

mod binaries;
mod command;
mod compat;
mod fuzz;
mod lint;
mod mutate;
mod package;
mod packages;
mod schedule;
mod semver;
mod stages;
mod suites;
mod sweep;

use std::process::ExitCode;

use anyhow::Result;

const HELP: &str = "\
Usage: cargo xtask <COMMAND>

Commands:
  ci [STAGE…]               Run what CI checks after `cargo test`: all stages, or the named ones
      --serial                Run one stage at a time
  test [STAGE…]             Run everything that `cargo test` leaves out, or the named stages
      --serial                Run one stage at a time
  stages                    List the stages of `ci` and `test`
  package [KIND…]           Build all or the named packages, and SHA256SUMS. The kinds are tarball,
                            deb, image, binary-wheel, python, npm and crates
      --binary PATH           Package this `dtask` binary instead of building one
      --out DIR               Directory for the packages [default: target/dist]
      --check-full            Also test every package and installation from git (requires root)
  rehearse                  Run the Compose and Kubernetes files' commands from the unpacked image
  mutants [NAME…]           Check that the simulator catches all or the named seeded bugs
      --list                  List the bugs
      --record                Save newly found seeds in sim/seeds/mutants.txt
  mutate [PATH…]            Measure the share of random mutants of `core` that the simulator catches,
                            in all files or in those that start with a PATH
      --sample N              Number of mutants [default: 300]
      --draw N                Seed of the sample [default: 0]
      --seeds N               Number of simulator seeds [default: 200]
      --seconds N             Time for which a mutant that changes traces runs alone [default: 12]
      --build                 Only build the simulator with the switches
  sweep                     Run consecutive simulator seeds, and list those that fail
      --seeds N               Number of seeds [default: 3000]
      --first N               First seed [default: one that no earlier sweep has used]
  matrix [CASE…]            Inject real faults into real processes and print a summary
      --list                  List the cases
      --short                 Run only the cases that `test real` runs
  compat [CASE…]            Build the earlier releases and test upgrades of real clusters
      --list                  List the cases
      --fixtures RELEASE      Record the missing archives of a release in tests/releases
  semver                    Compare the Rust SDK's API with the previous release (requires
                            cargo-semver-checks). With DTASK_LONG=1, `test sdk` does this too
  screens                   Save a screenshot of each web UI page in target/screens
      --picture               Regenerate the screenshot in README.md instead
  fuzz [TARGET…]            Fuzz all or the named targets (requires nightly Rust and cargo-fuzz)
      --minutes N             Time for each target [default: 10]
      --minimise              Minimize the collected inputs into the committed corpora instead
  baseline RELEASE [DTASK]  Record a release's public API in tests/baselines, from the given
                            `dtask` binary or from a release build of this checkout
  help                      Print this help

Environment:
  DTASK_BIN=PATH            Test this `dtask` binary instead of building one
  DTASK_LONG=1              Run the long form of every test, on a release build

Examples:
  cargo xtask ci
  cargo xtask test fmt clippy";

fn main() -> ExitCode {
    match run() {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn run() -> Result<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let words: Vec<&str> = arguments.iter().map(String::as_str).collect();
    match words.as_slice() {
        ["ci", wanted @ ..] => stages::ci(wanted),
        ["baseline", arguments @ ..] => stages::baseline(arguments),
        ["test", wanted @ ..] => stages::test(wanted),
        ["stages"] => {
            stages::list();
            Ok(())
        }
        ["package", words @ ..] => package::run(words),
        ["rehearse"] => package::rehearse(),
        ["rehearse", extra, ..] => anyhow::bail!("unexpected argument `{extra}` for `rehearse`"),
        ["matrix", words @ ..] => stages::matrix(words),
        ["mutants", which @ ..] => stages::mutants(which),
        ["mutate", words @ ..] => mutate::run(words),
        ["sweep", words @ ..] => sweep::run(words),
        ["screens", words @ ..] => stages::screens(words),
        ["compat", words @ ..] => compat::run(words),
        ["semver"] => semver::run(),
        ["semver", extra, ..] => anyhow::bail!("unexpected argument `{extra}` for `semver`"),
        ["fuzz", words @ ..] => fuzz::run(words),
        [] | ["help" | "-h" | "--help"] => {
            println!("{HELP}");
            Ok(())
        }
        [unknown, ..] => anyhow::bail!("unknown command `{unknown}`; see `cargo xtask help`"),
    }
}
