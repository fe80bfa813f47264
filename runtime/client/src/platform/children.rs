//! Starts this program again as a child process, and gives that child access to a pipe.

use std::ffi::OsStr;
use std::fs::{File, OpenOptions};
use std::io::{self, PipeWriter};
use std::os::fd::{AsRawFd as _, FromRawFd as _, RawFd};
use std::os::unix::fs::OpenOptionsExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::Command;

/// An absolute path that executes this binary, on Linux even after it was replaced or removed.
pub fn own_program() -> io::Result<PathBuf> {
    #[cfg(target_os = "linux")]
    if !super::is_portable() {
        return Ok(super::linux::OWN_PROGRAM.into());
    }
    std::env::current_exe()?.canonicalize()
}

/// Appends an argument to `command` that the child can pass to [`open_shared_pipe`]. No other child
/// gets the pipe. It must be non-blocking, and must stay open until the child has opened it.
pub fn share_pipe(command: &mut Command, pipe: &PipeWriter) {
    // A `pre_exec` hook rules out `posix_spawn`, and `fork` is slow in a large process.
    #[cfg(target_os = "linux")]
    if !super::is_portable() {
        command.arg(super::linux::path_for_child(pipe));
        return;
    }
    let fd = pipe.as_raw_fd();
    command.arg(fd.to_string());
    // SAFETY: the hook only calls `fcntl`, which is async-signal-safe.
    unsafe { command.pre_exec(move || set_descriptor_flags(fd, 0)) };
}

/// Opens the pipe that the parent named with [`share_pipe`]. The file is closed on `exec`, and a
/// write fails immediately if the pipe is full or has no reader.
///
/// # Safety
/// `argument` may name an inherited descriptor. Nothing else in this process may own it, so call
/// this function only once for each argument.
pub unsafe fn open_shared_pipe(argument: &OsStr) -> io::Result<File> {
    let Some(fd) = argument.to_str().and_then(|text| text.parse().ok()) else {
        return OpenOptions::new().write(true).custom_flags(libc::O_NONBLOCK).open(argument);
    };
    set_descriptor_flags(fd, libc::FD_CLOEXEC)?;
    // SAFETY: `fcntl` has shown that the descriptor is open, and it has no other owner.
    Ok(unsafe { File::from_raw_fd(fd) })
}

fn set_descriptor_flags(fd: RawFd, flags: libc::c_int) -> io::Result<()> {
    // SAFETY: `F_SETFD` takes plain integers, and fails for a descriptor that is not open.
    match unsafe { libc::fcntl(fd, libc::F_SETFD, flags) } {
        -1 => Err(io::Error::last_os_error()),
        _ => Ok(()),
    }
}
