//! Limits the growth of accepted work while the node is short of memory (S157).
//!
//! The host then refuses new work, but accepted work can still multiply: a schedule adds runs, a
//! workflow adds steps, and a durable run adds children and results. Together they may add a
//! *headroom* to the size that the unfinished work had when the shortage began. Beyond that, they
//! can only reuse the memory of work that has finished. The budget counts the replicated state and
//! not the process, because an allocator can keep memory that is free.
//!
//! Upholds L34: each kind of growth stops earlier than the growth that it needs in order to finish.
//! The children of a `map` can therefore not use up the memory for their own children or results.

use crate::api::Rejection;
use crate::id::RecordRef;
use crate::limits;
use crate::state::State;

/// The headroom is divided into this many parts.
const PARTS: u64 = 16;
/// The parts that additional runs of schedules may use. Each level of nesting gets one more.
const RUNS_PARTS: u64 = PARTS - limits::CHILD_DEPTH_MAX as u64 - 3;
/// Memory is freed when tasks finish, which takes longer than a commit.
const RETRY_AFTER_MS: u64 = 1_000;

/// The ways out of a shortage, for the end of an error message.
pub(super) const ADVICE: &str = "add workers, cancel tasks, or give every node more memory";

/// A way in which accepted work grows.
#[derive(Clone, Copy, Debug)]
pub(super) enum Growth {
    /// Another run of a schedule that already has unfinished ones, or of a backfill.
    Runs,
    /// The steps or the children of this run.
    TasksOf(RecordRef),
    /// The result of a durable function's step.
    Results,
}

/// How far accepted work may grow. The default has no limit.
#[derive(Clone, Copy, Debug, Default)]
pub struct MemoryBudget(Option<Shortage>);

#[derive(Clone, Copy, Debug)]
struct Shortage {
    /// [`State::unfinished_bytes`] when the shortage began.
    base: u64,
    headroom: u64,
}

impl MemoryBudget {
    /// Begins a shortage or changes its headroom, which is in bytes. `None` ends it.
    pub fn set(&mut self, headroom: Option<u64>, state: &State) {
        let base = self.0.map_or(state.unfinished_bytes(), |shortage| shortage.base);
        self.0 = headroom.map(|headroom| Shortage { base, headroom });
    }

    pub(super) const fn is_short(self) -> bool {
        self.0.is_some()
    }

    /// Whether `growth` may start, if `planned` bytes are not in `state` yet. Its own size does not
    /// count, so that no item is too large to ever start.
    pub(super) fn admits(self, growth: Growth, planned: u64, state: &State) -> bool {
        let Some(Shortage { base, headroom }) = self.0 else { return true };
        let parts = match growth {
            Growth::Runs => RUNS_PARTS,
            Growth::TasksOf(run) => RUNS_PARTS + 1 + state.depth(run),
            Growth::Results => PARTS,
        };
        state.unfinished_bytes() + planned < base.saturating_add(headroom / PARTS * parts)
    }
}

/// The rejection of a request that would make a task larger. `what` names the request.
pub(super) fn rejection(what: &str) -> Rejection {
    let what = alloc::format!("the leader is short of memory, and rejects {what}; {ADVICE}");
    Rejection::full(what, RETRY_AFTER_MS)
}
