//! DTask's JSON mapping of the client API: what serde's own mapping of the generated messages
//! does not say. `build.rs` chooses a module here for each field.
//!
//! It is not proto3's canonical mapping (which prints 64-bit integers as strings): field names
//! are snake_case, integers numbers, enums lower snake case without prefix, times RFC 3339 in
//! UTC, durations `1h30m`, and payloads the JSON that they are. Golden files in `tests/golden`
//! keep it.

pub mod duration;
pub mod moment;
pub mod names;
pub mod parts;
pub mod retention;
pub mod text;
pub mod value;

use std::fmt;

pub use names::Named;
use serde::{Deserializer, de};

/// Reads a string; whatever else is there is told that `expected` belongs there.
fn read_text<'de, D: Deserializer<'de>>(
    from: D,
    expected: &'static str,
) -> Result<String, D::Error> {
    struct Expected(&'static str);
    impl de::Visitor<'_> for Expected {
        type Value = String;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str(self.0)
        }

        fn visit_str<E: de::Error>(self, text: &str) -> Result<String, E> {
            Ok(text.to_owned())
        }
    }
    from.deserialize_string(Expected(expected))
}
