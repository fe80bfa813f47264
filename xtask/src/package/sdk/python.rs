//! The wheel and the source distribution of the Python SDK.

use std::ffi::OsString;
use std::path::{Path, absolute};
use std::process::Command;

use anyhow::Result;

use super::{isolated, smoke_test};
use crate::command::{check, command};
use crate::package::Job;
use crate::packages::{self, install_if_changed};

/// The environment with the pinned build backend. `sdk/python/check` uses the same one.
const VENV: &str = "target/sdk/python/venv";

/// Builds the wheel and the source distribution.
pub(crate) fn build(job: &Job) -> Result<()> {
    packages::python()?;
    let python = absolute(VENV)?.join("bin/python");
    let requirements = "sdk/python/requirements.txt";
    install_if_changed(requirements, "target/sdk/python/installed", || {
        check(command("python3", &["-m", "venv", "--clear", VENV]))?;
        check(pip_install(&python, &["--requirement", requirements]))
    })?;
    let mut hatchling = Command::new(python);
    hatchling.args(["-m", "hatchling", "build", "--directory"]).arg(&job.out);
    hatchling.current_dir("sdk/python").env("SOURCE_DATE_EPOCH", job.epoch.to_string());
    check(hatchling)
}

/// Installs each source in turn into a new environment, and runs a task with it.
pub(super) fn install(sources: &[OsString], directory: &Path, binary: &Path) -> Result<()> {
    let mut create = command("python3", &["-m", "venv"]);
    create.arg(directory.join("venv"));
    check(create)?;
    let python = directory.join("venv/bin/python");
    for (index, source) in sources.iter().enumerate() {
        // The first installation brings the dependencies.
        let options: &[&str] = if index == 0 { &[] } else { &["--force-reinstall", "--no-deps"] };
        let mut pip = pip_install(&python, options);
        pip.arg("--no-compile").arg(source);
        check(pip)?;
        check(smoke_test(&python, "smoke.py", directory, binary)?)?;
    }
    Ok(())
}

fn pip_install(python: &Path, arguments: &[&str]) -> Command {
    let mut pip = isolated(python);
    pip.args(["-m", "pip", "install", "--quiet", "--disable-pip-version-check"]).args(arguments);
    pip
}
