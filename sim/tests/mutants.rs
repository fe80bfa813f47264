//! Quick checks of the seeded bugs that need no build with them: `cargo xtask mutants` runs them.
#![cfg(not(madsim))]

use std::fs;
use std::path::Path;
use std::process::Command;

use dtask_sim::mutants::catalog::ALL;
use dtask_sim::mutants::{name, recorded};
use dtask_sim::scopes;

const WORKSPACE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");

/// Concatenates the files under `path`, without whitespace.
fn sources(path: &Path) -> String {
    match fs::read_dir(path) {
        Ok(entries) => entries.flatten().map(|entry| sources(&entry.path())).collect(),
        Err(_) => fs::read_to_string(path).unwrap_or_default().split_whitespace().collect(),
    }
}

#[test]
fn every_bug_has_exactly_one_switch_in_core() {
    let core = ["core/src", "core/explain/src"].map(|it| sources(&Path::new(WORKSPACE).join(it)));
    let core = core.concat();
    for bug in ALL {
        assert_eq!(core.matches(&format!("Bug::{bug:?}.is_on()")).count(), 1, "{bug:?}");
    }
}

#[test]
fn every_bug_has_a_recorded_seed_or_a_scope() {
    let mut recorded = recorded().expect("a valid seeds file");
    for &bug in ALL {
        let is_covered = recorded.remove(&name(bug)).is_some() || scopes::planted_in(bug).is_some();
        assert!(is_covered, "run `cargo xtask mutants {bug:?} --record`");
    }
    assert!(recorded.is_empty(), "these bugs no longer exist: {recorded:?}");
}

#[test]
fn every_scope_has_a_bug_of_its_own() {
    for scope in scopes::ALL {
        let owner = scope.bugs.first().and_then(|bug| scopes::planted_in(*bug));
        assert_eq!(owner.map(|owner| owner.name), Some(scope.name));
    }
}

#[test]
fn no_default_build_enables_seeded_bugs() {
    let output = Command::new(env!("CARGO"))
        .args(["tree", "--offline", "--workspace", "--invert", "dtask-core"])
        .args(["--depth", "0", "--format", "{p} features={f}"])
        .current_dir(WORKSPACE)
        .output()
        .expect("cargo runs");
    let tree = String::from_utf8_lossy(&output.stdout);
    assert!(tree.starts_with("dtask-core"), "{}", String::from_utf8_lossy(&output.stderr));
    let mut features = tree.lines().filter_map(|line| line.rsplit_once("features="));
    assert!(features.all(|(_, features)| !features.contains("seeded-bugs")), "{tree}");
}
