//! How what is stored is found: by place, by id, by token, by time, by who could run it. Derived, and
//! rebuilt when a snapshot is loaded.

pub(super) mod fifo;
pub(super) mod ids;
pub(super) mod keys;
pub(super) mod profiles;
pub(super) mod queues;
pub(super) mod ready;
pub(super) mod shares;
pub(super) mod slab;
pub(super) mod table;
pub(super) mod timers;
