//! The `opentelemetry` feature, with the real OpenTelemetry SDK and `tracing-opentelemetry`.

use std::collections::BTreeMap;
use std::time::Duration;

use opentelemetry::context::FutureExt as _;
use opentelemetry::trace::{
    SpanContext, SpanKind, Status, TraceContextExt as _, TraceState, Tracer as _,
    TracerProvider as _,
};
use opentelemetry::{SpanId, TraceFlags, TraceId};
use opentelemetry_sdk::trace::{InMemorySpanExporter, SdkTracerProvider, SpanData};
use tracing::Instrument as _;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::layer::SubscriberExt as _;

use super::middleware::TRACEPARENT;
use super::{HALVE, HOUR, NEW_YEAR, halve};
use crate::testing::Scheduler;
use crate::{Client, Context, Error, Failure, Task, Worker};

struct Traced {
    kit: Scheduler,
    client: Client,
    provider: SdkTracerProvider,
    exporter: InMemorySpanExporter,
}

impl Traced {
    async fn start(worker: impl FnOnce(SdkTracerProvider) -> Worker) -> Result<Self, Error> {
        let exporter = InMemorySpanExporter::default();
        let provider = SdkTracerProvider::builder().with_simple_exporter(exporter.clone()).build();
        let worker = worker(provider.clone()).handle(HALVE, halve).traced(&provider);
        let kit = Scheduler::start(NEW_YEAR, worker).await?;
        let client = kit.client().clone().traced(&provider);
        Ok(Self { kit, client, provider, exporter })
    }

    /// Runs everything that is due, and takes the finished spans, sorted by name and then by time.
    async fn spans<const N: usize>(&self) -> Result<[SpanData; N], Error> {
        self.kit.advance(HOUR).await?;
        let mut spans = self.exporter.get_finished_spans().map_err(Error::setup)?;
        self.exporter.reset();
        spans.sort_by_key(|span| (span.name.clone(), span.start_time));
        Ok(spans.try_into().unwrap_or_else(|spans| panic!("expected {N} spans: {spans:#?}")))
    }
}

fn attributes(span: &SpanData) -> BTreeMap<&str, String> {
    span.attributes.iter().map(|it| (it.key.as_str(), it.value.to_string())).collect()
}

fn is_child(child: &SpanData, parent: &SpanData) -> bool {
    child.parent_span_id == parent.span_context.span_id()
        && child.span_context.trace_id() == parent.span_context.trace_id()
}

#[tokio::test]
async fn one_trace_leads_from_the_caller_into_the_handler() -> Result<(), Error> {
    const QUERY: Task<()> = Task::new("query");
    let traced = Traced::start(|provider| {
        Worker::new().handle(QUERY, move |(), _| {
            let tracer = provider.tracer("app");
            async move {
                tokio::task::yield_now().await;
                tracer.in_span("query", |_| Ok(()))
            }
        })
    })
    .await?;
    let request =
        opentelemetry::Context::current_with_span(traced.provider.tracer("app").start("a"));
    traced.client.submit(QUERY.with(()).id("q1").queue("mail")).with_context(request).await?;

    let [request, process, query, send] = traced.spans().await?;
    assert!(is_child(&send, &request) && is_child(&process, &send) && is_child(&query, &process));
    assert_eq!((&*send.name, &send.span_kind), ("send mail", &SpanKind::Producer));
    assert_eq!((&*process.name, &process.span_kind), ("process mail", &SpanKind::Consumer));
    for (span, operation, more) in [
        (&send, "send", &[][..]),
        (&process, "process", &[("dtask.run", "1"), ("dtask.attempt", "1")]),
    ] {
        let common = [
            ("messaging.system", "dtask"),
            ("messaging.operation.type", operation),
            ("messaging.operation.name", operation),
            ("messaging.destination.name", "mail"),
            ("messaging.message.id", "q1"),
            ("dtask.task.type", "query"),
        ];
        let expected = common.iter().chain(more).map(|&(key, value)| (key, value.to_owned()));
        assert_eq!((attributes(span), &span.status), (expected.collect(), &Status::Unset));
    }

    traced.client.submit_many([HALVE.with(2), HALVE.with(4).queue("mail")]).await?;
    let [first, second, send] = traced.spans().await?;
    assert!(is_child(&first, &send) && is_child(&second, &send));
    assert_eq!((&*send.name, &*attributes(&send)["messaging.batch.message_count"]), ("send", "2"));

    traced.client.schedule("once", HALVE.with(2).every(HOUR).max_runs(1)).await?;
    let [process] = traced.spans().await?;
    assert_eq!(process.parent_span_id, SpanId::INVALID);
    Ok(())
}

#[tokio::test]
async fn failures_are_errors_and_a_requested_delay_is_not() -> Result<(), Error> {
    const LATER: Task<()> = Task::new("later");
    let traced = Traced::start(|_| {
        Worker::new().handle(LATER, async |(), context: Context| match context.attempt() {
            1 => Err(Failure::again_after(Duration::from_secs(1))),
            _ => Err(Failure::for_good("no luck")),
        })
    })
    .await?;
    traced.client.submit(LATER.with(()).id("a")).await?;
    let [again, failed, send] = traced.spans().await?;
    assert!(is_child(&again, &send) && is_child(&failed, &send));
    assert_eq!((&again.status, again.events.len()), (&Status::Unset, 0));
    assert_eq!(failed.status, Status::error("no luck"));
    assert_eq!(
        (&*attributes(&failed)["error.type"], &*failed.events[0].name),
        ("dtask::Failure", "exception")
    );

    traced.client.submit(HALVE.with(2).id("a")).await.expect_err("another task has this id");
    let [rejected] = traced.spans().await?;
    assert_eq!(attributes(&rejected)["error.type"], "ID_CONFLICT");

    let stuck = traced.client.clone().middleware(|_, _| std::future::pending());
    let _ = tokio::time::timeout(Duration::ZERO, stuck.submit(HALVE.with(2))).await;
    let [dropped] = traced.spans().await?;
    assert_eq!(attributes(&dropped)["error.type"], "aborted");
    Ok(())
}

#[tokio::test]
async fn sampling_trace_state_and_an_explicit_context_are_respected() -> Result<(), Error> {
    let traced = Traced::start(|_| Worker::new()).await?;
    let state = TraceState::from_key_value(["a", "b", "c"].map(|key| (key, "x".repeat(200))));
    let state = state.map_err(Error::setup)?;
    let remote = |flags| {
        let span = SpanContext::new(TraceId::from(7), SpanId::from(8), flags, true, state.clone());
        opentelemetry::Context::new().with_remote_span_context(span)
    };
    traced.client.submit(HALVE.with(2)).with_context(remote(TraceFlags::NOT_SAMPLED)).await?;
    let [] = traced.spans().await?;

    traced.client.submit(HALVE.with(2)).with_context(remote(TraceFlags::SAMPLED)).await?;
    let [process, _send] = traced.spans().await?;
    assert_eq!(
        process.span_context.trace_state().header(),
        format!("a={0},b={0}", "x".repeat(200))
    );

    traced.client.submit(HALVE.with(2).traceparent(TRACEPARENT)).await?;
    let [process, send] = traced.spans().await?;
    assert_eq!(process.parent_span_id.to_string(), "00f067aa0ba902b7");
    assert_eq!(send.links[0].span_context.span_id(), process.parent_span_id);
    Ok(())
}

#[tokio::test]
async fn spans_of_the_tracing_crate_join_the_trace() -> Result<(), Error> {
    const QUERY: Task<()> = Task::new("query");
    let traced = Traced::start(|_| {
        Worker::new().handle(QUERY, async |(), _| {
            tokio::task::yield_now().instrument(tracing::info_span!("query")).await;
            Ok(())
        })
    })
    .await?;
    // The test's runtime has one thread, so this subscriber also applies to the handler.
    let layer = tracing_opentelemetry::layer().with_tracer(traced.provider.tracer("app"));
    // The connection runs on that thread too, and h2 has spans of its own.
    let own_spans = Targets::new().with_target(module_path!(), tracing::Level::INFO);
    let subscriber = tracing_subscriber::registry().with(layer).with(own_spans);
    let _default = tracing::subscriber::set_default(subscriber);
    traced.client.submit(QUERY.with(())).instrument(tracing::info_span!("a")).await?;
    let [request, process, query, send] = traced.spans().await?;
    assert!(is_child(&send, &request) && is_child(&process, &send) && is_child(&query, &process));
    Ok(())
}
