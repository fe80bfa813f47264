//! Finds the running processes of a process group.
//!
//! Signal 0 cannot tell whether a group is empty, because on Linux it also succeeds for zombies: the
//! group's first process, which the worker reaps last, and orphans that no init process reaps.
//! Linux therefore reads `/proc`, and the portable implementation runs `ps`.

use std::io;
use std::process::Command;
use std::time::{Duration, Instant};

use rustix::io::Errno;
use rustix::process::{Pid, test_kill_process_group};

use super::posix::group_of;

/// How long the portable implementation trusts that a process which `ps` listed is not a zombie.
const LISTING_VALID_FOR: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub struct GroupMember {
    pid: i32,
    found_at: Instant,
    /// The program's name, as `ps` shows it.
    pub name: String,
}

impl GroupMember {
    fn new(pid: i32, name: &str) -> Self {
        Self { pid, found_at: Instant::now(), name: name.to_owned() }
    }

    /// A cheap check that the process is still running in `group`. If it returns false, call
    /// [`running`] to find out whether the group is empty.
    pub fn seems_running(&self, group: Pid) -> bool {
        #[cfg(target_os = "linux")]
        if !super::is_portable() {
            return super::linux::procfs::is_running(self.pid, group);
        }
        self.found_at.elapsed() < LISTING_VALID_FOR
            && group_of(self.pid) == Some(group.as_raw_nonzero().get())
    }
}

/// Lists the running processes of `group`, except zombies. `exited` is a known zombie of the group;
/// naming it makes the search faster. Fails if no file descriptor is left, for example.
pub fn running(group: Pid, exited: Option<Pid>) -> io::Result<Vec<GroupMember>> {
    #[cfg(target_os = "linux")]
    if !super::is_portable() {
        let found = super::linux::procfs::members(group, exited)?;
        return Ok(found.iter().map(|(pid, name)| GroupMember::new(*pid, name)).collect());
    }
    match test_kill_process_group(group) {
        Err(Errno::SRCH) => return Ok(Vec::new()),
        // macOS returns this for a group of zombies, so most commands need no `ps`. It also does so
        // if only other users' processes remain, which the worker could not stop in any case.
        Err(Errno::PERM) if exited.is_some() => return Ok(Vec::new()),
        _ => {}
    }
    // A listing is not atomic: it can miss both a process that exits and the child that it forked.
    let members = list(group)?;
    if members.is_empty() { list(group) } else { Ok(members) }
}

fn list(group: Pid) -> io::Result<Vec<GroupMember>> {
    let output = Command::new("ps")
        .args(["-A", "-o", "pid=", "-o", "pgid=", "-o", "stat=", "-o", "ucomm="])
        .env_clear()
        .env("PATH", "/bin:/usr/bin")
        .output()
        .map_err(|error| io::Error::new(error.kind(), format!("cannot run ps: {error}")))?;
    if !output.status.success() {
        return Err(io::Error::other(format!("ps failed with {}", output.status)));
    }
    let listing = String::from_utf8_lossy(&output.stdout);
    Ok(listing.lines().filter_map(|line| parse(line, group)).collect())
}

/// Parses `pid pgid state name`, if it describes a running process of `group`.
fn parse(line: &str, group: Pid) -> Option<GroupMember> {
    let mut rest = line;
    let [pid, pgid, state] = std::array::from_fn(|_| {
        let field;
        (field, rest) = rest.trim_start().split_once(' ').unwrap_or((rest.trim_start(), ""));
        field
    });
    // Linux shows `Zl` for a process whose main thread has exited while other threads run.
    let exited = state.starts_with(['Z', 'X']) && !state.contains('l');
    let is_member = pgid.parse() == Ok(group.as_raw_nonzero().get()) && !exited;
    pid.parse().ok().filter(|_| is_member).map(|pid| GroupMember::new(pid, rest.trim()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ps_line_is_a_member_only_if_it_runs_in_the_group() {
        let group = Pid::from_raw(70).expect("not zero");
        for (line, expected) in [
            ("   71    70 S+   sleep           ", Some((71, "sleep"))),
            ("12345    70 T    Web Content", Some((12_345, "Web Content"))),
            ("   72    70 Zl   java", Some((72, "java"))),
            ("   70    70 Z    sh", None),
            ("   70   700 Ss   sh", None),
            ("", None),
        ] {
            let member = parse(line, group);
            assert_eq!(member.as_ref().map(|it| (it.pid, &*it.name)), expected, "{line:?}");
        }
    }
}
