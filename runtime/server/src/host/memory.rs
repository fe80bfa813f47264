//! Records whether this process is short of memory, and refuses new work while it is.
//!
//! The flag is global because the memory limit applies to the process. `dtask serve` and
//! `dtask dev` set it. The leader limits the growth of work that is already accepted.

use std::fmt;
use std::sync::{PoisonError, RwLock};

use dtask_core::api::{Mutation, Rejection, Request};

/// Memory is freed when tasks finish, which takes longer than a commit.
const RETRY_AFTER_MS: u64 = 1_000;

static SHORTAGE: RwLock<Option<Shortage>> = RwLock::new(None);

/// Why a node has no memory for new work. `limit` is that of its cgroup or machine, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shortage {
    /// The process uses its whole share of the limit.
    Process { limit: u64 },
    /// The processes of the cgroup together are close to the limit.
    Cgroup { limit: u64 },
}

impl fmt::Display for Shortage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Process { limit } => write!(
                f,
                "the node has used the share of its {} MiB memory limit that is available for \
                 tasks, so it rejects new tasks and may delay workflows and children; add workers, \
                 cancel tasks, or give every node more memory",
                limit >> 20
            ),
            Self::Cgroup { limit } => write!(
                f,
                "the processes in the node's cgroup have almost reached their {} MiB memory \
                 limit, so the node rejects new tasks; raise the limit, or move the other \
                 processes",
                limit >> 20
            ),
        }
    }
}

pub fn set(shortage: Option<Shortage>) {
    *SHORTAGE.write().unwrap_or_else(PoisonError::into_inner) = shortage;
}

/// Returns the result of the latest measurement.
pub fn shortage() -> Option<Shortage> {
    *SHORTAGE.read().unwrap_or_else(PoisonError::into_inner)
}

/// Returns the rejection for a request that would add work while memory is short.
pub(crate) fn refusal(request: &Request) -> Option<Rejection> {
    // A claim is included, so that a refused submit does not use up its idempotency key.
    let adds_work = matches!(
        request,
        Request::Submit(_)
            | Request::Resubmit(_)
            | Request::Mutate(
                Mutation::Claim { .. }
                    | Mutation::Trigger { .. }
                    | Mutation::Backfill { range: Some(_), .. }
            )
    );
    let what = adds_work.then(shortage)??.to_string();
    Some(Rejection::full(what, RETRY_AFTER_MS))
}
