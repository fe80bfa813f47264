//! Raises the limit on open files for this process, and restores it for handlers.
//!
//! Many systems set a soft limit of 1,024 because `select` cannot handle higher descriptors. DTask
//! does not use `select`, but a handler's program might.

use std::sync::OnceLock;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// The limit with which this process was started.
static ORIGINAL: OnceLock<Rlimit> = OnceLock::new();

/// Raises the soft limit as far as possible, and returns it.
pub fn raise() -> usize {
    let given = *ORIGINAL.get_or_init(|| getrlimit(Resource::Nofile));
    let most = match (given.maximum, crate::platform::OPEN_FILES_MAX) {
        (None, Some(cap)) => given.current.map(|current| current.max(cap)),
        (maximum, _) => maximum,
    };
    let all = Rlimit { current: most, maximum: given.maximum };
    // If the system refuses, the original limit stays in force.
    let limit = if setrlimit(Resource::Nofile, all).is_ok() { most } else { given.current };
    limit.and_then(|limit| usize::try_from(limit).ok()).unwrap_or(usize::MAX)
}

/// Returns the original soft limit, or `None` if it was not raised.
pub fn original_limit() -> Option<u64> {
    ORIGINAL.get().and_then(|given| given.current)
}

/// Sets the soft limit, just before this process executes a handler's program.
pub fn lower(soft: u64) {
    let now = getrlimit(Resource::Nofile);
    // If this fails, the handler only gets a higher limit than the original one.
    let _ = setrlimit(Resource::Nofile, Rlimit { current: Some(soft), maximum: now.maximum });
}
