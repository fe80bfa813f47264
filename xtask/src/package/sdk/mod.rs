//! Builds the SDK packages, and checks that each one runs a task after it is installed outside the
//! checkout.

mod npm;
mod python;
mod rust;

use std::fs;
use std::path::{Path, absolute};
use std::process::Command;

use anyhow::{Context as _, Result};

pub(super) use self::npm::build as npm;
pub(super) use self::python::build as python;
pub(super) use self::rust::build as crates;
use super::{Job, VERSION};
use crate::command::{check, command};

/// Installs the Python and npm packages, and checks the contents of the crates. Compiles no Rust.
pub(super) fn check_quick(job: &Job) -> Result<()> {
    let binary = job.binary()?;
    let file = |suffix: &str| job.out.join(format!("dtask-{VERSION}{suffix}"));
    let distributions = [file("-py3-none-any.whl").into(), file(".tar.gz").into()];
    // Both mostly wait for their package managers.
    std::thread::scope(|scope| {
        let npm = scope.spawn(|| npm::install(&file(".tgz"), &job.work.join("npm-user"), &binary));
        let python = python::install(&distributions, &job.work.join("python-user"), &binary);
        python.and(npm.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
    })?;
    rust::check_contents(job)
}

/// Installs every SDK and the binary from a git URL, and compiles the crates.
pub(super) fn check_full(job: &Job) -> Result<()> {
    let (binary, url) = (job.binary()?, snapshot(job)?);
    let requirement = format!("git+{url}#subdirectory=sdk/python");
    python::install(&[requirement.into()], &job.work.join("python-git-user"), &binary)?;
    let tarball = npm::pack_clone(&url, &job.work.join("npm-clone"))?;
    npm::install(&tarball, &job.work.join("npm-git-user"), &binary)?;
    rust::check_installed(job, &url)
}

/// Commits the working tree to a new repository and returns its URL. Cloning the checkout itself
/// would miss uncommitted changes, and Cargo cannot fetch from a shallow clone.
fn snapshot(job: &Job) -> Result<String> {
    let repository = job.work.join("dtask.git");
    let git = |arguments: &[&str]| {
        let mut git = command("git", arguments);
        git.env("GIT_DIR", &repository).env("GIT_CONFIG_GLOBAL", "/dev/null");
        git
    };
    check(git(&["init", "--quiet", "--bare", "--initial-branch=main"]))?;
    check(git(&["--work-tree=.", "add", "--all"]))?;
    let mut commit = git(&["-c", "user.name=xtask", "-c", "user.email=", "--work-tree=."]);
    commit.args(["commit", "--quiet", "--message=snapshot"]);
    check(commit)?;
    Ok(format!("file://{}", repository.display()))
}

/// Copies a program of this directory to `directory`, and returns the command that runs it there.
fn smoke_test(interpreter: &Path, name: &str, directory: &Path, binary: &Path) -> Result<Command> {
    let source = absolute("xtask/src/package/sdk")?.join(name);
    fs::copy(&source, directory.join(name))
        .with_context(|| format!("cannot copy {}", source.display()))?;
    let mut test = isolated(interpreter);
    test.arg(name).current_dir(directory).env("DTASK_BIN", binary);
    Ok(test)
}

/// Builds a command that does not see the developer's cluster settings or Python path.
fn isolated(program: &Path) -> Command {
    let mut command = Command::new(program);
    for (name, _) in std::env::vars_os() {
        if name.to_string_lossy().starts_with("DTASK_") || name == "PYTHONPATH" {
            command.env_remove(name);
        }
    }
    command
}
