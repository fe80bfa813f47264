//! The admin socket in the directory of a closed node. Whoever can change that directory commands the cluster
//! anyway, so he comes in there and shows nothing (P11.7).

use std::fs::{self, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;

use crate::platform::socket_path;

/// Its name in a data directory.
pub const NAME: &str = "admin.sock";

/// Listens in a directory whose lock this process holds: so a socket that is there is a dead node's.
pub fn bind(data: &Path) -> io::Result<UnixListener> {
    let path = data.join(NAME);
    match fs::remove_file(&path) {
        Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
        Ok(()) | Err(_) => {}
    }
    let (short, _folder) = socket_path(&path)?;
    let listener = UnixListener::bind(short)?;
    fs::set_permissions(&path, Permissions::from_mode(0o600))?;
    listener.set_nonblocking(true)?;
    Ok(listener)
}

/// Whether whoever has connected is the node's user, or root. The file's mode may have been changed.
pub fn is_own(stream: &tokio::net::UnixStream) -> bool {
    stream
        .peer_cred()
        .is_ok_and(|peer| [0, rustix::process::geteuid().as_raw()].contains(&peer.uid()))
}

/// Connects to the node that listens there.
pub async fn connect(path: &Path) -> io::Result<tokio::net::UnixStream> {
    let (short, _folder) = socket_path(path)?;
    tokio::net::UnixStream::connect(short).await
}

/// Whether this process comes in there, or will once the node is back.
pub fn opens(path: &Path) -> bool {
    let tried = socket_path(path).and_then(|(short, _folder)| UnixStream::connect(short));
    tried.err().is_none_or(|error| error.kind() == ErrorKind::ConnectionRefused)
}
