//! `--socket`: a command goes through a node's admin socket when somebody says so, and never because one is
//! there. And no worker runs commands that could (P11.7).

use std::path::{Path, PathBuf};

use dtask_client::admin_socket::{self, NAME};
use dtask_client::net::SOCKET;

use super::args::Shared;
use super::fail::Failure;
use crate::config::File;

/// Where the documents put a node's directory, and its key.
const USUAL: (&str, &str) = ("/var/lib/dtask", "/etc/dtask/cluster.key");

/// The socket as the address to ask, if it is meant. It competes with whatever else says which cluster:
/// a flag wins over what is set elsewhere, and between equals nothing is guessed.
pub(super) fn meant(
    shared: &Shared,
    names_servers: bool,
    is_flag: &dyn Fn(&'static str) -> bool,
) -> Result<Option<String>, Failure> {
    let Some(path) = &shared.socket else { return Ok(None) };
    let is_contested = if is_flag("socket") {
        is_flag("server") || is_flag("access")
    } else if ["server", "access", "cluster_key", "node_cert"].into_iter().any(is_flag) {
        return Ok(None);
    } else {
        names_servers || shared.access.is_some()
    };
    if is_contested {
        let why = "--socket: --server or --access is also set, and may refer to another cluster";
        return Err(Failure::usage(why).hint(
            "pass either --socket or --server/--access on the command line; a flag overrides the \
             environment and the configuration file",
        ));
    }
    Ok(Some(format!("{SOCKET}{}", file_of(path).display())))
}

/// What would make an administrator of a command that this process starts: at the usual places, and at those
/// that its options name.
pub(super) fn within_reach(shared: &Shared, file: &File) -> Option<PathBuf> {
    let data = file.values.get(&("serve".to_owned(), "data".to_owned()));
    let data = data.and_then(|data| data.texts.first()).map(PathBuf::from);
    let set = std::env::var_os("DTASK_DATA").map(PathBuf::from);
    let sockets = [Some(USUAL.0.into()), data, set, shared.socket.clone()];
    let keys = [Some(USUAL.1.into()), shared.cluster_key.clone(), shared.node_key.clone()];
    let open =
        sockets.iter().flatten().map(|path| file_of(path)).find(|path| admin_socket::opens(path));
    open.or_else(|| keys.into_iter().flatten().find(|key| std::fs::File::open(key).is_ok()))
}

/// The socket may be named by its directory.
fn file_of(path: &Path) -> PathBuf {
    if path.is_dir() { path.join(NAME) } else { path.to_owned() }
}
