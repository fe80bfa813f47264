//! Typed task definitions, which clients and workers share.

use std::marker::PhantomData;

use bytes::Bytes;
use serde::Serialize;

use crate::Call;
use crate::json::write;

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
        // `()` becomes an empty payload, which some task types require.
        let payload = write(&payload).map(|json| if json == "null" { Bytes::new() } else { json });
        Call::new(payload, None).option("type", self.name)
    }
}

/// A task type whose handler is a durable function; see [`Flow`](crate::Flow).
///
/// It is used like a [`Task`], but workers pass it to
/// [`Worker::handle_durable`](crate::Worker::handle_durable). It cannot be a hook or a workflow
/// step.
pub struct DurableTask<P, R = ()>(pub(crate) Task<P, R>);

impl<P, R> DurableTask<P, R> {
    /// Defines the durable task type `name`.
    pub const fn new(name: &'static str) -> Self {
        Self(Task::new(name))
    }

    /// Prepares a task, as [`Task::with`] does. Its default is 10 retries, and each new entry in
    /// its journal resets the count.
    pub fn with(&self, payload: P) -> Call<R>
    where
        P: Serialize,
    {
        self.0.with(payload).option("durable", true)
    }
}
