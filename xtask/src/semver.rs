//! `cargo xtask semver`: compares the Rust SDK's public API with that of the previous release.
//!
//! This module generates the API descriptions itself, because `cargo-semver-checks` would ignore
//! the lock files and check every dependency twice.

use std::fs;
use std::path::{Path, PathBuf, absolute};

use anyhow::{Context as _, Result, ensure};

use crate::command::{cargo, check, succeeds};
use crate::compat::{PREVIOUS, export};

const FOLDER: &str = "target/semver";

pub(crate) fn run() -> Result<()> {
    ensure!(
        succeeds("cargo", &["semver-checks", "--version"]),
        "cargo-semver-checks is not installed; run `cargo install --locked cargo-semver-checks`"
    );
    let folder = absolute(FOLDER)?;
    let current = describe(Path::new("."), folder.join("current.json"))?;
    let baseline = folder.join(format!("{PREVIOUS}.json"));
    if !baseline.exists() {
        fs::create_dir_all(folder.join(PREVIOUS))?;
        describe(&export(PREVIOUS, &folder.join(PREVIOUS))?, baseline.clone())?;
    }
    // Without a release type, a new 0.x version would be allowed to break anything.
    let mut compare = cargo(&["semver-checks", "--release-type=minor"]);
    compare.arg("--baseline-rustdoc").arg(baseline).arg("--current-rustdoc").arg(current);
    check(compare).with_context(|| format!("the SDK breaks the API of release {PREVIOUS}"))
}

/// Writes the rustdoc JSON of the SDK in `workspace` to `file`, and returns that path.
fn describe(workspace: &Path, file: PathBuf) -> Result<PathBuf> {
    let target = absolute(FOLDER)?.join("build");
    let mut rustdoc = cargo(&["rustdoc", "--locked", "--package=dtask", "--lib", "--all-features"]);
    rustdoc.arg("--target-dir").arg(&target).current_dir(workspace);
    rustdoc.args(["-Zunstable-options", "--output-format=json", "--", "--cap-lints=allow"]);
    rustdoc.args(["--document-private-items", "--document-hidden-items"]);
    // The JSON format is unstable.
    rustdoc.env("RUSTC_BOOTSTRAP", "1");
    check(rustdoc)?;
    fs::rename(target.join("doc/dtask.json"), &file).context("rustdoc wrote no JSON file")?;
    Ok(file)
}
