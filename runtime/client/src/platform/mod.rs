//! Everything that differs between operating systems.
//!
//! Each facility has a Linux implementation and a portable one that needs only POSIX calls and
//! `ps`. Other systems, such as macOS, use the portable one. A Linux build contains both, and tests
//! select the portable one by setting [`SWITCH`]. Only `users` has calls specific to macOS.

mod children;
mod exit;
pub mod init;
mod kill_timer;
#[cfg(target_os = "linux")]
mod linux;
#[cfg(target_os = "macos")]
mod macos;
pub mod members;
mod posix;
pub mod relatives;
#[cfg(test)]
mod tests;
pub mod users;

use std::fs::File;
use std::io;
use std::mem::MaybeUninit;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

use dtask_core::time::Instant;

pub use children::{open_shared_pipe, own_program, share_pipe};
pub use exit::ExitWatch;
pub use kill_timer::KillTimer;
use posix::{LEASE_CLOCK, instant};

/// The environment variable and value that select the portable implementation on Linux.
pub const SWITCH: (&str, &str) = ("DTASK_PLATFORM", "portable");

/// The highest open file limit to ask for. macOS reports no hard limit, but promises only this.
pub(crate) const OPEN_FILES_MAX: Option<u64> =
    if cfg!(target_vendor = "apple") { Some(10_240) } else { None };

pub fn is_portable() -> bool {
    static SELECTED: LazyLock<bool> =
        LazyLock::new(|| std::env::var_os(SWITCH.0).is_some_and(|value| value == SWITCH.1));
    !cfg!(target_os = "linux") || *SELECTED
}

/// Reads the monotonic clock that measures leases.
pub(crate) fn lease_clock() -> Instant {
    #[cfg(target_os = "linux")]
    if !is_portable() {
        return linux::boot_time();
    }
    let mut time = MaybeUninit::<libc::timespec>::zeroed();
    // SAFETY: the pointer is valid for the call, and all zeros are a valid `timespec`.
    let (result, time) =
        unsafe { (libc::clock_gettime(LEASE_CLOCK, time.as_mut_ptr()), time.assume_init()) };
    assert_eq!(result, 0, "cannot read the monotonic clock: {}", io::Error::last_os_error());
    instant(time.tv_sec as u64, time.tv_nsec as u64)
}

pub fn host_name() -> Option<String> {
    let name = rustix::system::uname().nodename().to_string_lossy().into_owned();
    Some(name).filter(|name| !name.is_empty())
}

/// Whether this process ignores SIGHUP, as it does under `nohup`.
pub fn ignores_hangup() -> bool {
    let mut action = MaybeUninit::<libc::sigaction>::zeroed();
    // SAFETY: a null action only reads the current one, and all zeros are a valid `sigaction`.
    unsafe {
        libc::sigaction(libc::SIGHUP, std::ptr::null(), action.as_mut_ptr()) == 0
            && action.assume_init().sa_sigaction == libc::SIG_IGN
    }
}

/// Sets the name that `ps` and `top` show, on systems that do not take it from the first argument.
#[cfg_attr(not(target_os = "linux"), expect(unused_variables))]
pub fn set_process_name(name: &str) -> io::Result<()> {
    #[cfg(target_os = "linux")]
    if !is_portable() {
        return linux::set_process_name(name);
    }
    Ok(())
}

/// Sets the nice value of the calling thread. The portable implementation does nothing, because a
/// POSIX nice value applies to the whole process.
#[cfg_attr(not(target_os = "linux"), expect(unused_variables))]
pub fn set_thread_nice(nice: i32) -> io::Result<()> {
    #[cfg(target_os = "linux")]
    if !is_portable() {
        return linux::set_thread_nice(nice);
    }
    Ok(())
}

/// Returns a path to the same Unix socket that fits into a socket address of about 100 bytes. The
/// path is valid while the returned file is open. Only Linux can shorten a path.
pub fn socket_path(path: &Path) -> io::Result<(PathBuf, Option<File>)> {
    if std::os::unix::net::SocketAddr::from_pathname(path).is_ok() {
        return Ok((path.to_owned(), None));
    }
    #[cfg(target_os = "linux")]
    if let Some((directory, name)) = path.parent().zip(path.file_name())
        && !is_portable()
    {
        let directory = File::open(directory)?;
        return Ok((linux::path_of(&directory).join(name), Some(directory)));
    }
    let message = "the path is too long for a Unix socket; use a directory with a shorter path";
    Err(io::Error::new(io::ErrorKind::InvalidInput, message))
}
