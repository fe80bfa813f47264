//! Turns the rejections of `dtask-core` into API errors.

use dtask_client::api::error::ELECTION_RETRY_MS;
use dtask_client::api::{ApiError, Reason};
use dtask_core::api::Limit;
use dtask_core::api::Rejection;
use tonic::Code;

use super::views;

pub fn rejected(rejection: Rejection) -> ApiError {
    match rejection {
        Rejection::IdConflict { id } => ApiError::new(
            Code::AlreadyExists,
            Reason::IdConflict,
            format!(
                "task {id:?} already exists with a different definition or due time; update \
                     or delete that task, or use another id"
            ),
        ),
        Rejection::UniqueKeyConflict => {
            let detail = "a task with another command, URL or steps holds this key";
            let hint = "put the kind of work into the key, as in `invoice:7`, or wait until the \
                        key is free";
            let mut error =
                ApiError::new(Code::AlreadyExists, Reason::IdConflict, format!("unique: {detail}"));
            error.0.errors = ApiError::invalid("unique", detail, hint).0.errors;
            error
        }
        Rejection::RequestReused => ApiError::new(
            Code::AlreadyExists,
            Reason::IdempotencyKeyReused,
            "this idempotency key (request id) was already used for a different request; use a \
                 new one",
        ),
        Rejection::NotFound { id } => ApiError::not_found("task", &id),
        Rejection::Terminal { status } => ApiError::new(
            Code::FailedPrecondition,
            Reason::Terminal,
            format!("the task has already finished with status {}", views::status_name(status)),
        ),
        Rejection::Running => ApiError::new(
            Code::FailedPrecondition,
            Reason::Running,
            "the task has an unfinished run",
        ),
        Rejection::Revision { is } => ApiError::new(
            Code::Aborted,
            Reason::RevisionMismatch,
            format!(
                "the task has changed and is now at revision {is}; read it again, then repeat \
                     your change"
            ),
        ),
        Rejection::Forbidden => ApiError::new(
            Code::PermissionDenied,
            Reason::Forbidden,
            "the access token cannot access a task in `after_task`, or it was revoked or expired \
                 during this request; an administrator can check with `dtask token list`",
        ),
        Rejection::UpstreamUnknown => ApiError::new(
            Code::NotFound,
            Reason::UpstreamUnknown,
            "after_task refers to a task that does not exist or was deleted; submit that task \
                 first",
        ),
        Rejection::Begun => ApiError::new(
            Code::FailedPrecondition,
            Reason::Begun,
            "the task's only run has already started, so the task cannot be changed; cancel it \
                 and submit a new task",
        ),
        Rejection::Backfilling => ApiError::new(
            Code::FailedPrecondition,
            Reason::BackfillUnderWay,
            "a backfill of this task is already in progress; wait for it to finish, or stop it with \
             `dtask task backfill ID --stop`",
        ),
        Rejection::CalendarInUse(used) => ApiError::new(
            Code::FailedPrecondition,
            Reason::CalendarInUse,
            format!(
                "the calendar cannot be deleted while unfinished schedules use it ({} in all: {}); \
                     remove it from their `calendars`, or cancel them",
                used.count,
                used.tasks.join(", ")
            ),
        ),
        Rejection::NotWaiting { detail } => {
            ApiError::new(Code::FailedPrecondition, Reason::NotWaiting, detail)
        }
        Rejection::RunInputUnknown { detail } => {
            ApiError::new(Code::FailedPrecondition, Reason::RunInputUnknown, detail)
        }
        Rejection::QuorumAtRisk { detail } => {
            ApiError::new(Code::FailedPrecondition, Reason::QuorumAtRisk, detail)
        }
        Rejection::NotLeader { leader: _ } | Rejection::NoLeader => ApiError::no_leader(),
        Rejection::OutcomeUnknown => ApiError::outcome_unknown(),
        Rejection::Forgotten => ApiError::forgotten(),
        Rejection::Evicted(_) => ApiError::new(
            Code::Unknown,
            Reason::OutcomeUnknown,
            "this id may have been evicted early from the deduplication window, and could not \
             be checked in the history database; retry with the same id",
        )
        .retry_after_ms(1_000),
        Rejection::Deleted { id } => ApiError::new(
            Code::NotFound,
            Reason::Deleted,
            format!(
                "task {id:?} was accepted when this request was first sent and has since been \
                     deleted; it was not submitted again"
            ),
        ),
        Rejection::InGap => ApiError::new(
            Code::FailedPrecondition,
            Reason::HistoryGap,
            "the task's current state is unknown because the history has a gap (the database \
                 was restored from an older backup, or was unavailable for too long); the task was \
                 not changed. Submit a new task instead",
        ),
        Rejection::Full { what, retry_after_ms, limit } => {
            let mut error = ApiError::new(Code::ResourceExhausted, Reason::QueueFull, what);
            if limit == Limit::UniqueKey {
                let (field, detail) = ("unique".into(), "is still held".into());
                error.0.errors.push(dtask_proto::v1::FieldError {
                    field,
                    detail,
                    hint: String::new(),
                });
            }
            error.retry_after_ms(i64::try_from(retry_after_ms).unwrap_or(i64::MAX))
        }
        Rejection::Unavailable { reason } => {
            ApiError::new(Code::Unavailable, Reason::Unavailable, reason)
                .retry_after_ms(ELECTION_RETRY_MS)
        }
        Rejection::Invalid { field, detail } => ApiError::invalid(&field, detail, ""),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_outcome_is_503_over_http_and_unknown_over_grpc() {
        let error = rejected(Rejection::OutcomeUnknown);
        assert_eq!((error.code(), error.http_status()), (Code::Unknown, 503));
    }

    #[test]
    fn id_conflict_suggests_what_to_do() {
        let error = rejected(Rejection::IdConflict { id: "a".into() });
        let detail = &error.0.detail;
        assert!(detail.contains("update or delete") && detail.contains("another id"), "{detail}");
    }

    #[test]
    fn full_queue_has_a_retry_delay() {
        let full = Rejection::full("in-flight bytes 64 MiB", 1_500);
        let error = rejected(full);
        assert_eq!((error.http_status(), error.0.retry_after), (429, Some(1_500)));
    }
}
