//! Why the leader proposed each command, so that the result of `apply` reaches the right receiver.

use alloc::boxed::Box;

use crate::id::{InstanceId, Serial, SessionId, Ticket, Token};
use crate::state::view::{TaskStatus, TaskView};
use crate::time::Timestamp;

/// Why a command was proposed, and who waits for its answer.
#[derive(Clone, Debug, PartialEq)]
pub enum Origin {
    /// A task of a submit.
    Submit {
        /// The task's id.
        id: Box<str>,
        /// Which submit.
        call: u64,
        /// Which of its tasks.
        place: u32,
        /// The status that it has if it does not open.
        status: TaskStatus,
        /// Its first fire time or due time.
        due: Option<Timestamp>,
        /// The slot promised to it (P2.3).
        open: Option<InstanceId>,
        /// As of a change.
        loose: bool,
    },
    /// A caller's cancel, trigger or retry.
    Change {
        /// Who waits.
        ticket: Ticket,
        /// The task's id, to answer with the task.
        id: Box<str>,
        /// The task as history told of it, if it was not in memory.
        was: Option<Box<TaskView>>,
        /// The slot promised to a triggered run.
        open: Option<InstanceId>,
        /// A run may become ready by it with no slot promised.
        loose: bool,
    },
    /// A caller's edit. Planning: what is planned beside it might start a run on a worker that does not
    /// serve it any more.
    Edit {
        /// Who waits.
        ticket: Ticket,
        /// The task's id, to answer with the task.
        id: Box<str>,
        /// Which of those that had it.
        serial: Serial,
    },
    /// A caller's delete.
    Delete {
        /// Who waits.
        ticket: Ticket,
        /// The task as it was.
        was: Box<TaskView>,
    },
    /// A request id put on record.
    Claim {
        /// Who waits.
        ticket: Ticket,
    },
    /// What a queue may start.
    Valve {
        /// Who waits.
        ticket: Ticket,
        /// Its name.
        queue: Box<str>,
    },
    /// Whom the doors let in.
    Pass {
        /// Who waits.
        ticket: Ticket,
        /// The pass's name.
        name: Box<str>,
    },
    /// An update of the cluster's settings.
    Settings {
        /// Who waits.
        ticket: Ticket,
    },
    /// The start or end of a fault.
    Fault,
    /// A worker's report.
    Report {
        /// Over which session it came.
        session: SessionId,
        /// Which attempt.
        token: Token,
    },
    /// A ready run meets a free slot. Planning.
    Open {
        /// Whose slots are promised to it.
        instance: InstanceId,
        /// How many.
        slots: u32,
    },
    /// A run with steps begins. Planning.
    Begin,
    /// What an attempt has saved.
    Save,
    /// A fire time. Planning.
    Fire {
        /// The slot promised to its run.
        open: Option<InstanceId>,
        /// As of a change.
        loose: bool,
    },
    /// A lease ended. Planning.
    Lost {
        /// Whose.
        token: Token,
    },
    /// A run timeout's backstop. Planning.
    TimeOut,
    /// A worker's instance.
    Register {
        /// Which.
        instance: InstanceId,
    },
    /// An instance that is gone.
    Retire {
        /// Which.
        instance: InstanceId,
    },
    /// The pause for a cluster that was restored in the place of this one.
    Heir,
    /// History's cursor.
    Stored,
    /// Changes leave memory unstored (P9.5).
    Dropped,
    /// What a node says of itself.
    Addresses,
    /// A higher feature level.
    Raise,
    /// Whose the commands behind it are.
    By,
}

impl Origin {
    /// Whether it belongs to the one planning entry (P2.3).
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

    /// The slots promised to the command.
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

    /// Whether a run may become ready by it with no slot promised: while one is in flight, no
    /// `open` is promised to a later one, or first in, first out would invert (P2.2).
    pub const fn is_loose(&self) -> bool {
        match self {
            Self::Submit { loose, .. } | Self::Fire { loose, .. } | Self::Change { loose, .. } => {
                *loose
            }
            // What stood still may start.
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

    /// The caller that waits for this command alone.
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
