//! A handler without its types, and the middleware chain around it.

use std::any::{Any, type_name};
use std::fmt;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use bytes::Bytes;
use dtask_worker::TaskError;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::context::Resource;
use crate::json::{read, to_vec};
use crate::{Context, Failure};

tokio::task_local! {
    /// The attempt whose handler is being polled.
    pub(crate) static ATTEMPT: Context;
}

/// The result of a handler, as JSON.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Output {
    pub(crate) json: Bytes,
}

impl Output {
    /// Creates a result that middleware can return in place of the handler's.
    ///
    /// # Errors
    /// A non-retryable failure if `result` cannot be serialized.
    pub fn new(result: &impl Serialize) -> Result<Self, Failure> {
        let json = to_vec(result)
            .map_err(|error| json_failure(TaskError::fatal, "serialize the result", &error))?;
        Ok(Self { json: json.into() })
    }

    /// Deserializes the result.
    ///
    /// # Errors
    /// A retryable failure if the result is not an `R`.
    pub fn parse<R: DeserializeOwned>(&self) -> Result<R, Failure> {
        read(&self.json)
            .map_err(|error| json_failure(TaskError::retry, "deserialize the result", &error))
    }

    /// Returns the JSON text of the result.
    pub fn as_bytes(&self) -> &[u8] {
        &self.json
    }
}

/// The remaining worker middleware, followed by the handler.
#[derive(Debug)]
#[must_use = "the handler does not run until you call `run`"]
pub struct NextAttempt {
    handler: ErasedHandler,
    context: Context,
}

impl NextAttempt {
    /// Runs the handler, and returns its result.
    ///
    /// # Errors
    /// The handler's failure. A panic, or a payload that cannot be deserialized, is also a failure.
    pub async fn run(self) -> Result<Output, Failure> {
        self.handler.run(self.context).await
    }
}

type AttemptFuture = BoxFuture<'static, Result<Output, Failure>>;

/// A handler, possibly wrapped in middleware.
#[derive(Clone)]
pub(crate) struct ErasedHandler(Arc<dyn Fn(Context) -> AttemptFuture + Send + Sync>);

impl ErasedHandler {
    pub(crate) fn new<P, R, F>(function: impl Fn(P, Context) -> F + Send + Sync + 'static) -> Self
    where
        P: DeserializeOwned + Send,
        R: Serialize,
        F: Future<Output = Result<R, Failure>> + Send,
    {
        let function = Arc::new(function);
        Self(Arc::new(move |context| {
            let function = function.clone();
            Box::pin(async move {
                let payload = read(context.payload()).map_err(|error| {
                    json_failure(TaskError::retry, "deserialize the payload", &error)
                })?;
                let result = ATTEMPT.scope(context.clone(), function(payload, context)).await?;
                Output::new(&result)
            })
        }))
    }

    pub(crate) fn with_resources(self, resources: &[Resource]) -> Self {
        if resources.is_empty() {
            return self;
        }
        let resources = Arc::<[Resource]>::from(resources);
        Self(Arc::new(move |context| (self.0)(context.with_resources(resources.clone()))))
    }

    /// Runs one attempt, and converts a panic into a failure.
    pub(crate) async fn run(&self, context: Context) -> Result<Output, Failure> {
        let attempt = AssertUnwindSafe(async { (self.0)(context).await });
        attempt.catch_unwind().await.unwrap_or_else(|panic| Err(panicked(&*panic)))
    }
}

/// A type-erased worker middleware.
#[derive(Clone)]
pub(crate) struct AttemptLayer(Arc<dyn Fn(Context, NextAttempt) -> AttemptFuture + Send + Sync>);

impl AttemptLayer {
    pub(crate) fn new<F>(
        middleware: impl Fn(Context, NextAttempt) -> F + Send + Sync + 'static,
    ) -> Self
    where
        F: Future<Output = Result<Output, Failure>> + Send + 'static,
    {
        Self(Arc::new(move |context, next| Box::pin(middleware(context, next))))
    }

    pub(crate) fn wrap(&self, inner: ErasedHandler) -> ErasedHandler {
        let layer = self.0.clone();
        ErasedHandler(Arc::new(move |context| {
            layer(context.clone(), NextAttempt { handler: inner.clone(), context })
        }))
    }
}

impl fmt::Debug for ErasedHandler {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Handler")
    }
}

impl fmt::Debug for AttemptLayer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Layer")
    }
}

fn json_failure(kind: fn(String) -> TaskError, action: &str, error: &serde_json::Error) -> Failure {
    Failure::of_type(type_name::<serde_json::Error>(), kind(format!("cannot {action}: {error}")))
}

pub(crate) fn panicked(panic: &(dyn Any + Send)) -> Failure {
    let text = panic.downcast_ref::<String>().map(String::as_str);
    let text = text.or(panic.downcast_ref::<&str>().copied()).unwrap_or("(no message)");
    Failure::of_type("panic", TaskError::retry(format!("the handler panicked: {text}")))
}
