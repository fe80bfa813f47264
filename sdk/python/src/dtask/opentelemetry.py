"""OpenTelemetry spans for submits and attempts, following the messaging conventions.

This module needs the `opentelemetry-api` package. Call `instrument(app)` once, next to your `App`.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import contextmanager
from typing import Any

from opentelemetry import trace
from opentelemetry.context import Context as TraceContext
from opentelemetry.trace import Link, Span, SpanKind, StatusCode, TracerProvider
from opentelemetry.trace.propagation.tracecontext import TraceContextTextMapPropagator

from dtask.app import App
from dtask.context import Context
from dtask.errors import DTaskError, Suspended
from dtask.retry_rules import Action, RetryRules
from dtask.submitting import Submission

TRACESTATE_MAX = 512
# Tasks store W3C trace context, whichever propagators the application has configured.
_W3C = TraceContextTextMapPropagator()


class Tracing:
    """The two middleware functions. For a client without an app, use `Client(middleware=[Tracing().submit])`."""

    def __init__(self, tracer_provider: TracerProvider | None = None) -> None:
        self._tracer = trace.get_tracer("dtask", tracer_provider=tracer_provider)

    async def submit(self, submissions: Sequence[Submission], call_next: Callable[[], Awaitable[Any]]) -> Any:
        """Creates a producer span and stores its context with each task that has no trace context yet."""
        attributes: dict[str, str | int] = _operation("send")
        if len(submissions) == 1:
            attributes["messaging.message.id"] = submissions[0].id
        else:
            attributes["messaging.batch.message_count"] = len(submissions)
        if len(types := {each.type for each in submissions}) == 1:
            attributes["dtask.task.type"] = types.pop()
        name = "send"
        if len(queues := {each.queue for each in submissions}) == 1:
            attributes["messaging.destination.name"] = queue = queues.pop()
            name = f"send {queue}"
        given = dict.fromkeys((each.traceparent, each.tracestate) for each in submissions if each.traceparent)
        links = [Link(trace.get_current_span(_extract(*pair)).get_span_context()) for pair in given]
        span = self._tracer.start_span(name, kind=SpanKind.PRODUCER, attributes=attributes, links=links)
        with _current(span):
            carrier: dict[str, str] = {}
            _W3C.inject(carrier)
            tracestate = carrier.get("tracestate", "")
            while len(tracestate) > TRACESTATE_MAX:
                tracestate = tracestate.rpartition(",")[0]
            for each in submissions:
                if not each.traceparent:
                    each.traceparent, each.tracestate = carrier.get("traceparent", ""), tracestate
            return await call_next()

    async def execute(self, context: Context, call_next: Callable[[], Awaitable[Any]]) -> Any:
        """Runs the attempt in a consumer span, which is a child of the task's trace context."""
        attributes: dict[str, str | int] = {
            **_operation("process"),
            "messaging.destination.name": context.queue,
            "messaging.message.id": context.task_id,
            "dtask.task.type": context.type,
            "dtask.run": context.run,
            "dtask.attempt": context.attempt,
        }
        parent = _extract(context.traceparent, context.tracestate)
        with _current(self._tracer.start_span(f"process {context.queue}", parent, SpanKind.CONSUMER, attributes)):
            return await call_next()


def instrument(app: App, tracer_provider: TracerProvider | None = None) -> None:
    """Traces the app's submits and attempts. The default provider is the global one. A second call has no effect."""
    if not any(isinstance(getattr(each, "__self__", None), Tracing) for each in app._execution_middleware):
        tracing = Tracing(tracer_provider)
        app.submit_middleware(tracing.submit)
        app.execution_middleware(tracing.execute)


def _operation(name: str) -> dict[str, str | int]:
    return {"messaging.system": "dtask", "messaging.operation.type": name, "messaging.operation.name": name}


def _extract(traceparent: str, tracestate: str) -> TraceContext:
    """An empty `traceparent` starts a new trace, even if the worker itself runs inside a span."""
    return _W3C.extract({"traceparent": traceparent, "tracestate": tracestate}, TraceContext())


@contextmanager
def _current(span: Span) -> Iterator[None]:
    with trace.use_span(span, end_on_exit=True, record_exception=False, set_status_on_exception=False):
        try:
            yield
        except BaseException as error:
            if isinstance(error, Suspended) or RetryRules().decide(error).action is Action.AGAIN:
                raise
            kind = type(error)
            name = f"{kind.__module__}.{kind.__qualname__}".removeprefix("builtins.")
            span.set_attribute("error.type", error.reason if isinstance(error, DTaskError) else name)
            span.record_exception(error)
            span.set_status(StatusCode.ERROR, str(error))
            raise
