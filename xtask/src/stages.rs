//! The stages of `cargo xtask ci` and `cargo xtask test`, and the commands that each one runs.

use std::path::{Path, absolute};
use std::process::Command;
use std::time::Instant;

use anyhow::{Result, bail, ensure};

use crate::binaries::{self, SIMULATOR, WORKSPACE, build, build_debug, with_dtask};
pub(crate) use crate::command::check;
use crate::command::{Lane, cargo, command, is_long, succeeds};
use crate::schedule::Step::{Background, First, Foreground, Independent};
use crate::schedule::{self, Stage};
use crate::suites::{self, Group};
use crate::{lint, package, packages, semver};

/// The flags that turn the workspace into its madsim build. A `RUSTFLAGS` variable would override
/// them, so it is removed.
const MADSIM: &[&str] =
    &["--target-dir", "target/madsim", "--config", "build.rustflags=['--cfg','madsim']"];

/// Fault-injection tests in `tests/` whose scenarios do not fit the matrix.
const FAULT_TESTS: &[&str] = &["kill::", "history_postgres::", "network::"];

/// Lets Clippy see the benchmarks.
const BENCHMARKS: &str = "--features=dtask-core/criterion";

const FMT: Stage = Stage { name: "fmt", summary: "Rust formatting check", steps: &[First(fmt)] };
const LINT: Stage = Stage {
    name: "lint",
    summary: "linters and type checkers for Python, JavaScript and TypeScript",
    steps: &[First(packages::interpreters), Foreground(lint::tsc), Background(lint::run)],
};
const WEB: Stage = Stage {
    name: "web",
    summary: "types, formatting and unit tests of the web UI",
    steps: &[First(web_tools), Foreground(|| npm(&["run", "--silent", "check"]))],
};

/// The stages of `cargo xtask ci`. They use only the debug build, and check nothing that [`FULL`]
/// leaves out.
const CI: &[Stage] = &[
    FMT,
    LINT,
    Stage { name: "clippy", summary: "Rust lints", steps: &[Background(clippy)] },
    WEB,
    Stage {
        name: "postgres",
        summary: "the history contract on PostgreSQL, and xtask's tests",
        steps: &[
            First(|| build().and_then(|()| suites::build(Group::Ci))),
            Foreground(|| suites::run(Group::Ci, Lane::Foreground)),
        ],
    },
    Stage {
        name: "sdk",
        summary: "types, unit tests and 1 conformance run of the Python and TypeScript SDKs",
        steps: &[First(build), Foreground(|| check_sdks(&["python", "typescript"], &["--quick"]))],
    },
];

/// The stages of `cargo xtask test`. Within each lane, steps run in this order. `sdk` is last because
/// it needs the most CPU time of the foreground stages, and the background is usually done by then.
const FULL: &[Stage] = &[
    FMT,
    LINT,
    Stage {
        name: "clippy",
        summary: "Rust lints, also of the Rust SDK without its default features",
        steps: &[Background(clippy), Background(clippy_of_small_sdk)],
    },
    Stage {
        name: "deny",
        summary: "dependency checks: licenses, banned crates and sources",
        steps: &[First(deny)],
    },
    Stage { name: "build", summary: "build of the binaries under test", steps: &[First(build)] },
    Stage {
        name: "unit",
        summary: "the Rust tests that `cargo test` omits: PostgreSQL, fuzz corpora and the test tools",
        steps: &[
            First(|| suites::build(Group::Unit)),
            First(|| if is_long() { check(cargo(&["test", "--doc"])) } else { Ok(()) }),
            Foreground(|| suites::run(Group::Unit, Lane::Foreground)),
            Background(suites::run_deterministic),
        ],
    },
    Stage {
        name: "world",
        summary: "simulation of the core: 40 seeds, regressions, hashes, small scopes and 1 planted bug",
        steps: &[Independent(world)],
    },
    Stage {
        name: "madsim",
        summary: "simulation of the server runtime under madsim: 40 seeds or more, and 3 planted bugs",
        steps: &[Independent(madsim)],
    },
    Stage {
        name: "doc",
        summary: "rustdoc build, which fails on broken links (long form)",
        steps: &[Background(doc)],
    },
    WEB,
    Stage {
        name: "real",
        summary: "real processes: the slow tests, PostgreSQL, a browser, network namespaces and faults",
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
        steps: &[First(build_sdk), Foreground(sdk)],
    },
    Stage {
        name: "programs",
        summary: "the documented examples of the previous release, on this checkout (long form)",
        steps: &[First(|| packages::interpreters().and_then(|()| build())), Foreground(programs)],
    },
];

/// The stages that run only in the long form, or if they are named.
const LONG_STAGES: &[&str] = &["doc", "programs"];

/// The stages that need more system packages than Python and Node.js.
const STAGES_WITH_SERVICES: &[&str] = &["postgres", "unit", "real", "package", "sdk"];

/// Prints the stages of both commands, one a line.
pub(crate) fn list() {
    for (command, stages) in [("ci", CI), ("test", FULL)] {
        println!("cargo xtask {command}");
        for stage in stages {
            println!("  {:8} {}", stage.name, stage.summary);
        }
    }
}

/// Runs the named stages of [`CI`], or all of them.
pub(crate) fn ci(arguments: &[&str]) -> Result<()> {
    run("ci", CI, packages::ci, arguments)
}

/// Runs the named stages of [`FULL`], or all of them.
pub(crate) fn test(arguments: &[&str]) -> Result<()> {
    run("test", FULL, packages::all, arguments)
}

fn run(
    command: &str,
    all: &[Stage],
    install: fn() -> Result<()>,
    arguments: &[&str],
) -> Result<()> {
    let (serial, wanted): (Vec<&str>, Vec<&str>) =
        arguments.iter().partition(|argument| **argument == "--serial");
    for name in &wanted {
        ensure!(
            all.iter().any(|stage| stage.name == *name),
            "`{command}` has no stage `{name}`; list the stages with `cargo xtask stages`"
        );
    }
    let mut stages = all.to_vec();
    let is_default = |name| is_long() || !LONG_STAGES.contains(&name);
    stages.retain(|stage| {
        (wanted.is_empty() && is_default(stage.name)) || wanted.contains(&stage.name)
    });
    // Ask about system packages now, not after minutes of compiling.
    if stages.iter().any(|stage| STAGES_WITH_SERVICES.contains(&stage.name)) {
        install()?;
    }
    schedule::run(command, &stages, !serial.is_empty())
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
        [release, dtask] => (release, dtask.into()),
        [release] => (release, binaries::release()?),
        _ => bail!("usage: cargo xtask baseline RELEASE [DTASK]"),
    };
    packages::all()?;
    build_debug(&["--example=record_baseline"])?;
    check(command("target/debug/examples/record_baseline", &[release, &dtask.to_string_lossy()]))
}

fn fmt() -> Result<()> {
    check(cargo(&["fmt", "--all", "--", "--check"]))
}

/// A Cargo command that checks the workspace's crates with Clippy, as `cargo clippy` does. `doc` needs
/// the same checks, and Cargo reuses them only if both stages name the same compiler.
fn with_clippy(arguments: &[&str]) -> Command {
    let mut command = cargo(arguments);
    command.env("RUSTC_WORKSPACE_WRAPPER", "clippy-driver").env("CLIPPY_ARGS", "-Dwarnings");
    command
}

fn clippy(lane: Lane) -> Result<()> {
    // `--all-targets` omits a target that has `test = false`. The second command checks only that.
    for targets in ["--all-targets", "--test=*"] {
        lane.check(with_clippy(&[&["check", targets, BENCHMARKS], WORKSPACE].concat()))?;
    }
    Ok(())
}

/// A workspace build enables every default feature, so it cannot check the SDK without them.
fn clippy_of_small_sdk(lane: Lane) -> Result<()> {
    lane.check(with_clippy(&["check", "--package=dtask", "--no-default-features"]))
}

fn deny() -> Result<()> {
    if !succeeds("cargo", &["deny", "--version"]) {
        bail!(schedule::Skipped("cargo-deny is not installed; run `cargo install cargo-deny`"));
    }
    check(cargo(&["deny", "--locked", "check", "licenses", "bans", "sources"]))
}

fn doc(lane: Lane) -> Result<()> {
    let mut command = with_clippy(&["doc", "--no-deps", "--document-private-items", "--quiet"]);
    command.args(WORKSPACE).arg(BENCHMARKS).env("RUSTDOCFLAGS", "-D warnings");
    lane.check(command)
}

fn world(lane: Lane) -> Result<()> {
    binaries::build_simulator(lane)?;
    let simulate = |words: &[&str]| lane.check(command(SIMULATOR, words));
    simulate(&["canary"])?;
    simulate(&["regressions"])?;
    simulate(&["scopes"])?;
    // `hashes` also checks the invariants, so `run` continues after its seeds.
    let hashes = format!("{SIMULATOR} hashes --seeds 20 > target/hashes.txt");
    lane.check(command("sh", &["-c", &hashes]))?;
    lane.check(command("diff", &["sim/seeds/golden.txt", "target/hashes.txt"]))?;
    simulate(&["run", "--first", "20", "--seeds", if is_long() { "180" } else { "20" }])
}

fn madsim(lane: Lane) -> Result<()> {
    let mut command = cargo(&["test", "--package", "dtask-sim", "--test", "cluster"]);
    command.args(MADSIM).args(["--", "--nocapture"]);
    lane.check(command)
}

fn build_sdk() -> Result<()> {
    build()?;
    suites::build_sdk_examples()
}

/// Runs the `check` script of these SDKs.
fn check_sdks(sdks: &[&str], options: &[&str]) -> Result<()> {
    for sdk in sdks {
        let (script, start) = (format!("sdk/{sdk}/check"), Instant::now());
        check(with_dtask(&script, options)?)?;
        println!("{:6} s  {script}", start.elapsed().as_secs());
    }
    Ok(())
}

/// Builds and installs each SDK as a user would, tests it against a real scheduler, and tests
/// each worker against a misbehaving leader. Then runs the examples with the installed SDKs.
fn sdk() -> Result<()> {
    if is_long() {
        semver::run()?;
    }
    check_sdks(&["rust", "python", "typescript"], &[])?;
    let mut own = with_dtask("sdk/conformance/run", &[])?;
    // Each durable call starts a process, and with more checks at once they miss their time limits.
    own.args(["--jobs", "4", "--only", "notes", "--only", "durable", "--only", "6", "--"]);
    own.arg(absolute("sdk/conformance/dtask-work")?);
    std::thread::scope(|scope| {
        let own = scope.spawn(|| check(own));
        check(with_dtask("sdk/examples/check", &[])?)?;
        own.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}

fn programs() -> Result<()> {
    check(with_dtask("tests/releases/programs/run", &[])?)
}

/// Installs the tools that check the web UI, including axe-core for the browser test.
fn web_tools() -> Result<()> {
    packages::interpreters()?;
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
    build_debug(&["--bin=dtask-screens"])?;
    check(with_dtask("target/debug/dtask-screens", words)?)
}

fn prepare_real() -> Result<()> {
    web_tools()?;
    build()?;
    build_debug(&["--bin=dtask-matrix"])?;
    suites::build(Group::Real)
}

fn real() -> Result<()> {
    suites::run(Group::Real, Lane::Foreground)?;
    faults(&binaries::dtask()?, &["--short"])
}

/// Runs the named cases of the fault matrix. Without arguments, runs all cases and the standalone
/// fault tests.
pub(crate) fn matrix(words: &[&str]) -> Result<()> {
    let dtask = binaries::release()?;
    build_debug(&["--bin=dtask-matrix"])?;
    faults(&dtask, words)?;
    if !words.is_empty() {
        return Ok(());
    }
    let mut tests = cargo(&["test"]);
    tests.args(WORKSPACE).args(["--test=processes", "--test=services"]);
    tests.args(["--", "--nocapture", "--test-threads", "1"]).args(FAULT_TESTS);
    tests.env("DTASK_LONG", "1").env("DTASK_BIN", dtask);
    check(tests)
}

fn faults(dtask: &Path, words: &[&str]) -> Result<()> {
    let mut matrix = command("target/debug/dtask-matrix", words);
    matrix.env("DTASK_BIN", dtask);
    check(matrix)
}
