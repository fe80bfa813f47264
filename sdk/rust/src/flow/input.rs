//! The input of a step or a loop, which is the only data that its body gets from the run.

use dtask_core::spec::durable::{Fingerprint, StepInput};
use serde::Serialize;

use super::Flow;
use crate::{Failure, json};

/// An integer with fewer digits fits into 64 bits.
const LONG_INTEGER_DIGITS: usize = 19;

/// A value, with the JSON that it had when the call `name` was made.
pub(super) struct Input<'a, I> {
    flow: &'a Flow,
    name: &'a str,
    value: I,
    json: Vec<u8>,
}

impl<'a, I: Serialize> Input<'a, I> {
    /// Refuses the call if `value` cannot be serialized.
    pub(super) async fn new(flow: &'a Flow, name: &'a str, value: I) -> Self {
        match json::to_vec(&value) {
            Ok(json) => Self { flow, name, value, json },
            Err(error) => {
                let reason = format!(
                    "cannot serialize the input of `{name}`, so a replay could not compare it: \
                     {error}; pass a value that JSON can represent, such as an id"
                );
                flow.attempt.refuse(reason).await
            }
        }
    }

    pub(super) fn value(&self) -> I
    where
        I: Clone,
    {
        self.value.clone()
    }

    pub(super) fn into_json(self) -> Vec<u8> {
        self.json
    }

    pub(super) fn of_step(&self) -> StepInput {
        self.identify(&self.json, None)
    }

    pub(super) fn of_loop(&self, initial: &[u8]) -> StepInput {
        self.identify(initial, Some(&self.json))
    }

    /// Release 0.4.0 hashed only `main`, with sorted keys. Sorting them rounds integers beyond 64
    /// bits, so the digits of those are hashed as well.
    fn identify(&self, main: &[u8], other: Option<&[u8]>) -> StepInput {
        if self.flow.any_input {
            return StepInput::ANY;
        }
        let (sorted, sorted_other) = (json::canonical(main), other.map(json::canonical));
        let earlier = Fingerprint::of_input(&sorted);
        let texts = other.into_iter().chain([main]);
        let numbers = texts.flat_map(|json| json.split(|byte| !byte.is_ascii_digit()));
        let mut parts = Vec::from_iter(numbers.filter(|it| it.len() >= LONG_INTEGER_DIGITS));
        parts.sort_unstable();
        parts.extend(sorted_other.as_deref());
        if parts.is_empty() {
            return StepInput::new(earlier, earlier);
        }
        parts.push(&sorted);
        StepInput::new(Fingerprint::of_parts(parts), earlier)
    }

    /// Fails the run if the body has changed the value through its clone, as `&Mutex<_>` allows.
    pub(super) fn check_unchanged(&self) -> impl Future<Output = ()> + use<'a, I> {
        let is_same =
            |now: Vec<u8>| now == self.json || json::canonical(&now) == json::canonical(&self.json);
        let is_changed = !json::to_vec(&self.value).is_ok_and(is_same);
        let (flow, name) = (self.flow, self.name);
        // The future does not borrow the value, which need not be `Sync`.
        async move {
            if is_changed {
                let why = format!(
                    "the body of `{name}` has changed its input, and a replay would lose that \
                     change; return the new value instead"
                );
                flow.attempt.halt(Failure::for_good(why)).await
            }
        }
    }
}
