//! Builds the binaries that the stages run, and says where they are.

use std::path::{PathBuf, absolute};
use std::process::Command;

use anyhow::{Result, ensure};

use crate::command::{Lane, cargo, check, command, is_long};

/// The packages and features of every debug build and of Clippy. They reuse the libraries that
/// `cargo run` and `cargo test` have built, which `tests/source/builds.rs` checks.
pub(crate) const WORKSPACE: &[&str] =
    &["--workspace", "--features", "dtask-bin/services,dtask-bin/slow,dtask/opentelemetry-tests"];

/// Where [`build_simulator`] puts the simulator.
pub(crate) const SIMULATOR: &str = "target/release/dtask-sim";

const RELEASE: &str = "target/release/dtask";
const BINARIES: &[&str] = &["--bin=dtask", "--bin=dtask-scheduler", "--bin=dtask-worker"];

fn given() -> Option<PathBuf> {
    std::env::var_os("DTASK_BIN").filter(|path| !path.is_empty()).map(PathBuf::from)
}

/// The `dtask` binary that the stages test: `DTASK_BIN`, the release build in the long form, or else
/// the build of `cargo run`.
pub(crate) fn dtask() -> Result<PathBuf> {
    let built = if is_long() { RELEASE } else { "target/debug/dtask" };
    Ok(absolute(given().unwrap_or_else(|| built.into()))?)
}

/// Builds [`dtask`] and the binaries beside it.
pub(crate) fn build() -> Result<()> {
    if is_long() || given().is_some() { release().map(drop) } else { build_debug(BINARIES) }
}

/// Builds the release binaries, unless `DTASK_BIN` names others, and returns the path of `dtask`.
pub(crate) fn release() -> Result<PathBuf> {
    let Some(path) = given() else {
        check(cargo(&[&["build", "--release"], BINARIES].concat()))?;
        return Ok(absolute(RELEASE)?);
    };
    ensure!(path.is_file(), "DTASK_BIN is {}, which is not a file", path.display());
    Ok(absolute(path)?)
}

pub(crate) fn build_simulator(lane: Lane) -> Result<()> {
    // With `--workspace`, `core` has the same features as in the release build of the binaries.
    // Without it, the simulator needs fewer crates.
    let packages = if is_long() { "--workspace" } else { "--package=dtask-sim" };
    lane.check(cargo(&["build", "--release", packages, "--bin=dtask-sim"]))
}

/// Builds targets of any package, such as `--bin=dtask-matrix`, into `target/debug`.
pub(crate) fn build_debug(targets: &[&str]) -> Result<()> {
    check(cargo(&[&["build"], WORKSPACE, targets].concat()))
}

/// A command that finds the binary under test in `DTASK_BIN`.
pub(crate) fn with_dtask(program: &str, arguments: &[&str]) -> Result<Command> {
    let mut command = command(program, arguments);
    command.env("DTASK_BIN", dtask()?);
    Ok(command)
}
