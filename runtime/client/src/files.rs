//! Open files: how many this process may have. Many systems give 1,024 and let a process ask for
//! more, since programs that use `select` know no higher numbers; this one does, its handlers may not.

use std::sync::OnceLock;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// What this process was started with.
static GIVEN: OnceLock<Rlimit> = OnceLock::new();

/// Asks for as many as there may be, and tells how many that are.
pub fn raise() -> usize {
    let given = *GIVEN.get_or_init(|| getrlimit(Resource::Nofile));
    let most = match (given.maximum, crate::platform::OPEN_FILES_MAX) {
        (None, Some(cap)) => given.current.map(|current| current.max(cap)),
        (maximum, _) => maximum,
    };
    let all = Rlimit { current: most, maximum: given.maximum };
    // One that the system refuses leaves what was given.
    let limit = if setrlimit(Resource::Nofile, all).is_ok() { most } else { given.current };
    limit.and_then(|limit| usize::try_from(limit).ok()).unwrap_or(usize::MAX)
}

/// How many this process was given, for programs that it starts; `None` when nothing was changed.
pub fn given() -> Option<u64> {
    GIVEN.get().and_then(|given| given.current)
}

/// Goes back to `soft` open files, before another program takes this process over.
pub fn lower(soft: u64) {
    let now = getrlimit(Resource::Nofile);
    // It was allowed before; a refusal leaves the handler more than it was given.
    let _ = setrlimit(Resource::Nofile, Rlimit { current: Some(soft), maximum: now.maximum });
}
