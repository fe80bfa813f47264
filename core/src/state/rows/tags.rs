//! The numeric tags of log commands and stored rows, shared by the encoders and the decoders.
//! They are the disk format: never change or reuse a number.

use crate::spec::StopReason;
use crate::state::view::{RunCause, TaskStatus};

/// The first byte of a command.
pub(crate) mod command {
    pub(crate) const CREATE: u8 = 1;
    pub(crate) const OPEN: u8 = 2;
    pub(crate) const CLOSE: u8 = 3;
    pub(crate) const FIRE: u8 = 4;
    pub(crate) const HISTORY_STORED: u8 = 5;
    pub(crate) const CANCEL: u8 = 6;
    pub(crate) const TIME_OUT: u8 = 7;
    pub(crate) const TRIGGER: u8 = 8;
    pub(crate) const DELETE: u8 = 9;
    pub(crate) const REGISTER_INSTANCE: u8 = 10;
    pub(crate) const RETIRE_INSTANCE: u8 = 11;
    pub(crate) const SET_ADDRESSES: u8 = 12;
    pub(crate) const HISTORY_DROPPED: u8 = 13;
    /// A command on an archived task. A tag from [`super::archived`] follows its id and serial.
    pub(crate) const ARCHIVED: u8 = 14;
    pub(crate) const CLAIM: u8 = 15;
    pub(crate) const RAISE_LEVEL: u8 = 16;
    pub(crate) const UPDATE: u8 = 17;
    pub(crate) const PAUSE: u8 = 18;
    pub(crate) const RESUME: u8 = 19;
    pub(crate) const SET_QUEUE_PAUSE: u8 = 20;
    pub(crate) const LIMIT: u8 = 21;
    pub(crate) const BACKFILL: u8 = 30;
    pub(crate) const SET_GRANT: u8 = 31;
    pub(crate) const ON_BEHALF_OF: u8 = 32;
    pub(crate) const BEGIN: u8 = 33;
    pub(crate) const SAVE: u8 = 34;
    pub(crate) const SKIP_AHEAD: u8 = 35;
    pub(crate) const RESCHEDULE: u8 = 40;
    pub(crate) const SETTINGS: u8 = 41;
    pub(crate) const FAULT: u8 = 42;
    pub(crate) const OBSERVE: u8 = 43;
    pub(crate) const TROUBLE: u8 = 44;
    pub(crate) const ERASE: u8 = 45;
    pub(crate) const WRITE: u8 = 46;
    pub(crate) const SEND_EVENT: u8 = 47;
    pub(crate) const SET_CALENDAR: u8 = 48;
    /// A `Reschedule` that holds the fire time. The reason comes first.
    pub(crate) const HOLD: u8 = 49;
}

/// The optional last part of a `Fire` command.
pub(crate) mod fire {
    pub(crate) const BACKFILL: u8 = 1;
    pub(crate) const CALENDAR: u8 = 2;
    /// Precedes the others: the time from which the run has moved.
    pub(crate) const MOVED: u8 = 3;
}

/// The operation of a command on an archived task.
pub(crate) mod archived {
    pub(crate) const RERUN: u8 = 1;
    pub(crate) const DELETE: u8 = 2;
    pub(crate) const REVIVE: u8 = 3;
}

/// When a task starts, in commands and in spec hashes.
pub(crate) mod start {
    pub(crate) const READY: u8 = 1;
    pub(crate) const AT: u8 = 2;
    pub(crate) const RECURRING: u8 = 3;
}

/// Flags in the priority byte of a `Create` command. A priority is at most 9.
pub(crate) mod priority {
    /// The id was generated for this submit (P8.2).
    pub(crate) const GENERATED: u8 = 0x10;
    /// The number of a dedup entry follows, after any trace context (P8.2).
    pub(crate) const ABSENT: u8 = 0x20;
    /// A trace context follows.
    pub(crate) const TRACED: u8 = 0x40;
    /// The request is a resend (P8.2).
    pub(crate) const RESEND: u8 = 0x80;
    pub(crate) const FLAGS: u8 = GENERATED | ABSENT | TRACED | RESEND;
}

/// The kind of a rerun. Optional prefixes precede it in this order:
/// `ORIGINAL`, `ARCHIVED_UPSTREAMS`, `OWN`.
pub(crate) mod rerun {
    pub(crate) const TRIGGER: u8 = 1;
    pub(crate) const RETRY_LATEST: u8 = 2;
    pub(crate) const RETRY: u8 = 3;
    /// Prefix: the overlap override and the payload of the run.
    pub(crate) const OWN: u8 = 9;
    /// Prefix, directly after `ORIGINAL`: the time from which the repeated run had moved.
    pub(crate) const MOVED: u8 = 0x7c;
    /// Prefix, after `ORIGINAL`: the journal that a retry reuses.
    pub(crate) const JOURNAL: u8 = 0x7d;
    /// Prefix: the run that a retry repeats.
    pub(crate) const ORIGINAL: u8 = 0x7e;
    /// Prefix: the outcomes of archived upstream tasks.
    pub(crate) const ARCHIVED_UPSTREAMS: u8 = 0x7f;
}

/// The optional fields of a queue's limits, in the command and in the row.
pub(crate) mod limit {
    pub(crate) const RATE: u8 = 1;
    pub(crate) const PER_KEY: u8 = 2;
    pub(crate) const KEY_RATE: u8 = 3;
    pub(crate) const BURST: u8 = 4;
    pub(crate) const ORDERED: u8 = 5;
}

/// How a command changes one limit.
pub(crate) mod patch {
    pub(crate) const CLEAR: u8 = 0;
    pub(crate) const SET: u8 = 1;
    pub(crate) const KEEP: u8 = 2;
}

/// The first byte of a row in the digest, and of an item in a snapshot.
pub(crate) mod kind {
    /// Only in a snapshot: the end of the stream.
    pub(crate) const END: u8 = 0;
    pub(crate) const META: u8 = 1;
    pub(crate) const RECORD: u8 = 2;
    pub(crate) const BODY: u8 = 3;
    pub(crate) const ATTEMPT: u8 = 4;
    pub(crate) const INSTANCE: u8 = 5;
    pub(crate) const MEMBER: u8 = 6;
    pub(crate) const DEDUP: u8 = 7;
    /// Only in a snapshot, before the first record that uses the profile.
    pub(crate) const PROFILE: u8 = 8;
    pub(crate) const PAUSE: u8 = 9;
    pub(crate) const LIMIT: u8 = 10;
    pub(crate) const GRANT: u8 = 11;
    pub(crate) const AUDIT: u8 = 12;
    pub(crate) const CONDITIONS: u8 = 13;
    pub(crate) const DEPENDENCY: u8 = 14;
    pub(crate) const RESUMED: u8 = 15;
    pub(crate) const SKIPS: u8 = 16;
    pub(crate) const SETTINGS: u8 = 17;
    pub(crate) const EVICTIONS: u8 = 18;
    pub(crate) const WAIT: u8 = 19;
    pub(crate) const CLAIM: u8 = 20;
    pub(crate) const KEY_RATE: u8 = 21;
    pub(crate) const KEY_RATE_REVIEW: u8 = 22;
    pub(crate) const TROUBLE: u8 = 23;
    pub(crate) const JOURNAL: u8 = 24;
    pub(crate) const JOURNAL_CHANGE: u8 = 25;
    pub(crate) const CALENDAR: u8 = 26;
    pub(crate) const FAILED_COMPENSATION: u8 = 27;
}

/// The phase in the row of a record.
pub(crate) mod phase {
    pub(crate) const WAITING: u8 = 1;
    pub(crate) const READY: u8 = 2;
    pub(crate) const RUNNING: u8 = 3;
    pub(crate) const SCHEDULED: u8 = 4;
    pub(crate) const DONE: u8 = 5;
    pub(crate) const HELD: u8 = 6;
    pub(crate) const BEHIND_KEY: u8 = 7;
}

/// The low bits of the first byte of a task's series.
pub(crate) mod series {
    pub(crate) const ONE_OFF: u8 = 0;
    pub(crate) const SCHEDULE: u8 = 1;
    pub(crate) const BACKFILLING: u8 = 2;
}

// The tags of these enums are their discriminants, which the encoders write with `as u8`.

pub(crate) fn status(tag: u8) -> Option<TaskStatus> {
    use TaskStatus::{Cancelled, Failed, Ready, Running, Skipped, Succeeded, Waiting};
    let all = [Waiting, Ready, Running, Succeeded, Failed, Cancelled, Skipped];
    all.into_iter().find(|status| *status as u8 == tag)
}

pub(crate) fn cause(tag: u8) -> Option<RunCause> {
    use RunCause::{Backfill, Retry, Schedule, Submit, Trigger};
    [Submit, Schedule, Trigger, Retry, Backfill].into_iter().find(|cause| *cause as u8 == tag)
}

pub(crate) fn stop(tag: u8) -> Option<StopReason> {
    let all = [StopReason::Cancelled, StopReason::TimedOut, StopReason::Terminated];
    all.into_iter().find(|stop| *stop as u8 == tag)
}
