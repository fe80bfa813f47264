//! A worker's startup configuration, and its timeouts and buffer limits.

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::time::Duration;

use crate::id::InstanceId;

/// The startup configuration of a [`Worker`](super::Worker).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WorkerConfig {
    /// The name that is shown in executions. It need not be unique.
    pub name: Box<str>,
    /// A random nonzero id for this lifetime of the process, chosen by the host (P7.2).
    pub instance: InstanceId,
    /// The number of concurrent attempts, from 1 to `limits::WORKER_SLOTS_MAX`.
    pub slots: u32,
    /// The task types that the worker can run.
    pub kinds: Vec<Box<str>>,
    /// The queues that the worker serves. Empty means all.
    pub queues: Vec<Box<str>>,
    /// Labels in the form `key=value`.
    pub labels: Vec<Box<str>>,
    /// The gRPC addresses of the nodes, in the order to try them. At least one.
    pub servers: Vec<Box<str>>,
    /// The lease duration (P7.4). If this machine is lost, its work restarts elsewhere after this
    /// long. If the schedulers are unreachable, its handlers keep running for nearly this long.
    pub lease: Duration,
    /// Set by the watchdog after this instance's process and handlers have died. The worker runs
    /// nothing, and reports the instance's attempts as lost so that their leases need not expire.
    pub failure_report: bool,
    /// Whether the handlers can run durable tasks.
    pub durable: bool,
}

/// The connect timeout is short because a dead machine never responds and there are others to try.
pub const CONNECT_WAIT: Duration = Duration::from_secs(1);
/// The timeout for the reply to a `Hello`. A new leader replies only once it is ready (P2.4).
pub const WELCOME_WAIT: Duration = Duration::from_secs(3);
/// A session is abandoned when its oldest unanswered heartbeat is this old, which leaves time to
/// find another leader before handlers are stopped (P7.4).
pub const SILENCE_MAX: Duration = Duration::from_secs(4);
/// How long a session outlasts the last movement of bulk data. It is shorter than the time between
/// heartbeats, so that large heartbeats do not keep a session open by themselves.
pub const TRANSFER_SILENCE_MAX: Duration = Duration::from_millis(2_500);
/// The initial reconnect backoff.
pub const BACKOFF_MIN: Duration = Duration::from_millis(50);
/// The maximum backoff during the first tries. It is short because it adds to the pause that users
/// see during an election.
pub const BACKOFF_QUICK_MAX: Duration = Duration::from_millis(150);
/// The number of tries with the short backoff: about three elections.
pub const QUICK_TRIES: u32 = 25;
/// The maximum backoff after those tries.
pub const BACKOFF_MAX: Duration = Duration::from_secs(2);
/// How long a drained worker waits for its last results to be acknowledged.
pub const FINAL_ACK_WAIT: Duration = Duration::from_secs(10);
/// The drain timeout of a dismissed worker, which is longer than any attempt can take.
pub const DISMISS_TIMEOUT: Duration = Duration::from_secs(3_650 * 86_400);
/// The minimum interval between two chunks of an attempt's live output.
pub const OUTPUT_PERIOD: Duration = Duration::from_millis(20);
/// The largest chunk of live output, which gives 3 MiB/s for each followed attempt.
pub const OUTPUT_CHUNK_BYTES: usize = 64 << 10;
/// The output buffer of a followed attempt. Other attempts keep only the tail.
pub const LIVE_BYTES_MAX: usize = 1 << 20;
/// The cost of unacknowledged output at which an attached handler's writes block (P7.9). It is
/// twice the amount in flight, so the handler can keep writing meanwhile.
pub const ATTACHED_HELD_MAX: u64 = 8 << 20;
/// The fixed cost of a write in addition to its bytes, so that many small writes are limited too.
pub const WRITE_OVERHEAD: u64 = 64;
/// Output in flight to all attached readers together. Heartbeats queue behind it, and a 10 Mbit/s
/// link carries it before they time out.
pub const ATTACHED_SENT_BYTES: u64 = 4 << 20;
/// The same limit in frames: half of a connection's queue.
pub const ATTACHED_SENT_FRAMES: usize = 512;
/// Frames in flight for one attempt. They may be resent, so this is less than half of a reader's
/// queue on the leader.
pub const ATTACHED_FRAMES_MAX: usize = 100;
pub const ATTACHED_CHUNK_BYTES: usize = 256 << 10;
/// How long an attached attempt waits for an absent reader while there is a session. An election
/// and a reader's reconnection take a few seconds.
pub const READER_WAIT: Duration = Duration::from_secs(30);
/// Checkpoint frames per event-loop iteration: a quarter of a connection's queue.
pub const SAVES_PER_TURN: usize = 256;
/// Remembered stop requests for attempts that have not arrived (P7.6). This exceeds what a leader
/// has in flight to one worker.
pub const EARLY_STOPS_MAX: usize = 1_024;
/// Remembered ranges of tokens that this instance has received (P7.5). Tokens arrive almost in
/// order, so few ranges are needed. Older tokens count as received.
pub const SEEN_RANGES_MAX: usize = 16_384;
/// The minimum interval between two progress messages, and so the longest delay of a change.
pub const PROGRESS_PERIOD: Duration = Duration::from_millis(250);
