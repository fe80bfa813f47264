//! Runs the commands of docs/operations/deploy.md and then docs/operations/troubleshooting.md. Each
//! command runs on the machine that its prompt names, and each machine has its own network and
//! directories.

use std::collections::BTreeMap;
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::process::{Child, Command};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use dtask_tests::cluster::Cluster;
use dtask_tests::netns::NetNamespaces;
use dtask_tests::process::{binary, run_cli, spawn};
use dtask_tests::root;
use dtask_tests::shim::Shim;

const MACHINES: [&str; 4] = ["one", "two", "three", "work"];
/// The directories that each machine has its own copy of, besides its home directory.
const OWN: [(&str, &str); 2] = [("etc", "/etc/dtask"), ("var", "/var/lib/dtask")];

/// A stand-in for `scp` that copies between the machines' directories.
const SCP: &str = r#"#!/bin/sh
shift
for last; do :; done
host=${last%%:*} path=${last#*:}
case $path in
  /etc/dtask/*) to="$MACHINES/$host/etc" ;;
  *) to="$MACHINES/$host/home" ;;
esac
while [ $# -gt 1 ]; do cp -p "$1" "$to/" || exit 1; shift; done
"#;

/// The simulated machines on which the manual's commands run.
struct Machines {
    folder: tempfile::TempDir,
    spaces: NetNamespaces,
    /// The environment variables exported on each machine.
    variables: BTreeMap<String, Vec<(String, String)>>,
    running: Vec<(String, Child)>,
}

impl Machines {
    fn new() -> Result<Self> {
        let folder = tempfile::tempdir()?;
        for machine in MACHINES {
            for own in ["etc", "var", "home"] {
                std::fs::create_dir_all(folder.path().join(machine).join(own))?;
            }
        }
        for (_, place) in OWN {
            std::fs::create_dir_all(place)?;
        }
        let bin = folder.path().join("bin");
        std::fs::create_dir(&bin)?;
        std::fs::write(bin.join("scp"), SCP)?;
        std::fs::set_permissions(bin.join("scp"), std::fs::Permissions::from_mode(0o755))?;
        let spaces = NetNamespaces::new(MACHINES.len())?;
        Ok(Self { folder, spaces, variables: BTreeMap::new(), running: Vec::new() })
    }

    /// Rewrites the page's IP addresses to those of the test's network.
    fn here(&self, text: &str) -> String {
        let own = self.spaces.address(1);
        text.replace("10.0.0.", own.strip_suffix('1').unwrap_or(&own))
    }

    fn path(&self, machine: &str, folder: &str) -> PathBuf {
        self.folder.path().join(machine).join(folder)
    }

    /// Builds the command that runs `line` in a machine's network and directories.
    fn command(&self, machine: &str, line: &str) -> Result<Command> {
        let place = MACHINES.iter().position(|name| *name == machine).context("a machine")? + 1;
        let mounts = OWN.map(|(own, place)| {
            format!("mount --bind '{}' {place} && ", self.path(machine, own).display())
        });
        let home = self.path(machine, "home");
        let line = format!("{}cd '{}' && {}", mounts.concat(), home.display(), self.here(line));
        let mut command = Command::new("ip");
        command.args(["netns", "exec", self.spaces.name(place), "unshare", "--mount"]);
        command.args(["sh", "-c", &line]);
        let tools = binary("dtask").parent().context("a folder")?.display().to_string();
        let bin = self.folder.path().join("bin");
        let path = format!("{}:{tools}:{}", bin.display(), std::env::var("PATH")?);
        command.env("PATH", path).env("MACHINES", self.folder.path());
        command.env("XDG_RUNTIME_DIR", &home);
        command.envs(self.variables.get(machine).into_iter().flatten().cloned());
        Ok(command)
    }

    fn run_line(&mut self, machine: &str, line: &str) -> Result<()> {
        println!("{machine}# {line}");
        if let Some((name, value)) = line.strip_prefix("export ").and_then(|it| it.split_once('='))
        {
            let known = self.variables.entry(machine.to_owned()).or_default();
            known.push((name.to_owned(), value.to_owned()));
            return Ok(());
        }
        if let Some(line) = line.strip_suffix(" &") {
            let log = self.path(machine, &format!("{}.log", self.running.len()));
            let child = spawn(self.command(machine, &format!("exec {line}"))?, &log)?;
            self.running.push((machine.to_owned(), child));
            return Ok(());
        }
        if line.starts_with("rm ") {
            // The page removes a dead machine's data, so its process must be gone too.
            let at = self.running.iter().position(|(name, _)| name == machine);
            let (_, mut dead) = self.running.remove(at.context("it was started")?);
            dead.kill()?;
            dead.wait()?;
        }
        let output = self.command(machine, line)?.output()?;
        let text = String::from_utf8_lossy(&output.stdout);
        println!("{text}");
        let stderr = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "{machine}# {line}\n{}: {text}{stderr}", output.status);
        Ok(())
    }
}

impl Drop for Machines {
    fn drop(&mut self) {
        for (_, child) in &mut self.running {
            let _over = child.kill();
            let _over = child.wait();
        }
        for (_, place) in OWN {
            // This removes the directory only if it is empty.
            let _kept = std::fs::remove_dir(place);
        }
    }
}

#[test]
fn documented_commands_run_on_the_machine_in_their_prompt() -> Result<()> {
    let read = |name: &str| std::fs::read_to_string(root().join(name));
    let page = read("docs/operations/deploy.md")? + &read("docs/operations/troubleshooting.md")?;
    let mut machines = Machines::new()?;
    let file = page.split("```toml\n").nth(1).and_then(|rest| rest.split("```").next());
    let file = machines.here(file.context("a configuration")?);
    std::fs::write(machines.path("one", "etc").join("dtask.toml"), file)?;
    // The machines share a file system, so one SQLite file can stand for the page's PostgreSQL.
    let url = format!("sqlite:{}", machines.folder.path().join("history.db").display());
    std::fs::write(machines.path("one", "etc").join("history.url"), url)?;
    let begun = Instant::now();
    let mut typed = 0;
    for line in page.lines().map(str::trim_start) {
        let prompt = MACHINES.iter().find_map(|machine| {
            let rest = line.strip_prefix(machine)?;
            let rest = rest.strip_prefix("# ").or_else(|| rest.strip_prefix("$ "))?;
            Some((*machine, rest))
        });
        if let Some((machine, line)) = prompt {
            machines.run_line(machine, line)?;
            typed += 1;
        }
    }
    println!("{typed} lines took {} s", begun.elapsed().as_secs());
    ensure!(typed > 20, "the pages have only {typed} commands");
    // The replacement machine becomes a voter.
    let deadline = Instant::now() + Duration::from_secs(30);
    loop {
        let status = machines.command("one", "dtask cluster doctor")?.output()?;
        if status.status.success() {
            return Ok(());
        }
        let text = String::from_utf8_lossy(&status.stdout);
        ensure!(Instant::now() < deadline, "the cluster is still ill:\n{text}");
        std::thread::sleep(Duration::from_millis(200));
    }
}

/// Waits until `cluster doctor` prints all these texts and exits with the matching status.
fn doctor_says(cluster: &Cluster, all: &[&str]) -> Result<()> {
    let mut last = String::new();
    let text = cluster.until(&format!("{all:?}"), Duration::from_secs(60), |cluster| {
        let code;
        (code, last) = run_cli(&cluster.servers(), &["cluster", "doctor"])?;
        let right = code == if all == [HEALTHY] { 0 } else { 4 };
        Ok((right && all.iter().all(|words| last.contains(words))).then_some(()))
    });
    text.context(last)
}

const HEALTHY: &str = "the cluster is healthy";

#[test]
fn doctor_reports_problems_until_they_are_fixed() -> Result<()> {
    let mut cluster = Cluster::new(3)?;
    let shim = Shim::build(cluster.folder())?;
    let faults = shim.faults(cluster.folder().join("faults"), cluster.data(3))?;
    cluster.options(3).environment = faults.environment();
    cluster.start_all()?;
    doctor_says(&cluster, &[HEALTHY])?;

    // Several problems at once, none of which may hide another.
    faults.shift_clock(-3_600)?;
    doctor_says(&cluster, &["the clock of node 3", "NTP"])?;
    let dead = cluster.follower()?;
    cluster.kill(dead)?;
    std::fs::remove_file(cluster.history())?;
    // A directory in the file's place keeps the node from creating a new database.
    while std::fs::create_dir(cluster.history()).is_err() {
        std::fs::remove_file(cluster.history())?;
    }
    run_cli(&cluster.servers(), &["submit", "effect"])?;
    run_cli(&cluster.servers(), &["cluster", "pause"])?;
    let remove = format!("dtask cluster remove {dead}");
    doctor_says(&cluster, &[&remove, "no fault tolerance", "history", "dtask cluster resume"])?;
    cluster.kill(3)?;
    doctor_says(&cluster, &["no leader", "dtask cluster recover"])?;

    faults.shift_clock(0)?;
    std::fs::remove_dir(cluster.history())?;
    cluster.start(dead)?;
    cluster.start(3)?;
    run_cli(&cluster.servers(), &["cluster", "resume"])?;
    doctor_says(&cluster, &[HEALTHY])
}
