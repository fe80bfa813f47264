//! Why a question was refused, and what its caller can do.

use alloc::boxed::Box;

use crate::id::NodeId;
use crate::state::view::TaskStatus;

/// Why the answer is no. The reasons are the closed list of docs/reference/errors.md.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Rejection {
    /// The id names a task with another spec. HTTP 409.
    IdConflict {
        /// The id.
        id: Box<str>,
    },
    /// The request id came before, with another request. HTTP 422.
    RequestReused,
    /// Nothing is known by that id. HTTP 404.
    NotFound {
        /// The id.
        id: Box<str>,
    },
    /// The task has already ended. HTTP 409.
    Terminal {
        /// How.
        status: TaskStatus,
    },
    /// The task has been changed since the revision that the request names. HTTP 412.
    Revision {
        /// The one that it has.
        is: u32,
    },
    /// The only run of the task has begun, and keeps the spec that it began with. HTTP 409.
    Begun,
    /// A backfill of the task is under way. HTTP 409.
    Backfilling,
    /// The request needs a higher feature level than the cluster has. HTTP 409.
    NeedsLevel {
        /// The feature that was requested, as the subject of a sentence.
        feature: &'static str,
        /// The level that introduces the feature.
        needed: u32,
        /// The cluster's level.
        level: u32,
    },
    /// The fire time or payload of the run to retry is no longer known. HTTP 409.
    RunInputUnknown {
        /// Which input is missing, and what to do instead.
        detail: Box<str>,
    },
    /// The task is running and the request did not say to stop it. HTTP 409.
    Running,
    /// A request that only the leader answers reached another node; the host forwards it there.
    NotLeader {
        /// The leader's gRPC address if it is known.
        leader: Option<(NodeId, Box<str>)>,
    },
    /// Nobody leads. HTTP 503.
    NoLeader,
    /// The leader was lost after it proposed; repeat with the same id. HTTP 503.
    OutcomeUnknown,
    /// A re-send of an id that is unknown, at a time when ids are forgotten sooner than they should
    /// be: it may have run, and is not run now. HTTP 503.
    Forgotten,
    /// A re-send of a submit that was accepted, and whose task was deleted since: nothing is made
    /// (P8.2). HTTP 410.
    Deleted {
        /// The id.
        id: Box<str>,
    },
    /// What became of the task is lost in a gap of history (P9.5), so it is left as it is. HTTP 409.
    InGap,
    /// Without that node no majority of the voters would be left alive. HTTP 409.
    QuorumAtRisk {
        /// How many, and what to do first.
        detail: Box<str>,
    },
    /// The caller's pass does not reach so far, or was taken back meanwhile. HTTP 403.
    Forbidden,
    /// It comes after a task that is not in memory: history may know how that ended.
    UpstreamUnknown,
    /// A bound is reached. HTTP 429.
    Full {
        /// Which bound, in words with its number.
        what: Box<str>,
        /// When to try again, in milliseconds.
        retry_after_ms: u64,
    },
    /// The node is shutting down or not started. HTTP 503.
    Unavailable {
        /// For people.
        reason: Box<str>,
    },
    /// The request makes no sense for this task (trigger of a running one-shot, …). HTTP 400.
    Invalid {
        /// Which field.
        field: Box<str>,
        /// For people.
        detail: Box<str>,
    },
}
