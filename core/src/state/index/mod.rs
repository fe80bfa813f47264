//! The containers and indexes of the state: records by slot, id, due time, ready queue and
//! concurrency key. The indexes are not stored in snapshots, and are rebuilt on load.

pub(super) mod dedup;
pub(super) mod fifo;
pub(super) mod keys;
pub(super) mod profiles;
pub(super) mod queues;
pub(super) mod ready;
pub(super) mod requests;
pub(super) mod slab;
pub(super) mod table;
pub(super) mod timers;
pub(super) mod usage;
