//! Why the leader proposed each command, so that the result of `apply` reaches the right receiver.

use alloc::boxed::Box;
use alloc::vec::Vec;

use crate::id::{InstanceId, Serial, SessionId, Ticket, Token};
use crate::state::view::{TaskStatus, TaskView};
use crate::time::Timestamp;

/// Why the leader proposed a command, and which client or worker waits for its result.
///
/// A *planning* command is one that the leader derives from the current state. Only one entry of
/// them is in flight at a time (P2.3). `open` names the worker on which a slot is reserved for the
/// command's run. `unreserved` means that the command may make a run ready without such a slot.
#[derive(Clone, Debug, PartialEq)]
pub enum Origin {
    /// One task of a submit.
    Submit {
        id: Box<str>,
        submit: u64,
        position: u32,
        /// The task's status unless it starts immediately.
        status: TaskStatus,
        /// The task's first fire time or due time.
        due: Option<Timestamp>,
        open: Option<InstanceId>,
        unreserved: bool,
    },
    /// A cancel, trigger, retry, pause, resume or backfill of a task.
    TaskMutation {
        ticket: Ticket,
        id: Box<str>,
        /// The task's serial. The same entry can delete the task and give its id to another.
        serial: Serial,
        /// The task as read from the history database, if it was not in memory.
        was: Option<Box<TaskView>>,
        open: Option<InstanceId>,
        unreserved: bool,
        /// It consumes occurrences of a schedule, which a later edit must see (P20.5).
        is_planning: bool,
    },
    /// An update of a task's spec. It counts as planning, because a concurrent plan could start a
    /// run on a worker that no longer suits the task.
    Update {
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
    QueueSettings {
        ticket: Ticket,
        queue: Box<str>,
    },
    /// A change of an access token, or the erasing of a task. Its reply has no content.
    Acknowledged {
        ticket: Ticket,
        name: Box<str>,
        is_session: bool,
    },
    /// A change of a calendar. It counts as planning, so that no later fire time ignores it.
    Calendar {
        ticket: Ticket,
        name: Box<str>,
    },
    Settings {
        ticket: Ticket,
    },
    /// The start or end of a fault or a trouble.
    Fault,
    /// A wait entry (P9.7).
    Observation,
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
    /// A change of an attempt's journal.
    Write(Box<ProposedWrite>),
    /// An event for a durable run.
    Event {
        ticket: Ticket,
        id: Box<str>,
        /// The leader, and not the client, has forbidden to buffer it.
        lacks_memory: bool,
    },
    /// A fire time, or the correction of one. Planning.
    Fire {
        open: Option<InstanceId>,
        unreserved: bool,
    },
    /// The expiry of a lease. Planning.
    LeaseExpired {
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
    Superseded,
    HistoryStored,
    /// The dropping of changes that history has not stored (P9.5).
    HistoryDropped,
    Addresses,
    RaiseLevel,
    /// The principal of the commands that follow in the entry.
    Principal,
}

/// A journal write that has been proposed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProposedWrite {
    pub session: SessionId,
    pub token: Token,
    pub sequence: u64,
    /// The names of its pending entries, except children.
    pub waits: Vec<Box<str>>,
    /// The name of its first entry, if that is a child.
    pub child: Option<Box<str>>,
    /// It records the start of a step, and can come in the middle of it.
    pub is_start: bool,
}

impl Origin {
    /// Whether the command belongs to the single planning entry (P2.3).
    pub const fn is_planning(&self) -> bool {
        match self {
            Self::Open { .. }
            | Self::Fire { .. }
            | Self::LeaseExpired { .. }
            | Self::TimeOut
            | Self::Begin
            | Self::Calendar { .. }
            | Self::Update { .. } => true,
            Self::TaskMutation { is_planning, .. } => *is_planning,
            Self::Submit { .. }
            | Self::Delete { .. }
            | Self::Claim { .. }
            | Self::QueueSettings { .. }
            | Self::Acknowledged { .. }
            | Self::Settings { .. }
            | Self::Fault
            | Self::Observation
            | Self::Report { .. }
            | Self::Register { .. }
            | Self::Retire { .. }
            | Self::Superseded
            | Self::Save
            | Self::Write(_)
            | Self::Event { .. }
            | Self::HistoryStored
            | Self::HistoryDropped
            | Self::Addresses
            | Self::RaiseLevel
            | Self::Principal => false,
        }
    }

    pub fn reserved_slots(&self) -> Option<(InstanceId, u32)> {
        match self {
            Self::Submit { open, .. }
            | Self::Fire { open, .. }
            | Self::TaskMutation { open, .. } => open.map(|instance| (instance, 1)),
            Self::Open { instance, slots } => Some((*instance, *slots)),
            Self::Update { .. }
            | Self::Calendar { .. }
            | Self::Delete { .. }
            | Self::Claim { .. }
            | Self::QueueSettings { .. }
            | Self::Acknowledged { .. }
            | Self::Settings { .. }
            | Self::Fault
            | Self::Observation
            | Self::Report { .. }
            | Self::LeaseExpired { .. }
            | Self::TimeOut
            | Self::Begin
            | Self::Register { .. }
            | Self::Retire { .. }
            | Self::Superseded
            | Self::Save
            | Self::Write(_)
            | Self::Event { .. }
            | Self::HistoryStored
            | Self::HistoryDropped
            | Self::Addresses
            | Self::RaiseLevel
            | Self::Principal => None,
        }
    }

    /// Whether the command may make a run ready without a reserved slot. While such a command is in
    /// flight, later runs get no reservation, or they would overtake that run (P2.2).
    pub const fn is_unreserved(&self) -> bool {
        match self {
            Self::Submit { unreserved, .. }
            | Self::Fire { unreserved, .. }
            | Self::TaskMutation { unreserved, .. } => *unreserved,
            // Runs that were held back may become ready.
            Self::QueueSettings { .. } | Self::Update { .. } | Self::Event { .. } => true,
            Self::Delete { .. }
            | Self::Calendar { .. }
            | Self::Claim { .. }
            | Self::Acknowledged { .. }
            | Self::Settings { .. }
            | Self::Fault
            | Self::Observation
            | Self::Report { .. }
            | Self::Open { .. }
            | Self::LeaseExpired { .. }
            | Self::TimeOut
            | Self::Begin
            | Self::Register { .. }
            | Self::Retire { .. }
            | Self::Superseded
            | Self::Save
            | Self::Write(_)
            | Self::HistoryStored
            | Self::HistoryDropped
            | Self::Addresses
            | Self::RaiseLevel
            | Self::Principal => false,
        }
    }

    /// The client that waits for this one command. A submit's client waits for several.
    pub(super) const fn ticket(&self) -> Option<Ticket> {
        match self {
            Self::TaskMutation { ticket, .. }
            | Self::Update { ticket, .. }
            | Self::Delete { ticket, .. }
            | Self::Claim { ticket }
            | Self::Event { ticket, .. }
            | Self::QueueSettings { ticket, .. }
            | Self::Settings { ticket }
            | Self::Calendar { ticket, .. }
            | Self::Acknowledged { ticket, .. } => Some(*ticket),
            Self::Submit { .. }
            | Self::Report { .. }
            | Self::Open { .. }
            | Self::Fire { .. }
            | Self::LeaseExpired { .. }
            | Self::TimeOut
            | Self::Begin
            | Self::Save
            | Self::Write(_)
            | Self::Register { .. }
            | Self::Retire { .. }
            | Self::Superseded
            | Self::HistoryStored
            | Self::HistoryDropped
            | Self::Fault
            | Self::Observation
            | Self::Addresses
            | Self::RaiseLevel
            | Self::Principal => None,
        }
    }
}
