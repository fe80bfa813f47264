//! Lists of tasks and of steps, counted as they are read.

use std::fmt;
use std::marker::PhantomData;

use serde::{Deserialize, Deserializer, de};

use crate::{PARTS_MAX, v1};

/// What is wide in memory, however little its text says.
pub trait Part {
    /// Itself, and those within it.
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

/// For serde.
///
/// # Errors
/// More than [`PARTS_MAX`].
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
                let said = format!(
                    "the request has more than {PARTS_MAX} tasks and steps in total; split it into \
                     smaller requests"
                );
                return Err(de::Error::custom(said));
            }
            list.push(next);
        }
        Ok(list)
    }
}
