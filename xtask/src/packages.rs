//! Installs the packages that stages need. System packages are installed only on Debian and as
//! root; elsewhere the stage fails and names the missing ones.

use std::fs;
use std::process::Command;

use anyhow::{Context as _, Result, bail};

use crate::command::{check, command, succeeds};

/// Python and Node.js, which the linters need.
pub(crate) fn interpreters() -> Result<()> {
    install(&interpreter_packages())
}

/// Everything that the SDK, database and browser tests need.
pub(crate) fn all() -> Result<()> {
    let services = [
        ("postgresql", has_postgresql()),
        ("iproute2", succeeds("ip", &["-Version"])),
        ("curl", succeeds("curl", &["--version"])),
        ("openssl", succeeds("openssl", &["version"])),
        ("chromium", succeeds("chromium", &["--version"])),
        ("chromium-driver", succeeds("chromedriver", &["--version"])),
    ];
    install(&[&interpreter_packages()[..], &services].concat())
}

/// Runs `install` unless `stamp` holds a copy of the file that pins the versions.
pub(crate) fn install_if_changed(
    pins: &str,
    stamp: &str,
    install: impl FnOnce() -> Result<()>,
) -> Result<()> {
    let wanted = fs::read(pins).with_context(|| format!("cannot read {pins}"))?;
    if fs::read(stamp).is_ok_and(|installed| installed == wanted) {
        return Ok(());
    }
    install()?;
    fs::write(stamp, wanted).with_context(|| format!("cannot write {stamp}"))
}

fn interpreter_packages() -> [(&'static str, bool); 3] {
    [
        ("python3-venv", succeeds("python3", &["-c", "import ensurepip, venv"])),
        ("nodejs", succeeds("node", &["--version"])),
        ("npm", succeeds("npm", &["--version"])),
    ]
}

/// Takes each package's name and whether it is present.
fn install(packages: &[(&str, bool)]) -> Result<()> {
    let missing: Vec<&str> =
        packages.iter().filter_map(|(package, present)| (!present).then_some(*package)).collect();
    if missing.is_empty() {
        return Ok(());
    }
    let root = Command::new("id")
        .arg("-u")
        .output()
        .is_ok_and(|output| String::from_utf8_lossy(&output.stdout).trim() == "0");
    if !root || !succeeds("apt-get", &["--version"]) {
        bail!("this stage needs packages that are missing; install {}", missing.join(", "));
    }
    check(command("apt-get", &["update", "--quiet"]))?;
    let mut install = command("apt-get", &["install", "--yes", "--quiet"]);
    install.arg("--no-install-recommends").args(missing).env("DEBIAN_FRONTEND", "noninteractive");
    check(install)
}

/// Debian does not put the server's programs on `PATH`.
fn has_postgresql() -> bool {
    let packaged = fs::read_dir("/usr/lib/postgresql").into_iter().flatten().flatten();
    packaged.into_iter().any(|version| version.path().join("bin/initdb").exists())
        || succeeds("initdb", &["--version"])
}
