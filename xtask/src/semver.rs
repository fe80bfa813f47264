//! `cargo xtask semver`: compares the Rust SDK's public API with that of the previous release.
//!
//! This module generates the API descriptions itself, because `cargo-semver-checks` would ignore
//! the lock files and check every dependency twice.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf, absolute};
use std::process::Stdio;

use anyhow::{Context as _, Result, ensure};

use crate::command::{cargo, check, succeeds};
use crate::compat::{PREVIOUS, export};

const FOLDER: &str = "target/semver";
const BREAKS: &str = "sdk/rust/breaks.txt";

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
    let ended = compare.stderr(Stdio::inherit()).output()?;
    let report = String::from_utf8(ended.stdout)?;
    print!("{report}");
    // The report lists each finding on an indented line, which starts with its item's path.
    let findings = report.split("Failed in:\n").skip(1);
    let findings = findings.flat_map(|it| it.lines().map_while(|line| line.strip_prefix("  ")));
    let found = BTreeSet::from_iter(findings.filter_map(|it| it.split([' ', ',']).next()));
    ensure!(ended.status.success() || !found.is_empty(), "cargo-semver-checks has failed");
    let listed = fs::read_to_string(BREAKS)?;
    ensure!(
        found == intended(&listed)?,
        "the SDK's breaks of the API of release {PREVIOUS} are not exactly those in {BREAKS}"
    );
    Ok(())
}

/// The items in the text of [`BREAKS`], whose entries must be in the changelog.
fn intended(listed: &str) -> Result<BTreeSet<&str>> {
    let changelog = fs::read_to_string("CHANGELOG.md")?;
    let changelog = Vec::from_iter(changelog.split_whitespace()).join(" ");
    for cited in listed.lines().filter_map(|line| line.strip_prefix("changelog: ")) {
        ensure!(changelog.contains(cited), "CHANGELOG.md lacks {cited:?}, which {BREAKS} cites");
    }
    Ok(listed.lines().filter(|line| line.starts_with("dtask::")).collect())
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
