//! Identifier types. Each is a newtype, so that two kinds of id cannot be confused.

use core::fmt;

macro_rules! number {
    ($(#[$doc:meta])* $name:ident($inner:ty)) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name(pub $inner);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.fmt(f)
            }
        }
    };
}

number!(
    /// Identifies a Raft group. A cluster has one group, but the id is stored and sent so that
    /// several groups could share nodes.
    GroupId(u64)
);
number!(
    /// Identifies a scheduler node (`--id`). Never zero, which raft-rs uses for "none".
    NodeId(u64)
);
number!(
    /// Identifies one lifetime of a node's data directory. It is drawn at random before the node
    /// sends anything (P4.1).
    Incarnation(u64)
);
number!(
    /// The hash of the founders' sorted (node id, incarnation) pairs (P4.1).
    ClusterId(u64)
);
number!(
    /// The index of a record in the slab. Slots are reused, so a reference also needs a [`Serial`].
    Slot(u32)
);

impl Slot {
    /// The null value in links between records.
    pub(crate) const NONE: Self = Self(u32::MAX);
}

number!(
    /// A record's creation number, which is never reused (P8.1). For a task, it is the incarnation.
    Serial(u64)
);
number!(
    /// An attempt's fencing token, which is also its execution id. `apply` assigns strictly
    /// increasing tokens as attempts open. Always below 2^53 (P7.1).
    Token(u64)
);
number!(
    /// The number of a run within its task. A one-off task's only run is number 1.
    RunNumber(u32)
);
number!(
    /// Identifies one lifetime of a worker process. It is drawn at random at startup (P7.2).
    InstanceId(u64)
);

impl InstanceId {
    /// The pseudo-worker that owns the attempt of a workflow run, which `apply` itself drives.
    pub const SCHEDULER: Self = Self(u64::MAX);
}

number!(
    /// Identifies one connection of a worker. The host keeps it unique until the node restarts.
    SessionId(u64)
);
number!(
    /// Identifies a pending client request. The host keeps it unique until the node restarts.
    Ticket(u64)
);
number!(
    /// The sequence number of a change in the history outbox. The sequence has no gaps (P9.1).
    ChangeNumber(u64)
);

/// A reference to a task or run that cannot be confused with a later record in the same slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RecordRef {
    pub slot: Slot,
    pub serial: Serial,
}

/// 16 random bytes that are drawn at bootstrap and replicated. They key the hashes of the id index,
/// the digest and the jitter, so that users who choose ids cannot cause collisions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct IndexKey(pub [u8; 16]);
