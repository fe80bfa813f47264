"""Python's own rules for replaying a durable function, with a journal in memory.

The conformance suite has the rules that all languages share. These tests depend on bytecode, so `check-values` also
runs them on the oldest and the newest version of Python.
"""

# A step is awaited before its loop variable changes.
# ruff: noqa: B023

from __future__ import annotations

import asyncio
import json
import subprocess
import sys
import threading
import time
import uuid
from collections import UserDict
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import date, datetime, timezone
from decimal import Decimal
from enum import Enum
from functools import cached_property, partial
from types import SimpleNamespace
from typing import Any

import pydantic
import pytest

import dtask
from dtask import Flow, check_command
from dtask.testing.attempts import _Bench
from dtask.v1 import worker_pb2 as w
from dtask.worker import lease

CACHE: dict[str, int] = {}
unpaid: list[str] = []


class Run:
    """Each attempt finds the waits and children of the previous one settled."""

    def __init__(self, function: Callable[..., Any], **options: Any) -> None:
        self.task = dtask.App(exact_values=True).durable(f"replay-{uuid.uuid4()}", **options)(function)
        self.journal: dict[str, w.JournalEntry] = {}
        self.log, self.should_yield = "", False

    async def _commit(self, write: w.JournalWrite) -> w.JournalWritten:
        kept = {name: it for name, it in self.journal.items() if not name.startswith(f"{write.forget}/")}
        kept.pop("#started", None)
        self.journal = kept | {it.name: it for it in write.entries}
        return w.JournalWritten(waits=write.entries, should_yield=self.should_yield)

    def assignment(self) -> w.AttemptAssignment:
        for it in self.journal.values():
            it.state = w.ENTRY_STATE_SUCCEEDED if it.state == w.ENTRY_STATE_PENDING else it.state
        journal = w.RunJournal(entries=self.journal.values())
        return w.AttemptAssignment(token=1, kind=self.task.type, journal=journal, stores_error_class=True)

    def attempt(self, cancel_after: float | None = None) -> w.AttemptReport:
        async def run() -> w.AttemptReport:
            bench = _Bench(self.task)
            bench._handlers._commit = self._commit
            return await bench.attempt(self.assignment(), cancel_after)

        report = asyncio.run(run())
        self.log += report.tail.decode()
        return report

    def result(self) -> Any:
        while (report := self.attempt()).awaits:
            pass
        assert report.outcome == w.ATTEMPT_OUTCOME_SUCCEEDED, report.error
        return json.loads(report.output)


@dataclass
class Invoice:
    name: str
    connection: object = field(default_factory=object)

    def pay(self) -> None: ...

    def settle(self, currency: str) -> None:
        self.name += currency


class Model(pydantic.BaseModel):
    name: str


class Record:
    def __init__(self, id: str) -> None:
        self.id = id


class DjangoRow:
    _meta = SimpleNamespace(pk=SimpleNamespace(attname="number"))

    def __init__(self, number: str) -> None:
        self._state, self.number = SimpleNamespace(adding=False), number


class AlchemyRow:
    def __init__(self, id: str) -> None:
        self._sa_instance_state = SimpleNamespace(key=(AlchemyRow, (id,), None))


class Stage(str, Enum):
    PAY = "pay"
    SHIP = "ship"


def pay(*_: object, **__: object) -> None: ...


def remember(name: str, cache: dict[str, int]) -> None:
    cache[name] = 1


async def stop(state: object) -> dtask.Done[None]:
    return dtask.Done(None)


@pytest.mark.parametrize("names", ["ab", "abcd"])
@pytest.mark.parametrize(
    "call",
    [
        lambda flow, step, name: flow.call(step, dtask.call("pay", name=name)),
        lambda flow, step, name: flow.undo(step, dtask.call("pay", name=name)),
        lambda flow, step, name: flow.loop(step, name, stop),
        lambda flow, step, name: flow.step(step, pay, object(), name),
        lambda flow, step, name: flow.step(step, pay, row={"name": name, "connection": object()}),
        lambda flow, step, name: flow.step(step, pay, Model(name=name)),
        lambda flow, step, name: flow.step(step, pay, name.center(20_000)),
        lambda flow, step, name: flow.step(step, partial(pay, name)),
        lambda flow, step, name: flow.step(step, Invoice(name).pay),
        lambda flow, step, name: flow.step(step, Invoice(name).settle, "EUR"),
        lambda flow, step, name: flow.step(step, remember, name, {}),
        lambda flow, step, name: flow.step(step, lambda: pay(name)),
        lambda flow, step, name: flow.step(step, lambda it=name: pay(it)),
        lambda flow, step, name: flow.step(step, (lambda row: lambda: pay(row["ids"][0]))({"ids": [name]})),
        lambda flow, step, name: flow.step(step, (lambda row: lambda: pay(row.id.upper()))(Record(name))),
        lambda flow, step, name: flow.step(step, (lambda row: lambda: pay(row))({"id": name})),
        lambda flow, step, name: flow.step(step, (lambda row: lambda: pay(row))(DjangoRow(name))),
        lambda flow, step, name: flow.step(step, pay, DjangoRow(name), "EUR"),
        lambda flow, step, name: flow.step(step, pay, [AlchemyRow(name)]),
        lambda flow, step, name: flow.step(step, pay, [dict.fromkeys("abcdefgh")] * 999 + [{"id": name}]),
        lambda flow, step, name: asyncio.create_task(flow.step(step, pay, name)),
    ],
)
def test_shrinking_list_diverges(call: Callable[..., Any], names: str) -> None:
    async def pay_all(flow: Flow) -> None:
        for name in unpaid:
            await call(flow, "pay", name)
            await flow.sleep("pause", 1)

    run, unpaid[:] = Run(pay_all), names
    assert run.attempt().awaits
    del unpaid[0]
    assert "`pay` another input" in run.attempt().error
    unpaid[:] = names
    run.result()


async def in_comprehension(flow: Flow) -> None:
    [await flow.call("pay", dtask.call("pay", name=it)) for it in unpaid]


async def in_handler(flow: Flow) -> None:
    for it in unpaid:
        try:
            raise KeyError
        except KeyError:
            await flow.call("pay", dtask.call("pay", name=it))


async def in_async_for(flow: Flow) -> None:
    async def rows() -> Any:
        yield unpaid[0]

    async for it in rows():
        await flow.step("pay", lambda: pay(it))
        await flow.sleep("pause", 1)


async def by_index(flow: Flow) -> None:
    rows = list(unpaid)
    for index in range(len(rows)):
        await flow.step(Stage.PAY, lambda: pay(rows[index]))
        await flow.sleep("pause", 1)


@pytest.mark.parametrize("function", [in_comprehension, in_handler, in_async_for, by_index])
def test_each_form_of_for_repeats_a_call(function: Callable[..., Any]) -> None:
    run, unpaid[:] = Run(function), "ab"
    run.attempt()
    del unpaid[0]
    assert run.attempt().diverged


def test_timestamp_of_a_single_call_only_warns(caplog: pytest.LogCaptureFixture) -> None:
    async def stamp(flow: Flow) -> None:
        async def body(_: int) -> dtask.Done[None]:
            await flow.step("inner", pay, time.time_ns())
            await flow.sleep("pause", 1)
            return flow.done()

        await flow.step("before", pay, time.time_ns())
        for name in "ab":
            await flow.step(f"pay/{name}", pay, time.time_ns())
            await flow.options(any_input=True).step("any", pay, time.time_ns())
            await flow.loop("once", 0, body)
        await flow.step("after", pay, time.time_ns())
        await flow.sleep("pause", 1)

    (run := Run(stamp)).result()
    names = [it.split("`")[1] for it in caplog.messages]
    assert names == ["before", "pay%2Fa", "once/1/inner", "pay%2Fb", "after"]
    assert run.log.count("`before` has another input") == 3
    problem, replay = asyncio.run(check_command.replay_attempt(run.task.signature, run.assignment()))
    assert (problem, len(replay.warnings)) == ("", 4)


def test_names_that_a_loop_iterates_are_single_calls() -> None:
    async def stages(flow: Flow) -> None:
        for name, body in [("build", pay), ("deploy", pay)]:
            await flow.step(name, body, time.time_ns())
        for stage in Stage:
            await flow.step(stage, pay, time.time_ns())
        await flow.sleep("pause", 1)

    (run := Run(stages)).result()
    assert run.log.count("has another input") == 4


@pytest.mark.parametrize("is_property", [False, True])
def test_shared_object_that_is_created_on_first_use_does_not_diverge(is_property: bool) -> None:
    class Services:
        @cached_property
        def settings(self) -> Model:
            return Model(name="shop")

    services, holder = Services(), SimpleNamespace(settings=None)

    async def send(flow: Flow) -> None:
        await flow.step("first", pay, {})
        if not is_property:
            holder.settings = holder.settings or Model(name="shop")
        for name in "ab":
            await flow.step("send", pay, name, holder.settings or services.settings)
        await flow.sleep("pause", 1)

    (run := Run(send)).result()
    assert run.log == ""


@pytest.mark.parametrize("how", ["argument", "closure", "method", "counter", "attribute"])
def test_accumulator_warns_and_does_not_diverge(how: str) -> None:
    async def collect(flow: Flow) -> None:
        seen, count, record = {}, 0, Record("")

        def increment() -> None:
            nonlocal count
            count += 1

        for name in "abc":
            bodies = {
                "argument": partial(remember, name, seen),
                "closure": lambda name=name: remember(name, seen),
                "method": partial(seen.setdefault, name),
                "counter": lambda: increment(),
                "attribute": partial(setattr, record, "id", name),
            }
            await flow.step("add", bodies[how])
            await flow.step("report", pay, seen, len(seen), count, record.id)
            await flow.call("notify", dtask.call("notify", count=len(seen) + count))

    (run := Run(collect)).result()
    assert "the step `add` has changed" in run.log


def test_global_cache_and_constant_variable_are_not_compared() -> None:
    async def fetch(flow: Flow) -> None:
        password = uuid.uuid4().hex
        for name in "abc":
            await flow.step("read", pay, name, CACHE)
            await flow.step("write", remember, name, CACHE)
            await flow.step("send", lambda: pay(name, password))
            await flow.sleep("pause", 1)

    (run := Run(fetch)).result()
    assert run.log == "" and run.journal["send#2"].fingerprint != run.journal["send#3"].fingerprint


@pytest.mark.parametrize("more", [(), ("EUR",)])
def test_repeated_step_without_a_comparable_input_warns(more: tuple[str, ...]) -> None:
    async def pay_all(flow: Flow) -> None:
        for _ in range(3):
            await flow.step("pay", pay, object(), *more)
            await flow.step("poll", pay)
        await flow.sleep("pause", 1)

    (run := Run(pay_all)).result()
    assert run.log.count("warning") == run.log.count("`pay` is repeated, but has no comparable input") == 1


class Bill:
    def __init__(self, name: str) -> None:
        self.name, self.connection = name, object()


class PrivateBill:
    __slots__ = ("_name",)

    def __init__(self, name: str) -> None:
        self._name = name


class Session:
    def __init__(self) -> None:
        self.opened = time.time_ns()

    def __enter__(self) -> None: ...


def in_for(call: Callable[..., Any]) -> Callable[..., Any]:
    async def pay_all(flow: Flow) -> None:
        for index, name in enumerate(unpaid):
            await call(flow, name, index)
            await flow.sleep("pause", 1)

    return pay_all


async def first_of_a_list(flow: Flow) -> None:
    names = list(unpaid)
    while names:
        await flow.step("pay", lambda: pay(names[0]))
        await flow.sleep("pause", 1)
        names.pop(0)


async def through_a_function(flow: Flow) -> None:
    def send() -> None:
        pay(name)

    for it in unpaid:
        name = it
        await flow.step("pay", lambda: send())
        await flow.sleep("pause", 1)


async def first_iteration(flow: Flow) -> None:
    async def settle(_: int) -> Any:
        await flow.step("pay", pay, bill)
        await flow.sleep("pause", 1)
        return flow.done()

    for name in unpaid:
        bill = Bill(name)
        await flow.loop("settle", 0, settle)


async def by_state(flow: Flow) -> None:
    config, names, started = dict.fromkeys(range(40)), tuple(unpaid), time.time()

    async def each(index: int) -> Any:
        await flow.sleep("pause", 1)
        assert config and started
        await flow.step("pay", pay, names[index])
        return flow.done() if index == len(names) - 1 else index + 1

    await flow.loop("each", 0, each)


@pytest.mark.parametrize(
    "function",
    [
        in_for(lambda flow, name, _: flow.step("pay", pay, Bill(name), "EUR")),
        in_for(lambda flow, name, _: flow.step("pay", pay, {"bills": [PrivateBill(name)]})),
        in_for(lambda flow, name, index: flow.step(f"pay-{index}", (lambda bill: lambda: pay(bill))(Bill(name)))),
        in_for(lambda flow, name, _: flow.step("pay", (lambda row: lambda: pay(row))({"name": name}))),
        in_for(lambda flow, name, _: flow.loop("pay", 0, lambda _: stop(name))),
        in_for(lambda flow, name, _: flow.loop("pay", 0, (lambda bill: lambda _: stop(bill))(Bill(name)))),
        first_of_a_list,
        through_a_function,
        first_iteration,
    ],
)
@pytest.mark.parametrize("shrinks", [False, True])
def test_item_that_is_not_the_input_warns_only_if_it_differs(function: Callable[..., Any], shrinks: bool) -> None:
    run, unpaid[:] = Run(function), "ab"
    run.attempt()
    del unpaid[:shrinks]
    run.result()
    assert run.log.count("may get another call's result") == shrinks


@pytest.mark.parametrize(
    "arguments", [lambda it: (SimpleNamespace(bill=Bill(it), currency="EUR"),), lambda it: (UserDict(id=it), "EUR")]
)
def test_item_that_hides_its_state_warns(arguments: Callable[[str], Any]) -> None:
    async def pay_all(flow: Flow) -> None:
        for name in unpaid:
            await flow.step("pay", pay, *arguments(name))
            await flow.sleep("pause", 1)

    run, unpaid[:] = Run(pay_all), "ab"
    run.attempt()
    del unpaid[0]
    run.result()
    assert "has no comparable input" in run.log


def test_rows_that_are_compared_whole_cause_no_warning() -> None:
    async def pay_all(flow: Flow) -> None:
        for name in "ab":
            row = {"name": name}
            await flow.step("pay", lambda: pay(row))
            await flow.step("mail", pay, Record(name))
            await flow.sleep("pause", 1)

    (run := Run(pay_all)).result()
    assert run.log == ""


def test_lazy_list_of_an_object_is_not_consumed() -> None:
    class Lazy(list):
        def __iter__(self) -> Any:
            return rows

    async def read(flow: Flow) -> list[str]:
        return await flow.step("read", lambda it: list(it.rows), SimpleNamespace(rows=Lazy()))

    rows = iter("ab")
    assert Run(read).result() == ["a", "b"]


@pytest.mark.parametrize("shrinks", [False, True])
def test_loop_warns_if_the_list_that_its_state_counts_has_changed(shrinks: bool) -> None:
    run, unpaid[:] = Run(by_state), "abc"
    run.attempt()
    run.attempt()
    del unpaid[:shrinks]
    run.result()
    assert ("the loop `each` may get another call's result" in run.log) == bool(run.log) == shrinks


def test_loop_that_captures_an_iterator_warns() -> None:
    async def pay_all(flow: Flow) -> None:
        names = iter("ab")

        async def each(_: int) -> Any:
            return 0 if await flow.step("pay", str, next(names, "")) else flow.done()

        await flow.loop("each", 0, each)

    (run := Run(pay_all)).result()
    assert "captures an iterator" in run.log


def test_resource_and_class_without_a_module_are_not_compared() -> None:
    async def pay_all(flow: Flow) -> None:
        for name in "a":
            await flow.step("pay", pay, Session(), name, eval("type('Bare', (), {'__call__': 0})", {})())
            await flow.sleep("pause", 1)

    (run := Run(pay_all)).result()
    assert run.log == ""


def test_fingerprints_never_change() -> None:
    """Journals hold these numbers, whatever the hash seed and the version of Python are."""

    async def record(flow: Flow) -> None:
        await flow.step("a", pay, 1, 2.5, "é\udcff", b"x", None, Decimal("1.10"), date(2026, 1, 2), uuid.UUID(int=1))
        await flow.step("a", pay, set("abcd"), dict.fromkeys({"a", 1, ("b", 2)}), Invoice("a"), model=Model(name="a"))
        await flow.step("a", pay, "x" * 10**6, [[0] * 10**4] * 10**4, set(map(str, range(1_000))))
        for row in [{"id": 1, "items": [Invoice("a"), 2]}]:
            await flow.step("a", lambda: pay(row["id"], [row["items"][0].name.upper() for _ in "a"], row["items"][-1]))

    (run := Run(record)).result()
    assert [it.fingerprint for it in run.journal.values()] == [2651173292, 2384885905, 1635128724, 56541203387385]


def test_unusual_arguments_are_left_alone() -> None:
    class Lazy:
        def __getattribute__(self, name: str) -> Any:
            raise SystemExit("evaluated")

    async def unusual(flow: Flow) -> list[int]:
        cycle: list[Any] = [float("nan"), type("float64", (float,), {})("nan")]
        cycle.append(cycle)
        await flow.step("a", pay, cycle, Lazy(), [Lazy()], 10**5_000)
        return await flow.step("b", lambda it: list(it), iter([1, 2]))

    assert ((run := Run(unusual)).result(), run.log) == ([1, 2], "")


def test_loop_warns_about_a_changed_variable() -> None:
    async def export(flow: Flow) -> None:
        rows = []

        async def page(number: int) -> int | dtask.Done[None]:
            rows.append(number)
            return number + 1 if number < 3 else flow.done()

        await flow.loop("pages", 1, page)

    (run := Run(export)).result()
    assert run.log.count("the loop `pages` has changed the variable `rows`") == 1


def test_timeout_around_a_wait_warns() -> None:
    async def approve(flow: Flow) -> None:
        await asyncio.wait_for(flow.event("a"), 60)
        if sys.version_info >= (3, 11):
            async with asyncio.timeout(60):
                await flow.event("b")
        await asyncio.wait_for(flow.event("c"), None)
        await flow.event("d", timeout=60)

    (run := Run(approve)).result()
    assert [f"timeout around `{it}`" in run.log for it in "abcd"] == [True, sys.version_info >= (3, 11), False, False]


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
    assert run.attempt(cancel_after=0.05).outcome == w.ATTEMPT_OUTCOME_CANCELLED and not run.journal


@pytest.mark.parametrize(
    ("call", "error"),
    [
        (lambda flow: flow.options(retries=-1), "option retries: -1 is negative"),
        (lambda flow: flow.options(timeout="soon"), "option timeout: invalid duration"),
        (lambda flow: flow.options(timeout=1).event("a"), "`a` is not a step"),
    ],
)
def test_wrong_options_are_explained(call: Callable[..., Any], error: str) -> None:
    async def wrong(flow: Flow) -> None:
        await call(flow)

    assert error in Run(wrong).attempt().error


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


current = SimpleNamespace(row="")


def pay_current(*_: object) -> None:
    unpaid.remove(current.row)


def select(row: str) -> None:
    current.row = row


async def item_in_attribute(flow: Flow) -> None:
    for row in list(unpaid):
        current.row = row
        await flow.step("pay", pay_current)
        await flow.sleep("pause", 1)


async def item_in_connection(flow: Flow) -> None:
    account = "main"
    for row in list(unpaid):
        name = row.lower()
        select(name)
        await flow.step(
            "pay",
            pay_current,
            account,
        )
        await flow.sleep("pause", 1)


async def item_in_while_loop(flow: Flow) -> None:
    todo = list(unpaid)
    while todo:
        current.row = todo.pop(0)
        await flow.step("pay", pay_current)
        await flow.sleep("pause", 1)


async def item_also_in_argument(flow: Flow) -> None:
    for row in await flow.step("list", lambda: list(unpaid)):
        select(row)
        await flow.step("pay", lambda: pay_current(row))
        await flow.sleep("pause", 1)


async def item_only_in_other_steps(flow: Flow) -> None:
    for row in await flow.step("list", lambda: list(unpaid)):
        await flow.step("select", select, row)
        await flow.step("pay", pay_current)
        await flow.sleep("pause", 1)


@pytest.mark.parametrize(
    ("function", "warns"),
    [
        (item_in_attribute, True),
        (item_in_connection, True),
        (item_in_while_loop, True),
        (item_also_in_argument, False),
        (item_only_in_other_steps, False),
    ],
)
def test_item_that_goes_around_its_step_warns(function: Callable[..., Any], warns: bool) -> None:
    unpaid[:] = ["a", "b"]
    (run := Run(function)).result()
    assert ("does not take its loop's item" in run.log) == warns, run.log
    assert unpaid == (["b"] if warns else [])


def test_step_has_one_key_in_all_attempts_although_it_could_keep_another() -> None:
    keys = []

    def charge(amount: int) -> None:
        keys.append(dtask.idempotency_key())
        raise OSError("lost reply")

    async def order(flow: Flow) -> None:
        notes: list[str] = []
        # This makes the input of `charge` unknown, but only in the attempt that runs it.
        await flow.step("reserve", notes.append, "reserved")
        await flow.step("charge", charge, 9)

    first, second = Run(order), Run(order)
    first.attempt()
    first.attempt()
    kept = first.journal["#started"]
    kept.name, kept.value = "charge#key", b"7"
    second.journal = {kept.name: kept}
    for _ in range(3):
        second.attempt()
    assert len(keys) == 5 and len(set(keys[2:])) == 1
