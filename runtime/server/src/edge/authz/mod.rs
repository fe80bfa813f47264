//! Authorization: the role that each RPC requires, a request's namespace, and the queues and task
//! types that a scoped access token may read. `State::apply` checks the scope of writes.

mod denial;
#[cfg(not(madsim))]
mod namespace;
mod roles;
mod scope;

pub(crate) use roles::{Permission, required_permission};
pub(super) use scope::out_of_scope;
