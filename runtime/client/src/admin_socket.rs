//! The Unix socket in the data directory of a secured node. It requires no credentials, because a
//! user who can write to that directory already controls the cluster (P11.7).

use std::fs::{self, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;

use crate::platform::socket_path;

/// The socket's file name in the data directory.
pub const NAME: &str = "admin.sock";

/// Creates the socket. The caller holds the directory's lock, so an existing socket is stale.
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

/// Whether the peer is the node's user or root. The file's mode can change, so it is not enough.
pub fn is_trusted_peer(stream: &tokio::net::UnixStream) -> bool {
    stream
        .peer_cred()
        .is_ok_and(|peer| [0, rustix::process::geteuid().as_raw()].contains(&peer.uid()))
}

pub(crate) async fn connect(path: &Path) -> io::Result<tokio::net::UnixStream> {
    let (short, _folder) = socket_path(path)?;
    tokio::net::UnixStream::connect(short).await
}

/// Whether this process can connect to the socket, or could once the node is running again.
pub fn is_accessible(path: &Path) -> bool {
    let tried = socket_path(path).and_then(|(short, _folder)| UnixStream::connect(short));
    tried.err().is_none_or(|error| error.kind() == ErrorKind::ConnectionRefused)
}
