"""Python's own rules for replaying a durable function, with a journal in memory.

The conformance suite has the rules that all languages share. These tests depend on asyncio, so `check-values` also runs
them on the oldest and the newest version of Python. test_step_inputs.py has the rule for inputs.
"""

from __future__ import annotations

import asyncio
import subprocess
import sys
import threading
import time
import uuid
from collections.abc import Awaitable, Callable
from contextlib import suppress
from datetime import datetime, timezone
from functools import partial
from typing import Any

import pytest
from memory_run import Run

import dtask
from dtask import Flow
from dtask.v1 import worker_pb2 as w
from dtask.worker import lease

unpaid: list[str] = []


def pay(*_: object) -> None: ...


async def pay_async(*_: object) -> None: ...


async def in_timeout(call: Awaitable[Any]) -> None:
    limit = asyncio.timeout
    async with limit(60):
        await call


async def in_race(call: Awaitable[Any]) -> None:
    await asyncio.wait([asyncio.ensure_future(call), asyncio.Future()], return_when=asyncio.FIRST_COMPLETED)


TIMERS = [
    lambda it: asyncio.wait_for(it, 60),
    lambda it: asyncio.wait([asyncio.ensure_future(it)], timeout=60),
    lambda it: next(iter(asyncio.as_completed([it], timeout=60))),
    in_race,
    *([in_timeout] if sys.version_info >= (3, 11) else []),
]


@pytest.mark.parametrize("timer", TIMERS)
@pytest.mark.parametrize(
    "wait",
    [
        lambda flow: flow.event("a"),
        lambda flow: flow.sleep("a", 99),
        lambda flow: flow.call("a", dtask.call("other")),
        lambda flow: flow.map("a", [dtask.call("other")]),
        lambda flow: flow.first("a", events=["b"]),
    ],
)
def test_timer_around_a_wait_is_refused_before_the_wait_is_recorded(timer: Any, wait: Any) -> None:
    async def approve(flow: Flow) -> None:
        await timer(wait(flow))

    assert "the wait `a` is inside an asyncio timeout" in (run := Run(approve)).divergence() and not run.journal


def test_timer_that_has_ended_or_belongs_to_middleware_is_allowed() -> None:
    async def approve(flow: Flow) -> None:
        for timer in TIMERS[:2] + TIMERS[4:]:
            await timer(flow.step("a", pay))
        await asyncio.wait_for(flow.event("b"), None)
        await flow.event("c", timeout=60)

    async def limit(_: dtask.Context, call_next: Callable[[], Any]) -> Any:
        return await asyncio.wait_for(call_next(), 60)

    (run := Run(approve)).task.app.execution_middleware(limit)
    run.result()


async def four_steps(flow: Flow) -> None:
    for name, body in [("a", pay_async), ("b", pay_async), ("c", pay), ("d", lambda: pay_async())]:
        await flow.step(name, body)


@pytest.mark.parametrize(
    ("holds", "writes"),
    [(True, "#started, a #started, b, c, #started, d"), (False, "#started, a, #started, b, c, #started, d")],
)
def test_result_shares_its_write_with_the_start_of_a_coroutine(holds: bool, writes: str) -> None:
    (run := Run(four_steps)).holds = holds
    run.result()
    assert ", ".join(map(" ".join, run.writes)) == writes


async def idle(flow: Flow) -> None:
    """Is cancelled as by a worker, while the write of the held result is in flight."""
    await asyncio.sleep(0.01)
    flow.context.cancel()
    raise asyncio.CancelledError


async def fail(_: Flow) -> None:
    raise OSError


@pytest.mark.parametrize(
    "then",
    [
        fail,
        lambda _: pay_async(),
        idle,
        lambda flow: flow.sleep("pause", 1),
        lambda flow: flow.step("refused", lambda: flow),
        lambda flow: flow.options(retires=1),
        lambda flow: flow.changed("dropped"),
        lambda flow: flow.context.cancel() or flow.step("stopped", pay),
    ],
)
def test_held_result_is_written_however_the_attempt_ends(then: Callable[[Flow], Any]) -> None:
    async def function(flow: Flow) -> None:
        await flow.step("a", pay)
        await then(flow)

    (run := Run(function)).delay = 0.03
    run.attempt()
    assert run.writes[0] == ["a"] and "dropped#changed" not in run.journal


def test_held_result_is_written_while_the_function_waits_for_something_else() -> None:
    async def function(flow: Flow) -> None:
        await flow.step("a", pay)
        while "a" not in run.journal:
            await asyncio.sleep(0)
        await flow.step("b", pay)
        await asyncio.sleep(0)
        await flow.step("c", pay_async)

    (run := Run(function)).delay = 0.005
    run.result()
    assert run.writes == [["a"], ["b"], ["#started"], ["c"]]


@pytest.mark.parametrize("pause", [False, True])
@pytest.mark.parametrize("body", [None, pay, pay_async])
def test_refused_result_ends_the_attempt_before_the_next_step(body: Any, pause: bool) -> None:
    async def function(flow: Flow) -> None:
        await flow.step("a", pay)
        if pause:
            await asyncio.sleep(0.002)
        if body:
            await flow.step("b", body)

    (run := Run(function)).refused = "a"
    assert (run.attempt().error, run.writes) == ("the write is refused", [])


def test_thread_gets_no_key_unless_its_start_is_recorded() -> None:
    async def function(flow: Flow) -> None:
        await flow.step("a", lambda: unpaid.append(dtask.idempotency_key()))

    (run := Run(function)).refused, unpaid[:] = "#started", []
    assert (run.attempt().error, unpaid) == ("the write is refused", [])


@pytest.mark.parametrize(
    ("call", "writes"),
    [
        (lambda flow: flow.step("b", pay), [["a"], ["new#changed", "#started"], ["b"]]),
        (lambda flow: flow.sleep("b", 1), [["a"], ["new#changed", "b"]]),
        (lambda flow: flow.map("b", [dtask.call("other")]), [["a"], ["new#changed", "b", "b/0"]]),
    ],
)
def test_guard_is_written_with_its_branch(call: Callable[..., Any], writes: list[list[str]]) -> None:
    async def function(flow: Flow) -> None:
        await flow.step("a", pay)
        if await flow.changed("new"):
            await call(flow)

    (run := Run(function)).attempt()
    assert run.writes == writes


async def lose_reply() -> None:
    raise ConnectionError


@pytest.mark.parametrize("name", ["#started", "#started#maybe"])
@pytest.mark.parametrize("then", [lambda flow: flow.step("bill", pay), lambda flow: flow.event("a"), pay_async, fail])
def test_started_step_cannot_be_renamed_or_skipped(then: Callable[..., Any], name: str) -> None:
    async def old(flow: Flow) -> None:
        await flow.step("charge", lose_reply)

    async def new(flow: Flow) -> None:
        await then(flow)

    (run := Run(old)).attempt()
    run.journal["#started"].name = name
    run.deploy(new)
    assert "without reaching the started step `charge`;" in run.divergence() and len(run.writes) == 1


def test_divergence_names_the_call_and_3_unread_entries() -> None:
    async def function(flow: Flow) -> None:
        for name in "abc" if first == "x" else ():
            await flow.undo(name, dtask.call("other"))
        await flow.step(first, pay)
        await flow.step("charge", lose_reply)

    first = "x"
    (run := Run(function)).attempt()
    first = "y"
    unread = "the started step `charge`, the recorded step `x`, the recorded undo `a` and 2 more;"
    assert f"reached the new step `y` without reaching {unread}" in run.divergence()


def test_output_that_0_4_0_has_read_as_text_is_replayed_as_that_text() -> None:
    async def function(flow: Flow) -> Any:
        output = await flow.call("export", dtask.call("other"))
        await flow.sleep("pause", 1)
        return output

    (run := Run(function)).attempt()
    run.attempt()
    run.journal["export"].value = b"caf\xe9"
    assert run.result() == "caf\ufffd"


def test_event_loop_in_a_regular_step_is_explained() -> None:
    async def gather(flow: Flow) -> None:
        await flow.step("all", lambda: asyncio.gather())

    assert "`async def`" in Run(gather).attempt().error


def test_times_and_uuids_are_replayed() -> None:
    seen = []

    async def stamp(flow: Flow) -> None:
        values = (
            await flow.now(),
            await flow.uuid(),
            await flow.step("a", datetime.now),
            await flow.step("a", uuid.uuid4),
        )
        seen.append((values, flow.is_replaying))
        await flow.sleep("pause", 1)

    Run(stamp).result()
    assert seen == [(values := seen[0][0], False), (values, True)]
    assert [*map(type, values)] == [datetime, uuid.UUID] * 2 and values[0].tzinfo is timezone.utc


def test_step_retries_follow_the_retry_rules() -> None:
    errors = [OSError(), dtask.Retry(7), dtask.Again(1), OSError(), None, KeyError("card")]

    def charge() -> None:
        if error := errors.pop(0):
            raise error
        raise dtask.Retry from OSError("down")

    async def order(flow: Flow) -> list[str]:
        caught = []
        for _ in range(2):
            try:
                await flow.options(retries=3).options(retry_delay="2m").step("charge", charge)
            except dtask.Fail as error:
                caught.append(str(error))
        return caught

    run = Run(order, retry_on=OSError)
    assert [run.attempt().again_after_ms for _ in range(3)] == [0, 0, 1_000]
    assert run.result() == ["OSError: down", "KeyError: 'card'"]
    assert [it.after_ms for it in run.journal.values()] == [120_000, 7_000, 300_000, 0, 0]


def test_middleware_sees_a_yield_as_a_suspension() -> None:
    async def send(flow: Flow) -> None:
        for name in "ab":
            await flow.step(name, pay)

    async def swallow(_: dtask.Context, call_next: Callable[[], Any]) -> None:
        with suppress(dtask.Suspended):
            await call_next()

    run = Run(send)
    run.task.app.execution_middleware(swallow)
    run.should_yield = True
    assert run.attempt().HasField("again_after_ms") and list(run.journal) == ["a"]


@pytest.mark.parametrize("how", ["coroutine", "stubborn", "blocking", "polite", "busy", "subprocess", "stuck"])
def test_timeout_stops_a_step(how: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(lease, "STOP_GRACE", 0.1 if how in ("stubborn", "busy", "stuck") else 30)
    released, ended = threading.Event(), []

    async def stubborn() -> None:
        while True:
            with suppress(asyncio.CancelledError):
                await asyncio.sleep(60)

    async def blocking() -> None:
        time.sleep(0.15)

    def busy() -> None:
        while not released.is_set():
            time.sleep(0.001)

    def stuck() -> None:
        try:
            released.wait(1)
        finally:
            ended.append(how)

    async def limited(flow: Flow) -> str:
        bodies = {"stubborn": stubborn, "blocking": blocking, "busy": busy, "stuck": stuck}
        bodies |= {"coroutine": partial(asyncio.sleep, 60), "polite": partial(flow.context.sleep, 60)}
        bodies |= {"subprocess": partial(subprocess.call, ["sleep", "60"])}
        with pytest.raises(dtask.Fail) as caught:
            await flow.options(retries=0, timeout="100ms").step("slow", bodies[how])
        assert bool(ended) == (how == "stuck")
        await flow.options(timeout=60).step("next", flow.context.sleep, 0)
        return str(caught.value)

    try:
        assert Run(limited).result() == "TimeoutError: the step `slow` timed out after 0.1 s"
    finally:
        released.set()


def test_timeout_without_retries_and_a_cancel_record_nothing() -> None:
    async def limited(flow: Flow) -> None:
        await flow.options(timeout=limits.pop()).step("slow", asyncio.sleep, 60)

    run, limits = Run(limited, retry_on=KeyError), [60, 0.01]
    assert "timed out" in (report := run.attempt()).error and not report.not_retryable
    assert run.attempt(cancel_after=0.05).outcome == w.ATTEMPT_OUTCOME_CANCELLED and "slow" not in run.journal


@pytest.mark.parametrize(
    ("call", "error"),
    [
        (lambda flow: flow.options(retries=-1), "option retries: expected a whole number from 0"),
        (lambda flow: flow.options(timeout="soon"), "option timeout: invalid duration"),
        (lambda flow: flow.options(timeout=1).event("a"), "`a` is not a step"),
        (lambda flow: flow.options(max_retries=0), "unexpected keyword argument 'max_retries'"),
        (lambda flow: flow.event("a", timeuot=1), "unexpected keyword argument 'timeuot'"),
        (lambda flow: flow.call("a", dtask.call("other"), retries=1), "unexpected keyword argument 'retries'"),
        (lambda flow: flow.options(retry_delay=1).step("a", pay), "has a retry_delay but no retries"),
    ],
)
def test_wrong_option_diverges(call: Callable[..., Any], error: str) -> None:
    async def wrong(flow: Flow) -> None:
        with suppress(Exception):
            await call(flow)

    assert error in (run := Run(wrong)).divergence() and not run.journal


def charge_and_lose_reply(name: str) -> None:
    dtask.idempotency_key()
    unpaid.remove(name)
    raise ConnectionError


async def charge_in_coroutine(name: str) -> None:
    charge_and_lose_reply(name)


@pytest.mark.parametrize("body", [charge_and_lose_reply, charge_in_coroutine, lambda it: charge_and_lose_reply(it)])
def test_key_of_an_unrecorded_step_goes_to_no_other_item(body):
    async def function(flow: Flow) -> None:
        for name in list(unpaid):
            await flow.step("pay", body, name)

    unpaid[:] = "ab"
    run = Run(function)
    assert "ConnectionError" in run.attempt().error
    assert run.attempt().diverged
    assert unpaid == ["b"]


@pytest.mark.parametrize(("amount", "run_number"), [(9, "7"), (8, "0")])
def test_kept_key_applies_only_to_its_input(amount: int, run_number: str) -> None:
    async def order(flow: Flow) -> str:
        return await flow.step("charge", lambda _: dtask.idempotency_key(), amounts.pop())

    first, second, amounts = Run(order), Run(order), [amount, 9]
    first.result()
    kept = w.JournalEntry(name="charge#key", kind=w.ENTRY_KIND_CHANGE, state=w.ENTRY_STATE_SUCCEEDED, value=b"7")
    second.journal, kept.fingerprint = {kept.name: kept}, first.journal["charge"].fingerprint
    assert second.result().split(":")[1] == run_number
