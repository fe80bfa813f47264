//! Builds the binaries that the stages run, and says where they are.

use std::path::{PathBuf, absolute};
use std::process::Command;

use anyhow::{Result, ensure};

use crate::command::{cargo, check, command};

/// The packages and features of every debug build and of Clippy. They reuse the libraries that
/// `cargo run` and `cargo test` have built, which `tests/source/builds.rs` checks.
pub(crate) const WORKSPACE: &[&str] =
    &["--workspace", "--features", "dtask-bin/services,dtask/opentelemetry-tests"];

/// Where [`build_simulator`] puts the simulator.
pub(crate) const SIMULATOR: &str = "target/release/dtask-sim";

fn given() -> Option<PathBuf> {
    std::env::var_os("DTASK_BIN").filter(|path| !path.is_empty()).map(PathBuf::from)
}

/// The `dtask` binary under test: `DTASK_BIN`, or else the release build. The stages check rates
/// and response times that an unoptimized node does not reach.
pub(crate) fn dtask() -> Result<PathBuf> {
    Ok(absolute(given().unwrap_or_else(|| "target/release/dtask".into()))?)
}

/// Builds the binaries under test, unless `DTASK_BIN` names them. The simulator is built with them,
/// because it keeps a second core busy while the server compiles.
pub(crate) fn build() -> Result<()> {
    let Some(path) = given() else {
        return build_release(&["dtask", "dtask-scheduler", "dtask-worker", "dtask-sim"]);
    };
    ensure!(path.is_file(), "DTASK_BIN is {}, which is not a file", path.display());
    Ok(())
}

pub(crate) fn build_simulator() -> Result<()> {
    build_release(&["dtask-sim"])
}

/// With `--workspace`, the libraries have the same features as in `cargo build --release`.
fn build_release(binaries: &[&str]) -> Result<()> {
    let mut command = cargo(&["build", "--release", "--workspace"]);
    command.args(binaries.iter().flat_map(|name| ["--bin", name]));
    check(command)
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
