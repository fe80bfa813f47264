//! A request's id: HTTP's `Idempotency-Key`, gRPC's `request_id` (P8.3).

use dtask_client::api::Fault;
use dtask_core::ask::Rejection;
use dtask_core::limits;
use dtask_core::spec::home::check_whole_id;
use dtask_proto::v1;
use prost::Message as _;
use xxhash_rust::xxh3::xxh3_64;

use crate::convert::rejected;
use crate::convert::spec::wrong_fields;

/// The longest id, in characters.
pub const ID_MAX: usize = limits::NAME_CHARS_MAX;
/// What the place in a batch adds to an id: a colon and the digits of the largest place.
const PLACE_CHARS_MAX: usize = 6;
/// The longest id of a batch, in characters: the ids of its tasks are made of it.
pub const REQUEST_ID_OF_BATCH_MAX: usize = ID_MAX - PLACE_CHARS_MAX;

/// A request's id. It stands in for the ids that its tasks do not name: a repeat names the same
/// tasks.
pub(super) struct Idempotency(pub(super) Option<String>);

impl Idempotency {
    /// Written like a task's id, and at most `max` characters; an empty one is none.
    pub(super) fn check(request_id: &str, max: usize) -> Result<Self, Fault> {
        if request_id.is_empty() {
            return Ok(Self(None));
        }
        check_whole_id("request_id", request_id).map_err(|wrong| wrong_fields(&[wrong]))?;
        if request_id.len() > max {
            let detail = format!("has {} characters, but the limit is {max}", request_id.len());
            return Err(Fault::invalid("request_id", detail, "use a shorter id, such as a UUID"));
        }
        Ok(Self(Some(request_id.to_owned())))
    }

    /// A task without an id gets one here, before it is forwarded, so that a repeat of the
    /// forwarded message cannot make a second task. Time-ordered, which keeps the database's index
    /// cheap, unless the caller named the request.
    pub(super) fn name(&self, place: Option<usize>, draft: &mut v1::TaskSpec) {
        if draft.id.is_empty() {
            draft.id = self.id(place).unwrap_or_else(fresh_id);
        }
    }

    /// Hash of what the request says, with the ids of its tasks; 0 when nobody will ask.
    pub(super) fn content(&self, of: impl FnOnce() -> v1::SubmitTasksRequest) -> u64 {
        if self.0.is_some() { xxh3_64(&of().encode_to_vec()) } else { 0 }
    }

    /// The same key with another task is no conflict of ids: the caller never chose one.
    pub(super) fn refused(&self, place: Option<usize>, id: &str, why: Rejection) -> Fault {
        let own = self.id(place).is_some_and(|own| own == id);
        if own && matches!(why, Rejection::IdConflict { .. }) {
            return rejected(Rejection::RequestReused);
        }
        rejected(why)
    }

    fn id(&self, place: Option<usize>) -> Option<String> {
        let key = self.0.as_ref()?;
        Some(place.map_or_else(|| key.clone(), |place| format!("{key}:{place}")))
    }
}

/// A time-ordered name for what came without one.
#[cfg(not(madsim))]
pub fn fresh_id() -> String {
    uuid::Uuid::now_v7().to_string()
}

/// In simulation, a thread each, ids are counted, so that a run can be repeated.
#[cfg(madsim)]
pub fn fresh_id() -> String {
    thread_local!(static NEXT: std::cell::Cell<u64> = const { std::cell::Cell::new(1) });
    format!("sim-{}", NEXT.replace(NEXT.get() + 1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_names_the_tasks_that_have_no_name_and_no_others() {
        let key = Idempotency::check("night-7", ID_MAX).expect("it can be an id");
        let mut tasks = [v1::TaskSpec::default(), v1::TaskSpec::default()];
        tasks[1].id = "own".to_owned();
        for (place, task) in tasks.iter_mut().enumerate() {
            key.name(Some(place), task);
        }
        assert_eq!(tasks.map(|task| task.id), ["night-7:0", "own"]);
    }

    #[test]
    fn a_key_that_leaves_no_room_for_the_place_is_refused() {
        let key = "k".repeat(REQUEST_ID_OF_BATCH_MAX + 1);
        assert!(Idempotency::check(&key, ID_MAX).is_ok());
        let fault =
            Idempotency::check(&key, REQUEST_ID_OF_BATCH_MAX).err().expect("it is too long");
        assert_eq!(fault.0.errors[0].field, "request_id");
    }
}
