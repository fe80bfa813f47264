//! Builds the simulator from a temporary copy of the repository, in which `core` has a switch at
//! every site.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use anyhow::{Context as _, Result};

use super::sites::{Sites, instrument};
use crate::command::{cargo, check, command, output};

const TREE: &str = "target/mutate/tree";
const FILE_LIST: &str = "target/mutate/files.txt";
pub(super) const SIMULATOR: &str = "target/mutate/tree/target/release/dtask-sim";

/// Builds [`SIMULATOR`] and returns the sites.
pub(super) fn build() -> Result<Sites> {
    let listed =
        output(command("git", &["ls-files", "--cached", "--others", "--exclude-standard"]))?;
    let files: BTreeSet<_> = listed.lines().filter(|file| Path::new(file).is_file()).collect();
    for file in fs::read_to_string(FILE_LIST).unwrap_or_default().lines() {
        let copy = Path::new(TREE).join(file);
        if !files.contains(file) && copy.is_file() {
            fs::remove_file(copy)?;
        }
    }
    let mut sites = Sites::new();
    for &file in &files {
        let mut bytes = fs::read(file).with_context(|| format!("cannot read {file}"))?;
        if is_product(file) {
            let text = instrument(file, str::from_utf8(&bytes)?, &mut sites);
            bytes = text.with_context(|| format!("cannot parse {file}"))?.into_bytes();
        }
        match file {
            "core/src/lib.rs" => bytes.extend(b"pub mod switches;\n"),
            "core/explain/src/lib.rs" => bytes.extend(b"use dtask_core::switches;\n"),
            "sim/src/main.rs" => bytes = include_bytes!("overlay/main.rs").into(),
            _ => {}
        }
        write(file, &bytes)?;
    }
    write("core/src/switches.rs", include_bytes!("overlay/switches.rs"))?;
    fs::write(FILE_LIST, &listed)?;
    let lines = sites.iter().map(|(number, site)| format!("{number} {site}\n"));
    fs::write("target/mutate/sites.txt", lines.collect::<String>())?;

    // Work on survivors changes the checkers often, so this build is incremental.
    let mut build = cargo(&["build", "--release", "--package=dtask-sim", "--features=seeded-bugs"]);
    for setting in ["incremental=true", "codegen-units=64", "package.dtask-core.opt-level=2"] {
        build.arg(format!("--config=profile.release.{setting}"));
    }
    build.current_dir(TREE).env_remove("CARGO_TARGET_DIR");
    check(build)?;
    Ok(sites)
}

fn is_product(file: &str) -> bool {
    let is_core = file.starts_with("core/src/") || file.starts_with("core/explain/src/");
    let is_test = ["tests", "fixture", "seeded_bugs"].iter().any(|word| file.contains(word));
    is_core && !is_test && file.ends_with(".rs")
}

/// Leaves an unchanged file alone, so that Cargo does not build it again.
fn write(file: &str, bytes: &[u8]) -> Result<()> {
    let path = Path::new(TREE).join(file);
    if fs::read(&path).is_ok_and(|old| old == bytes) {
        return Ok(());
    }
    path.parent().map(fs::create_dir_all).transpose()?;
    fs::write(&path, bytes).with_context(|| format!("cannot write {}", path.display()))
}
