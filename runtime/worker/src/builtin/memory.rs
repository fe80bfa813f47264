//! The memory limit of a command's processes (`--command-memory`).
//!
//! It is `RLIMIT_DATA`, so the kernel refuses the allocation before the memory is in use. Measuring
//! the processes would notice too late, and a container cannot create cgroups. `RLIMIT_AS` would also
//! count address space that is only reserved, of which Node.js, Java and Go need gigabytes.

use std::os::unix::process::CommandExt as _;
use std::process::Command;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// Limits the process of `command`, and each of its descendants, to `bytes` of private memory.
pub(super) fn limit(command: &mut Command, bytes: Option<u64>) {
    let Some(bytes) = bytes else { return };
    // A lower limit that the worker itself was started with stays in force.
    let bytes = Some(getrlimit(Resource::Data).current.map_or(bytes, |own| own.min(bytes)));
    let set = move || Ok(setrlimit(Resource::Data, Rlimit { current: bytes, maximum: bytes })?);
    // SAFETY: the closure makes one system call, and neither allocates nor locks.
    unsafe { command.pre_exec(set) };
}
