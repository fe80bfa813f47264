//! The configuration, inputs and effects of the client state machine.

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::time::Duration;

/// The retry policy of one call. The host keeps the request itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CallConfig {
    /// The gRPC addresses of the nodes to try, with the likely leader first. At least one.
    pub servers: Vec<Box<str>>,
    pub repeat: ResendPolicy,
    /// The time limit for the whole call.
    pub timeout: Duration,
    pub try_timeout: Duration,
    /// The number of rounds over all servers after which the call fails if none is reachable. Zero
    /// means until the call times out.
    pub rounds_max: u32,
    /// Seeds the backoff jitter.
    pub seed: u64,
}

/// Whether a request can be resent when its reply is lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum ResendPolicy {
    /// The request changes nothing, so it can be resent freely.
    Read,
    /// The request has an id that makes it idempotent (P8.2), and is resent with the same id. If no
    /// reply arrives in time, the outcome is unknown.
    SameId,
    /// The request is not idempotent, so it is resent only if it certainly had no effect.
    Once,
}

/// Identifies one try, that is, one transmission of the request. It increases within a call.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TryId(pub u32);

/// An input of the client state machine (P1.1).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Input {
    /// Time has passed. The first `Wake` sends the request.
    Wake,
    /// The event-loop iteration ends (P1.2). The client batches nothing, so this acts like `Wake`.
    Flush,
    /// A try has finished. The host sends this once for every `Send` that was not abandoned.
    Finished { attempt: TryId, result: TryResult },
}

/// The result of one try, as the host classifies it from the reply or the transport error.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TryResult {
    /// The node sent a final reply, which may be a refusal. The host keeps the reply.
    Replied,
    /// The node is not the leader and did nothing.
    NotLeader {
        /// The leader's gRPC address, if known.
        leader: Option<Box<str>>,
    },
    /// The node did nothing because it is overloaded, starting or stopping.
    Busy { retry_after_ms: u64 },
    /// The request never reached the node.
    Unreachable,
    /// The request may have reached the node, and its result is unknown.
    Unknown,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Send the request, and report the result with one `Input::Finished`.
    Send {
        attempt: TryId,
        server: Box<str>,
        /// An earlier try may have taken effect, so the request must be marked as a resend (P8.2).
        resend: bool,
    },
    /// The try has timed out, and its result is no longer needed.
    Abandon { attempt: TryId },
    /// The call is over. This is the last effect.
    Done(CallOutcome),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CallOutcome {
    /// A final reply arrived, and the host has it.
    Replied {
        attempt: TryId,
        /// The server that replied, which the next call should try first.
        server: Box<str>,
    },
    /// Nothing was done, and the last node to reply was busy (exit code 4).
    Busy,
    /// Nothing was done, because no leader was reachable (exit code 5).
    Unreachable,
    /// The request may have taken effect. Repeat it with the same id (exit code 6).
    Unknown,
}
