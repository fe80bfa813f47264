//! Builds the binaries that the stages run, and says where they are.

use std::path::{PathBuf, absolute};
use std::process::Command;

use anyhow::{Result, ensure};

use crate::command::{Lane, cargo, check, command, is_long};

/// The packages and features of every debug build and of Clippy. They reuse the libraries that
/// `cargo run` and `cargo test` have built, which `tests/source/builds.rs` checks.
pub(crate) const WORKSPACE: &[&str] =
    &["--workspace", "--features", "dtask-bin/services,dtask/opentelemetry-tests"];

/// Where [`build_simulator`] puts the simulator.
pub(crate) const SIMULATOR: &str = "target/release/dtask-sim";

fn given() -> Option<PathBuf> {
    std::env::var_os("DTASK_BIN").filter(|path| !path.is_empty()).map(PathBuf::from)
}

/// The `dtask` binary under test: `DTASK_BIN`, the release build in the long form, or else the
/// build of `cargo run`.
pub(crate) fn dtask() -> Result<PathBuf> {
    let built = if is_long() { "target/release/dtask" } else { "target/debug/dtask" };
    Ok(absolute(given().unwrap_or_else(|| built.into()))?)
}

/// Builds the binary under test, unless `DTASK_BIN` names it.
pub(crate) fn build() -> Result<()> {
    match given() {
        Some(path) => {
            ensure!(path.is_file(), "DTASK_BIN is {}, which is not a file", path.display());
            Ok(())
        }
        None if is_long() => check(cargo(&["build", "--release"])),
        None => build_debug(&["--bin=dtask"]),
    }
}

/// Builds targets of any package, such as `--bin=dtask-matrix`, into `target/debug`.
pub(crate) fn build_debug(targets: &[&str]) -> Result<()> {
    check(cargo(&[&["build"], WORKSPACE, targets].concat()))
}

pub(crate) fn build_simulator(lane: Lane) -> Result<()> {
    lane.check(cargo(&["build", "--release", "--package=dtask-sim"]))
}

/// A command that finds the binary under test in `DTASK_BIN`.
pub(crate) fn with_dtask(program: &str, arguments: &[&str]) -> Result<Command> {
    let mut command = command(program, arguments);
    command.env("DTASK_BIN", dtask()?);
    Ok(command)
}
