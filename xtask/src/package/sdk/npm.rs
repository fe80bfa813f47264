//! The npm tarball of the TypeScript SDK.

use std::fs;
use std::path::{Path, PathBuf};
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

/// Packs a clone and returns the tarball. npm cannot install a subdirectory of a git repository.
pub(super) fn pack_clone(url: &str, clone: &Path) -> Result<PathBuf> {
    let mut git = command("git", &["clone", "--quiet", url]);
    git.arg(clone);
    check(git)?;
    pack(clone, clone)?;
    Ok(clone.join(format!("dtask-{VERSION}.tgz")))
}

/// Installs a tarball into a new project, and runs a task with it.
pub(super) fn install(tarball: &Path, directory: &Path, binary: &Path) -> Result<()> {
    fs::create_dir(directory)?;
    fs::write(directory.join("package.json"), r#"{"private": true}"#)?;
    let mut install = npm(directory, &["install", "--prefer-offline"]);
    install.arg(tarball);
    check(install)?;
    check(smoke_test(Path::new("node"), "smoke.mjs", directory, binary)?)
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
