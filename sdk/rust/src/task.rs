//! Task types, and the JSON encoding of their payloads and results.

use std::marker::PhantomData;

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::{Call, Error};

/// A task type with the payload type `P` and the result type `R`, both encoded as JSON.
///
/// Define it as a constant that clients and workers share. Clients call [`Task::with`], and workers
/// pass it to [`Worker::handle`](crate::Worker::handle).
pub struct Task<P, R = ()> {
    pub(crate) name: &'static str,
    types: PhantomData<fn(P) -> R>,
}

impl<P, R> Task<P, R> {
    /// Defines the task type `name`. The cluster, the CLI and the other SDKs use the same name.
    pub const fn new(name: &'static str) -> Self {
        Self { name, types: PhantomData }
    }

    /// Prepares a task of this type with the given payload. Pass the returned [`Call`] to
    /// [`Client::submit`](crate::Client::submit) or [`Client::schedule`](crate::Client::schedule).
    pub fn with(&self, payload: P) -> Call<R>
    where
        P: Serialize,
    {
        // `()` is no payload: some types must have none.
        let payload = write(&payload).map(|json| if json == "null" { Bytes::new() } else { json });
        Call::new(payload, None).option("type", self.name)
    }
}

/// Serializes a payload.
pub(crate) fn write(payload: &impl Serialize) -> Result<Bytes, Error> {
    serde_json::to_vec(payload).map(Bytes::from).map_err(|error| {
        Error::new("JSON_INVALID", format!("cannot serialize the payload: {error}"))
    })
}

/// Reads a payload, a result or saved data; nothing counts as `null`.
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
