//! Commands about the cluster's participants: client authorization and audit, access tokens, and
//! the registries of workers and nodes.

mod audit;
mod audit_diff;
mod authorize;
mod grants;
mod registry;
