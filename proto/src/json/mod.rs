//! The JSON mapping of the client API, for fields where serde's default is not enough. `build.rs`
//! assigns a module from here to each such field.
//!
//! This is not proto3's canonical mapping. Field names are snake_case, 64-bit integers are numbers,
//! enum values are lower snake case without a prefix, times are RFC 3339 in UTC, durations look
//! like `1h30m`, and JSON payloads are embedded as they are. The files in `tests/golden` pin the
//! format.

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

/// Deserializes a string. For any other type, the error says that `expected` was expected.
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
