//! Authorization: a request's namespace, and the queues and task types that a scoped access token
//! may read. `State::apply` checks the scope of writes.

mod denial;
#[cfg(not(madsim))]
mod namespace;
mod scope;

pub(crate) use scope::out_of_scope;
