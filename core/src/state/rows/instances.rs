//! The row of a registered worker instance (P7.2).

use alloc::boxed::Box;

/// One lifetime of a worker process.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Instance {
    pub(crate) name: Box<str>,
    /// The lease duration that the worker requested, or 0 for the default.
    pub(crate) lease_ms: u32,
    /// A retired instance gets no new attempts.
    pub(crate) retired: bool,
    /// The number of open attempts. Derived.
    pub(crate) open: u32,
    /// The number of attempts in memory, including closed ones. Derived.
    pub(crate) attempts: u32,
}

impl Instance {
    pub(crate) fn new(name: &str, lease_ms: u32, retired: bool) -> Self {
        Self { name: name.into(), lease_ms, retired, open: 0, attempts: 0 }
    }
}
