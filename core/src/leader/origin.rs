//! Why the leader proposed each command, so that the result of `apply` reaches the right receiver.

use alloc::boxed::Box;

use crate::id::{InstanceId, Serial, SessionId, Ticket, Token};
use crate::state::view::{TaskStatus, TaskView};
use crate::time::Timestamp;

/// Why the leader proposed a command, and who waits for its result.
///
/// A *planning* command is one that the leader derives from the current state. Only one entry of
/// them is in flight at a time (P2.3). `open` names the worker on which a slot is reserved for the
/// command's run. `unreserved` means that the command may make a run ready without such a slot.
#[derive(Clone, Debug, PartialEq)]
pub enum Origin {
    /// One task of a submit.
    Submit {
        id: Box<str>,
        call: u64,
        place: u32,
        /// The task's status unless it starts immediately.
        status: TaskStatus,
        /// The task's first fire time or due time.
        due: Option<Timestamp>,
        open: Option<InstanceId>,
        loose: bool,
    },
    /// A cancel, trigger, retry, pause, resume or backfill of a task.
    Change {
        ticket: Ticket,
        id: Box<str>,
        /// The task as read from the history database, if it was not in memory.
        was: Option<Box<TaskView>>,
        open: Option<InstanceId>,
        loose: bool,
    },
    /// An update of a task's spec. It counts as planning, because a concurrent plan could start a
    /// run on a worker that no longer suits the task.
    Edit {
        ticket: Ticket,
        id: Box<str>,
        serial: Serial,
    },
    Delete {
        ticket: Ticket,
        was: Box<TaskView>,
    },
    /// The recording of an idempotency key.
    Claim {
        ticket: Ticket,
    },
    /// A change of a queue's pause or limits.
    Valve {
        ticket: Ticket,
        queue: Box<str>,
    },
    Pass {
        ticket: Ticket,
        name: Box<str>,
    },
    Settings {
        ticket: Ticket,
    },
    /// The start or end of a node or database fault.
    Fault,
    /// A worker's report that an attempt has finished.
    Report {
        session: SessionId,
        token: Token,
    },
    /// The start of a ready run on reserved slots. Planning.
    Open {
        instance: InstanceId,
        slots: u32,
    },
    /// The start of a workflow or broadcast. Planning.
    Begin,
    /// A checkpoint that an attempt has saved.
    Save,
    /// A fire time, or the correction of one. Planning.
    Fire {
        open: Option<InstanceId>,
        loose: bool,
    },
    /// The expiry of a lease. Planning.
    Lost {
        token: Token,
    },
    /// The expiry of a run timeout on the leader's clock. Planning.
    TimeOut,
    Register {
        instance: InstanceId,
    },
    Retire {
        instance: InstanceId,
    },
    /// The pause of this cluster after a restored cluster has replaced it.
    Heir,
    Stored,
    /// The dropping of changes that history has not stored (P9.5).
    Dropped,
    Addresses,
    Raise,
    /// The principal of the commands that follow in the entry.
    By,
}

impl Origin {
    /// Whether the command belongs to the single planning entry (P2.3).
    pub const fn is_planning(&self) -> bool {
        match self {
            Self::Open { .. }
            | Self::Fire { .. }
            | Self::Lost { .. }
            | Self::TimeOut
            | Self::Begin
            | Self::Edit { .. } => true,
            Self::Submit { .. }
            | Self::Change { .. }
            | Self::Delete { .. }
            | Self::Claim { .. }
            | Self::Valve { .. }
            | Self::Pass { .. }
            | Self::Settings { .. }
            | Self::Fault
            | Self::Report { .. }
            | Self::Register { .. }
            | Self::Retire { .. }
            | Self::Heir
            | Self::Save
            | Self::Stored
            | Self::Dropped
            | Self::Addresses
            | Self::Raise
            | Self::By => false,
        }
    }

    pub fn promised(&self) -> Option<(InstanceId, u32)> {
        match self {
            Self::Submit { open, .. } | Self::Fire { open, .. } | Self::Change { open, .. } => {
                open.map(|instance| (instance, 1))
            }
            Self::Open { instance, slots } => Some((*instance, *slots)),
            Self::Edit { .. }
            | Self::Delete { .. }
            | Self::Claim { .. }
            | Self::Valve { .. }
            | Self::Pass { .. }
            | Self::Settings { .. }
            | Self::Fault
            | Self::Report { .. }
            | Self::Lost { .. }
            | Self::TimeOut
            | Self::Begin
            | Self::Register { .. }
            | Self::Retire { .. }
            | Self::Heir
            | Self::Save
            | Self::Stored
            | Self::Dropped
            | Self::Addresses
            | Self::Raise
            | Self::By => None,
        }
    }

    /// Whether the command may make a run ready without a reserved slot. While such a command is in
    /// flight, later runs get no reservation, or they would overtake that run (P2.2).
    pub const fn is_loose(&self) -> bool {
        match self {
            Self::Submit { loose, .. } | Self::Fire { loose, .. } | Self::Change { loose, .. } => {
                *loose
            }
            // Runs that were held back may become ready.
            Self::Valve { .. } | Self::Edit { .. } => true,
            Self::Delete { .. }
            | Self::Claim { .. }
            | Self::Pass { .. }
            | Self::Settings { .. }
            | Self::Fault
            | Self::Report { .. }
            | Self::Open { .. }
            | Self::Lost { .. }
            | Self::TimeOut
            | Self::Begin
            | Self::Register { .. }
            | Self::Retire { .. }
            | Self::Heir
            | Self::Save
            | Self::Stored
            | Self::Dropped
            | Self::Addresses
            | Self::Raise
            | Self::By => false,
        }
    }

    /// The client that waits for this one command. A submit's client waits for several.
    pub(super) const fn ticket(&self) -> Option<Ticket> {
        match self {
            Self::Change { ticket, .. }
            | Self::Edit { ticket, .. }
            | Self::Delete { ticket, .. }
            | Self::Claim { ticket }
            | Self::Valve { ticket, .. }
            | Self::Settings { ticket }
            | Self::Pass { ticket, .. } => Some(*ticket),
            Self::Submit { .. }
            | Self::Report { .. }
            | Self::Open { .. }
            | Self::Fire { .. }
            | Self::Lost { .. }
            | Self::TimeOut
            | Self::Begin
            | Self::Save
            | Self::Register { .. }
            | Self::Retire { .. }
            | Self::Heir
            | Self::Stored
            | Self::Dropped
            | Self::Fault
            | Self::Addresses
            | Self::Raise
            | Self::By => None,
        }
    }
}
