//! Fuzzes gRPC requests. Each message must survive a round trip, an accepted task must respect its
//! limits and apply cleanly, and an error must survive conversion to a status.

use dtask_client::api::ApiError;
use dtask_core::id::IndexKey;
use dtask_core::leader::draft::{Drafts, Origin};
use dtask_core::limits;
use dtask_core::spec::{NewTask, Schedule};
use dtask_core::state::command::entry::EntryRef;
use dtask_core::state::{Applied, Changes, Create, Start, State};
use dtask_core::time::Timestamp;
use dtask_proto::v1;
use dtask_server::convert::spec;
use prost::Message;

use crate::meter;

/// The memory allowed per input byte: a task of a batch is 2 bytes on the wire and about 500
/// decoded.
const FACTOR: usize = 2_000;

/// The first byte selects the message type, and the rest is the message.
pub(crate) fn run(data: &[u8]) {
    let Some((&kind, body)) = data.split_first() else { return };
    let taken = meter::bounded(data.len(), FACTOR, || read(kind, body));
    taken.iter().for_each(check_applies);
}

/// Decodes and converts the input, and returns the accepted tasks.
fn read(kind: u8, body: &[u8]) -> Vec<NewTask> {
    let mut tasks = Vec::new();
    match kind % 13 {
        0 => round_trip::<v1::SubmitTaskRequest>(body, |request| {
            tasks.extend(submit(*request.task.unwrap_or_default()));
        }),
        1 => round_trip::<v1::SubmitTasksRequest>(body, |request| {
            tasks.extend(request.tasks.into_iter().filter_map(submit));
        }),
        2 => round_trip::<v1::ListTasksRequest>(body, |request| {
            if let Ok(filter) = spec::task_filter(&request) {
                assert!(filter.statuses.is_sorted_by(|a, b| a < b));
            }
        }),
        3 => round_trip::<v1::GetTaskRequest>(body, drop),
        4 => round_trip::<v1::CancelTaskRequest>(body, drop),
        5 => round_trip::<v1::TriggerTaskRequest>(body, drop),
        6 => round_trip::<v1::DeleteTaskRequest>(body, drop),
        7 => round_trip::<v1::WaitTaskRequest>(body, drop),
        8 => round_trip::<v1::ListRunsRequest>(body, drop),
        9 => round_trip::<v1::ListExecutionsRequest>(body, drop),
        10 => round_trip::<v1::StreamLogsRequest>(body, drop),
        11 => round_trip::<v1::GetExecutionRequest>(body, drop),
        _ => status(body),
    }
    tasks
}

fn round_trip<T>(body: &[u8], then: impl FnOnce(T))
where
    T: Message + Default + PartialEq + std::fmt::Debug,
{
    let Ok(message) = T::decode(body) else { return };
    let again = T::decode(message.encode_to_vec().as_slice());
    assert_eq!(again.as_ref(), Ok(&message));
    then(message);
}

/// Converts a spec, and checks the resulting task or error.
pub(crate) fn submit(task: v1::TaskSpec) -> Option<NewTask> {
    match spec::new_task(task, || "fresh".to_owned()) {
        Ok(task) => {
            check_limits(&task);
            Some(task)
        }
        Err(fault) => {
            refused(fault);
            None
        }
    }
}

pub(crate) fn refused(fault: ApiError) {
    let errors = &fault.0.errors;
    assert!(!fault.0.detail.is_empty());
    assert!(errors.iter().all(|error| !error.field.is_empty() && !error.detail.is_empty()));
    assert!((400..500).contains(&fault.http_status()), "the caller's mistake: {fault:?}");
    assert_eq!(ApiError::from_status(&fault.clone().into_status()), Some(fault.truncated()));
}

fn check_limits(task: &NewTask) {
    let text = |text: &str| assert!(text.chars().count() <= limits::NAME_CHARS_MAX, "{text:?}");
    for word in [&task.id, &task.name, &task.profile.kind, &task.profile.queue] {
        text(word);
    }
    assert!(!task.id.is_empty() && !task.profile.kind.is_empty());
    assert!(!task.profile.queue.is_empty());
    assert!(task.payload.len() <= limits::PAYLOAD_BYTES_MAX);
    assert!(task.priority <= limits::PRIORITY_MAX);
    let retry = &task.profile.retry;
    assert!(retry.max_retries <= limits::RETRIES_MAX);
    assert!(retry.backoff_base_ms <= retry.backoff_max_ms);
    assert!(retry.backoff_max_ms <= limits::DURATION_MS_MAX);
    assert!(retry.no_retry_exit.len() <= limits::NO_RETRY_EXIT_MAX);
    assert!(retry.no_retry_exit.is_sorted_by(|a, b| a < b));
    assert!((1..=limits::DURATION_MS_MAX).contains(&task.profile.run_timeout_ms));
}

/// Drafts the task twice as a leader would, and checks that `apply` creates it once and recognizes
/// the repeat.
pub(crate) fn check_applies(task: &NewTask) {
    let at = Timestamp::from_seconds(1_000);
    let mut state = match &task.schedule {
        Schedule::Recurring(it) if let Some(rule) = &it.details.calendar => {
            crate::apply::state_with_calendars(&rule.names)
        }
        Schedule::Now | Schedule::At(_) | Schedule::Recurring(_) => State::new(IndexKey::default()),
    };
    let mut drafts = Drafts::new(state.level());
    for _ in 0..2 {
        let start = match &task.schedule {
            Schedule::Now => Start::Ready,
            Schedule::At(at) => Start::At(*at),
            Schedule::Recurring(recurrence) => {
                let next = Some(at.plus_micros(1_000_000));
                Start::Recurring {
                    recurrence: recurrence.clone(),
                    next,
                    position: Default::default(),
                }
            }
        };
        let create = Create {
            id: &task.id,
            name: &task.name,
            payload: &task.payload,
            profile: 0,
            priority: task.priority,
            is_resend: false,
            start,
            open: None,
            archived_upstreams: Vec::new(),
            absent_as_of: None,
            is_id_generated: false,
            trace: "",
        };
        drafts.create(at, &task.profile, create, Origin::Superseded);
    }
    let mut answers = Vec::new();
    for (index, draft) in (state.applied_index() + 1..).zip(drafts.finish()) {
        let entry = EntryRef::parse(&draft.data).expect("it was just written");
        assert_eq!(entry.profile(0).as_ref(), Ok(&task.profile));
        let mut changes = Changes::default();
        state.apply(index, &draft.data, &mut changes).expect("the level is ours");
        answers.append(&mut changes.answers);
    }
    assert!(matches!(answers[0], Applied::Created { .. }), "{answers:?} for {task:?}");
    assert!(matches!(answers[1], Applied::Repeated { .. }), "{answers:?} for {task:?}");
    state.check_consistency().expect("consistent");
}

/// Treats the input as the details of a status from another node.
fn status(body: &[u8]) {
    let details = bytes::Bytes::copy_from_slice(body);
    let status = tonic::Status::with_details(tonic::Code::Unknown, "", details);
    if let Some(fault) = ApiError::from_status(&status) {
        let again = ApiError::from_status(&fault.clone().into_status()).expect("it is ours");
        assert_eq!(again, fault);
        assert!((400..600).contains(&fault.http_status()));
    }
}
