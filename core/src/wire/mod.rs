//! Domain values to bytes and back; nothing else serialises, and only this names generated types.

#[cfg(feature = "node")]
pub mod peer;
pub mod worker;
