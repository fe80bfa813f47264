//! What a worker is told at its start, and its measures of time.

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::time::Duration;

use crate::id::InstanceId;

/// What a worker is told at its start.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WorkerConfig {
    /// Its name; executions show it. Need not be unique.
    pub name: Box<str>,
    /// This life of the process: drawn at random by the host, never zero (P7.2).
    pub instance: InstanceId,
    /// How many attempts it runs at once; 1 to `limits::WORKER_SLOTS_MAX`.
    pub slots: u32,
    /// Types that it can run.
    pub kinds: Vec<Box<str>>,
    /// Queues that it serves; empty means all.
    pub queues: Vec<Box<str>>,
    /// `k=v` labels.
    pub labels: Vec<Box<str>>,
    /// gRPC `host:port` of the nodes to ask, at least one, in the order of asking.
    pub servers: Vec<Box<str>>,
    /// How long its leases are to last (P7.4): so long another worker waits for what this one ran
    /// when its machine vanishes, and its handlers outlive the schedulers' absence nearly as long.
    pub lease: Duration,
    /// The process of this instance is dead, and every handler with it: who was watching speaks in
    /// its place, once, so that nobody waits for its leases. It runs nothing.
    pub heir: bool,
}

/// How long a connection may take to stand: a dead machine says nothing, and there are others.
pub const CONNECT_WAIT: Duration = Duration::from_secs(1);
/// How long a Hello may go unanswered: a new leader answers once it has woken (P2.4).
pub const WELCOME_WAIT: Duration = Duration::from_secs(3);
/// Since the sending of the oldest unanswered heartbeat: the session is given up, early enough
/// that another leader can be found before handlers are stopped (P7.4).
pub const SILENCE_MAX: Duration = Duration::from_secs(4);
/// How long a session outlasts the last movement of bulk data. It is shorter than the time between
/// heartbeats, so that large heartbeats do not keep a session open by themselves.
pub const TRANSFER_SILENCE_MAX: Duration = Duration::from_millis(2_500);
/// The first wait between two tries to connect.
pub const BACKOFF_MIN: Duration = Duration::from_millis(50);
/// The longest wait between two of the first tries: while an election lasts, every wait is added
/// to the pause that users see.
pub const BACKOFF_QUICK_MAX: Duration = Duration::from_millis(150);
/// How many tries are quick: about three elections long.
pub const QUICK_TRIES: u32 = 25;
/// The longest wait between two tries to connect.
pub const BACKOFF_MAX: Duration = Duration::from_secs(2);
/// How long a drained worker waits for its last results to be acknowledged.
pub const FAREWELL_WAIT: Duration = Duration::from_secs(10);
/// How long a dismissed worker goes on with what it runs: longer than any attempt may take.
pub const DISMISSED_WITHIN: Duration = Duration::from_secs(3_650 * 86_400);
/// Live output of one attempt leaves at most this often…
pub const OUTPUT_PERIOD: Duration = Duration::from_millis(20);
/// …and at most this much at a time: 3 MiB/s for each attempt that someone watches.
pub const OUTPUT_PIECE_BYTES: usize = 64 << 10;
/// Kept output of an attempt that someone watches; others keep the tail alone.
pub const LIVE_BYTES_MAX: usize = 1 << 20;
/// What an attached attempt may have written and its reader not taken (P7.9): twice what is under way
/// to the reader, so that the handler writes on while that travels. Its writes then wait.
pub const ATTACHED_HELD_MAX: u64 = 8 << 20;
/// What a write weighs beyond its bytes, so that many small ones are bounded too.
pub const WRITE_WEIGHT: u64 = 64;
/// Output under way to attached readers and not taken, of all attempts together: heartbeats stand
/// behind it, and a link of 10 Mbit/s carries it within their patience.
pub const ATTACHED_SENT_BYTES: u64 = 4 << 20;
/// The same in frames: half of what a connection queues.
pub const ATTACHED_SENT_FRAMES: usize = 512;
/// Of one attempt: less than half of a reader's queue on the leader, since it may be sent again.
pub const ATTACHED_FRAMES_MAX: usize = 100;
/// One frame of it.
pub const ATTACHED_PIECE_BYTES: usize = 256 << 10;
/// How long an attached attempt keeps its output for a reader that is not there, while a leader is:
/// an election and a reader's way to another node take a few seconds. Then it goes on as any other.
pub const READER_WAIT: Duration = Duration::from_secs(30);
/// Saves that leave in one turn, a frame each: a quarter of what a connection queues.
pub const SAVES_PER_TURN: usize = 256;
/// Reports in one frame, in number…
pub const REPORTS_PER_FRAME: usize = 1_000;
/// …and in bytes: a quarter of what a message may hold.
pub const REPORT_BYTES_PER_FRAME: usize = 4 << 20;
/// Remembered stops of attempts that have not been opened (P7.6): more than a leader has in
/// flight to one worker.
pub const EARLY_STOPS_MAX: usize = 1_024;
/// Remembered runs of tokens that were once held (P7.5). Tokens come nearly in order, so a few
/// ranges say it; what is older than the bound counts as held.
pub const SEEN_RANGES_MAX: usize = 16_384;
