//! Sets `DTASK_COMMIT` for `--version`. Only this crate reads it, so a new commit rebuilds no library.

use std::path::Path;
use std::process::Command;

const ROOT: &str = "../..";

fn main() {
    // A build from a source archive can pass the commit in the environment.
    println!("cargo::rerun-if-env-changed=DTASK_COMMIT");
    let given = std::env::var("DTASK_COMMIT").ok().filter(|commit| !commit.is_empty());
    let commit = given.or_else(checked_out_commit).unwrap_or_else(|| "unknown".to_owned());
    println!("cargo::rustc-env=DTASK_COMMIT={commit}");
}

fn checked_out_commit() -> Option<String> {
    // An archive that is unpacked inside another repository must not report that one's commit.
    if !Path::new(ROOT).join(".git").exists() {
        return None;
    }
    watch("HEAD");
    // A packed branch has no file of its own until its next commit creates one.
    if let Some(branch) = git(&["symbolic-ref", "--quiet", "HEAD"])
        && !watch(&branch)
    {
        watch("refs/heads");
    }
    watch("reftable");
    git(&["rev-parse", "--short=8", "HEAD"])
}

/// Reruns this script when a path in the git directory changes. Returns false if the path does not
/// exist: Cargo would treat it as changed in every build.
fn watch(name: &str) -> bool {
    let path = git(&["rev-parse", "--git-path", name]).map(|path| Path::new(ROOT).join(path));
    let Some(path) = path.filter(|path| path.exists()) else { return false };
    println!("cargo::rerun-if-changed={}", path.display());
    true
}

fn git(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").args(arguments).current_dir(ROOT).output().ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
}
