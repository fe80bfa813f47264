//! The leader's part of durable functions: journal writes from workers, and events from clients.
//!
//! `state/durable/mod.rs` explains the feature.

mod events;
mod writes;

pub(super) use self::events::{event_reply, idempotency_key};
pub(super) use self::writes::Writes;
