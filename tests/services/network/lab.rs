//! One cluster whose machines are network namespaces, with links that `tc` can slow down.

use std::path::PathBuf;
use std::process::{Child, Command};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use dtask_tests::netns::NetNamespaces;
use dtask_tests::process::{binary, spawn};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

/// How long any wait may take. A stuck transfer never ends, so the value only limits a failure.
const PATIENCE: Duration = Duration::from_secs(180);
/// The queueing discipline of a slow link: 1 Mbit/s with a queue of 200 ms.
const SLOW: &str = "root tbf rate 1mbit burst 8k latency 200ms";
/// An address of the documentation range that the test makes drop every packet.
const SILENT: &str = "192.0.2.3";

/// The machines, numbered from 1. Their processes are killed when this is dropped.
pub(crate) struct Lab {
    processes: Vec<(String, Child)>,
    spaces: NetNamespaces,
    folder: tempfile::TempDir,
    secured: bool,
}

impl Lab {
    pub(crate) fn new(machines: usize, secured: bool) -> Result<Self> {
        let (spaces, folder) = (NetNamespaces::new(machines)?, tempfile::tempdir()?);
        let lab = Self { processes: Vec::new(), spaces, folder, secured };
        std::fs::write(lab.path("hosts"), "")?;
        run(Command::new(binary("dtask")).args(["cluster", "key"]).arg(lab.path("key")))?;
        Ok(lab)
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    /// The gRPC address of the node on a machine.
    pub(crate) fn address(&self, machine: usize) -> String {
        format!("{}:7100", self.spaces.address(machine))
    }

    /// Limits what a machine sends.
    pub(crate) fn throttle(&self, machine: usize) -> Result<()> {
        self.script(machine, &format!("tc qdisc add dev eth0 {SLOW}")).map(drop)
    }

    /// Limits what a machine receives, at the bridge's end of its cable.
    pub(crate) fn throttle_incoming(&self, machine: usize) -> Result<()> {
        let index = self.script(machine, "cat /sys/class/net/eth0/iflink")?;
        let mut devices = std::fs::read_dir("/sys/class/net")?.flatten();
        let cable = devices.find(|device| {
            std::fs::read_to_string(device.path().join("ifindex")).is_ok_and(|it| it == index)
        });
        let cable = cable.context("the machine has no cable")?.file_name();
        run(Command::new("tc").args(["qdisc", "add", "dev"]).arg(cable).args(SLOW.split(' ')))
            .map(drop)
    }

    /// Gives each machine the name `nodeN.test`, whose first address is silent.
    pub(crate) fn name_machines(&self, machines: usize) -> Result<()> {
        let mut hosts = String::new();
        for machine in 1..=machines {
            let name = format!("node{machine}.test");
            hosts += &format!("{SILENT} {name}\n{} {name}\n", self.spaces.address(machine));
            // The resolver prefers the address that is closest to one of the machine's own.
            self.script(machine, "ip address add 192.0.2.2/24 dev eth0")?;
            self.script(
                machine,
                &format!("ip neigh add {SILENT} lladdr 02:00:00:00:00:03 dev eth0"),
            )?;
        }
        std::fs::write(self.path("hosts"), hosts)?;
        let resolved = self.script(2, "getent ahosts node1.test")?;
        ensure!(resolved.starts_with(SILENT), "the silent address is not the first: {resolved}");
        Ok(())
    }

    fn script(&self, machine: usize, line: &str) -> Result<String> {
        run(self.on(machine).args(line.split(' ')))
    }

    /// Runs the arguments on a machine, with the lab's hosts file. `ip` makes the mount private.
    fn on(&self, machine: usize) -> Command {
        let mut command = Command::new("ip");
        command.args(["netns", "exec", self.spaces.name(machine), "sh", "-c"]);
        command.arg(r#"mount --bind "$0" /etc/hosts && exec "$@""#).arg(self.path("hosts"));
        command
    }

    /// `dtask` with the cluster's credentials, on a machine or outside the namespaces.
    pub(crate) fn dtask(&self, machine: Option<usize>, words: &[&str]) -> Command {
        let mut command = match machine {
            Some(machine) => {
                let mut command = self.on(machine);
                command.arg(binary("dtask"));
                command
            }
            None => Command::new(binary("dtask")),
        };
        if self.secured {
            command.env("DTASK_CLUSTER_KEY", self.path("key"));
        }
        command.args(words).current_dir(self.folder.path());
        command
    }

    /// Starts a process whose log is called `name`.
    pub(crate) fn start(&mut self, name: &str, command: Command) -> Result<()> {
        let child = spawn(command, &self.path(&format!("{name}.log")))?;
        self.processes.push((name.to_owned(), child));
        Ok(())
    }

    /// Starts the node `nodeN` on a machine. `words` say which cluster it forms or joins.
    pub(crate) fn serve(&mut self, machine: usize, words: &[&str]) -> Result<()> {
        let (name, address) = (format!("node{machine}"), self.address(machine));
        let mut command =
            self.dtask(Some(machine), &["serve", "--data", &name, "--grpc", &address]);
        command.args(["--history", "sqlite:history.db"]).args(words);
        if !self.secured {
            command.arg("--insecure");
        }
        self.start(&name, command)
    }

    /// Starts a cluster of one node on machine 1.
    pub(crate) fn serve_alone(&mut self) -> Result<()> {
        self.serve(1, &["--id", "1", "--peer", &format!("1={}", self.address(1))])?;
        self.until("the node leads", || Ok(self.status(1)?["leader"] == 1))
    }

    /// Starts the process `worker`, and waits until it is connected.
    pub(crate) fn work(
        &mut self,
        machine: Option<usize>,
        server: &str,
        words: &[&str],
    ) -> Result<()> {
        let mut command = self.dtask(machine, &["work", "--server", server, "--slots", "16"]);
        if self.secured {
            let words =
                ["token", "create", "worker", "--role", "worker", "--type", "*", "--out", "access"];
            run(self.dtask(machine, &["--server", server]).args(words))?;
            command.env_remove("DTASK_CLUSTER_KEY").env("DTASK_ACCESS", "access");
        }
        command.args(["--handler", "produce=head -c 1000000 /dev/zero | tr '\\0' x"]);
        command.args(["--handler", "count=wc -c", "--handler", "wait=sleep 600"]).args(words);
        self.start("worker", command)?;
        self.until("the worker connects", || {
            Ok(self.log("worker").contains("connected to the leader"))
        })
    }

    pub(crate) fn signal(&self, name: &str, signal: Signal) -> Result<()> {
        for (_, child) in self.processes.iter().filter(|(known, _)| known == name) {
            kill_process(Pid::from_child(child), signal)?;
        }
        Ok(())
    }

    /// The JSON output of a command that runs on a node's own machine.
    pub(crate) fn ask(&self, machine: usize, words: &[&str]) -> Result<Value> {
        let mut command =
            self.dtask(Some(machine), &["-o", "json", "--server", &self.address(machine)]);
        Ok(serde_json::from_str(&run(command.args(words))?)?)
    }

    /// The leader's view of the cluster. This fails while the cluster is degraded.
    pub(crate) fn status(&self, machine: usize) -> Result<Value> {
        self.ask(machine, &["cluster", "status"])
    }

    pub(crate) fn log(&self, name: &str) -> String {
        std::fs::read_to_string(self.path(&format!("{name}.log"))).unwrap_or_default()
    }

    /// Fails if the log of a process contains `text`.
    pub(crate) fn never_logged(&self, name: &str, text: &str) -> Result<()> {
        let log = self.log(name);
        ensure!(!log.contains(text), "{name} logged {text:?}:\n{log}");
        Ok(())
    }

    /// Polls until `ready` returns true. An error means that it is too early.
    pub(crate) fn until(&self, what: &str, mut ready: impl FnMut() -> Result<bool>) -> Result<()> {
        let deadline = Instant::now() + PATIENCE;
        loop {
            match ready() {
                Ok(true) => return Ok(()),
                last if Instant::now() > deadline => {
                    let logs: String =
                        self.processes.iter().map(|(name, _)| self.log(name)).collect();
                    bail!("not within {PATIENCE:?}: {what}: {last:?}\n{logs}");
                }
                _ => std::thread::sleep(Duration::from_millis(200)),
            }
        }
    }
}

impl Drop for Lab {
    fn drop(&mut self) {
        for (_, child) in &mut self.processes {
            let _has_ended = child.kill();
            let _ = child.wait();
        }
    }
}

/// The standard output of a command that must succeed.
pub(crate) fn run(command: &mut Command) -> Result<String> {
    let output = command.output()?;
    let errors = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{command:?} ended with {}: {errors}", output.status);
    Ok(String::from_utf8(output.stdout)?)
}
