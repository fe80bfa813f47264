//! Finds running processes in `/proc`.

use std::collections::HashSet;
use std::io;

use rustix::io::Errno;
use rustix::process::Pid;

use crate::platform::members::Member;
use crate::platform::posix::session_of;

/// Maximum number of times that one search lists `/proc`. A repeat is needed only when a process
/// exits during the previous pass, so the limit matters only on a host that forks constantly.
const PASSES_MAX: usize = 8;

/// The state of a process, relative to the sessions being searched.
enum Membership {
    Running(Member),
    /// The process has exited or left, and it was or may have been in one of the sessions.
    Exited,
    OtherSession,
}

pub(in crate::platform) fn is_running(pid: i32, session: Pid) -> bool {
    matches!(inspect(pid, &[session]), Ok(Membership::Running(_)))
}

/// Implements [`crate::platform::members::running`].
pub(in crate::platform) fn members(
    sessions: &[Pid],
    exited: Option<Pid>,
) -> io::Result<Vec<Member>> {
    let mut seen: HashSet<i32> = exited.iter().map(|pid| pid.as_raw_nonzero().get()).collect();
    let mut members = Vec::new();
    for _ in 0..PASSES_MAX {
        // A process that exits after the listing may have forked a child that the listing lacks.
        let mut incomplete = false;
        for entry in std::fs::read_dir("/proc")? {
            let pid = entry?.file_name().to_str().and_then(|name| name.parse::<i32>().ok());
            let Some(pid) = pid.filter(|pid| seen.insert(*pid)) else { continue };
            match inspect(pid, sessions)? {
                Membership::Running(member) => members.push(member),
                Membership::Exited => incomplete = true,
                Membership::OtherSession => {}
            }
        }
        if !incomplete || !members.is_empty() {
            break;
        }
    }
    Ok(members)
}

fn inspect(pid: i32, sessions: &[Pid]) -> io::Result<Membership> {
    // This is about ten times as fast as reading the `stat` file.
    let Some(session) = session_of(pid) else { return Ok(Membership::Exited) };
    if !sessions.iter().any(|it| it.as_raw_pid() == session) {
        return Ok(Membership::OtherSession);
    }
    let stat = match std::fs::read(format!("/proc/{pid}/stat")) {
        Ok(stat) => stat,
        Err(error) if matches!(Errno::from_io_error(&error), Some(Errno::NOENT | Errno::SRCH)) => {
            return Ok(Membership::Exited);
        }
        Err(error) => return Err(error),
    };
    let stat = String::from_utf8_lossy(&stat);
    let member = parse(&stat).and_then(|(name, parent)| Member::new(pid, parent, name, sessions));
    Ok(member.map_or(Membership::Exited, Membership::Running))
}

pub(in crate::platform) fn has_child_named(name: &str) -> bool {
    let Ok(entries) = std::fs::read_dir("/proc") else { return false };
    entries.flatten().any(|entry| {
        let stat = std::fs::read_to_string(entry.path().join("stat")).unwrap_or_default();
        parse(&stat) == Some((name, std::process::id().to_string().as_str()))
    })
}

/// Returns the name and the parent in `pid (name) state parent …`, if the process is running. The
/// name may contain any character.
fn parse(stat: &str) -> Option<(&str, &str)> {
    let (name, fields) = stat.split_once('(')?.1.rsplit_once(')')?;
    let mut fields = fields.split_ascii_whitespace();
    let (state, parent, threads) = (fields.next()?, fields.next()?, fields.nth(15)?);
    // A process whose main thread has exited is shown as a zombie while its other threads run.
    let exited = matches!(state, "Z" | "X") && matches!(threads, "0" | "1");
    (!exited).then_some((name, parent))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn zombie_is_running_only_if_it_has_other_threads() {
        let stat = |state, threads| {
            format!("7 (a) Z (b) {state} 1 7 7 0 -1 0 0 0 0 0 0 0 0 0 20 0 {threads} 0 99")
        };
        assert_eq!(parse(&stat("S", 1)), Some(("a) Z (b", "1")));
        assert_eq!(parse(&stat("Z", 1)), None);
        assert_eq!(parse(&stat("Z", 2)), Some(("a) Z (b", "1")));
    }
}
