//! Enum values as JSON names: lower snake case without the prefix. The unspecified value is null.

use serde::{Deserialize, Deserializer, Serializer, de};

/// A protobuf enum with JSON names. `build.rs` generates the implementations.
pub trait Named: Copy {
    /// Numbers and names, without the unspecified value.
    const NAMES: &'static [(i32, &'static str)];
}

include!(concat!(env!("OUT_DIR"), "/enum_names.rs"));

/// The name of a value. `None` for the unspecified value and for values of a newer schema.
pub fn name<E: Named>(number: i32) -> Option<&'static str> {
    E::NAMES.iter().find(|(n, _)| *n == number).map(|(_, name)| *name)
}

/// Looks up a value by name. A hyphen may replace an underscore, as on the command line. The error
/// lists the valid names.
pub fn number<E: Named>(name: &str) -> Result<i32, String> {
    let spelled = || name.bytes().map(|byte| if byte == b'-' { b'_' } else { byte });
    E::NAMES.iter().find(|(_, n)| n.bytes().eq(spelled())).map(|(number, _)| *number).ok_or_else(
        || {
            let names: Vec<_> = E::NAMES.iter().map(|(_, name)| *name).collect();
            format!("`{name}` is not one of {}", names.join(", "))
        },
    )
}

/// Serializes a value as its name, or null if it has none.
pub fn serialize<E: Named, S: Serializer>(number: &i32, out: S) -> Result<S::Ok, S::Error> {
    match name::<E>(*number) {
        Some(name) => out.serialize_str(name),
        None => out.serialize_none(),
    }
}

/// Deserializes a name. Null gives the unspecified value, and an unknown name is an error.
pub fn deserialize<'de, E: Named, D: Deserializer<'de>>(from: D) -> Result<i32, D::Error> {
    match Option::<String>::deserialize(from)? {
        Some(name) => number::<E>(&name).map_err(de::Error::custom),
        None => Ok(0),
    }
}

/// The mapping of repeated enum fields.
pub mod list {
    use serde::Serialize as _;

    use super::{Deserialize, Deserializer, Named, Serializer, de};

    pub fn serialize<E: Named, S: Serializer>(numbers: &[i32], out: S) -> Result<S::Ok, S::Error> {
        let names: Vec<_> = numbers.iter().map(|number| super::name::<E>(*number)).collect();
        names.serialize(out)
    }

    pub fn deserialize<'de, E: Named, D: Deserializer<'de>>(from: D) -> Result<Vec<i32>, D::Error> {
        let names = Vec::<String>::deserialize(from)?;
        names.iter().map(|name| super::number::<E>(name).map_err(de::Error::custom)).collect()
    }
}
