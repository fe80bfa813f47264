//! Selects a node's admin socket, which is used only if `--socket` is set. Also detects admin
//! access that a worker's commands would inherit (P11.7).

use std::path::{Path, PathBuf};

use dtask_client::admin_socket::{self, NAME};
use dtask_client::net::SOCKET;

use super::args::Shared;
use super::fail::Failure;
use crate::config::File;

/// The data directory and cluster key that the documentation uses.
const USUAL: (&str, &str) = ("/var/lib/dtask", "/etc/dtask/cluster.key");

/// Returns the admin socket's address if `--socket` applies. A flag overrides the environment and
/// the configuration file. If another option selects a cluster at the same precedence, this fails.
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

/// Finds an admin socket or key that this user can open, at the default or configured paths.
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

/// Accepts the socket's path or the data directory that contains it.
fn file_of(path: &Path) -> PathBuf {
    if path.is_dir() { path.join(NAME) } else { path.to_owned() }
}
