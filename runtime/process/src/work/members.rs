//! Finds the running processes of a process group in `/proc`.
//!
//! Signal 0 cannot tell whether a group is empty, because it also succeeds for zombies: the group's
//! first process, which the worker reaps last, and orphans in a container without an init process.

use std::collections::HashSet;
use std::io;

use rustix::io::Errno;
use rustix::process::Pid;

/// Maximum number of times that one search lists `/proc`. A repeat is needed only when a process
/// exits during the previous pass, so the limit matters only on a host that forks constantly.
const PASSES_MAX: usize = 8;

/// A running process of a group.
#[derive(Debug)]
pub(super) struct Member {
    pid: i32,
    /// The program's name, as `ps` shows it.
    pub(super) name: String,
}

impl Member {
    /// Whether the process is still running in `group`.
    pub(super) fn is_running(&self, group: Pid) -> bool {
        matches!(inspect(self.pid, group), Ok(Status::Running(_)))
    }
}

/// What a process is, relative to the group being searched.
enum Status {
    Running(Member),
    /// It has exited, and it was or may have been in the group.
    Exited,
    OtherGroup,
}

/// Lists the running processes of `group`, except zombies. `exited` is a process that is already
/// known to have exited; naming it saves a second pass.
///
/// # Errors
/// `/proc` cannot be read, for example because the worker has no file descriptor left.
pub(super) fn running(group: Pid, exited: Option<Pid>) -> io::Result<Vec<Member>> {
    let mut seen: HashSet<i32> = exited.iter().map(|pid| pid.as_raw_nonzero().get()).collect();
    let mut members = Vec::new();
    for _ in 0..PASSES_MAX {
        // A process that exits after the listing may have forked a child that the listing lacks.
        let mut incomplete = false;
        for entry in std::fs::read_dir("/proc")? {
            let pid = entry?.file_name().to_str().and_then(|name| name.parse::<i32>().ok());
            let Some(pid) = pid.filter(|pid| seen.insert(*pid)) else { continue };
            match inspect(pid, group)? {
                Status::Running(member) => members.push(member),
                Status::Exited => incomplete = true,
                Status::OtherGroup => {}
            }
        }
        if !incomplete || !members.is_empty() {
            break;
        }
    }
    Ok(members)
}

fn inspect(pid: i32, group: Pid) -> io::Result<Status> {
    // This is about ten times as fast as reading the `stat` file. The wrapper in rustix cannot be
    // used: it requires a positive result, and kernel threads are in group 0.
    // SAFETY: `getpgid` takes and returns plain integers and accesses no memory of this process.
    match unsafe { libc::getpgid(pid) } {
        -1 => return Ok(Status::Exited),
        found if found != group.as_raw_nonzero().get() => return Ok(Status::OtherGroup),
        _ => {}
    }
    let stat = match std::fs::read(format!("/proc/{pid}/stat")) {
        Ok(stat) => stat,
        Err(error) if matches!(Errno::from_io_error(&error), Some(Errno::NOENT | Errno::SRCH)) => {
            return Ok(Status::Exited);
        }
        Err(error) => return Err(error),
    };
    Ok(match name_if_running(&String::from_utf8_lossy(&stat)) {
        Some(name) => Status::Running(Member { pid, name: name.to_owned() }),
        None => Status::Exited,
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
