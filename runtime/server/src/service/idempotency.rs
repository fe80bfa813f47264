//! Idempotency keys: `Idempotency-Key` in HTTP and `request_id` in gRPC (P8.3).

use dtask_client::api::ApiError;
use dtask_core::api::Rejection;
use dtask_core::limits;
use dtask_core::spec::conditions::LEVEL_3_MARK;
use dtask_core::spec::qualify::check_qualified_id;
use dtask_proto::v1;
use prost::Message as _;
use xxhash_rust::xxh3::xxh3_64;

use crate::convert::rejected;
use crate::convert::spec::invalid_fields;

/// The longest task id or idempotency key, in characters.
pub const ID_MAX: usize = limits::NAME_CHARS_MAX;
/// The suffix that a task's position in a batch adds to the key: a colon and up to 5 digits.
const INDEX_CHARS_MAX: usize = 6;
/// The longest idempotency key of a batch, in characters. Its tasks' ids are derived from it.
pub const REQUEST_ID_OF_BATCH_MAX: usize = ID_MAX - INDEX_CHARS_MAX;

/// A request's idempotency key, if it has one. Tasks without an id get one derived from it, so that
/// a retry refers to the same tasks.
pub(super) struct IdempotencyKey(pub(super) Option<String>);

impl IdempotencyKey {
    /// Validates a key as a task id of at most `max` characters. An empty string means no key.
    pub(super) fn check(request_id: &str, max: usize) -> Result<Self, ApiError> {
        if request_id.is_empty() {
            return Ok(Self(None));
        }
        check_qualified_id("request_id", request_id).map_err(|wrong| invalid_fields(&[wrong]))?;
        if request_id.len() > max {
            let detail = format!("has {} characters, but the limit is {max}", request_id.len());
            return Err(ApiError::invalid(
                "request_id",
                detail,
                "use a shorter id, such as a UUID",
            ));
        }
        Ok(Self(Some(request_id.to_owned())))
    }

    /// Gives a task an id if it has none. This precedes forwarding, so that a resent message cannot
    /// create a second task. Without a key the id is time-ordered, for cheap database inserts.
    pub(super) fn assign_id(&self, index: Option<usize>, draft: &mut v1::TaskSpec) {
        if draft.id.is_empty() {
            draft.id = self.id(index).unwrap_or_else(fresh_id);
            draft.id_generated |= self.0.is_none();
        }
    }

    /// The key that must be recorded, once the tasks have their ids. If all of those are generated,
    /// the key is too, and only a marked resend repeats it.
    pub(super) fn unless_generated(self, tasks: &[v1::TaskSpec]) -> Self {
        Self(self.0.filter(|_| tasks.is_empty() || tasks.iter().any(|task| !task.id_generated)))
    }

    /// The hash of the request's content, including its task ids. It is 0 without a key.
    pub(super) fn content_hash(&self, of: impl FnOnce() -> v1::SubmitTasksRequest) -> u64 {
        if self.0.is_some() { xxh3_64(&of().encode_to_vec()) } else { 0 }
    }

    /// The error for a rejected task. A conflict on a derived id is reported as a reused key,
    /// because the client never chose that id.
    pub(super) fn error_for(&self, index: Option<usize>, id: &str, why: Rejection) -> ApiError {
        let own = self.id(index).is_some_and(|own| own == id);
        if own && matches!(why, Rejection::IdConflict { .. }) {
            return rejected(Rejection::RequestReused);
        }
        rejected(why)
    }

    fn id(&self, index: Option<usize>) -> Option<String> {
        let key = self.0.as_ref()?;
        Some(index.map_or_else(|| key.clone(), |index| format!("{key}:{index}")))
    }
}

/// A spec as an idempotency key identifies it. A resent request may belong to another trace.
///
/// The cluster stores the hash of this form, so the form must not change. It has [`LEVEL_3_MARK`]
/// wherever the SDKs of release 0.4.0 add that, whether or not this request had it.
pub(super) fn hashed_form(spec: &v1::TaskSpec) -> v1::TaskSpec {
    let mut spec =
        v1::TaskSpec { traceparent: String::new(), tracestate: String::new(), ..spec.clone() };
    spec.id_generated = false;
    let texts = [&spec.unique, &spec.on_finish, &spec.on_failure, &spec.hook_queue];
    if texts.iter().any(|text| !text.is_empty())
        || spec.durable
        || !spec.calendars.is_empty()
        || spec.on_closed != 0
        || spec.business_day.is_some()
        || spec.unique_for.is_some()
        || spec.hook_retries.or(spec.lost_retries).is_some()
        || spec.steps.iter().any(|step| step.lost_retries.is_some())
    {
        spec.notify.insert(LEVEL_3_MARK.0.to_owned(), LEVEL_3_MARK.1.to_owned());
    }
    spec
}

/// A new time-ordered id for a task or request.
#[cfg(not(madsim))]
pub fn fresh_id() -> String {
    uuid::Uuid::now_v7().to_string()
}

/// Simulated ids come from a counter, so that a run is reproducible. Each run has its own thread.
#[cfg(madsim)]
pub fn fresh_id() -> String {
    thread_local!(static NEXT: std::cell::Cell<u64> = const { std::cell::Cell::new(1) });
    format!("sim-{}", NEXT.replace(NEXT.get() + 1))
}

/// Validates an idempotency key. An empty string means no key.
pub(super) fn checked_request_id(request_id: &str) -> Result<Option<Box<str>>, ApiError> {
    if request_id.is_empty() {
        return Ok(None);
    }
    check_qualified_id("request_id", request_id).map_err(|wrong| invalid_fields(&[wrong]))?;
    Ok(Some(request_id.into()))
}

#[cfg(test)]
mod tests {
    use dtask_client::api::json::read;
    use dtask_proto::fields::{FIELDS, InStep};

    use super::*;

    #[test]
    fn hashed_form_marks_exactly_the_fields_of_level_3() {
        for field in FIELDS {
            let own = format!(r#"{{"{}":{}}}"#, field.name, field.example);
            let in_step = (field.step != InStep::None).then(|| format!(r#"{{"steps":[{own}]}}"#));
            for json in in_step.into_iter().chain([own]) {
                let spec = hashed_form(&read(json.as_bytes()).expect(&json));
                assert_eq!(spec.notify.contains_key(LEVEL_3_MARK.0), field.level == 3, "{json}");
                assert_eq!(hashed_form(&spec), spec, "{json}");
            }
        }
    }

    #[test]
    fn key_gives_ids_only_to_tasks_without_one() {
        let key = IdempotencyKey::check("night-7", ID_MAX).expect("it can be an id");
        let mut tasks = [v1::TaskSpec::default(), v1::TaskSpec::default()];
        tasks[1].id = "own".to_owned();
        for (index, task) in tasks.iter_mut().enumerate() {
            key.assign_id(Some(index), task);
        }
        assert_eq!(tasks.map(|task| task.id), ["night-7:0", "own"]);
    }

    #[test]
    fn batch_key_must_leave_space_for_the_index() {
        let key = "k".repeat(REQUEST_ID_OF_BATCH_MAX + 1);
        assert!(IdempotencyKey::check(&key, ID_MAX).is_ok());
        let error =
            IdempotencyKey::check(&key, REQUEST_ID_OF_BATCH_MAX).err().expect("it is too long");
        assert_eq!(error.0.errors[0].field, "request_id");
    }
}
