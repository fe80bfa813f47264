//! The JSON encoding of payloads, results and checkpoints.

mod finite;

use std::io;

use bytes::Bytes;
use dtask_client::api::markers::Marker;
use dtask_core::limits::{MESSAGE_BYTES_MAX, PAYLOAD_BYTES_MAX};
use serde::Serialize;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::ser::{Formatter, Serializer};

use self::finite::Finite;
use crate::Error;

/// `serde_json` cannot read arrays and objects that are nested more deeply.
const DEPTH_MAX: usize = 127;

/// Serializes a payload, a result or a checkpoint, unless it would be read as another value or not
/// at all. The error names the field.
pub(crate) fn to_vec(value: &impl Serialize) -> serde_json::Result<Vec<u8>> {
    let mut serializer = Serializer::with_formatter(Vec::with_capacity(128), DepthLimit(0));
    match serde_path_to_error::serialize(&Finite(value), &mut serializer) {
        Ok(()) => Ok(serializer.into_inner()),
        // The depth limit is the only I/O error, and its path would fill the message.
        Err(error) if error.inner().is_io() => Err(error.into_inner()),
        Err(error) => Err(serde::ser::Error::custom(error)),
    }
}

/// Sorts the keys of JSON for a fingerprint, because those of a `HashMap` have a random order.
pub(crate) fn canonical(json: &[u8]) -> Bytes {
    let Ok(mut value) = serde_json::from_slice::<serde_json::Value>(json) else {
        return Bytes::copy_from_slice(json);
    };
    value.sort_all_objects();
    value.to_string().into()
}

/// Writes compact JSON, and counts the open arrays and objects.
struct DepthLimit(usize);

impl DepthLimit {
    fn open(&mut self, to: &mut (impl io::Write + ?Sized), bracket: &[u8]) -> io::Result<()> {
        self.0 += 1;
        if self.0 > DEPTH_MAX {
            let why = format!("it is nested more than {DEPTH_MAX} levels deep; flatten it");
            return Err(io::Error::other(why));
        }
        to.write_all(bracket)
    }

    fn close(&mut self, to: &mut (impl io::Write + ?Sized), bracket: &[u8]) -> io::Result<()> {
        self.0 -= 1;
        to.write_all(bracket)
    }
}

impl Formatter for DepthLimit {
    fn begin_array<W: io::Write + ?Sized>(&mut self, to: &mut W) -> io::Result<()> {
        self.open(to, b"[")
    }

    fn end_array<W: io::Write + ?Sized>(&mut self, to: &mut W) -> io::Result<()> {
        self.close(to, b"]")
    }

    fn begin_object<W: io::Write + ?Sized>(&mut self, to: &mut W) -> io::Result<()> {
        self.open(to, b"{")
    }

    fn end_object<W: io::Write + ?Sized>(&mut self, to: &mut W) -> io::Result<()> {
        self.close(to, b"}")
    }
}

pub(crate) fn write(payload: &impl Serialize) -> Result<Bytes, Error> {
    to_vec(payload).map(Bytes::from).map_err(|error| {
        Error::new("JSON_INVALID", format!("cannot serialize the payload: {error}"))
    })
}

/// Deserializes a payload, a result or a checkpoint. Empty data counts as `null`.
pub(crate) fn read<T: DeserializeOwned>(json: &[u8]) -> serde_json::Result<T> {
    serde_json::from_slice(if json.is_empty() { b"null" } else { json })
        .map_err(|error| Marker::of(json).map_or(error, serde::de::Error::custom))
}

/// Like [`read`], but text that is not JSON counts as a string, such as the output of a command.
pub(crate) fn read_or_text<T: DeserializeOwned>(bytes: &[u8]) -> serde_json::Result<T> {
    read(bytes).or_else(|error| match str::from_utf8(bytes) {
        Ok(text) if Marker::of(bytes).is_none() && read::<IgnoredAny>(bytes).is_err() => {
            serde_json::from_value(text.into())
        }
        _ => Err(error),
    })
}

/// Like [`read`], with an error that names the value as `what`.
pub(crate) fn parse<T: DeserializeOwned>(
    json: &[u8],
    what: std::fmt::Arguments<'_>,
) -> Result<T, Error> {
    read(json).map_err(|error| {
        let reason = Marker::of(json).map_or("JSON_INVALID", Marker::reason);
        Error::new(reason, format!("cannot deserialize {what}: {error}"))
    })
}

/// Refuses a value that no request can carry, with the reason that a node gives for smaller ones.
pub(crate) fn check_size(bytes: usize) -> Result<(), Error> {
    // The margin is for the request's other fields.
    if bytes < MESSAGE_BYTES_MAX - PAYLOAD_BYTES_MAX {
        return Ok(());
    }
    let message = format!(
        "the value has {bytes} bytes, but a payload can have at most {PAYLOAD_BYTES_MAX}; store it \
         elsewhere and pass a reference to it"
    );
    Err(Error::new("PAYLOAD_TOO_LARGE", message))
}

/// Like [`write()`], for the value of a request that is sent at once.
pub(crate) fn write_for_request(value: &impl Serialize) -> Result<Bytes, Error> {
    write(value).and_then(|json| check_size(json.len()).map(|()| json))
}
