//! The errors for a request that meets a node of the previous release during a rolling upgrade.

use tonic::Code;

use super::{ApiError, Reason};

/// The error for a field of a request that the leader would ignore.
pub fn leader_too_old(field: &str, release: &str) -> ApiError {
    let detail = format!(
        "`{field}` requires DTask {release}, but the leader runs an older version; finish \
         upgrading the cluster"
    );
    ApiError::new(Code::FailedPrecondition, Reason::FeatureLevelTooLow, detail)
}

/// The error for a call that a `node` or the `leader` does not have.
pub fn unknown_operation(server: &str) -> ApiError {
    let detail = format!(
        "the {server} runs an older version of DTask that lacks this operation; finish upgrading \
         the cluster"
    );
    ApiError::new(Code::FailedPrecondition, Reason::FeatureLevelTooLow, detail)
}
