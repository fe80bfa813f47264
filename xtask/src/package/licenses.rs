//! Collects the license texts of the crates that are compiled into the binary.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use anyhow::{Context as _, Result};
use serde_json::Value;

use super::{Job, bytes, files_in, read, text};
use crate::command::{cargo, command};

pub(super) const FILE: &str = "THIRD-PARTY-LICENSES";

/// Returns the list of crates, followed by each distinct license text.
pub(super) fn third_party(job: &Job) -> Result<Vec<u8>> {
    let cached = job.work.join(FILE);
    if !cached.exists() {
        std::fs::write(&cached, collect()?)?;
    }
    read(cached)
}

fn collect() -> Result<String> {
    let host = text(&mut command("rustc", &["--print", "host-tuple"]))?;
    let mut metadata = cargo(&["metadata", "--locked", "--format-version=1", "--filter-platform"]);
    let metadata: Value = serde_json::from_slice(&bytes(metadata.arg(host.trim()))?)?;
    let mut tree = cargo(&["tree", "--locked", "--package=dtask-bin", "--prefix=none"]);
    let tree = text(tree.arg("--edges=normal,no-proc-macro"))?;
    let linked: BTreeSet<Vec<&str>> =
        tree.lines().map(|line| line.split(' ').take(2).collect()).collect();

    let mut list = "The dtask binary contains these Rust crates:\n\n".to_owned();
    let mut texts: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for package in metadata["packages"].as_array().context("cargo metadata lists no packages")? {
        let field = |name: &str| package[name].as_str().unwrap_or_default();
        let (name, version) = (field("name"), field("version"));
        if package["source"].is_null() || !linked.contains(&vec![name, &format!("v{version}")]) {
            continue;
        }
        list += &format!("{name} {version}: {}\n", field("license"));
        for file in files_in(&Path::new(field("manifest_path")).with_file_name(""))? {
            let upper = file.file_name().unwrap_or_default().to_string_lossy().to_uppercase();
            let prefixes = ["LICENSE", "LICENCE", "COPYING", "COPYRIGHT", "NOTICE"];
            if file.is_file() && prefixes.iter().any(|prefix| upper.starts_with(prefix)) {
                let license = String::from_utf8_lossy(&read(&file)?).trim_end().to_owned();
                texts.entry(license).or_default().push(format!("{name} {version}"));
            }
        }
    }
    list += "\nIts web UI contains lit-html.\n";
    let license = String::from_utf8(read("runtime/web/vendor/lit-html/LICENSE")?)?;
    texts.entry(license).or_default().push("lit-html".to_owned());
    for (license, crates) in texts {
        list += &format!("\n{}\n{}\n\n{license}\n", "=".repeat(80), crates.join("\n"));
    }
    Ok(list)
}
