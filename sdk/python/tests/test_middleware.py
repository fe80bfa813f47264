"""Middleware, trace context and OpenTelemetry, with a real scheduler."""

import asyncio
import copy
import json
import subprocess
import sys
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

import pytest
from opentelemetry import trace
from opentelemetry.sdk.trace import ReadableSpan, TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter
from opentelemetry.trace import SpanKind, StatusCode

import dtask
from dtask.opentelemetry import instrument
from dtask.testing import Scheduler, run

TRACEPARENT = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01"

exporter = InMemorySpanExporter()
provider = TracerProvider()
provider.add_span_processor(SimpleSpanProcessor(exporter))
tracer = provider.get_tracer("test")

app = dtask.App()
instrument(app, provider)
instrument(app, provider)


@app.task(queue="mail", tags={"team": "shop"})
def describe(context: dtask.Context) -> dict[str, Any]:
    with tracer.start_as_current_span("inner"):
        return {name: getattr(context, name) for name in ("queue", "tags", "traceparent", "tracestate")}


@app.task(retries=1, retry_delay="1ms")
async def unsteady(context: dtask.Context) -> str:
    await asyncio.sleep(0)
    if context.saved is None:
        context.save(1)
        raise dtask.Again(0)
    if context.saved == 1:
        context.save(2)
        raise KeyError("missing")
    with tracer.start_as_current_span("inner"):
        return "done"


@pytest.fixture(scope="module", autouse=True)
def worker(dtask_scheduler: Scheduler) -> Iterator[None]:
    with dtask_scheduler.working(app):
        yield


@pytest.fixture(autouse=True)
def no_spans() -> None:
    exporter.clear()


def spans(name: str) -> list[ReadableSpan]:
    return [span for span in exporter.get_finished_spans() if span.name == name]


def test_attempt_is_a_child_of_its_submit() -> None:
    with tracer.start_as_current_span("request"):
        job = describe.submit()
    seen = job.result(30)
    [request], [send], [process], [inner] = map(spans, ["request", "send mail", "process mail", "inner"])
    assert [span.parent.span_id for span in (send, process, inner)] == [
        span.context.span_id for span in (request, send, process)
    ]
    assert (send.kind, process.kind) == (SpanKind.PRODUCER, SpanKind.CONSUMER)
    assert seen["traceparent"].startswith(f"00-{request.context.trace_id:032x}-{send.context.span_id:016x}-")
    shared = {
        "messaging.system": "dtask",
        "messaging.destination.name": "mail",
        "messaging.message.id": job.id,
        "dtask.task.type": "describe",
    }
    assert dict(send.attributes) == shared | {"messaging.operation.type": "send", "messaging.operation.name": "send"}
    assert dict(process.attributes) == shared | {
        "messaging.operation.type": "process",
        "messaging.operation.name": "process",
        "dtask.run": 1,
        "dtask.attempt": 1,
    }


TRACED = """
import os, dtask, dtask.opentelemetry
from opentelemetry import trace
from opentelemetry.sdk.trace import TracerProvider, export

provider = TracerProvider()
exporter = export.ConsoleSpanExporter(out=open("spans", "a"))
provider.add_span_processor(export.BatchSpanProcessor(exporter, schedule_delay_millis=600_000))
trace.set_tracer_provider(provider)
app = dtask.App()
dtask.opentelemetry.instrument(app)

@app.task
def in_child() -> list[int]:
    return [os.getpid(), trace.get_current_span().get_span_context().span_id]
"""


def test_child_process_exports_its_span_before_it_exits(tmp_path: Path) -> None:
    (tmp_path / "traced.py").write_text(TRACED)
    worker = subprocess.Popen([sys.executable, "-m", "dtask", "work", "traced:app", "--processes", "1"], cwd=tmp_path)
    try:
        pid, span_id = app.client.submit(dtask.call("in_child")).result(60)
    finally:
        worker.terminate()
    assert worker.wait(30) == 0 and pid != worker.pid
    span, [send] = json.loads((tmp_path / "spans").read_text()), spans("send default")
    assert (int(span["context"]["span_id"], 16), int(span["parent_id"], 16)) == (span_id, send.context.span_id)


def test_failure_is_an_error_and_again_is_not() -> None:
    async def main() -> str:
        async with app.async_client() as client:
            return await (await client.submit(unsteady.call()))

    assert asyncio.run(main()) == "done"
    [send], [again, failed, done], [inner] = map(spans, ["send default", "process default", "inner"])
    assert {span.parent.span_id for span in (again, failed, done)} == {send.context.span_id}
    assert [span.status.status_code for span in (again, failed)] == [StatusCode.UNSET, StatusCode.ERROR]
    assert failed.attributes["error.type"] == failed.events[0].attributes["exception.type"] == "KeyError"
    assert not again.events and inner.parent.span_id == done.context.span_id


def test_batch_and_workflow_have_one_producer_span() -> None:
    jobs = app.client.submit_many([describe.call(), describe.call()])
    parents = {job.result(30)["traceparent"] for job in jobs}
    [send] = spans("send mail")
    assert send.attributes["messaging.batch.message_count"] == 2 and "messaging.message.id" not in send.attributes
    assert [parent.split("-")[2] for parent in parents] == [f"{send.context.span_id:016x}"]

    seen = dtask.steps(dtask.step("a", describe.call())).submit(tags={"flow": "yes"}).result(30)
    [send] = spans("send default")
    assert f"{send.context.span_id:016x}" in seen["traceparent"] and seen["tags"] == {"flow": "yes"}


def test_given_trace_context_is_kept_and_linked() -> None:
    seen = describe.options(traceparent=TRACEPARENT, tracestate="a=1").submit().result(30)
    assert seen == {"queue": "mail", "tags": {"team": "shop"}, "traceparent": TRACEPARENT, "tracestate": "a=1"}
    assert spans("send mail")[0].links[0].context.span_id == spans("process mail")[0].parent.span_id


def test_long_tracestate_loses_whole_entries() -> None:
    state = trace.TraceState([(f"k{number}", "v" * 200) for number in range(3)])
    with trace.use_span(trace.NonRecordingSpan(trace.SpanContext(1, 1, True, trace.TraceFlags(1), state))):
        job = describe.submit()
    assert job.result(30)["tracestate"] == f"k0={'v' * 200},k1={'v' * 200}"


def test_refused_submit_is_an_error() -> None:
    with pytest.raises(dtask.Invalid, match="traceparent"):
        describe.options(traceparent="nonsense").submit()
    assert spans("send mail")[0].attributes["error.type"] == "FIELD_INVALID"


def test_submit_middleware_changes_the_task_and_sees_the_result() -> None:
    events: list[Any] = []

    def outer(submissions: Sequence[dtask.Submission], call_next: Any) -> Any:
        events.append([each.id for each in submissions])
        events.append([job.id for job in call_next()])

    async def inner(submissions: Sequence[dtask.Submission], call_next: Any) -> Any:
        for each in submissions:
            each.tags["tenant"], each.queue, each.options["priority"] = each.type, "other", 9
        return await call_next()

    with dtask.Client(middleware=[outer, inner]) as client:
        jobs = [client.submit(describe.call()), *client.submit_many([describe.call(), describe.call()])]
        assert events == [[jobs[0].id]] * 2 + [[jobs[1].id, jobs[2].id]] * 2
        for job in jobs:
            seen = job.result(30)
            assert (seen["queue"], seen["tags"]) == ("other", {"team": "shop", "tenant": "describe"})
            assert client.get(job.id).message.priority == 9
    assert describe.call().options["tags"] == {"team": "shop"}


def test_batch_that_middleware_makes_too_large_is_split() -> None:
    def tagged(submissions: Sequence[dtask.Submission], call_next: Any) -> Any:
        for each in submissions:
            each.tags = {f"{number:0>100}": "v" * 100 for number in range(32)}
        return call_next()

    with dtask.Client(middleware=[tagged]) as client:
        jobs = client.submit_many([dtask.call("nobody", text="x" * 12_000)] * 250)
    assert len({job.id for job in jobs}) == 250


def test_submit_middleware_cannot_drop_a_task_silently() -> None:
    with dtask.Client(middleware=[lambda submissions, call_next: None]) as client:
        with pytest.raises(RuntimeError, match="must call `call_next`"):
            client.submit(describe.call())


def test_one_middleware_wraps_regular_and_async_handlers_in_order() -> None:
    app, events = dtask.App(), []

    @app.task(retries=0)
    def regular() -> int:
        return asyncio.run(asyncio.sleep(0, 1))

    @app.task(retries=0)
    async def failing() -> None:
        raise KeyError("missing")

    for name in ("outer", "inner"):

        @app.execution_middleware
        async def record(context: dtask.Context, call_next: Any, name: str = name) -> Any:
            events.append(f"{name} {context.type}")
            try:
                return 10 * await call_next()
            except KeyError as error:
                events.append(f"{name} {error}")
                raise

    assert (run(regular).value, run(failing).error) == (100, "KeyError: 'missing'")
    assert events[2:] == ["outer failing", "inner failing", "inner 'missing'", "outer 'missing'"]


def test_middleware_that_cannot_work_is_named() -> None:
    def one_argument(context: dtask.Context) -> None: ...

    def regular(context: Any, call_next: Any) -> Any:
        return call_next()

    async def suspends(context: dtask.Context, call_next: Any) -> None:
        await asyncio.sleep(0)

    async def forgets(context: dtask.Context, call_next: Any) -> Any:
        return call_next()

    async def submit() -> None:
        async with dtask.AsyncClient(middleware=[regular]) as client:
            await client.submit(describe.call())

    def attempt(middleware: Any, handler: Any) -> str:
        app = dtask.App()
        app.execution_middleware(middleware)
        return run(app.task(handler), retries=0).error

    async def coroutine() -> None: ...

    with pytest.raises(TypeError, match="one_argument must be a function of 2 arguments"):
        attempt(one_argument, coroutine)
    with pytest.raises(TypeError, match="regular is a regular function and cannot wrap the async task"):
        attempt(regular, coroutine)
    with pytest.raises(TypeError, match="cannot wrap a submit of an AsyncClient"):
        asyncio.run(submit())
    assert "suspends awaited something other than call_next()" in attempt(suspends, lambda: 1)
    assert "forgets returned a coroutine" in attempt(forgets, coroutine)


def test_middleware_that_forgets_to_await_fails_the_attempt() -> None:
    own = dtask.App()

    @own.execution_middleware
    async def forgetful(context: dtask.Context, call_next: Any) -> None:
        call_next()

    @own.task(retries=0)
    def work() -> None: ...

    assert "did not await call_next()" in run(work).error


def test_submit_options_are_not_shared_between_submits() -> None:
    call = describe.options(require={"gpu": "a100"}).call()  # type: ignore[call-arg]
    dtask.Submission(call, {}).options["require"]["tenant"] = "acme"
    assert copy.deepcopy(call).options["require"] == {"gpu": "a100"}


def test_none_clears_a_delay_and_a_step_refuses_one() -> None:
    later = unsteady.options(id="a", delay="1h")
    assert later.options(priority=1).call().when == {"id": "a", "delay": "1h"}  # type: ignore[call-arg]
    assert later.options(delay=None).call().when == {"id": "a"}  # type: ignore[call-arg]
    with pytest.raises(TypeError, match="'delay' is not a step option"):
        dtask.step("a", later.options(id=None).call())  # type: ignore[call-arg]
