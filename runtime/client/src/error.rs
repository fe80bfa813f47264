//! The errors of a [`ClusterClient`](crate::ClusterClient), and which of them allow a retry.

use dtask_core::client::{ResendPolicy, TryResult};
use tonic::{Code, Status};

use crate::api::{ApiError, Reason, level};
use crate::net;

/// Why a request failed after all of its retries.
#[derive(Clone, Debug, thiserror::Error)]
pub enum Error {
    /// A server gave a final response, which a retry would not change.
    #[error("{0}")]
    Refused(SendError),
    /// A node asked the client to wait, and the time ran out. The request had no effect.
    #[error("{cause}")]
    Busy {
        cause: SendError,
        /// The API error in the last response. `cause` may be a later failure to get a response.
        refusal: Option<Box<ApiError>>,
    },
    /// No node responded, or none knew a leader. The request had no effect.
    #[error("{0}")]
    Unreachable(SendError),
    /// The request may have been applied. The value says whether it is safe to repeat.
    #[error("{}", ApiError::outcome_unknown().0.detail)]
    OutcomeUnknown(ResendPolicy),
}

/// Why sending a request to one node failed.
#[derive(Clone, Debug, thiserror::Error)]
pub enum SendError {
    #[error("the request was not sent to any node")]
    NotSent,
    #[error("cannot reach {server}: {cause}")]
    Connect { server: Box<str>, cause: String },
    #[error("a node did not respond in time")]
    TimedOut,
    #[error("connection lost: {0}")]
    ConnectionLost(String),
    #[error("{}", .0.message())]
    Api(ApiError),
    /// The address is a node's HTTP port.
    #[error("--server {server}: {}", fault.message())]
    WrongPort { server: Box<str>, fault: Box<ApiError> },
    #[error("this cluster requires authentication")]
    AuthenticationRequired,
    /// The server returned a gRPC status that is not one of DTask's errors.
    #[error("{code:?}: {message}")]
    Unexpected { code: Code, message: String },
}

impl SendError {
    /// Returns the remedy if it is the same for the CLI and the SDK, or else an empty string.
    pub const fn hint(&self) -> &'static str {
        match self {
            Self::AuthenticationRequired => {
                "pass --access FILE or set DTASK_ACCESS; on a node's machine, you can also use \
                 --socket DATA-DIRECTORY"
            }
            Self::Unexpected { .. } => "check that the server is a DTask node of the same version",
            Self::NotSent
            | Self::Connect { .. }
            | Self::TimedOut
            | Self::ConnectionLost(_)
            | Self::Api(_)
            | Self::WrongPort { .. } => "",
        }
    }
}

/// Converts a status into the input for the retry state machine and the error for the caller.
pub(crate) fn classify(status: &Status) -> (TryResult, SendError) {
    if let Some(error) = ApiError::from_status(status) {
        let retry_after = error.0.retry_after.unwrap_or_default();
        let verdict = match error.reason() {
            Some(Reason::NoLeader) => TryResult::NotLeader { leader: None },
            // Without `retry_after` it is final: the cluster may have forgotten the request's id.
            Some(Reason::OutcomeUnknown) if error.0.retry_after.is_some() => TryResult::Unknown,
            Some(Reason::Unavailable | Reason::QueueFull) => {
                TryResult::Busy { retry_after_ms: u64::try_from(retry_after).unwrap_or(0) }
            }
            _ => TryResult::Replied,
        };
        return (verdict, SendError::Api(error));
    }
    if net::requires_authentication(status) {
        return (TryResult::Replied, SendError::AuthenticationRequired);
    }
    let (code, message) = (status.code(), status.message().to_owned());
    match code {
        // These come from the transport, and the request may have arrived before it broke.
        Code::Unavailable
        | Code::Unknown
        | Code::Cancelled
        | Code::DeadlineExceeded
        | Code::Internal
        | Code::Aborted
        | Code::DataLoss => (TryResult::Unknown, SendError::ConnectionLost(message)),
        // An older node gives no message, unlike a proxy or another kind of server.
        Code::Unimplemented if message.is_empty() => {
            (TryResult::Replied, SendError::Api(level::unknown_operation("node")))
        }
        Code::Ok
        | Code::InvalidArgument
        | Code::NotFound
        | Code::AlreadyExists
        | Code::PermissionDenied
        | Code::ResourceExhausted
        | Code::FailedPrecondition
        | Code::OutOfRange
        | Code::Unimplemented
        | Code::Unauthenticated => (TryResult::Replied, SendError::Unexpected { code, message }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn verdict(error: ApiError) -> TryResult {
        classify(&error.into_status()).0
    }

    #[test]
    fn call_that_an_older_node_lacks_needs_an_upgrade() {
        let (_, error) = classify(&Status::unimplemented(""));
        assert!(matches!(error, SendError::Api(it) if it.is(Reason::FeatureLevelTooLow)));
    }

    #[test]
    fn refusals_are_final_and_a_missing_leader_is_not() {
        assert_eq!(verdict(ApiError::not_found("task", "a")), TryResult::Replied);
        assert_eq!(verdict(ApiError::invalid("queue", "too long", "")), TryResult::Replied);
        assert_eq!(verdict(ApiError::no_leader()), TryResult::NotLeader { leader: None });
        assert_eq!(verdict(ApiError::outcome_unknown()), TryResult::Unknown);
        assert!(matches!(verdict(ApiError::stopping()), TryResult::Busy { .. }));
    }

    #[test]
    fn broken_connection_leaves_the_outcome_unknown() {
        assert_eq!(classify(&Status::unknown("error reading a body")).0, TryResult::Unknown);
        assert_eq!(classify(&Status::unimplemented("no such service")).0, TryResult::Replied);
    }
}
