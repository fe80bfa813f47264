//! OpenTelemetry spans for submits and attempts, following the messaging conventions.
//!
//! The W3C headers are written and read here instead of by the global propagator, which does
//! nothing unless the application has set one, and may use a format that tasks cannot store.

use std::sync::Arc;

use dtask_core::limits::TRACESTATE_BYTES_MAX;
use dtask_core::spec::TraceContext;
use opentelemetry::context::FutureExt as _;
use opentelemetry::global::{BoxedTracer, ObjectSafeTracerProvider};
use opentelemetry::trace::{
    Link, SpanBuilder, SpanContext, SpanKind, Status, TraceContextExt as _,
};
use opentelemetry::{InstrumentationScope, KeyValue, SpanId, TraceFlags, TraceId};

use crate::middleware::{NewTask, NextAttempt, NextSubmit, Output, Submission};
use crate::{Accepted, Client, Context, Error, Failure, Worker};

impl Client {
    /// Adds middleware that creates a producer span named `send QUEUE` for each submit, and stores
    /// the span's context with the tasks. Requires the `opentelemetry` feature.
    ///
    /// `provider` is a tracer provider, such as an `SdkTracerProvider`. The span is a child of the
    /// current OpenTelemetry context. A task that already has a
    /// [`traceparent`](crate::Call::traceparent) keeps it, and the span links to it.
    ///
    /// The span describes the tasks as this middleware receives them, so add it after middleware
    /// that changes their queue or id.
    #[must_use]
    pub fn traced(self, provider: &impl ObjectSafeTracerProvider) -> Self {
        let tracer = tracer(provider);
        self.middleware(move |submission, next| send(tracer.clone(), submission, next))
    }
}

impl Worker {
    /// Adds middleware that creates a consumer span named `process QUEUE` for each attempt.
    /// Requires the `opentelemetry` feature.
    ///
    /// `provider` is a tracer provider, such as an `SdkTracerProvider`. The span is a child of the
    /// context that is stored with the task, and is current while the handler runs.
    pub fn traced(self, provider: &impl ObjectSafeTracerProvider) -> Self {
        let tracer = tracer(provider);
        self.middleware(move |context, next| process(tracer.clone(), context, next))
    }
}

fn tracer(provider: &impl ObjectSafeTracerProvider) -> Arc<BoxedTracer> {
    let scope = InstrumentationScope::builder("dtask").with_version(env!("CARGO_PKG_VERSION"));
    Arc::new(BoxedTracer::new(provider.boxed_tracer(scope.build())))
}

async fn send(
    tracer: Arc<BoxedTracer>,
    mut submission: Submission,
    next: NextSubmit,
) -> Result<Vec<Accepted>, Error> {
    let tasks = submission.tasks();
    let mut attributes = Vec::new();
    attributes.extend(shared(tasks, NewTask::task_type).map(|it| text("dtask.task.type", it)));
    if submission.is_batch() {
        attributes.push(KeyValue::new("messaging.batch.message_count", tasks.len() as i64));
    } else {
        attributes.extend(tasks.first().map(|task| text("messaging.message.id", task.id())));
    }
    let links = tasks.iter().filter_map(|task| parse(task.traceparent()?, None));
    let builder = builder("send", shared(tasks, NewTask::queue), attributes)
        .with_kind(SpanKind::Producer)
        .with_links(links.map(Link::with_context).collect());
    let span = OpenSpan::start(&tracer, builder, &opentelemetry::Context::current());

    let own = span.context.span().span_context().clone();
    if own.is_valid() {
        let flags = own.trace_flags() & TraceFlags::SAMPLED;
        let parent = format!("00-{}-{}-{flags:02x}", own.trace_id(), own.span_id());
        let header = own.trace_state().header();
        // A trace state that the cluster would reject must not fail the submit.
        let state =
            Some(truncate(&header)).filter(|state| TraceContext::parse(&parent, state).is_ok());
        for task in submission.tasks_mut().filter(|task| task.traceparent().is_none()) {
            task.set_option("traceparent", &*parent);
            task.set_option("tracestate", state.unwrap_or_default());
        }
    }
    let outcome = next.run(submission).with_context(span.context.clone()).await;
    span.finish(outcome.as_ref().err().map(|error| (error.reason(), error.to_string())));
    outcome
}

async fn process(
    tracer: Arc<BoxedTracer>,
    context: Context,
    next: NextAttempt,
) -> Result<Output, Failure> {
    let attributes = vec![
        text("messaging.message.id", context.task_id()),
        text("dtask.task.type", context.task_type()),
        KeyValue::new("dtask.run", i64::from(context.run())),
        KeyValue::new("dtask.attempt", i64::from(context.attempt())),
    ];
    let stored = context.traceparent().and_then(|parent| parse(parent, context.tracestate()));
    let parent = match stored {
        Some(stored) => opentelemetry::Context::current().with_remote_span_context(stored),
        None => opentelemetry::Context::current(),
    };
    let builder = builder("process", Some(context.queue()), attributes);
    let span = OpenSpan::start(&tracer, builder.with_kind(SpanKind::Consumer), &parent);
    let outcome = next.run().with_context(span.context.clone()).await;
    let failure = outcome.as_ref().err().filter(|failure| failure.requested_delay().is_none());
    span.finish(failure.map(|failure| (failure.error_type(), failure.to_string())));
    outcome
}

/// A span that ends when it is dropped, with an error unless its operation has finished.
struct OpenSpan {
    context: opentelemetry::Context,
    has_finished: bool,
}

impl OpenSpan {
    fn start(tracer: &BoxedTracer, builder: SpanBuilder, parent: &opentelemetry::Context) -> Self {
        let context = parent.with_span(builder.start_with_context(tracer, parent));
        Self { context, has_finished: false }
    }

    /// `error` is the type and the message of the operation's error.
    fn finish(mut self, error: Option<(&str, String)>) {
        self.has_finished = true;
        if let Some((error_type, message)) = error {
            let exception = [("exception.type", error_type), ("exception.message", &message)];
            let exception = exception.map(|(key, value)| text(key, value));
            self.context.span().add_event("exception", exception.into());
            self.fail(error_type, message);
        }
    }

    fn fail(&self, error_type: &str, message: String) {
        self.context.span().set_attribute(text("error.type", error_type));
        self.context.span().set_status(Status::error(message));
    }
}

impl Drop for OpenSpan {
    fn drop(&mut self) {
        if !self.has_finished {
            self.fail("aborted", "the future was dropped before it finished".to_owned());
        }
        // The handler may have kept a clone of the context, which would keep the span open.
        self.context.span().end();
    }
}

fn builder(
    operation: &'static str,
    queue: Option<&str>,
    mut attributes: Vec<KeyValue>,
) -> SpanBuilder {
    attributes.extend([
        KeyValue::new("messaging.system", "dtask"),
        KeyValue::new("messaging.operation.type", operation),
        KeyValue::new("messaging.operation.name", operation),
    ]);
    attributes.extend(queue.map(|queue| text("messaging.destination.name", queue)));
    let name = queue.map_or_else(|| operation.to_owned(), |queue| format!("{operation} {queue}"));
    SpanBuilder::from_name(name).with_attributes(attributes)
}

fn text(key: &'static str, value: &str) -> KeyValue {
    KeyValue::new(key, value.to_owned())
}

/// Returns the value of a property if it is the same for all tasks.
fn shared(tasks: &[NewTask], property: fn(&NewTask) -> &str) -> Option<&str> {
    let first = property(tasks.first()?);
    tasks.iter().all(|task| property(task) == first).then_some(first)
}

fn parse(traceparent: &str, tracestate: Option<&str>) -> Option<SpanContext> {
    let mut fields = traceparent.split('-').skip(1);
    let trace = TraceId::from_hex(fields.next()?).ok()?;
    let span = SpanId::from_hex(fields.next()?).ok()?;
    let flags = TraceFlags::new(u8::from_str_radix(fields.next()?, 16).ok()?) & TraceFlags::SAMPLED;
    let state = tracestate.and_then(|header| header.parse().ok()).unwrap_or_default();
    Some(SpanContext::new(trace, span, flags, true, state))
}

/// Drops whole entries from the end of a `tracestate` until it is within the cluster's limit.
fn truncate(mut header: &str) -> &str {
    while header.len() > TRACESTATE_BYTES_MAX {
        header = header.rsplit_once(',').map_or("", |(rest, _)| rest);
    }
    header
}
