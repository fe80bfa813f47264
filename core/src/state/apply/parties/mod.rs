//! Commands about the cluster's participants: client authorization and audit, access tokens, and
//! the registries of workers and nodes.

mod caller;
mod difference;
mod door;
mod registry;
