//! Wait entries, which record why queued runs did not start, and when the leader was absent or
//! late (P9.7).
//!
//! A *line* is the ready queue of one match class: a queue, a type and worker requirements. Entries
//! describe lines, never single tasks. The runs that wait for one concurrency key also form a line.

use alloc::boxed::Box;
use alloc::format;
use alloc::vec::Vec;

use xxhash_rust::xxh3::xxh3_64;

use crate::cursor::{Cursor, DecodeError, Put};
use crate::id::NodeId;
use crate::limits;
use crate::spec::{Rate, WorkerRequirements};
use crate::state::view::WaitCode;
use crate::time::Timestamp;

/// The size of an id, queue or type in UTF-8.
const NAME_BYTES_MAX: usize = 4 * limits::NAME_CHARS_MAX;
/// The size of a line's name: a queue, a type, separators and a hash.
const LINE_BYTES_MAX: usize = 2 * NAME_BYTES_MAX + 18;

/// The first byte of an event.
const LINE: u8 = 1;
const LEADER: u8 = 2;
/// A line whose reason has a [`LineDetail`].
const DETAILED_LINE: u8 = 3;
const OVERDUE: u8 = 4;

/// The line under which history keeps [`WaitEvent::Overdue`]. Every other name has a colon.
pub const OVERDUE_LINE: &str = "#overdue";

/// One observation of the leader. Entries are ordered by `at`, and then by change number.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WaitEntry {
    /// The time from which the entry holds. For a leader, that is the time of its log entry.
    pub at: Timestamp,
    pub event: WaitEvent,
}

/// The subject of a [`WaitEntry`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WaitEvent {
    /// The reason of a line has changed. It holds until the next entry of that line or of a leader.
    Line {
        /// The result of [`line_name`].
        line: Box<str>,
        /// `None` if the line is empty or its reason is unknown.
        reason: Option<LineReason>,
    },
    /// A leader has begun or resumed planning. This ends the reasons of all lines.
    Leader {
        node: NodeId,
        /// No leader has planned since this time. `None` if no timer or fire time was overdue.
        overdue_since: Option<Timestamp>,
        /// The latest time at which a leader is known to have been active.
        last_active_at: Timestamp,
        /// The node was the leader before, but could not plan for several seconds.
        is_stall: bool,
    },
    /// The leader has fallen behind with timers and fire times, or has caught up. Like a line's
    /// reason, this holds until the next such entry or that of a leader. It needs feature level 4.
    Overdue { is_behind: bool },
}

impl WaitEvent {
    /// The name of the line that history keeps the event under. That of a leader is empty.
    pub fn line(&self) -> &str {
        match self {
            Self::Line { line, .. } => line,
            Self::Leader { .. } => "",
            Self::Overdue { .. } => OVERDUE_LINE,
        }
    }
}

/// Why the queued runs of a line do not start.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LineReason {
    /// One of [`Self::CODES`].
    pub code: WaitCode,
    /// The taken slots of the matching workers that respond for `NoFreeSlot`, and the queue's open
    /// attempts for `QueueLimit`. Otherwise 0.
    pub used: u32,
    /// The total number of those slots, or the queue's concurrency limit. 0 if the numbers varied.
    pub limit: u32,
    /// The queue's rate limit for `RateLimit`. From level 4, also that of a key which it has closed.
    pub rate: Option<Rate>,
    /// The tasks that hold the largest parts of `used`, largest first.
    pub holders: Vec<SlotHolder>,
    /// Present from feature level 3. Without it, only `code` holds until the line's next entry, and
    /// the other fields may be wrong.
    pub detail: Option<LineDetail>,
}

/// Further causes of a line's wait.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LineDetail {
    /// The names of matching workers that do not respond or have disconnected, sorted.
    pub silent: Vec<Box<str>>,
    /// The task for which a matching worker keeps its free slots (P17.8). From level 4, the line of
    /// a key in an ordered queue has the task that must start next.
    pub reserved_for: Option<Box<str>>,
    /// The priority of a queued run that goes before those of the line with a lower one, or 0.
    pub priority: u8,
}

/// A task whose open attempts keep a line waiting.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SlotHolder {
    pub task: Box<str>,
    /// The task's part of [`LineReason::used`].
    pub slots: u32,
}

/// The name of a line in wait entries: `QUEUE:TYPE`, followed by a hash if that is ambiguous. Names
/// are stored in the history database, so the result must never change.
pub fn line_name(queue: &str, kind: &str, needs: &WorkerRequirements) -> Box<str> {
    let has_separator = |name: &str| name.contains([':', '#']);
    if *needs == WorkerRequirements::default() && !has_separator(queue) && !has_separator(kind) {
        return format!("{queue}:{kind}").into();
    }
    let mut bytes = Vec::new();
    bytes.put_text(queue);
    bytes.put_text(kind);
    needs.put(&mut bytes);
    format!("{queue}:{kind}#{:016x}", xxh3_64(&bytes)).into()
}

/// The name of a concurrency key's line. It is stored too, and no other line has an empty type.
pub fn key_line_name(queue: &str, key: &str) -> Box<str> {
    format!("{queue}:#{:016x}", xxh3_64(key.as_bytes())).into()
}

impl LineReason {
    /// The possible reasons. The position of a code is stored, so add new ones only at the end.
    pub const CODES: [WaitCode; 8] = [
        WaitCode::PausedCluster,
        WaitCode::PausedQueue,
        WaitCode::RateLimit,
        WaitCode::QueueLimit,
        WaitCode::KeyLimit,
        WaitCode::NoWorkerForType,
        WaitCode::NoWorkerForLabels,
        WaitCode::NoFreeSlot,
    ];
    /// The most holders, and the most silent workers.
    pub const HOLDERS_MAX: usize = 3;

    /// A reason without details.
    pub const fn new(code: WaitCode) -> Self {
        Self { code, used: 0, limit: 0, rate: None, holders: Vec::new(), detail: None }
    }

    fn put(&self, out: &mut Vec<u8>) {
        // Any other code gets a position that the decoder refuses.
        out.put_u8(Self::CODES.iter().take_while(|code| **code != self.code).count() as u8);
        out.put_u32(self.used);
        out.put_u32(self.limit);
        out.put_option(self.rate, |out, rate| {
            out.put_u32(rate.starts);
            out.put_u64(rate.period_ms);
        });
        out.put_list(&self.holders, |out, holder| {
            out.put_text(&holder.task);
            out.put_u32(holder.slots);
        });
        if let Some(LineDetail { silent, reserved_for, priority }) = &self.detail {
            out.put_list(silent, |out, name| out.put_text(name));
            out.put_option(reserved_for.as_deref(), |out, task| out.put_text(task));
            out.put_u8(*priority);
        }
    }

    fn read(from: &mut Cursor<'_>) -> Result<Self, DecodeError> {
        Ok(Self {
            code: from.one_of("a wait reason", &Self::CODES)?,
            used: from.u32()?,
            limit: from.u32()?,
            rate: from.option(|from| Ok(Rate { starts: from.u32()?, period_ms: from.u64()? }))?,
            holders: from.list(Self::HOLDERS_MAX, |from| {
                Ok(SlotHolder { task: read_name(from, NAME_BYTES_MAX)?, slots: from.u32()? })
            })?,
            detail: None,
        })
    }

    fn read_detailed(from: &mut Cursor<'_>) -> Result<Self, DecodeError> {
        let reason = Self::read(from)?;
        let detail = LineDetail {
            silent: from.list(Self::HOLDERS_MAX, |from| read_name(from, NAME_BYTES_MAX))?,
            reserved_for: from.option(|from| read_name(from, NAME_BYTES_MAX))?,
            priority: from.u8()?,
        };
        Ok(Self { detail: Some(detail), ..reason })
    }
}

impl WaitEntry {
    /// The size of the entry's text.
    pub(crate) fn bytes(&self) -> usize {
        let WaitEvent::Line { line, reason } = &self.event else { return 0 };
        let holders = reason.iter().flat_map(|reason| &reason.holders);
        let names =
            self.detail().into_iter().flat_map(|it| it.silent.iter().chain(&it.reserved_for));
        line.len() + holders.map(|it| &it.task).chain(names).map(|it| it.len()).sum::<usize>()
    }

    /// The part of the entry that needs feature level 3.
    pub const fn detail(&self) -> Option<&LineDetail> {
        match &self.event {
            WaitEvent::Line { reason: Some(reason), .. } => reason.detail.as_ref(),
            WaitEvent::Line { reason: None, .. }
            | WaitEvent::Leader { .. }
            | WaitEvent::Overdue { .. } => None,
        }
    }

    pub(crate) fn put(&self, out: &mut Vec<u8>) {
        out.put_time(self.at);
        match &self.event {
            WaitEvent::Line { line, reason } => {
                let detailed = reason.as_ref().filter(|it| it.detail.is_some());
                out.put_u8(if detailed.is_some() { DETAILED_LINE } else { LINE });
                out.put_text(line);
                match detailed {
                    Some(reason) => reason.put(out),
                    None => out.put_option(reason.as_ref(), |out, reason| reason.put(out)),
                }
            }
            WaitEvent::Leader { node, overdue_since, last_active_at, is_stall } => {
                out.put_u8(LEADER);
                out.put_u64(node.0);
                out.put_option(*overdue_since, Vec::put_time);
                out.put_time(*last_active_at);
                out.put_flag(*is_stall);
            }
            WaitEvent::Overdue { is_behind } => {
                out.put_u8(OVERDUE);
                out.put_flag(*is_behind);
            }
        }
    }

    pub(crate) fn read(from: &mut Cursor<'_>) -> Result<Self, DecodeError> {
        let at = from.time()?;
        let event = match from.u8()? {
            LINE => WaitEvent::Line {
                line: read_name(from, LINE_BYTES_MAX)?,
                reason: from.option(LineReason::read)?,
            },
            DETAILED_LINE => WaitEvent::Line {
                line: read_name(from, LINE_BYTES_MAX)?,
                reason: Some(LineReason::read_detailed(from)?),
            },
            LEADER => WaitEvent::Leader {
                node: NodeId(from.u64()?),
                overdue_since: from.option(Cursor::time)?,
                last_active_at: from.time()?,
                is_stall: from.flag()?,
            },
            OVERDUE => WaitEvent::Overdue { is_behind: from.flag()? },
            other => return Err(DecodeError::Tag("a wait event", other)),
        };
        Ok(Self { at, event })
    }
}

fn read_name(from: &mut Cursor<'_>, bytes_max: usize) -> Result<Box<str>, DecodeError> {
    let name = from.text()?;
    let fits = (1..=bytes_max).contains(&name.len());
    if fits { Ok(name.into()) } else { Err(DecodeError::Range("a name in a wait entry")) }
}
