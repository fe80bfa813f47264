//! The wheel and the source distribution of the Python SDK.

use std::path::{Path, absolute};
use std::process::Command;

use anyhow::Result;

use super::{isolated, smoke_test};
use crate::command::{check, command};
use crate::package::{Job, VERSION};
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

/// Installs the wheel, the source distribution and the git URL in turn, and runs a task with each.
pub(super) fn check_installed(out: &Path, work: &Path, binary: &Path, url: &str) -> Result<()> {
    let directory = work.join("python-user");
    let mut create = command("python3", &["-m", "venv"]);
    create.arg(directory.join("venv"));
    check(create)?;
    let python = directory.join("venv/bin/python");
    let out = out.display();
    let sources = [
        format!("{out}/dtask-{VERSION}-py3-none-any.whl"),
        format!("{out}/dtask-{VERSION}.tar.gz"),
        format!("git+{url}#subdirectory=sdk/python"),
    ];
    for (index, source) in sources.iter().enumerate() {
        // The first installation brings the dependencies.
        let options: &[&str] = if index == 0 { &[] } else { &["--force-reinstall", "--no-deps"] };
        check(pip_install(&python, &[options, &["--no-compile", source]].concat()))?;
        check(smoke_test(&python, "smoke.py", &directory, binary)?)?;
    }
    Ok(())
}

fn pip_install(python: &Path, arguments: &[&str]) -> Command {
    let mut pip = isolated(python);
    pip.args(["-m", "pip", "install", "--quiet", "--disable-pip-version-check"]).args(arguments);
    pip
}
