//! The npm tarball of the TypeScript SDK.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::Result;

use super::smoke_test;
use crate::command::{check, command};
use crate::package::{Job, VERSION};
use crate::packages;

/// Builds the tarball from a copy of the sources, so that the checkout gets no `node_modules`.
pub(crate) fn build(job: &Job) -> Result<()> {
    packages::interpreters()?;
    let copy = job.work.join("npm-source");
    fs::create_dir_all(copy.join("sdk"))?;
    for source in ["LICENSE", "proto", "sdk/typescript"] {
        let mut cp = command("cp", &["-R", source]);
        cp.arg(copy.join(source));
        check(cp)?;
    }
    pack(&copy, &job.out)
}

/// Installs the built tarball, and one that is packed from a clone, and runs a task with each.
/// npm cannot install a subdirectory of a git repository directly.
pub(super) fn check_installed(out: &Path, work: &Path, binary: &Path, url: &str) -> Result<()> {
    let clone = work.join("npm-clone");
    let mut git = command("git", &["clone", "--quiet", url]);
    git.arg(&clone);
    check(git)?;
    pack(&clone, &clone)?;
    for (name, source) in [("npm-user", out), ("npm-git-user", &clone)] {
        let directory = work.join(name);
        fs::create_dir(&directory)?;
        fs::write(directory.join("package.json"), r#"{"private": true}"#)?;
        let mut install = npm(&directory, &["install", "--prefer-offline"]);
        install.arg(source.join(format!("dtask-{VERSION}.tgz")));
        check(install)?;
        check(smoke_test(Path::new("node"), "smoke.mjs", &directory, binary)?)?;
    }
    Ok(())
}

fn pack(checkout: &Path, out: &Path) -> Result<()> {
    // The `prepack` script compiles the sources, so a user's `ignore-scripts` must not apply.
    let arguments = ["pack", "./sdk/typescript", "--ignore-scripts=false", "--pack-destination"];
    let mut pack = npm(checkout, &arguments);
    pack.arg(out);
    check(pack)
}

fn npm(directory: &Path, arguments: &[&str]) -> Command {
    let mut npm = command("npm", &["--no-audit", "--no-fund", "--loglevel=error"]);
    npm.args(arguments).current_dir(directory);
    npm
}
