//! Finds running processes in `/proc`.

use std::collections::HashSet;
use std::io;

use rustix::io::Errno;
use rustix::process::Pid;

use crate::platform::posix::group_of;

/// Maximum number of times that one search lists `/proc`. A repeat is needed only when a process
/// exits during the previous pass, so the limit matters only on a host that forks constantly.
const PASSES_MAX: usize = 8;

/// The state of a process, relative to the group being searched.
enum Membership {
    /// It is running in the group, with this program name.
    Running(String),
    /// The process has exited, and it was or may have been in the group.
    Exited,
    OtherGroup,
}

pub(in crate::platform) fn is_running(pid: i32, group: Pid) -> bool {
    matches!(inspect(pid, group), Ok(Membership::Running(_)))
}

/// Implements [`crate::platform::members::running`]. Returns the id and name of each process.
pub(in crate::platform) fn members(
    group: Pid,
    exited: Option<Pid>,
) -> io::Result<Vec<(i32, String)>> {
    let mut seen: HashSet<i32> = exited.iter().map(|pid| pid.as_raw_nonzero().get()).collect();
    let mut members = Vec::new();
    for _ in 0..PASSES_MAX {
        // A process that exits after the listing may have forked a child that the listing lacks.
        let mut incomplete = false;
        for entry in std::fs::read_dir("/proc")? {
            let pid = entry?.file_name().to_str().and_then(|name| name.parse::<i32>().ok());
            let Some(pid) = pid.filter(|pid| seen.insert(*pid)) else { continue };
            match inspect(pid, group)? {
                Membership::Running(name) => members.push((pid, name)),
                Membership::Exited => incomplete = true,
                Membership::OtherGroup => {}
            }
        }
        if !incomplete || !members.is_empty() {
            break;
        }
    }
    Ok(members)
}

fn inspect(pid: i32, group: Pid) -> io::Result<Membership> {
    // This is about ten times as fast as reading the `stat` file.
    match group_of(pid) {
        None => return Ok(Membership::Exited),
        Some(found) if found != group.as_raw_nonzero().get() => return Ok(Membership::OtherGroup),
        Some(_) => {}
    }
    let stat = match std::fs::read(format!("/proc/{pid}/stat")) {
        Ok(stat) => stat,
        Err(error) if matches!(Errno::from_io_error(&error), Some(Errno::NOENT | Errno::SRCH)) => {
            return Ok(Membership::Exited);
        }
        Err(error) => return Err(error),
    };
    Ok(match name_if_running(&String::from_utf8_lossy(&stat)) {
        Some(name) => Membership::Running(name.to_owned()),
        None => Membership::Exited,
    })
}

pub(in crate::platform) fn has_child_named(name: &str) -> bool {
    let Ok(entries) = std::fs::read_dir("/proc") else { return false };
    entries.flatten().any(|entry| {
        let stat = std::fs::read_to_string(entry.path().join("stat")).unwrap_or_default();
        let parent = stat.rsplit_once(") ").and_then(|(_, fields)| fields.split(' ').nth(1));
        name_if_running(&stat) == Some(name)
            && parent.and_then(|parent| parent.parse().ok()) == Some(std::process::id())
    })
}

/// Parses `pid (name) state …`, where the name may contain any character.
fn name_if_running(stat: &str) -> Option<&str> {
    let (name, fields) = stat.split_once('(')?.1.rsplit_once(')')?;
    let mut fields = fields.split_ascii_whitespace();
    let (state, threads) = (fields.next()?, fields.nth(16)?);
    // A process whose main thread has exited is shown as a zombie while its other threads run.
    let exited = matches!(state, "Z" | "X") && matches!(threads, "0" | "1");
    (!exited).then_some(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn zombie_is_running_only_if_it_has_other_threads() {
        let stat = |state, threads| {
            format!("7 (a) Z (b) {state} 1 7 7 0 -1 0 0 0 0 0 0 0 0 0 20 0 {threads} 0 99")
        };
        assert_eq!(name_if_running(&stat("S", 1)), Some("a) Z (b"));
        assert_eq!(name_if_running(&stat("Z", 1)), None);
        assert_eq!(name_if_running(&stat("Z", 2)), Some("a) Z (b"));
    }
}
