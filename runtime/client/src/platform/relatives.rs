//! Inspects the parent of this process, and finds the descendants of another. Linux reads `/proc`.
//! The portable implementation runs `ps` for descendants, and knows nothing about the parent.

use std::os::unix::process::parent_id;
use std::process::Command;
use std::{fs, io};

use rustix::process::Pid;

use super::is_portable;

/// Whether the parent is known to run the program with this name.
pub fn parent_is(program: &str) -> bool {
    !is_portable()
        && fs::read_to_string(format!("/proc/{}/comm", parent_id()))
            .is_ok_and(|name| name.trim_end() == program)
}

/// Those of `roots` that are still running, followed by their descendants, parents first.
pub fn with_descendants(roots: &[Pid]) -> io::Result<Vec<Pid>> {
    let mut others = Vec::from_iter(listing()?.lines().filter_map(Process::parse));
    let running = others.extract_if(.., |it| roots.contains(&it.id));
    let (mut found, mut next) = (Vec::from_iter(running.map(|it| it.id)), 0);
    while let Some(&parent) = found.get(next) {
        found.extend(others.extract_if(.., |it| it.parent == parent).map(|it| it.id));
        next += 1;
    }
    Ok(found)
}

struct Process {
    id: Pid,
    parent: Pid,
}

impl Process {
    /// Parses a line of [`listing`], unless it describes a zombie.
    fn parse(line: &str) -> Option<Self> {
        let mut fields = line.split_ascii_whitespace();
        let (id, state, parent) = (fields.next()?, fields.next()?, fields.next()?);
        let pid = |text: &str| Pid::from_raw(text.parse().ok()?);
        (!state.starts_with(['Z', 'X'])).then_some(Self { id: pid(id)?, parent: pid(parent)? })
    }
}

/// A line for each process, which starts with its id, its state and its parent's id.
fn listing() -> io::Result<String> {
    if is_portable() {
        let mut ps = Command::new("ps");
        ps.args(["-A", "-o", "pid=", "-o", "stat=", "-o", "ppid="]);
        let output = ps.env_clear().env("PATH", "/bin:/usr/bin").output()?;
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    let line = |entry: fs::DirEntry| {
        let stat = fs::read(entry.path().join("stat")).ok()?;
        let stat = String::from_utf8_lossy(&stat);
        Some(format!("{} {}", entry.file_name().display(), stat.rsplit_once(')')?.1))
    };
    Ok(fs::read_dir("/proc")?.flatten().filter_map(line).collect())
}
