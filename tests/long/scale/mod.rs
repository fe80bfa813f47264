//! Tests of the tools for large installations: `dtask bench`, cells on one PostgreSQL server, and
//! several I/O threads.

mod bench;
mod cells;
mod threads;

use std::process::Command;

use anyhow::{Result, ensure};

/// Runs a command that must succeed, and returns its standard output.
fn run_ok(command: &mut Command) -> Result<String> {
    let output = command.output()?;
    let errors = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{command:?} ended with {}: {errors}", output.status);
    Ok(String::from_utf8(output.stdout)?)
}

/// Runs a command that must fail, and returns its standard error.
fn run_refused(command: &mut Command) -> Result<String> {
    let output = command.output()?;
    ensure!(!output.status.success(), "{command:?} succeeded");
    Ok(String::from_utf8(output.stderr)?)
}
