//! Network namespaces on one bridge, one for each process. A test can cut a link, or block a route
//! in one direction.
//!
//! All names contain the test's process id, so that a later run can clean up after a killed one.

use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicU32, Ordering};

use anyhow::{Result, ensure};

static NUMBER: AtomicU32 = AtomicU32::new(0);

/// Namespaces on one bridge; removed when dropped.
#[derive(Debug)]
pub struct NetNamespaces {
    bridge: String,
    names: Vec<String>,
    subnet: String,
}

impl NetNamespaces {
    /// Creates `count` namespaces, numbered from 1. Fails if the machine does not allow it.
    pub fn new(count: usize) -> Result<Self> {
        sweep();
        let (pid, number) = (std::process::id(), NUMBER.fetch_add(1, Ordering::Relaxed));
        let subnet = format!("10.{}.{}", 64 + (pid >> 6) % 64, (pid % 64) * 4 + number % 4);
        let bridge = format!("dt{pid}b{number}");
        let mut spaces = Self { bridge, names: Vec::new(), subnet };
        ip(&["link", "add", &spaces.bridge, "type", "bridge", "forward_delay", "0"])?;
        ip(&["addr", "add", &format!("{}.254/24", spaces.subnet), "dev", &spaces.bridge])?;
        ip(&["link", "set", &spaces.bridge, "up"])?;
        for place in 1..=count {
            spaces.add(format!("dt{pid}n{number}-{place}"), place)?;
        }
        Ok(spaces)
    }

    fn add(&mut self, name: String, place: usize) -> Result<()> {
        ip(&["netns", "add", &name])?;
        self.names.push(name);
        let (name, cable) = (self.name(place).to_owned(), self.veth(place));
        let words = ["link", "add", &cable, "type", "veth", "peer", "name", "eth0"];
        ip(&[&words[..], &["netns", &name]].concat())?;
        ip(&["link", "set", &cable, "master", &self.bridge, "up"])?;
        let address = format!("{}/24", self.address(place));
        ip(&["-n", &name, "addr", "add", &address, "dev", "eth0"])?;
        ip(&["-n", &name, "link", "set", "lo", "up"])?;
        ip(&["-n", &name, "link", "set", "eth0", "up"])
    }

    /// The name of a namespace, for `ip netns exec`.
    pub fn name(&self, place: usize) -> &str {
        &self.names[place - 1]
    }

    /// The address inside a namespace.
    pub fn address(&self, place: usize) -> String {
        format!("{}.{place}", self.subnet)
    }

    fn veth(&self, place: usize) -> String {
        format!("{}v{place}", self.bridge)
    }

    /// Takes a namespace's link down.
    pub fn cut(&self, place: usize) -> Result<()> {
        ip(&["link", "set", &self.veth(place), "down"])
    }

    /// Brings a namespace's link up again.
    pub fn join(&self, place: usize) -> Result<()> {
        ip(&["link", "set", &self.veth(place), "up"])
    }

    /// Drops everything that `from` sends to `to`. The other direction is unaffected.
    pub fn silence(&self, from: usize, to: usize) -> Result<()> {
        let to = format!("{}/32", self.address(to));
        ip(&["-n", self.name(from), "route", "add", "blackhole", &to])
    }

    /// Restores the link that [`Self::silence`] cut.
    pub fn unsilence(&self, from: usize, to: usize) -> Result<()> {
        let to = format!("{}/32", self.address(to));
        ip(&["-n", self.name(from), "route", "del", "blackhole", &to])
    }
}

impl Drop for NetNamespaces {
    fn drop(&mut self) {
        for place in 1..=self.names.len() {
            let _ = ip(&["link", "del", &self.veth(place)]);
        }
        for name in &self.names {
            let _ = ip(&["netns", "del", name]);
        }
        let _ = ip(&["link", "del", &self.bridge]);
    }
}

/// Removes the namespaces that a killed test left behind.
fn sweep() {
    let dead = |name: &str| {
        let pid: String = name
            .strip_prefix("dt")
            .unwrap_or("")
            .chars()
            .take_while(char::is_ascii_digit)
            .collect();
        !pid.is_empty() && !Path::new("/proc").join(pid).exists()
    };
    let list = |folder: &str| -> Vec<String> {
        let entries = std::fs::read_dir(folder).into_iter().flatten().flatten();
        entries.map(|entry| entry.file_name().to_string_lossy().into_owned()).collect()
    };
    for name in list("/run/netns").iter().filter(|name| dead(name)) {
        let _ = ip(&["netns", "del", name]);
    }
    for name in list("/sys/class/net").iter().filter(|name| dead(name)) {
        let _ = ip(&["link", "del", name]);
    }
}

fn ip(words: &[&str]) -> Result<()> {
    let output = Command::new("ip").args(words).output()?;
    let text = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "`ip {}` says: {}", words.join(" "), text.trim());
    Ok(())
}
