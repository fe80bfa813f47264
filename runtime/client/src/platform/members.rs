//! Starts a session, and finds and signals its processes.
//!
//! A session can have many process groups, because programs such as GNU `timeout` start their own.
//! No system call signals or lists a session, so Linux reads `/proc`, and the portable
//! implementation runs `ps`.

use std::collections::HashSet;
use std::io;
use std::process::Command;
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process, kill_process_group, setpgid, setsid};

use super::posix::{group_of, session_of};

/// How long the portable implementation trusts that a process which `ps` listed is not a zombie.
const LISTING_VALID_FOR: Duration = Duration::from_secs(1);
/// Maximum number of listings for one SIGKILL. Only processes that it cannot kill, such as another
/// user's, can keep starting new ones.
const KILL_PASSES_MAX: usize = 16;

/// A running process of a session.
#[derive(Debug)]
pub struct Member {
    pid: Pid,
    parent: i32,
    group: Pid,
    session: Pid,
    found_at: Instant,
    /// The program's name, as `ps` shows it.
    pub name: String,
}

impl Member {
    /// Returns `None` if the process is gone, or in none of `sessions`.
    pub(super) fn new(pid: i32, parent: &str, name: &str, sessions: &[Pid]) -> Option<Self> {
        let id = session_of(pid)?;
        let session = *sessions.iter().find(|it| it.as_raw_pid() == id)?;
        // The process may leave meanwhile, and a group of another session must get no signal.
        let group = group_of(pid).filter(|_| session_of(pid) == Some(id))?;
        let (pid, parent) = (Pid::from_raw(pid)?, parent.parse().ok()?);
        Some(Self { pid, parent, group, session, found_at: Instant::now(), name: name.to_owned() })
    }

    /// A cheap check that the process is still running in its session. If it returns false, call
    /// [`running`] to find out whether the session is empty.
    pub fn seems_running(&self) -> bool {
        let pid = self.pid.as_raw_pid();
        #[cfg(target_os = "linux")]
        if !super::is_portable() {
            return super::linux::procfs::is_running(pid, self.session);
        }
        self.found_at.elapsed() < LISTING_VALID_FOR
            && session_of(pid) == Some(self.session.as_raw_pid())
    }
}

/// Whether a child that will call [`start_session`] may start in a process group of its own. It may
/// not if this process's group is outside its PID namespace, where the child cannot name it.
pub fn can_rejoin_group() -> bool {
    group_of(0).is_some()
}

/// Makes this process the leader of a new session. It is async-signal-safe.
pub fn start_session() -> io::Result<()> {
    // The leader of a process group cannot start a session, so it first joins its parent's group.
    if let Some(group) = group_of(std::os::unix::process::parent_id().cast_signed()) {
        setpgid(None, Some(group))?;
    }
    Ok(setsid().map(drop)?)
}

/// Signals the session of a child that has not been reaped, and may not have started it yet.
pub fn signal_child(child: Pid, sent: Signal) {
    if session_of(child.as_raw_pid()) != Some(child.as_raw_pid()) {
        let _may_have_exited = kill_process(child, sent);
    }
    signal(&[child], sent);
}

/// Signals every process of `sessions`. If they cannot be listed, only the first group of each
/// session gets the signal.
pub fn signal(sessions: &[Pid], signal: Signal) {
    for &first_group in sessions {
        let _may_have_exited = kill_process_group(first_group, signal);
    }
    let mut signalled = HashSet::new();
    // A process can move to another group between a listing and the signal. SIGTERM is not
    // repeated, because a new process may be part of a clean-up.
    for _ in 0..if signal == Signal::KILL { KILL_PASSES_MAX } else { 1 } {
        let mut found = running(sessions, None).unwrap_or_default();
        found.retain(|it| signalled.insert((it.pid, it.group)));
        if found.is_empty() {
            return;
        }
        let mut groups = HashSet::new();
        for Member { group, session, .. } in found {
            if (group != session || signal == Signal::KILL) && groups.insert(group) {
                let _may_have_exited = kill_process_group(group, signal);
            }
        }
    }
}

/// Lists the running processes of `sessions`, except zombies. `exited` is a known zombie; naming it
/// makes the search faster. Fails if no file descriptor is left, for example.
#[cfg_attr(not(target_os = "linux"), expect(unused_variables))]
pub fn running(sessions: &[Pid], exited: Option<Pid>) -> io::Result<Vec<Member>> {
    if sessions.is_empty() {
        return Ok(Vec::new());
    }
    #[cfg(target_os = "linux")]
    if !super::is_portable() {
        return super::linux::procfs::members(sessions, exited);
    }
    // A listing is not atomic: it can miss both a process that exits and the child that it forked.
    let members = list(sessions)?;
    if members.is_empty() { list(sessions) } else { Ok(members) }
}

/// Lists the running processes of `session` whose parents have exited, except those in `known`.
pub fn orphans(session: Pid, known: &[Member]) -> io::Result<Vec<Member>> {
    let mut found = running(&[session], None)?;
    let pids: HashSet<i32> = found.iter().map(|it| it.pid.as_raw_pid()).collect();
    found.retain(|it| it.pid != session && !pids.contains(&it.parent));
    found.retain(|it| known.iter().all(|other| other.pid != it.pid));
    Ok(found)
}

fn list(sessions: &[Pid]) -> io::Result<Vec<Member>> {
    // On macOS, `ps` cannot show a session's id.
    let output = Command::new("ps")
        .args(["-A", "-o", "pid=", "-o", "ppid=", "-o", "stat=", "-o", "ucomm="])
        .env_clear()
        .env("PATH", "/bin:/usr/bin")
        .output()
        .map_err(|error| io::Error::new(error.kind(), format!("cannot run ps: {error}")))?;
    if !output.status.success() {
        return Err(io::Error::other(format!("ps failed with {}", output.status)));
    }
    let listing = String::from_utf8_lossy(&output.stdout);
    let running = listing.lines().filter_map(parse);
    Ok(running.filter_map(|(pid, parent, name)| Member::new(pid, parent, name, sessions)).collect())
}

/// Parses `pid parent state name`, if it describes a running process.
fn parse(line: &str) -> Option<(i32, &str, &str)> {
    let mut rest = line;
    let [pid, parent, state] = std::array::from_fn(|_| {
        let field;
        (field, rest) = rest.trim_start().split_once(' ').unwrap_or((rest.trim_start(), ""));
        field
    });
    // Linux shows `Zl` for a process whose main thread has exited while other threads run.
    let exited = state.starts_with(['Z', 'X']) && !state.contains('l');
    pid.parse().ok().filter(|_| !exited).map(|pid| (pid, parent, rest.trim()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ps_line_is_parsed_only_if_its_process_runs() {
        for (line, expected) in [
            ("   71    70 S+   sleep           ", Some((71, "70", "sleep"))),
            ("12345    70 T    Web Content", Some((12_345, "70", "Web Content"))),
            ("   72     1 Zl   java", Some((72, "1", "java"))),
            ("   70     1 Z    sh", None),
            ("", None),
        ] {
            assert_eq!(parse(line), expected, "{line:?}");
        }
    }
}
