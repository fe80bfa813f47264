"""Durable functions on a real scheduler, whose clock is simulated."""

from __future__ import annotations

import asyncio
import subprocess
import sys
import threading
import time
from collections.abc import Awaitable, Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from datetime import date, datetime, timezone
from decimal import Decimal
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import durable_tasks
import pytest
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter
from opentelemetry.trace import StatusCode

import dtask
from dtask.opentelemetry import Tracing
from dtask.testing import InlineError, Scheduler, capture, inline, run
from dtask.v1 import types_pb2

Program = Callable[[dtask.Flow], Awaitable[Any]]
Start = Callable[..., dtask.Submitted[Any]]

app = dtask.App(exact_values=True)
deployed = SimpleNamespace()
programs: dict[str, Program] = vars(deployed)
"""The code of each task, by id. Replacing it is a deploy. As an attribute, each is outside its run."""
spans, provider = InMemorySpanExporter(), TracerProvider()
provider.add_span_processor(SimpleSpanProcessor(spans))


@app.execution_middleware
async def swallow(context: dtask.Context, call_next: Callable[[], Awaitable[Any]]) -> Any:
    with suppress(BaseException if "swallow" in context.tags else ()):
        return await call_next()


app.execution_middleware(Tracing(provider).execute)


@app.durable(no_retry_on=KeyError)
async def interpret(flow: dtask.Flow, context: dtask.Context) -> Any:
    assert flow.context is context
    return await programs[context.task_id](flow)


@app.task
def plain() -> None:
    pass


@dataclass
class Invoice:
    total: Decimal
    due: date


INVOICE = Invoice(Decimal("1.10"), date(2026, 2, 1))


class Declined(dtask.Fail):
    pass


def throw(error: BaseException) -> None:
    raise error


@pytest.fixture(scope="module")
def scheduler() -> Iterator[Scheduler]:
    with Scheduler(clock=datetime(2026, 1, 1, tzinfo=timezone.utc)) as scheduler, scheduler.working(app):
        yield scheduler


@pytest.fixture(scope="module")
def client(scheduler: Scheduler) -> Iterator[dtask.Client]:
    with dtask.Client(scheduler.address) as client:
        yield client


@pytest.fixture
def start(scheduler: Scheduler, client: dtask.Client) -> Start:
    """Submits a program, and returns when it waits or has ended."""

    def submit(program: Program, **options: Any) -> dtask.Submitted[Any]:
        id = f"program-{len(programs)}"
        programs[id] = program
        job = client.submit(interpret.call(), id=id, **options)
        scheduler.skip(0)
        return job

    return submit


def test_steps_run_once_and_return_typed_values_across_a_long_sleep(
    start: Start, scheduler: Scheduler, client: dtask.Client
) -> None:
    threads, seen = [], []

    def regular(total: str) -> Invoice:
        threads.append(threading.current_thread().name)
        return Invoice(Decimal(total), INVOICE.due)

    async def pair(*, name: str) -> tuple[bytes, list[int]]:
        return name.encode(), [1]

    async def program(flow: dtask.Flow) -> None:
        seen.append([await flow.step("a", partial(regular, "1.10")), await flow.step("a", pair, name="x")])
        await flow.sleep("pause", "30d")

    job = start(program)
    scheduler.skip("29d")
    assert client.get(job.id).status == "waiting"
    scheduler.skip("2d")
    assert job.result(30) is None
    assert seen == [[INVOICE, (b"x", [1])]] * 2
    assert len(threads) == 1 and threads[0].startswith("dtask-step")
    attempts = [it for it in spans.get_finished_spans() if it.attributes["messaging.message.id"] == job.id]
    assert [it.status.status_code for it in attempts] == [StatusCode.UNSET] * 2


def test_set_in_a_result_is_refused(start: Start) -> None:
    def users() -> dict[str, set[str]]:
        return {"new": {"ada"}}

    with pytest.raises(dtask.TaskFailed, match="use a sorted list"):
        start(lambda flow: flow.step("users", users)).result(30)


@pytest.mark.parametrize("cleanup", [lambda: "partial", lambda: throw(KeyError())])
def test_step_that_was_stopped_is_not_recorded(start: Start, scheduler: Scheduler, cleanup: Callable[[], str]) -> None:
    async def copy(context: dtask.Context) -> str:
        try:
            await asyncio.sleep(60 if context.attempt == 1 else 0)
        except asyncio.CancelledError:
            return cleanup()
        return "all"

    job = start(lambda flow: flow.step("copy", copy, flow.context), timeout="500ms")
    scheduler.skip("1h")
    assert job.result(30) == "all"


def test_retry_waits_for_a_thread_that_a_step_has_left(start: Start, scheduler: Scheduler) -> None:
    seen = []

    async def call(context: dtask.Context) -> None:
        seen.append(attempt := context.attempt)
        if attempt == 1:
            await asyncio.wait_for(asyncio.to_thread(lambda: (time.sleep(0.6), seen.append("ended"))), 0.2)

    job = start(lambda flow: flow.step("call", call, flow.context))
    scheduler.skip("1h")
    job.result(30)
    assert seen == [1, "ended", 2]


def test_journal_lists_the_changes_of_a_run(start: Start, client: dtask.Client) -> None:
    async def program(flow: dtask.Flow) -> None:
        await flow.step("count", len, "abc")
        await flow.event("go", timeout="1h")

    job = start(program)
    step, wait, *_ = client.journal(job.id)
    assert (step.name, step.kind, step.action, step.value, step.due_at) == ("count", "step", "succeeded", 3, None)
    assert (wait.name, wait.action, (wait.due_at - wait.at).total_seconds()) == ("go", "waiting", 3_600)


def test_events_arrive_early_or_late_or_time_out(start: Start, scheduler: Scheduler) -> None:
    async def program(flow: dtask.Flow) -> str:
        assert await flow.event("late") is None
        assert await flow.event("early", type=Invoice) == INVOICE
        with pytest.raises(dtask.Fail, match="event `early#2` does not fit its type: due: "):
            await flow.event("early", type=Invoice)
        with pytest.raises(dtask.TimedOut):
            await flow.event("early", timeout="1h")
        return await flow.event("never", timeout="1h")

    async def send_late() -> Any:
        async with dtask.AsyncClient(scheduler.address) as client:
            return await (await client.submit(interpret.call(), id=job.id)).send("late", if_waiting=True)

    job = start(program)
    assert [job.send("early", INVOICE, key="once", type=Invoice) for _ in range(2)] == ["buffered", "repeated"]
    job.send("early", {"total": "1", "due": 5})
    with pytest.raises(dtask.Conflict, match="NOT_WAITING"):
        job.send("early", if_waiting=True)
    assert asyncio.run(send_late()) == "delivered"
    scheduler.skip("3h")
    with pytest.raises(dtask.TaskFailed, match="timed out waiting for the event `never`"):
        job.result(30)


def test_loop_resumes_its_iteration_with_a_typed_state(start: Start, scheduler: Scheduler) -> None:
    billed, results = [], []

    async def program(flow: dtask.Flow) -> None:
        async def body(flow: dtask.Flow, day: date) -> date | dtask.Done[Invoice]:
            await flow.step("bill", billed.append, day.day)
            await flow.sleep("pause", "1d")
            return day.replace(day=day.day + 1) if day.day < 3 else flow.done(INVOICE)

        results.append(await flow.loop("days", date(2026, 1, 1), body))
        await flow.sleep("pause", "1d")

    job = start(program)
    scheduler.skip("5d")
    job.result(30)
    assert (billed, results) == ([1, 2, 3], [INVOICE] * 2)


def test_permanent_failures_are_the_same_on_replay_and_others_are_retried(start: Start, scheduler: Scheduler) -> None:
    caught, errors = [], [OSError("down"), StopIteration()]

    async def program(flow: dtask.Flow) -> None:
        for error in (Declined("no funds"), KeyError("card")):
            try:
                await flow.options(any_input=True).step("charge", throw, error)
            except dtask.Fail as failure:
                caught.append((type(failure), str(failure)))
        with suppress(Exception):
            await flow.step("flaky", lambda: throw(errors.pop()) if errors else None)

    job = start(program)
    scheduler.skip("1m")
    job.result(30)
    assert caught == [(dtask.Fail, "no funds"), (dtask.Fail, "KeyError: 'card'")] * 3


def test_changed_code_diverges_until_it_is_rolled_back_or_guarded(
    start: Start, scheduler: Scheduler, client: dtask.Client
) -> None:
    ran = []

    def text() -> str:
        return "a"

    def number() -> int:
        return 1

    async def old(flow: dtask.Flow, name: str = "a", function: Callable[[], Any] = text) -> str:
        await flow.step(name, function)
        return await flow.event("go")

    async def guarded(flow: dtask.Flow) -> str:
        if await flow.changed("check"):
            await flow.step("check", ran.append, flow.context.task_id)
        return await old(flow)

    for broken, fixed in ((partial(old, name="b"), old), (partial(old, function=number), guarded)):
        job = start(old, retries=0, tags={"swallow": "yes"})
        programs[job.id] = broken
        job.send("go", "done")
        scheduler.skip("1m")
        assert client.get(job.id).message.wait.code == types_pb2.WAIT_CODE_DIVERGED
        programs[job.id] = fixed
        scheduler.skip("1h")
        assert job.result(30) == "done"
    new = start(guarded)
    assert ran == [new.id]


def test_function_that_ignores_its_suspension_still_waits(start: Start, scheduler: Scheduler) -> None:
    async def program(flow: dtask.Flow) -> Any:
        for _ in range(100_000):
            tries.append(1)
            with suppress(dtask.Suspended):
                return await flow.event("go")

    tries: list[int] = []
    job = start(program, tags={"swallow": "yes"})
    assert len(tries) < 1_000
    assert (job.send("go", 7), job.result(30)) == ("delivered", 7)


def test_cancelled_step_has_ended_before_its_retry(start: Start, scheduler: Scheduler) -> None:
    trace, running = [], threading.Event()

    def slow() -> None:
        trace.append("start")
        running.set()
        time.sleep(0.3 if len(trace) == 1 else 0)
        trace.append("end")

    async def program(flow: dtask.Flow) -> None:
        step = asyncio.create_task(flow.step("slow", slow))
        if flow.context.attempt == 1:
            await asyncio.to_thread(running.wait)
            step.cancel()
        await asyncio.gather(step, return_exceptions=True)

    job = start(program)
    scheduler.skip("1m")
    job.result(30)
    assert trace == ["start", "end"] * 2


async def forgets_to_await(flow: dtask.Flow) -> None:
    flow.step("a", int).close()


def returns_a_thread() -> threading.Thread:
    raise AssertionError("a step whose result cannot be recorded must not run")


@pytest.mark.parametrize(
    ("program", "error"),
    [
        (forgets_to_await, "returned while `a` was in progress; await each call"),
        (lambda flow: asyncio.gather(flow.step("a", int), flow.sleep("b", 1)), "while `a`.*use children"),
        (lambda flow: flow.step("a", 5), "step `a` needs a function"),
        (lambda flow: flow.step("a", lambda: {"due": INVOICE.due}), r"`a`: .*result\.due: date would arrive as str"),
        (lambda flow: flow.step("a", returns_a_thread), "cannot record `a`: .*cannot decode JSON"),
        (lambda flow: flow.sleep("a", "3 days"), "wait `a`: invalid duration '3 days'"),
        (lambda flow: flow.sleep("a", None), "wait `a`: invalid duration None"),
        (lambda flow: flow.event(7), "the name 7 is invalid"),
    ],
)
def test_misuse_fails_without_a_retry(start: Start, program: Program, error: str) -> None:
    with pytest.raises(dtask.TaskFailed, match=error):
        start(program).result(30)


def test_retry_reuses_the_journal_unless_it_forks_or_starts_empty(start: Start, client: dtask.Client) -> None:
    keys, errors = [], [dtask.Fail("declined")]

    def note() -> None:
        keys.append(dtask.idempotency_key().partition("@")[0].partition(":")[2])
        if keys[-1].endswith("b") and errors:
            raise errors.pop()

    async def program(flow: dtask.Flow) -> None:
        for name in "abc":
            await flow.step(name, note)

    job = start(program)
    with pytest.raises(dtask.TaskFailed, match="declined"):
        job.result(30)
    for options in ({}, {"from_step": "c"}, {"all_steps": True}):
        client.retry(job.id, **options)
        client.result(job.id, 30)
    assert keys == ["1:a", "1:b", "1:b", "1:c", "3:c", "4:a", "4:b", "4:c"]
    with pytest.raises(dtask.DTaskError, match="missing"):
        client.retry(job.id, from_step="missing")
    with pytest.raises(dtask.Invalid, match="applies only to durable tasks"):
        client.retry(client.submit(plain.call()).id, from_step="a")


lost_keys: list[str] = []


def lose_reply() -> None:
    lost_keys.append(dtask.idempotency_key())
    raise KeyError("lost reply")


def test_retry_after_a_compensation_can_keep_the_failed_key(start: Start, client: dtask.Client) -> None:
    async def program(flow: dtask.Flow) -> None:
        await flow.undo("unreserve", plain.call())
        await flow.step("reserve", int)
        await flow.step("charge", lose_reply)

    job = start(program)
    for _ in range(2):
        with pytest.raises(dtask.TaskFailed, match="lost reply"):
            client.result(job.id, 30)
        with pytest.raises(dtask.DTaskError, match="`charge` may have had its effect"):
            client.retry(job.id)
        client.retry(job.id, from_step="/failed")
    with pytest.raises(dtask.TaskFailed, match="lost reply"):
        client.result(job.id, 30)
    assert lost_keys == [lost_keys[0]] * 3


def test_schedules_and_updates_follow_the_function(client: dtask.Client) -> None:
    declaring = dtask.App("durable")
    declaring.declare_schedule("yearly", interpret.call(), cron="@yearly")
    declaring.sync_schedules(client=client)
    assert [it.action for it in declaring.sync_schedules(client=client, dry_run=True)] == ["keep"]
    assert client.update("yearly", priority=9).message.durable
    assert client.update("yearly", dtask.call("interpret")).message.durable
    assert not client.update("yearly", plain.call()).message.durable
    assert client.update("yearly", interpret.call()).message.durable
    client.delete("yearly")


def test_killed_worker_repeats_only_the_unrecorded_step(dtask_client: dtask.Client, tmp_path: Path) -> None:
    (file := tmp_path / "keys").touch()
    job = dtask_client.submit(durable_tasks.survive.call(file))
    line, folder = [sys.executable, "-m", "dtask", "work", "durable_tasks:app"], Path(__file__).parent
    workers = [subprocess.Popen(line, cwd=folder, start_new_session=True)]
    try:
        assert workers[0].wait(60) == -9
        workers.append(subprocess.Popen(line, cwd=folder, start_new_session=True))
        assert job.result(60) == [str(it.pid) for it in workers]
    finally:
        workers[-1].terminate()
        workers[-1].wait()
    keys = file.read_text().split()
    assert len(keys) == 3 and keys[0] != keys[1] == keys[2]


def test_wrong_uses_are_explained() -> None:
    other = dtask.App()

    async def no_flow() -> None: ...
    async def hook(flow: dtask.Flow, outcome: dtask.Outcome) -> None: ...

    for use, error in [
        (lambda: other.durable(throw), "define it with `async def`"),
        (lambda: other.durable(no_flow).call(), "needs a parameter that is annotated dtask.Flow"),
        (lambda: other.durable(hook).signature.prepare(), "a hook cannot be durable"),
        (lambda: other.task(forgets_to_await).call(), "register it with @app.durable"),
        (lambda: plain.call().spec("", on_finish=interpret), "is durable, and a hook cannot be"),
        (lambda: dtask.step("a", interpret.call()), "is durable, and a workflow's steps cannot be"),
    ]:
        with pytest.raises(TypeError, match=error):
            use()
    with pytest.raises(LookupError, match="no step is running"):
        dtask.idempotency_key()
    with pytest.raises(InlineError, match="use dtask.testing.Scheduler"):
        run(interpret)
    with inline(app), pytest.raises(InlineError, match="use dtask.testing.Scheduler"):
        interpret.submit()
    with capture(app) as tasks:
        interpret.submit()
    assert tasks[0].message.durable
