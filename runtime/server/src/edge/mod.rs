//! Everything that happens to a request before an API operation runs (P11, P12).
//!
//! `listener` accepts connections, `tls` encrypts them, and `connections` limits them. `authn`
//! identifies the caller and `authz` decides what it may do; the result is a `context`. `account`
//! and `quota` limit the memory that one caller can use, and `gate` and `turns` divide time. `sso`
//! verifies the logins that lead to sessions, and `users` relates sessions to users.
//!
//! Overload handling is frozen: fix its faults, but add no defense against hostile clients, which
//! need separate clusters (decision 59).

#![cfg_attr(madsim, allow(dead_code, reason = "simulated nodes are unauthenticated"))]

pub(crate) mod account;
pub mod authn;
pub(crate) mod authz;
#[cfg(not(madsim))]
pub mod connections;
pub mod context;
pub(crate) mod gate;
#[cfg_attr(madsim, path = "simulated.rs")]
pub mod listener;
pub(crate) mod overloaded;
pub mod quota;
pub(crate) mod secrets;
#[cfg(not(madsim))]
pub mod sso;
#[cfg_attr(madsim, path = "tls/simulated.rs")]
pub mod tls;
pub(crate) mod turns;
pub(crate) mod users;
