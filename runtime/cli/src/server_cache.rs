//! Remembers which node replied to the last command, so that the next command tries it first and a
//! frozen node delays only one command.
//!
//! Each list of nodes has its own cache file. If the file is unusable or names a node that is not
//! in the list, the list's order applies.

use std::path::PathBuf;

use xxhash_rust::xxh3::xxh3_64;

/// The cache file for one list of nodes.
#[derive(Clone, Debug)]
pub(super) struct ServerCache {
    path: Option<PathBuf>,
    /// The first node of the list as the user gave it.
    default_server: Option<String>,
}

impl ServerCache {
    /// A list with only one node needs no file.
    pub(super) fn new(servers: &[String]) -> Self {
        let path = (servers.len() > 1).then(cache_dir).flatten().map(|folder| {
            folder.join(format!("server-{:016x}", xxh3_64(servers.join(",").as_bytes())))
        });
        Self { path, default_server: servers.first().cloned() }
    }

    /// Rotates the list so that the node that replied last comes first.
    pub(super) fn reorder(&self, servers: &[String]) -> Vec<String> {
        let mut servers = servers.to_vec();
        if let Some(index) = servers.iter().position(|server| Some(server) == self.last().as_ref())
        {
            servers.rotate_left(index);
        }
        servers
    }

    pub(super) fn remember(&self, server: Option<String>) {
        let (Some(path), Some(server)) = (&self.path, server) else { return };
        // Nothing is written as long as the same node replies.
        let known = self.last().or_else(|| self.default_server.clone());
        if known.as_ref() != Some(&server) {
            let folder = path.parent().map(std::fs::create_dir_all);
            // Errors are ignored: a read-only home directory only costs 250 ms per command.
            let _hint = folder.and_then(Result::ok).map(|()| std::fs::write(path, server));
        }
    }

    fn last(&self) -> Option<String> {
        std::fs::read_to_string(self.path.as_ref()?).ok()
    }
}

/// The cache directory: that of the login session if there is one, or else the user's.
fn cache_dir() -> Option<PathBuf> {
    let named = |name| std::env::var_os(name).filter(|value| !value.is_empty()).map(PathBuf::from);
    let cache = || Some(named("HOME")?.join(".cache"));
    let root = named("XDG_RUNTIME_DIR").or_else(|| named("XDG_CACHE_HOME")).or_else(cache)?;
    Some(root.join("dtask"))
}
