//! Shared support for the integration tests: real clusters, workloads, fault injection, checkers
//! and access to the workspace's files.

#[cfg(not(madsim))]
pub mod browser;
#[cfg(not(madsim))]
pub mod cluster;
#[cfg(not(madsim))]
pub mod command_log;
#[cfg(not(madsim))]
pub mod commit_proxy;
#[cfg(not(madsim))]
pub mod disk;
pub mod effects;
#[cfg(not(madsim))]
pub mod exclusive;
#[cfg(not(madsim))]
pub mod http;
#[cfg(not(madsim))]
pub mod load;
#[cfg(not(madsim))]
pub mod matrix;
#[cfg(not(madsim))]
pub mod netns;
#[cfg(not(madsim))]
pub mod postgres;
#[cfg(not(madsim))]
pub mod process;
#[cfg(not(madsim))]
pub mod proxy;
#[cfg(not(madsim))]
pub mod releases;
#[cfg(not(madsim))]
pub mod rows;
#[cfg(not(madsim))]
pub mod sample_data;
#[cfg(not(madsim))]
pub mod shim;
#[cfg(not(madsim))]
pub mod surface;
#[cfg(not(madsim))]
pub mod verdict;
#[cfg(not(madsim))]
pub mod webhook;
pub mod workload;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

/// The feature level that a cluster of the current binaries reaches.
#[cfg(not(madsim))]
pub const LEVEL: u32 = dtask_core::member::FeatureLevels::SUPPORTED.max;

pub fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("tests/ lies in the workspace")
}

/// Every file below `folder` (relative to the root) whose name ends in `.suffix`, in order.
pub fn files(folder: &str, suffix: &str) -> Vec<PathBuf> {
    let mut found = Vec::new();
    let mut folders = vec![root().join(folder)];
    while let Some(folder) = folders.pop() {
        let Ok(entries) = std::fs::read_dir(&folder) else { continue };
        for path in entries.flatten().map(|entry| entry.path()) {
            if path.is_dir() {
                if path.file_name().is_none_or(|name| name != "target") {
                    folders.push(path);
                }
            } else if path.extension().is_some_and(|found| found == suffix) {
                found.push(path);
            }
        }
    }
    found.sort();
    found
}

/// Returns a file's path relative to the workspace root, and its text.
pub fn text(path: &Path) -> (String, String) {
    let name = path.strip_prefix(root()).unwrap_or(path).display().to_string();
    let text = std::fs::read_to_string(path)
        .unwrap_or_else(|error| panic!("{name} cannot be read: {error}"));
    (name, text)
}

/// For each RPC in the server's table of operations: its minimum role, or `node`, and whether it
/// needs an unscoped token.
pub fn required_roles() -> BTreeMap<String, (String, bool)> {
    let (_, source) = text(&root().join("runtime/server/src/operations.rs"));
    let table = source.lines().skip_while(|line| !line.contains("$derive! {"));
    let table = table.take_while(|line| *line != "}").filter(|line| !line.contains("//"));
    let (mut roles, mut call) = (BTreeMap::new(), "");
    for word in table.flat_map(str::split_whitespace) {
        call = word.strip_suffix(':').unwrap_or(call);
        let (role, unscoped) = match word.trim_end_matches([')', ',']).split_once('(') {
            Some((kind @ ("Role" | "Unscoped"), role)) => (role, kind == "Unscoped"),
            None if word == "Node," => ("node", false),
            _ => continue,
        };
        roles.insert(call.to_owned(), (role.to_lowercase(), unscoped));
    }
    roles
}
