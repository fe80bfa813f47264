//! Selects a node's admin socket, which is used only if `--socket` is set. Also detects admin
//! access that a worker's commands would inherit (P11.7).

use std::path::{Path, PathBuf};

use dtask_client::admin_socket::{self, NAME};
use dtask_client::net::SOCKET_PREFIX;

use super::failure::Failure;
use super::global_options::GlobalOptions;
use crate::config::File;

/// The data directory and cluster key that the documentation uses.
const DEFAULT_PATHS: (&str, &str) = ("/var/lib/dtask", "/etc/dtask/cluster.key");

/// Returns the admin socket's address if `--socket` applies. A flag overrides the environment and
/// the configuration file. If another option selects a cluster at the same precedence, this fails.
pub(super) fn selected_address(
    shared: &GlobalOptions,
    names_servers: bool,
    is_flag: &dyn Fn(&'static str) -> bool,
) -> Result<Option<String>, Failure> {
    let Some(path) = &shared.socket else { return Ok(None) };
    let is_ambiguous = if is_flag("socket") {
        is_flag("server") || is_flag("access")
    } else if ["server", "access", "cluster_key", "node_cert"].into_iter().any(is_flag) {
        return Ok(None);
    } else {
        names_servers || shared.access.is_some()
    };
    if is_ambiguous {
        let why = "--socket: --server or --access is also set, and may refer to another cluster";
        return Err(Failure::usage(why).hint(
            "pass either --socket or --server/--access on the command line; a flag overrides the \
             environment and the configuration file",
        ));
    }
    Ok(Some(format!("{SOCKET_PREFIX}{}", socket_path(path).display())))
}

/// Finds an admin socket or key that this user can open, at the default or configured paths.
pub(super) fn find_admin_access(shared: &GlobalOptions, file: &File) -> Option<PathBuf> {
    let data = file.values.get(&("serve".to_owned(), "data".to_owned()));
    let data = data.and_then(|data| data.texts.first()).map(PathBuf::from);
    let set = std::env::var_os("DTASK_DATA").map(PathBuf::from);
    let sockets = [Some(DEFAULT_PATHS.0.into()), data, set, shared.socket.clone()];
    let keys = [Some(DEFAULT_PATHS.1.into()), shared.cluster_key.clone(), shared.node_key.clone()];
    let open = sockets
        .iter()
        .flatten()
        .map(|path| socket_path(path))
        .find(|path| admin_socket::is_accessible(path));
    open.or_else(|| keys.into_iter().flatten().find(|key| std::fs::File::open(key).is_ok()))
}

/// Accepts the socket's path or the data directory that contains it.
fn socket_path(path: &Path) -> PathBuf {
    if path.is_dir() { path.join(NAME) } else { path.to_owned() }
}
