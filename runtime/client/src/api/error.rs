//! The API's error type, and its conversions to a gRPC status and an HTTP status code.

use std::collections::BTreeMap;

use bytes::Bytes;
use dtask_core::id::ClusterId;
use dtask_proto::v1;
use prost::Message;
use tonic::{Code, Status};

use super::Reason;

/// The retry delay while there is no leader, which is about the length of an election.
pub const ELECTION_RETRY_MS: i64 = 500;

/// An error that a node returns for a request, over gRPC or HTTP.
#[derive(Clone, Debug, PartialEq)]
pub struct ApiError(pub v1::Error);

impl ApiError {
    pub fn new(code: Code, reason: Reason, detail: impl Into<String>) -> Self {
        Self(v1::Error {
            code: code_name(code).to_owned(),
            reason: reason.word().to_owned(),
            detail: detail.into(),
            errors: Vec::new(),
            retry_after: None,
        })
    }

    #[must_use]
    pub fn retry_after_ms(mut self, millis: i64) -> Self {
        self.0.retry_after = Some(millis);
        self
    }

    pub fn invalid(field: &str, detail: impl Into<String>, hint: impl Into<String>) -> Self {
        let detail = detail.into();
        let mut error =
            Self::new(Code::InvalidArgument, Reason::FieldInvalid, format!("{field}: {detail}"));
        let hint = hint.into();
        error.0.errors.push(v1::FieldError { field: field.to_owned(), detail, hint });
        error
    }

    pub fn not_found(what: &str, id: &str) -> Self {
        let id = &id[..id.floor_char_boundary(1_000)];
        Self::new(Code::NotFound, Reason::NotFound, format!("{what} {id:?} not found"))
    }

    /// The cluster has no leader, and the request had no effect.
    pub fn no_leader() -> Self {
        Self::new(Code::Unavailable, Reason::NoLeader, "the cluster has no leader")
            .retry_after_ms(ELECTION_RETRY_MS)
    }

    /// The leader was lost while the request was in flight.
    pub fn outcome_unknown() -> Self {
        let detail = "the leader became unavailable before it responded, so the request may or may \
                      not have been applied; retry with the same id to find out";
        Self::new(Code::Unknown, Reason::OutcomeUnknown, detail).retry_after_ms(ELECTION_RETRY_MS)
    }

    /// The id of a request may have left the deduplication window. Retrying cannot help.
    pub fn forgotten() -> Self {
        let detail = "this id may have been evicted early from the deduplication window, so the \
                      task may already have run; it was not submitted again. Check whether it \
                      ran before you submit it without an id. To prevent this, raise the cluster \
                      setting dedup_ids_max, or give the cluster a history database";
        Self::new(Code::Unknown, Reason::OutcomeUnknown, detail)
    }

    /// The history database cannot be read. That must never be reported as "not found" (P8.6).
    pub fn history_unavailable() -> Self {
        let detail = "the history database is unavailable, and the task is not in memory";
        Self::new(Code::Unavailable, Reason::HistoryUnavailable, detail).retry_after_ms(2_000)
    }

    /// The request needs a history database, and the cluster runs with `--history none`.
    pub fn no_history() -> Self {
        let detail = "this request needs a history database, but the cluster runs with --history \
                      none; you can still list the executions of a single task";
        Self::new(Code::Unimplemented, Reason::HistoryUnavailable, detail)
    }

    /// The history database belongs to another cluster, which counts as unavailable (P9.2).
    pub fn history_foreign(found: ClusterId) -> Self {
        let detail =
            format!("the history database belongs to a different cluster ({:016x})", found.0);
        Self::new(Code::Unavailable, Reason::HistoryUnavailable, detail).retry_after_ms(2_000)
    }

    /// This node's history database is not the leader's, which counts as unavailable.
    pub fn history_mismatch() -> Self {
        let detail = "the task is not in memory, and this node's history database is not the one \
                      that the cluster writes to; if this persists, restart the node with the same \
                      --history as the other nodes";
        Self::new(Code::Unavailable, Reason::HistoryUnavailable, detail).retry_after_ms(2_000)
    }

    /// The node is shutting down, and the request had no effect. Its successor already leads, so the
    /// delay is only long enough for its port to close.
    pub fn stopping() -> Self {
        Self::new(Code::Unavailable, Reason::Unavailable, "the node is shutting down")
            .retry_after_ms(50)
    }

    /// The request kept conflicting with other work, and had no effect.
    pub fn busy(why: &str) -> Self {
        let detail = format!("{why}; try again");
        Self::new(Code::Unavailable, Reason::Unavailable, detail).retry_after_ms(100)
    }

    /// A bug in DTask, such as a reply of the wrong kind for its request.
    pub fn internal(detail: impl Into<String>) -> Self {
        Self::new(Code::Internal, Reason::Internal, detail)
    }

    /// The human-readable text.
    pub fn message(&self) -> &str {
        &self.0.detail
    }

    /// Returns the reason, or `None` if it comes from a newer node and is unknown here.
    pub fn reason(&self) -> Option<Reason> {
        Reason::from_name(&self.0.reason)
    }

    pub fn is(&self, reason: Reason) -> bool {
        self.0.reason == reason.word()
    }

    pub fn code(&self) -> Code {
        code_from_name(&self.0.code)
    }

    pub fn http_status(&self) -> u16 {
        match (self.code(), self.reason()) {
            (_, Some(Reason::PayloadTooLarge | Reason::BatchTooLarge)) => 413,
            (_, Some(Reason::MediaTypeUnsupported)) => 415,
            (_, Some(Reason::OutcomeUnknown)) => 503,
            (_, Some(Reason::IdempotencyKeyReused)) => 422,
            (_, Some(Reason::Deleted)) => 410,
            (_, Some(Reason::RevisionMismatch)) => 412,
            (Code::InvalidArgument | Code::OutOfRange, _) => 400,
            (Code::Unauthenticated, _) => 401,
            (Code::PermissionDenied, _) => 403,
            (Code::NotFound, _) => 404,
            (Code::AlreadyExists | Code::FailedPrecondition | Code::Aborted, _) => 409,
            (Code::ResourceExhausted, _) => 429,
            (Code::Unimplemented, _) => 501,
            (Code::Unavailable, _) => 503,
            (Code::DeadlineExceeded, _) => 504,
            (Code::Ok | Code::Cancelled | Code::Unknown | Code::Internal | Code::DataLoss, _) => {
                500
            }
        }
    }

    /// Shortens the texts to fit into gRPC headers. Oversized headers would close the connection,
    /// which all clients of a follower share.
    #[must_use]
    pub fn truncated(mut self) -> Self {
        let cut = |text: &mut String, most: usize| {
            if text.len() > most {
                text.truncate(text.floor_char_boundary(most - '…'.len_utf8()));
                text.push('…');
            }
        };
        cut(&mut self.0.detail, 800);
        self.0.errors.truncate(8);
        for it in &mut self.0.errors {
            cut(&mut it.field, 64);
            cut(&mut it.detail, 200);
            cut(&mut it.hint, 250);
        }
        self
    }

    /// Converts to a gRPC status with `ErrorInfo`, `BadRequest`, `RetryInfo` and DTask's `Error`.
    pub fn into_status(self) -> Status {
        let code = self.code();
        let error = self.truncated().0;
        let mut details = vec![any(
            "google.rpc.ErrorInfo",
            &ErrorInfo {
                reason: error.reason.clone(),
                domain: "dtask".to_owned(),
                metadata: BTreeMap::new(),
            },
        )];
        if !error.errors.is_empty() {
            let field_violations = error.errors.iter().map(violation).collect();
            details.push(any("google.rpc.BadRequest", &BadRequest { field_violations }));
        }
        if let Some(millis) = error.retry_after {
            let nanos = i32::try_from(millis % 1_000 * 1_000_000).unwrap_or(0);
            let retry_delay = Some(RetryDelay { seconds: millis / 1_000, nanos });
            details.push(any("google.rpc.RetryInfo", &RetryInfo { retry_delay }));
        }
        details.push(any("dtask.v1.Error", &error));
        let message = error.detail;
        let rich = RpcStatus { code: code as i32, message: message.clone(), details };
        Status::with_details(code, message, Bytes::from(rich.encode_to_vec()))
    }

    /// Reverses [`ApiError::into_status`]. Returns `None` for others, such as transport errors.
    pub fn from_status(status: &Status) -> Option<Self> {
        let rich = RpcStatus::decode(status.details()).ok()?;
        let own = rich.details.iter().find(|any| any.type_url.ends_with("/dtask.v1.Error"))?;
        v1::Error::decode(own.value.as_slice()).ok().map(Self)
    }
}

impl From<v1::Error> for ApiError {
    fn from(error: v1::Error) -> Self {
        Self(error)
    }
}

impl From<ApiError> for Status {
    fn from(error: ApiError) -> Self {
        error.into_status()
    }
}

/// The gRPC codes and their names in `v1::Error`.
const CODES: [(Code, &str); 17] = [
    (Code::Ok, "OK"),
    (Code::Cancelled, "CANCELLED"),
    (Code::Unknown, "UNKNOWN"),
    (Code::InvalidArgument, "INVALID_ARGUMENT"),
    (Code::DeadlineExceeded, "DEADLINE_EXCEEDED"),
    (Code::NotFound, "NOT_FOUND"),
    (Code::AlreadyExists, "ALREADY_EXISTS"),
    (Code::PermissionDenied, "PERMISSION_DENIED"),
    (Code::ResourceExhausted, "RESOURCE_EXHAUSTED"),
    (Code::FailedPrecondition, "FAILED_PRECONDITION"),
    (Code::Aborted, "ABORTED"),
    (Code::OutOfRange, "OUT_OF_RANGE"),
    (Code::Unimplemented, "UNIMPLEMENTED"),
    (Code::Internal, "INTERNAL"),
    (Code::Unavailable, "UNAVAILABLE"),
    (Code::DataLoss, "DATA_LOSS"),
    (Code::Unauthenticated, "UNAUTHENTICATED"),
];

fn code_name(code: Code) -> &'static str {
    CODES.iter().find(|(known, _)| *known == code).map_or("UNKNOWN", |(_, name)| name)
}

fn code_from_name(name: &str) -> Code {
    CODES.iter().find(|(_, known)| *known == name).map_or(Code::Unknown, |(code, _)| *code)
}

// These small messages of `google.rpc` are copied from googleapis to avoid a dependency.

#[derive(Clone, PartialEq, Message)]
struct RpcStatus {
    #[prost(int32, tag = "1")]
    code: i32,
    #[prost(string, tag = "2")]
    message: String,
    #[prost(message, repeated, tag = "3")]
    details: Vec<Any>,
}

#[derive(Clone, PartialEq, Message)]
struct Any {
    #[prost(string, tag = "1")]
    type_url: String,
    #[prost(bytes = "vec", tag = "2")]
    value: Vec<u8>,
}

#[derive(Clone, PartialEq, Message)]
struct ErrorInfo {
    #[prost(string, tag = "1")]
    reason: String,
    #[prost(string, tag = "2")]
    domain: String,
    #[prost(btree_map = "string, string", tag = "3")]
    metadata: BTreeMap<String, String>,
}

#[derive(Clone, PartialEq, Message)]
struct BadRequest {
    #[prost(message, repeated, tag = "1")]
    field_violations: Vec<FieldViolation>,
}

#[derive(Clone, PartialEq, Message)]
struct FieldViolation {
    #[prost(string, tag = "1")]
    field: String,
    #[prost(string, tag = "2")]
    description: String,
}

#[derive(Clone, PartialEq, Message)]
struct RetryInfo {
    #[prost(message, optional, tag = "1")]
    retry_delay: Option<RetryDelay>,
}

#[derive(Clone, PartialEq, Message)]
struct RetryDelay {
    #[prost(int64, tag = "1")]
    seconds: i64,
    #[prost(int32, tag = "2")]
    nanos: i32,
}

fn any(name: &str, message: &impl Message) -> Any {
    Any { type_url: format!("type.googleapis.com/{name}"), value: message.encode_to_vec() }
}

fn violation(error: &v1::FieldError) -> FieldViolation {
    let description = if error.hint.is_empty() {
        error.detail.clone()
    } else {
        format!("{} ({})", error.detail, error.hint)
    };
    FieldViolation { field: error.field.clone(), description }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_round_trips_through_a_status() {
        let error = ApiError::invalid("queue", "is too long", "at most 128 characters");
        let status = error.clone().into_status();
        assert_eq!(status.code(), Code::InvalidArgument);
        assert_eq!(ApiError::from_status(&status), Some(error));
    }

    #[test]
    fn status_of_a_huge_error_fits_into_headers() {
        let status = ApiError::not_found("task", &"é".repeat(20_000)).into_status();
        assert!(status.message().len() + status.details().len() < 4_000);
    }

    #[test]
    fn status_of_a_broken_connection_is_not_an_api_error() {
        assert_eq!(ApiError::from_status(&Status::unavailable("broken pipe")), None);
    }

    #[test]
    fn every_reason_is_documented_in_the_schema() {
        let schema = include_str!("../../../../proto/dtask/v1/types.proto");
        for reason in Reason::ALL.iter().map(|reason| reason.word()) {
            assert!(schema.contains(&format!("//   {reason} (")), "{reason} is not documented");
        }
    }
}
