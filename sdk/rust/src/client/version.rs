//! The error for a feature that the node is too old to have.

use dtask_client::api::level;

use crate::Error;

pub(super) fn too_old(features: &str) -> Error {
    Error::refused(level::node_too_old(features))
}
