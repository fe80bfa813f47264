//! Builds and runs the Rust tests that `cargo test` leaves out. The long form runs all of them.
//!
//! The executables are started without Cargo, which lets two groups of them run at the same time
//! without waiting for Cargo's lock.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;
use std::time::Instant;

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;

use crate::binaries::{WORKSPACE, with_dtask};
use crate::command::{Lane, cargo, check, is_long, output};

/// Packages whose tests never depend on the wall clock.
const DETERMINISTIC: &[&str] =
    &["dtask-core", "dtask-explain", "dtask-proto", "dtask-sim", "dtask-fuzz"];

/// The targets in `tests/` that start real processes.
const REAL: &[&str] = &["processes", "services", "long"];

/// The targets that run only in the long form. All but `long` simulate whole clusters, which takes
/// minutes without optimization. The stage `world` runs seeds in an optimized build instead.
const LONG: &[&str] = &["determinism", "forecast", "long", "seeds", "why"];

/// Optimizes the simulated crates in the long form. In a short run, compiling them that way takes
/// longer than it saves.
const OPTIMIZED: &[&str] = &[
    "--config=profile.dev.package.dtask-core.opt-level=1",
    "--config=profile.dev.package.dtask-explain.opt-level=1",
    "--config=profile.dev.package.dtask-sim.opt-level=1",
];

/// Targets by name, each with the arguments that select some of its tests.
type Selections = &'static [(&'static str, &'static [&'static str])];

/// The tests that the features in [`WORKSPACE`] add to targets that `cargo test` runs.
const ADDED: Selections =
    &[("dtask", &["tests::telemetry::"]), ("processes", &["services::", "slow::"])];

/// The tests of `cargo xtask ci`.
const CI: Selections = &[("dtask-xtask", &[]), ("postgres", &["postgres::"])];

/// The worker's tests, which run again on the portable implementation of
/// `runtime/client/src/platform`.
const PORTABLE: Selections = &[
    ("dtask_client", &["platform::"]),
    ("dtask_worker", &["tests::processes", "tests::leftovers"]),
    ("processes", &["watchdog::", "--skip", "absence_of_all_schedulers"]),
];

/// A set of test executables that are built and run together.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Group {
    /// The tests of the [`DETERMINISTIC`] packages.
    Deterministic,
    /// The [`REAL`] targets.
    Real,
    /// All other tests.
    Unit,
    /// The tests that [`CI`] selects from the other groups.
    Ci,
}

/// A target in the output of `cargo metadata`.
struct Target {
    package: String,
    manifest: PathBuf,
    name: String,
    /// `lib`, `bin`, `test`, `example` and so on.
    kind: String,
    has_tests: bool,
    /// A bare `cargo test` runs its tests.
    is_in_cargo_test: bool,
}

/// One start of a test executable.
#[derive(Debug, PartialEq, Eq)]
struct Pass {
    /// Selects the tests. If it is empty, all of them run.
    filter: &'static [&'static str],
    is_portable: bool,
}

/// A test executable that has been built.
struct Suite {
    target: Target,
    executable: PathBuf,
}

/// Builds the executables of a group.
pub(crate) fn build(group: Group) -> Result<()> {
    suites(group).map(drop)
}

/// Builds the examples of the Rust SDK, which `sdk/rust/check` runs.
pub(crate) fn build_sdk_examples() -> Result<()> {
    let targets = targets()?;
    let examples = targets.iter().filter(|it| it.package == "dtask" && it.kind == "example");
    // Without `WORKSPACE`, these are the examples that `cargo test` has built.
    let mut command = cargo(&["build"]);
    command.args(examples.flat_map(|it| ["--example", &it.name]));
    check(command)
}

/// Builds and runs the tests that do not depend on the wall clock.
pub(crate) fn run_deterministic(lane: Lane) -> Result<()> {
    lane.check(build_command(Group::Deterministic)?)?;
    run(Group::Deterministic, lane)
}

/// Runs every suite of a group, even after one has failed.
pub(crate) fn run(group: Group, lane: Lane) -> Result<()> {
    let (mut failed, mut summary) = (Vec::new(), String::new());
    for suite in suites(group)? {
        for pass in suite.target.passes_in(group) {
            let platform = if pass.is_portable { " (DTASK_PLATFORM=portable)" } else { "" };
            let name = format!("{} -- {}{platform}", suite.target, pass.filter.join(" "));
            let start = Instant::now();
            if let Err(error) = suite.run(&pass, lane) {
                failed.push(format!("{name}: {error:#}"));
            }
            summary += &format!("{:6} s  {name}\n", start.elapsed().as_secs());
        }
    }
    print!("{summary}");
    ensure!(!summary.is_empty(), "Cargo reported no test executables");
    ensure!(failed.is_empty(), "tests failed:\n  {}", failed.join("\n  "));
    Ok(())
}

/// The executables of a group. The first call builds them.
fn suites(group: Group) -> Result<&'static [Suite]> {
    static BUILT: [OnceLock<Vec<Suite>>; 4] = [const { OnceLock::new() }; 4];
    let built = &BUILT[group as usize];
    if let Some(suites) = built.get() {
        return Ok(suites);
    }
    let suites = compile(group)?;
    Ok(built.get_or_init(|| suites))
}

fn build_command(group: Group) -> Result<Command> {
    let targets = group_targets(group)?;
    let mut command = cargo(&["test", "--no-run"]);
    command.args(WORKSPACE).args(if is_long() { OPTIMIZED } else { &[] });
    if targets.iter().any(|target| target.kind == "lib") {
        command.arg("--lib");
    }
    for target in targets.iter().filter(|target| target.kind != "lib") {
        command.arg(format!("--{}={}", target.kind, target.name));
    }
    Ok(command)
}

fn compile(group: Group) -> Result<Vec<Suite>> {
    let mut command = build_command(group)?;
    command.arg("--message-format=json-render-diagnostics");
    let messages = output(command)?;
    let messages: Vec<Value> =
        messages.lines().filter_map(|line| serde_json::from_str(line).ok()).collect();
    let suite = |target: Target| {
        let executable = messages.iter().find_map(|message| target.executable_in(message));
        let executable = executable.with_context(|| format!("Cargo did not build {target}"))?;
        Ok(Suite { target, executable })
    };
    group_targets(group)?.into_iter().map(suite).collect()
}

fn group_targets(group: Group) -> Result<Vec<Target>> {
    Ok(targets()?.into_iter().filter(|it| !it.passes_in(group).is_empty()).collect())
}

fn targets() -> Result<Vec<Target>> {
    let metadata = output(cargo(&["metadata", "--no-deps", "--format-version=1"]))?;
    let metadata: Value = serde_json::from_str(&metadata).context("invalid Cargo metadata")?;
    let list = |value: &Value| value.as_array().cloned().unwrap_or_default();
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let mut targets = Vec::new();
    for package in list(&metadata["packages"]) {
        let is_default = list(&metadata["workspace_default_members"]).contains(&package["id"]);
        for target in list(&package["targets"]) {
            let needs_services = list(&target["required-features"]).contains(&"services".into());
            targets.push(Target {
                package: text(&package["name"]),
                manifest: text(&package["manifest_path"]).into(),
                name: text(&target["name"]),
                kind: text(&target["kind"][0]),
                has_tests: target["test"] == true || target["kind"][0] == "test",
                is_in_cargo_test: is_default && target["test"] == true && !needs_services,
            });
        }
    }
    Ok(targets)
}

impl Target {
    fn group(&self) -> Group {
        if DETERMINISTIC.contains(&self.package.as_str()) {
            Group::Deterministic
        } else if REAL.contains(&self.name.as_str()) {
            Group::Real
        } else {
            Group::Unit
        }
    }

    fn filter_in(&self, list: Selections) -> Option<&'static [&'static str]> {
        list.iter().find(|it| self.has_tests && it.0 == self.name).map(|it| it.1)
    }

    fn passes_in(&self, group: Group) -> Vec<Pass> {
        if group == Group::Ci {
            Vec::from_iter(self.filter_in(CI).map(|filter| Pass { filter, is_portable: false }))
        } else if group == self.group() {
            self.passes(is_long())
        } else {
            Vec::new()
        }
    }

    /// The passes of `cargo xtask test`.
    fn passes(&self, is_long: bool) -> Vec<Pass> {
        if !self.has_tests || (!is_long && LONG.contains(&self.name.as_str())) {
            return Vec::new();
        }
        let native =
            if self.is_in_cargo_test && !is_long { self.filter_in(ADDED) } else { Some(&[][..]) };
        let native = native.map(|filter| Pass { filter, is_portable: false });
        let portable = self.filter_in(PORTABLE).map(|filter| Pass { filter, is_portable: true });
        native.into_iter().chain(portable).collect()
    }

    /// The path of this target's test executable, if a message of Cargo announces it.
    fn executable_in(&self, message: &Value) -> Option<PathBuf> {
        let is_own = message["profile"]["test"] == true
            && message["target"]["name"] == self.name
            && message["target"]["kind"][0] == self.kind
            && Path::new(message["manifest_path"].as_str()?) == self.manifest;
        message["executable"].as_str().filter(|_| is_own).map(PathBuf::from)
    }
}

/// Formats the target as the options that select it in `cargo test`.
impl std::fmt::Display for Target {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.kind.as_str() {
            "lib" => write!(f, "-p {} --lib", self.package),
            kind => write!(f, "-p {} --{kind} {}", self.package, self.name),
        }
    }
}

impl Suite {
    fn run(&self, pass: &Pass, lane: Lane) -> Result<()> {
        let directory = self.target.manifest.parent().context("a manifest has no directory")?;
        for name in pass.filter.iter().take_while(|word| !word.starts_with("--")) {
            let listed = Command::new(&self.executable).args(["--list", name]).output()?;
            let has_tests = String::from_utf8_lossy(&listed.stdout).contains(": test");
            ensure!(has_tests, "`{name}` selects no test; correct it in xtask/src/suites.rs");
        }
        let mut command = with_dtask(&self.executable.to_string_lossy(), pass.filter)?;
        command.current_dir(directory).env("CARGO_MANIFEST_DIR", directory);
        command.envs(pass.is_portable.then_some(("DTASK_PLATFORM", "portable")));
        match self.target.group() {
            // The long forms keep the CPU busy and measure times.
            Group::Real if is_long() => command.args(["--test-threads=1", "--nocapture"]),
            // Each of these can have a browser or a database beside its nodes.
            Group::Real => command.arg("--test-threads=3"),
            Group::Deterministic | Group::Unit | Group::Ci => command.arg("--quiet"),
        };
        lane.check(command)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_target_runs_whole_in_exactly_one_command() {
        let whole = Pass { filter: &[], is_portable: false };
        for target in targets().expect("Cargo lists them").iter().filter(|it| it.has_tests) {
            let places = [
                target.is_in_cargo_test,
                target.passes(false).contains(&whole),
                LONG.contains(&target.name.as_str()),
            ];
            assert_eq!(places.iter().filter(|it| **it).count(), 1, "{target}: {places:?}");
            assert!(target.passes(true).contains(&whole), "the long form omits {target}");
        }
    }

    /// [`ADDED`] finds these tests by the names of their modules.
    #[test]
    fn each_feature_of_the_process_tests_adds_only_modules_of_its_name() {
        let (mut paths, mut count) = (vec![PathBuf::from("../tests/processes")], 0);
        while let Some(path) = paths.pop() {
            if let Ok(entries) = path.read_dir() {
                paths.extend(entries.map(|entry| entry.expect("it is listed").path()));
            } else if path.extension().is_some_and(|extension| extension == "rs") {
                let source = std::fs::read_to_string(&path).expect("it is text");
                for rest in source.split("feature = \"").skip(1) {
                    let words: Vec<_> = rest.split_whitespace().take(3).collect();
                    let name = words[0].trim_end_matches("\")]");
                    let is_module = words[1] == "mod" && words[2].trim_end_matches(';') == name;
                    assert!(
                        is_module && ["services", "slow"].contains(&name),
                        "{path:?}: {words:?}"
                    );
                    count += 1;
                }
            }
        }
        assert!(count > 0, "no feature was found");
    }

    #[test]
    fn each_listed_name_is_one_target() {
        let targets = targets().expect("Cargo lists them");
        for name in [ADDED, CI, PORTABLE].concat().iter().map(|it| &it.0).chain(REAL).chain(LONG) {
            let found = targets.iter().filter(|it| it.has_tests && it.name == *name);
            assert_eq!(found.count(), 1, "{name}");
        }
    }
}
