//! Limits the number of tasks and steps in a JSON list while it is deserialized.

use std::fmt;
use std::marker::PhantomData;

use serde::{Deserialize, Deserializer, de};

use crate::{PARTS_MAX, v1};

/// A list element that is large in memory even if its JSON is short.
pub trait Part {
    /// The number of elements in this one, including itself.
    fn parts(&self) -> usize {
        1
    }
}

impl Part for v1::Step {}

impl Part for v1::TaskSpec {
    fn parts(&self) -> usize {
        1 + self.steps.len()
    }
}

/// Deserializes a list of tasks or steps. Fails if it has more than [`PARTS_MAX`] parts in total.
pub fn deserialize<'de, T: Part + Deserialize<'de>, D: Deserializer<'de>>(
    from: D,
) -> Result<Vec<T>, D::Error> {
    from.deserialize_seq(Counted(PhantomData))
}

struct Counted<T>(PhantomData<T>);

impl<'de, T: Part + Deserialize<'de>> de::Visitor<'de> for Counted<T> {
    type Value = Vec<T>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a list")
    }

    fn visit_seq<A: de::SeqAccess<'de>>(self, mut from: A) -> Result<Vec<T>, A::Error> {
        let (mut list, mut parts) = (Vec::new(), 0);
        while let Some(next) = from.next_element::<T>()? {
            parts += next.parts();
            if parts > PARTS_MAX {
                let message = format!(
                    "the request has more than {PARTS_MAX} tasks and steps in total; split it into \
                     smaller requests"
                );
                return Err(de::Error::custom(message));
            }
            list.push(next);
        }
        Ok(list)
    }
}
