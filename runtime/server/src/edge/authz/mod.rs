//! Authorization: the role that each RPC requires, the namespace that a request runs in, and the
//! queues and task types that a scoped access token may read. `State::apply` checks the scope of
//! writes.

#[cfg(not(madsim))]
mod namespace;
mod roles;
mod scope;

pub(crate) use roles::{Permission, required_permission};
pub(super) use scope::out_of_scope;
