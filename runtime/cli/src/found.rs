//! Which of several nodes answered the last command: the next one asks it first, so that a frozen
//! node is waited for once and not by each command.
//!
//! One line in a file of the user's own, for each list of nodes. It is a hint: where it cannot be
//! written or read, or names a node that is not in the list, the list's order counts.

use std::path::PathBuf;

use xxhash_rust::xxh3::xxh3_64;

/// The file for one list of nodes.
#[derive(Clone, Debug)]
pub(super) struct Found {
    path: Option<PathBuf>,
    /// The first of the list, as the user gave it.
    named_first: Option<String>,
}

impl Found {
    /// For this list. One node is no choice, and needs no file.
    pub(super) fn of(servers: &[String]) -> Self {
        let path = (servers.len() > 1).then(folder).flatten().map(|folder| {
            folder.join(format!("server-{:016x}", xxh3_64(servers.join(",").as_bytes())))
        });
        Self { path, named_first: servers.first().cloned() }
    }

    /// The list, who answered last first.
    pub(super) fn first(&self, servers: &[String]) -> Vec<String> {
        let mut servers = servers.to_vec();
        if let Some(place) = servers.iter().position(|server| Some(server) == self.last().as_ref())
        {
            servers.rotate_left(place);
        }
        servers
    }

    /// Remembers who answered.
    pub(super) fn remember(&self, server: Option<String>) {
        let (Some(path), Some(server)) = (&self.path, server) else { return };
        // Where all is well nothing is written.
        let known = self.last().or_else(|| self.named_first.clone());
        if known.as_ref() != Some(&server) {
            let folder = path.parent().map(std::fs::create_dir_all);
            // A home that is read-only costs a quarter of a second a command, and nothing else.
            let _hint = folder.and_then(Result::ok).map(|()| std::fs::write(path, server));
        }
    }

    fn last(&self) -> Option<String> {
        std::fs::read_to_string(self.path.as_ref()?).ok()
    }
}

/// Of this login, or else of the user.
fn folder() -> Option<PathBuf> {
    let named = |name| std::env::var_os(name).filter(|value| !value.is_empty()).map(PathBuf::from);
    let cache = || Some(named("HOME")?.join(".cache"));
    let root = named("XDG_RUNTIME_DIR").or_else(|| named("XDG_CACHE_HOME")).or_else(cache)?;
    Some(root.join("dtask"))
}
