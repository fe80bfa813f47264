//! Lets a durable command reach the worker: its socket, and `dtask` on its `PATH`.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::io;
use std::path::{Path, PathBuf};

use dtask_client::platform::socket_path;
use tokio::net::UnixListener;

use super::wire::{KEY_PLACEHOLDER, KEY_VARIABLE, SOCKET_VARIABLE};
use crate::builtin::attempt_dir::AttemptDir;

/// The directories that a shell searches if `PATH` is not set.
const DEFAULT_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// Creates an attempt's socket, and sets the variables with which its command finds the socket and
/// `dtask`. The mode of the directory admits only the worker's user.
pub(in crate::builtin) fn listen(
    folder: &AttemptDir,
    dtask_directory: Option<&Path>,
    env: &mut BTreeMap<String, OsString>,
) -> io::Result<UnixListener> {
    let socket = folder.file("flow");
    let (short, _directory) = socket_path(&socket)?;
    let listener = UnixListener::bind(short)?;
    env.insert(SOCKET_VARIABLE.to_owned(), socket.into());
    env.insert(KEY_VARIABLE.to_owned(), KEY_PLACEHOLDER.into());
    if let Some(directory) = dtask_directory {
        let path = env.entry("PATH".to_owned()).or_insert_with(|| DEFAULT_PATH.into());
        path.extend([":".as_ref(), directory.as_os_str()]);
    }
    Ok(listener)
}

/// The directory of this process's binary, if that is `dtask`.
pub(in crate::builtin) fn dtask_directory() -> Option<PathBuf> {
    let program = std::env::current_exe().ok().filter(|program| program.ends_with("dtask"))?;
    program.parent().map(Path::to_owned)
}
