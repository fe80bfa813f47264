//! The stages of `cargo xtask test` and `cargo xtask quick`, and the commands that each one runs.

use std::path::absolute;
use std::process::Command;

use anyhow::{Result, bail, ensure};

pub(crate) use crate::command::check;
use crate::command::{Lane, cargo, command, is_long, succeeds};
use crate::schedule::Step::{Background, First, Foreground, Independent};
use crate::schedule::{self, Stage};
use crate::suites::{self, Group, WORKSPACE};
use crate::{lint, package, packages, semver};

/// The flags that turn the workspace into its madsim build. A `RUSTFLAGS` variable would override
/// them, so it is removed.
const MADSIM: &[&str] =
    &["--target-dir", "target/madsim", "--config", "build.rustflags=['--cfg','madsim']"];

/// Fault-injection tests in `tests/` whose scenarios do not fit the matrix.
const FAULT_TESTS: &[&str] = &["kill", "history_postgres", "network"];

const FMT: Stage = Stage { name: "fmt", summary: "Rust formatting check", steps: &[First(fmt)] };
const LINT: Stage = Stage {
    name: "lint",
    summary: "linters and type checkers for Python, JavaScript and TypeScript",
    steps: &[First(lint::run)],
};
const CLIPPY: Stage = Stage { name: "clippy", summary: "Rust lints", steps: &[Background(clippy)] };

const QUICK: &[Stage] = &[
    FMT,
    LINT,
    CLIPPY,
    Stage {
        name: "unit",
        summary: "the tests that need neither PostgreSQL nor the release binaries",
        steps: &[
            First(|| suites::build(Group::Unit)),
            First(suites::run_documentation),
            Foreground(|| suites::run_timing_sensitive(false)),
            Background(suites::run_deterministic),
        ],
    },
];

/// Within each lane, steps run in this order. `sdk` is last because it needs the most CPU time of
/// the foreground stages, and the background is usually done by then.
const STAGES: &[Stage] = &[
    FMT,
    LINT,
    CLIPPY,
    Stage {
        name: "deny",
        summary: "dependency checks: licenses, banned crates and sources",
        steps: &[First(deny)],
    },
    Stage { name: "build", summary: "release build of the binaries", steps: &[First(build_stage)] },
    Stage {
        name: "unit",
        summary: "unit, property, transcript and architecture tests",
        steps: &[
            First(|| packages::all().and_then(|()| suites::build(Group::Unit))),
            First(suites::run_documentation),
            Foreground(|| suites::run_timing_sensitive(true)),
            Background(suites::run_deterministic),
        ],
    },
    Stage {
        name: "world",
        summary: "simulation of the core: 100 seeds, regressions, hashes, small scopes and 1 planted bug",
        steps: &[First(build), Background(world)],
    },
    Stage {
        name: "madsim",
        summary: "simulation of the server runtime under madsim: 40 seeds or more, and 3 planted bugs",
        steps: &[Independent(madsim)],
    },
    Stage {
        name: "doc",
        summary: "rustdoc build, which fails on broken links",
        steps: &[Background(doc)],
    },
    Stage {
        name: "web",
        summary: "types, formatting and unit tests of the web UI",
        steps: &[First(web_tools), Foreground(|| npm(&["run", "--silent", "check"]))],
    },
    Stage {
        name: "real",
        summary: "fault injection on real processes, API compatibility and browser tests",
        steps: &[First(prepare_real), Foreground(real)],
    },
    Stage {
        name: "package",
        summary: "builds the packages, installs each outside the checkout and runs a task",
        steps: &[First(build), Foreground(package::stage)],
    },
    Stage {
        name: "sdk",
        summary: "tests and examples of the Rust, Python and TypeScript SDKs",
        steps: &[First(prepare_sdk), Foreground(sdk)],
    },
];

/// Prints the stages, one a line.
pub(crate) fn list() {
    for stage in STAGES {
        println!("{:8} {}", stage.name, stage.summary);
    }
}

/// Runs the named stages, or all of them.
pub(crate) fn run(arguments: &[&str]) -> Result<()> {
    let (serial, wanted): (Vec<&str>, Vec<&str>) =
        arguments.iter().partition(|argument| **argument == "--serial");
    for name in &wanted {
        ensure!(
            STAGES.iter().any(|stage| stage.name == *name),
            "unknown stage `{name}`; list the stages with `cargo xtask stages`"
        );
    }
    let mut stages = STAGES.to_vec();
    stages.retain(|stage| wanted.is_empty() || wanted.contains(&stage.name));
    // Ask about system packages now, not after minutes of compiling.
    if stages.iter().any(|stage| ["unit", "web", "real", "sdk", "package"].contains(&stage.name)) {
        packages::all()?;
    }
    schedule::run(&stages, !serial.is_empty())
}

/// Runs formatting, lints and the tests that need no services.
pub(crate) fn quick() -> Result<()> {
    schedule::run(QUICK, false)
}

/// Runs the seeded bugs, all or the named ones. The build has its own target directory, so that
/// no binary in `target/release` ever contains them.
pub(crate) fn mutants(which: &[&str]) -> Result<()> {
    let mut words = vec!["run", "--release", "--quiet", "--package", "dtask-sim"];
    words.extend(["--features", "seeded-bugs", "--target-dir", "target/mutants", "--", "mutants"]);
    words.extend(which);
    check(cargo(&words))
}

/// Records the public API of a release in `tests/baselines`.
pub(crate) fn baseline(arguments: &[&str]) -> Result<()> {
    let (release, dtask) = match *arguments {
        [release, dtask] => (release, dtask),
        [release] => build().map(|()| (release, "target/release/dtask"))?,
        _ => bail!("usage: cargo xtask baseline RELEASE [DTASK]"),
    };
    packages::all()?;
    let mut generator = cargo(&["build", "--example", "record_baseline"]);
    generator.args(WORKSPACE);
    check(generator)?;
    check(command("target/debug/examples/record_baseline", &[release, dtask]))
}

fn fmt() -> Result<()> {
    check(cargo(&["fmt", "--all", "--", "--check"]))
}

fn clippy(lane: Lane) -> Result<()> {
    let mut command = cargo(&["clippy", "--all-targets"]);
    command.args(WORKSPACE).args(["--", "-D", "warnings"]);
    lane.check(command)?;
    // A workspace build enables every default feature, so it cannot check the SDK without them.
    let mut command = cargo(&["clippy", "--package=dtask", "--no-default-features"]);
    command.args(["--", "-D", "warnings"]);
    lane.check(command)
}

fn deny() -> Result<()> {
    if !succeeds("cargo", &["deny", "--version"]) {
        bail!(schedule::Skipped("cargo-deny is not installed; run `cargo install cargo-deny`"));
    }
    check(cargo(&["deny", "--locked", "check", "licenses", "bans", "sources"]))
}

fn doc(lane: Lane) -> Result<()> {
    let mut command = cargo(&["doc", "--no-deps", "--document-private-items", "--quiet"]);
    // With Clippy's features, the dependencies are already checked.
    command.args(WORKSPACE).env("RUSTDOCFLAGS", "-D warnings");
    lane.check(command)
}

/// Builds every release binary that a stage starts. One command builds them all, because each
/// package alone would enable different features and rebuild shared dependencies.
pub(crate) fn build() -> Result<()> {
    let mut command = cargo(&["build", "--release", "--bins"]);
    command.args(["--package=dtask-bin", "--package=dtask-sim", "--package=dtask-tests"]);
    check(command)
}

fn build_stage() -> Result<()> {
    build()?;
    let bytes = std::fs::metadata("target/release/dtask")?.len();
    println!("Size of target/release/dtask: {} KiB", bytes / 1024);
    Ok(())
}

fn world(lane: Lane) -> Result<()> {
    let simulate = |words: &[&str]| lane.check(command("target/release/dtask-sim", words));
    simulate(&["canary"])?;
    simulate(&["regressions"])?;
    simulate(&["scopes"])?;
    let golden = "target/release/dtask-sim hashes --seeds 20 | diff sim/seeds/golden.txt -";
    lane.check(command("sh", &["-c", golden]))?;
    simulate(&["run", "--seeds", if is_long() { "200" } else { "100" }])
}

fn madsim(lane: Lane) -> Result<()> {
    let mut command = cargo(&["test", "--package", "dtask-sim", "--test", "cluster"]);
    command.args(MADSIM).args(["--", "--nocapture"]);
    lane.check(command)
}

fn prepare_sdk() -> Result<()> {
    packages::all()?;
    build()?;
    suites::build_sdk_examples()
}

/// Builds and installs each SDK as a user would, tests it against the release binary, and tests
/// each worker against a misbehaving leader. Then runs the examples with the installed SDKs.
fn sdk() -> Result<()> {
    if is_long() {
        semver::run()?;
    }
    for script in ["sdk/rust/check", "sdk/python/check", "sdk/typescript/check"] {
        check(Command::new(script))?;
    }
    let mut own = Command::new("sdk/conformance/run");
    own.args(["--only", "notes", "--only", "durable", "--only", "6", "--"]);
    own.arg(absolute("sdk/conformance/dtask-work")?);
    own.env("DTASK_BIN", absolute("target/release/dtask")?);
    std::thread::scope(|scope| {
        let own = scope.spawn(|| check(own));
        check(Command::new("sdk/examples/check"))?;
        own.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}

/// Installs the tools that check the web UI, including axe-core for the browser test.
fn web_tools() -> Result<()> {
    packages::all()?;
    let (pins, stamp) = ("tests/web/package-lock.json", "tests/web/node_modules/installed");
    packages::install_if_changed(pins, stamp, || {
        npm(&["ci", "--silent", "--no-audit", "--no-fund"])
    })
}

fn npm(words: &[&str]) -> Result<()> {
    check(command("npm", &[&["--prefix", "tests/web"], words].concat()))
}

/// Takes screenshots of every web UI page, or regenerates the one in README.md.
pub(crate) fn screens(words: &[&str]) -> Result<()> {
    packages::all()?;
    build()?;
    check(command("target/release/dtask-screens", words))
}

fn prepare_real() -> Result<()> {
    web_tools()?;
    build()?;
    suites::build(Group::Real)
}

fn real() -> Result<()> {
    suites::run_real()?;
    faults(&["--short"])
}

/// Runs the named cases of the fault matrix. Without arguments, runs all cases and the standalone
/// fault tests.
pub(crate) fn matrix(words: &[&str]) -> Result<()> {
    build()?;
    faults(words)?;
    if !words.is_empty() {
        return Ok(());
    }
    let mut tests = cargo(&["test"]);
    tests.args(WORKSPACE).args(FAULT_TESTS.iter().flat_map(|test| ["--test", test]));
    tests.args(["--", "--nocapture", "--test-threads", "1"]).env("DTASK_LONG", "1");
    check(tests)
}

fn faults(words: &[&str]) -> Result<()> {
    check(command("target/release/dtask-matrix", words))
}
