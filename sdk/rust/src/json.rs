//! The JSON encoding of payloads, results and checkpoints.

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::Error;

pub(crate) fn write(payload: &impl Serialize) -> Result<Bytes, Error> {
    serde_json::to_vec(payload).map(Bytes::from).map_err(|error| {
        Error::new("JSON_INVALID", format!("cannot serialize the payload: {error}"))
    })
}

/// Deserializes a payload, a result or a checkpoint. Empty data counts as `null`.
pub(crate) fn read<T: DeserializeOwned>(json: &[u8]) -> serde_json::Result<T> {
    serde_json::from_slice(if json.is_empty() { b"null" } else { json })
}

/// Like [`read`], with an error that names the value as `what`.
pub(crate) fn parse<T: DeserializeOwned>(
    json: &[u8],
    what: std::fmt::Arguments<'_>,
) -> Result<T, Error> {
    read(json)
        .map_err(|error| Error::new("JSON_INVALID", format!("cannot deserialize {what}: {error}")))
}
