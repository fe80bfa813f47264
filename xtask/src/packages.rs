//! Installs the packages that stages need. System packages are installed only on Debian and as
//! root, after a notice that names them and says how to decline. Elsewhere the stage fails and
//! names the missing ones.

use std::fs;
use std::io::{BufRead, IsTerminal as _, Write};
use std::process::Command;

use anyhow::{Context as _, Result, bail, ensure};

use crate::command::{check, command, succeeds};

/// The environment variable that allows (`yes`) or declines (`no`) installing system packages.
const CONSENT: &str = "DTASK_INSTALL_PACKAGES";

/// The tests need only `promtool` from this package. Installing it would start a Prometheus server,
/// so it is unpacked instead.
const PROMETHEUS: &str = "prometheus";
const PROMETHEUS_DIRECTORY: &str = "target/tools/prometheus";
const PROMTOOL: &str = "target/tools/prometheus/usr/bin/promtool";

/// Python alone, which builds wheels.
pub(crate) fn python() -> Result<()> {
    install(&[python_package()])
}

/// Python and Node.js, which the linters need.
pub(crate) fn interpreters() -> Result<()> {
    install(&interpreter_packages())
}

/// Everything that `cargo xtask ci` needs.
pub(crate) fn ci() -> Result<()> {
    install(&ci_packages())
}

/// Everything that `cargo xtask test` needs.
pub(crate) fn all() -> Result<()> {
    let has_version = |program: &&str| succeeds(program, &["--version"]);
    let services = [
        ("pgbouncer", ["pgbouncer", "/usr/sbin/pgbouncer"].iter().any(has_version)),
        ("nginx-light", ["nginx", "/usr/sbin/nginx"].iter().any(|it| succeeds(it, &["-v"]))),
        ("haproxy", ["haproxy", "/usr/sbin/haproxy"].iter().any(|it| succeeds(it, &["-v"]))),
        (PROMETHEUS, ["promtool", PROMTOOL].iter().any(has_version)),
        ("iproute2", succeeds("ip", &["-Version"])),
        ("curl", succeeds("curl", &["--version"])),
        ("binutils", succeeds("readelf", &["--version"])),
        ("openssl", succeeds("openssl", &["version"])),
        ("chromium", succeeds("chromium", &["--version"])),
        ("chromium-driver", succeeds("chromedriver", &["--version"])),
    ];
    install(&[&ci_packages()[..], &services].concat())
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

fn python_package() -> (&'static str, bool) {
    ("python3-venv", succeeds("python3", &["-c", "import ensurepip, venv"]))
}

fn interpreter_packages() -> [(&'static str, bool); 3] {
    [
        python_package(),
        ("nodejs", succeeds("node", &["--version"])),
        ("npm", succeeds("npm", &["--version"])),
    ]
}

fn ci_packages() -> Vec<(&'static str, bool)> {
    let others = [
        ("postgresql", has_postgresql()),
        ("procps", succeeds("ps", &["-A"])),
        ("git", succeeds("git", &["--version"])),
    ];
    [interpreter_packages(), others].concat()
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
        bail!("this stage needs packages that are missing; install {}", describe(&missing));
    }
    let setting = std::env::var_os(CONSENT).unwrap_or_default();
    let stdin = std::io::stdin();
    let terminal = stdin.is_terminal().then(|| stdin.lock());
    confirm(&missing, &setting.to_string_lossy(), terminal, std::io::stderr())?;
    check(command("apt-get", &["update", "--quiet"]))?;
    let (unpacked, installed): (Vec<&str>, Vec<&str>) =
        missing.iter().partition(|package| **package == PROMETHEUS);
    if !unpacked.is_empty() {
        unpack_prometheus()?;
    }
    if installed.is_empty() {
        return Ok(());
    }
    let mut install = command("apt-get", &["install", "--yes", "--quiet"]);
    install.arg("--no-install-recommends").args(installed).env("DEBIAN_FRONTEND", "noninteractive");
    check(install)
}

fn unpack_prometheus() -> Result<()> {
    fs::create_dir_all(PROMETHEUS_DIRECTORY)?;
    let script = "apt-get download --quiet prometheus && dpkg-deb --extract prometheus_*.deb . \
                  && rm prometheus_*.deb";
    let mut unpack = command("sh", &["-c", script]);
    unpack.current_dir(PROMETHEUS_DIRECTORY);
    check(unpack)
}

/// Names the packages and fails if the user declines them, with `setting` or on the terminal.
/// Without either, as in CI, the packages are accepted.
fn confirm(
    missing: &[&str],
    setting: &str,
    terminal: Option<impl BufRead>,
    mut out: impl Write,
) -> Result<()> {
    let list = missing.join(" ");
    let declined = format!("nothing was installed; the tests need {}", describe(missing));
    match setting {
        "" | "yes" => {}
        "no" => bail!("{CONSENT}=no: {declined}"),
        other => bail!("invalid {CONSENT} value `{other}`; use `yes` or `no`"),
    }
    writeln!(out, "note: xtask is about to install these system packages with apt-get: {list}")?;
    if missing.contains(&PROMETHEUS) {
        writeln!(out, "      ({PROMETHEUS} is only unpacked into {PROMETHEUS_DIRECTORY}.)")?;
    }
    writeln!(out, "      To decline, set {CONSENT}=no.")?;
    if let ("", Some(mut terminal)) = (setting, terminal) {
        write!(out, "Install them and their dependencies? [y/N] ")?;
        out.flush()?;
        let mut answer = String::new();
        terminal.read_line(&mut answer).context("cannot read the answer")?;
        ensure!(["y", "yes"].contains(&answer.trim().to_lowercase().as_str()), declined);
    }
    Ok(())
}

/// Lists packages for a user who installs them by hand.
fn describe(packages: &[&str]) -> String {
    let promtool = "promtool (part of the package prometheus, which also starts a server)";
    let names = packages.iter().map(|name| if *name == PROMETHEUS { promtool } else { name });
    names.collect::<Vec<_>>().join(", ")
}

/// Debian does not put the server's programs on `PATH`.
fn has_postgresql() -> bool {
    let packaged = fs::read_dir("/usr/lib/postgresql").into_iter().flatten().flatten();
    packaged.into_iter().any(|version| version.path().join("bin/initdb").exists())
        || succeeds("initdb", &["--version"])
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the result and the printed text.
    fn ask(setting: &str, typed: Option<&str>) -> (Result<()>, String) {
        let mut printed = Vec::new();
        let result = confirm(&["curl", "npm"], setting, typed.map(str::as_bytes), &mut printed);
        (result, String::from_utf8_lossy(&printed).into_owned())
    }

    #[test]
    fn unattended_run_names_the_packages_and_how_to_decline() {
        for (setting, typed) in [("", None), ("yes", Some("n\n"))] {
            let (result, printed) = ask(setting, typed);
            result.expect("the packages are accepted");
            assert!(printed.contains("curl npm") && printed.contains("DTASK_INSTALL_PACKAGES=no"));
            assert!(!printed.contains("[y/N]"), "{printed}");
        }
    }

    #[test]
    fn terminal_user_must_answer_yes() {
        for (typed, accepted) in [("y\n", true), ("Yes\n", true), ("\n", false), ("", false)] {
            assert_eq!(ask("", Some(typed)).0.is_ok(), accepted, "{typed:?}");
        }
    }

    #[test]
    fn any_setting_but_yes_installs_nothing() {
        for (setting, expected) in [("no", "need curl, npm"), ("0", "invalid")] {
            let error = ask(setting, Some("y\n")).0.expect_err("the packages are declined");
            assert!(error.to_string().contains(expected), "{error}");
        }
    }
}
