//! `cargo xtask compat`: builds the earlier releases from git history and upgrades real clusters.
//!
//! Each release is kept in `target/compat/RELEASE`. To skip its build, set `DTASK_RELEASES` to a
//! directory that has its binary as `dtask-RELEASE`. The scenarios are in `tests/src/releases`.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result};

use crate::binaries;
use crate::stages::check;

/// The commit of each release whose data must open, oldest first.
const DATA_RELEASES: [&str; 5] = ["a33e213", "e756e8d6", "dc315614", "807a88ed", "e147067b"];
/// The only release from which a cluster upgrades node by node, and whose API is kept.
pub(crate) const PREVIOUS: &str = "e147067b";

/// Prepares the releases that the cases in `words` need, and passes `words` on to `dtask-compat`.
pub(crate) fn run(words: &[&str]) -> Result<()> {
    let cache = std::path::absolute("target/compat")?;
    // The name of a case starts with its release.
    let is_wanted = |start: &str| words.is_empty() || words.iter().any(|it| it.starts_with(start));
    for release in DATA_RELEASES.into_iter().filter(|release| is_wanted(release)) {
        fs::create_dir_all(cache.join(release))?;
        provide_binary(release, &cache.join(release))?;
    }
    if is_wanted(&format!("{PREVIOUS}-rolling")) {
        install_sdks(PREVIOUS, &cache.join(PREVIOUS))?;
    }
    let dtask = binaries::release()?;
    binaries::build_debug(&["--bin=dtask-compat"])?;
    let mut scenarios = Command::new("target/debug/dtask-compat");
    scenarios.arg(cache).arg(dtask).args(words);
    check(scenarios)
}

fn provide_binary(release: &str, folder: &Path) -> Result<()> {
    let binary = folder.join("dtask");
    let built = match std::env::var_os("DTASK_RELEASES") {
        Some(ready) => Path::new(&ready).join(format!("dtask-{release}")),
        None if binary.exists() => return Ok(()),
        None => {
            let source = export(release, folder)?;
            let mut build = command("cargo", &["build", "--locked", "--bin", "dtask"]);
            build.args(["--target-dir", "target"]).current_dir(&source);
            check(build)?;
            source.join("target/debug/dtask")
        }
    };
    // A copy that is interrupted must not count as a cached binary.
    let partial = folder.join("dtask.part");
    fs::copy(&built, &partial).with_context(|| format!("cannot copy {}", built.display()))?;
    Ok(fs::rename(partial, binary)?)
}

/// Installs the release's Python SDK in `python` and its TypeScript SDK in `node`.
fn install_sdks(release: &str, folder: &Path) -> Result<()> {
    let installed = folder.join("sdks-installed");
    if installed.exists() {
        return Ok(());
    }
    export(release, folder)?;
    let npm = "npm --no-audit --no-fund --loglevel=error";
    for line in [
        "python3 -m venv python",
        "python/bin/python -m pip install --quiet ./source/sdk/python",
        &format!("cd source/sdk/typescript && {npm} ci && {npm} run build && {npm} pack"),
        &format!(
            "mkdir -p node && {npm} install --prefix node ./source/sdk/typescript/dtask-*.tgz"
        ),
    ] {
        let mut step = command("sh", &["-c", line]);
        step.current_dir(folder);
        check(step)?;
    }
    Ok(fs::write(installed, "")?)
}

/// Extracts the release's sources, and returns their directory.
pub(crate) fn export(release: &str, folder: &Path) -> Result<PathBuf> {
    let (archive, source) = (folder.join("source.tar"), folder.join("source"));
    let mut git = command("git", &["archive", release, "--output"]);
    git.arg(&archive);
    check(git).with_context(|| {
        format!("cannot export release {release}; in a shallow clone, run `git fetch --unshallow`")
    })?;
    fs::create_dir_all(&source)?;
    let mut tar = command("tar", &["-xf"]);
    tar.arg(&archive).arg("-C").arg(&source);
    check(tar)?;
    fs::remove_file(archive)?;
    Ok(source)
}

fn command(program: &str, words: &[&str]) -> Command {
    let mut command = Command::new(program);
    command.args(words).env_remove("RUSTFLAGS");
    command
}
