"""A step or a loop gets data from its run only through its arguments, and any difference stops the run.

Journals hold hashes of the arguments, so `check-values` also runs this on the oldest and the newest version of Python.
"""

# A step is awaited before its loop variable changes.
# ruff: noqa: B023

from __future__ import annotations

import functools
import json
import os
import random
import time
import uuid
from collections import OrderedDict, defaultdict, deque
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from datetime import date, datetime, timedelta, timezone
from decimal import Decimal
from enum import Enum, IntEnum
from functools import partial
from ipaddress import IPv4Address
from pathlib import PurePosixPath
from types import SimpleNamespace
from typing import Any
from zoneinfo import ZoneInfo

import pydantic
import pytest
from memory_run import Run

import dtask
from dtask import Flow
from dtask.durable.outside import Outside
from dtask.durable.step_inputs import StepInput
from dtask.v1 import worker_pb2 as w

unpaid: list[str] = []
paid: list[object] = []


@pytest.fixture(autouse=True)
def two_rows() -> None:
    unpaid[:], paid[:] = "ab", []


def pay(*row: object, **named: object) -> None:
    paid.append(row or named)


@dataclass
class Invoice:
    name: str

    def pay(self) -> None:
        pay(self.name)


@dataclass
class Refund:
    name: str


class Base(pydantic.BaseModel):
    pass


class Model(Base):
    name: str
    tags: set[str] = set()


class Row:
    """Like the row of an ORM, it has no JSON form."""

    def __init__(self, name: str) -> None:
        self.name = name

    def pay(self) -> None:
        pay(self.name)

    __call__ = pay


class Signed(Invoice):
    def __init__(self, name: str) -> None:
        super().__init__("")
        self._signer = name

    @functools.cached_property
    def total(self) -> int:
        return 1


class Slotted(Invoice):
    __slots__ = ("signer",)

    def __init__(self, name: str) -> None:
        self.name, self.signer = "", name


class Labelled(dict[str, int]):
    def __init__(self, name: str) -> None:
        self.name = name


class Order(pydantic.BaseModel):
    base: Base | None = None
    items: Iterable[str] | None = None
    _name: str = ""

    def named(self, name: str) -> Order:
        self._name = name
        return self


class Plan:
    @classmethod
    def pay(cls) -> None:
        pay()


class Premium(Plan):
    pass


eu, us = SimpleNamespace(account=Row("a")), SimpleNamespace(account=Row("b"))
FIRST, SECOND, ADA, BOB = Row("a"), Row("b"), Invoice("a"), Invoice("b")


class Stage(str, Enum):
    PAY = "1"


class Rank(IntEnum):
    LOW = 1


def logged(function: Callable[..., Any], *extra: object) -> Callable[..., Any]:
    @functools.wraps(function)
    def wrapper(*arguments: object, level: int = 0, **named: object) -> Any:
        return function(*extra, *arguments, **named)

    return wrapper


async def pay_once(flow: Flow, state: object, *more: object) -> dtask.Done[None]:
    await flow.step("inner", pay)
    return flow.done()


def in_for(call: Callable[..., Any]) -> Callable[..., Any]:
    async def pay_all(flow: Flow) -> None:
        for index, name in enumerate(list(unpaid)):
            await call(flow, name, index)
            await flow.sleep("pause", 1)

    return pay_all


async def in_while(flow: Flow) -> None:
    names = list(unpaid)
    while names:
        await flow.step("pay", pay, names.pop(0))
        await flow.sleep("pause", 1)


async def in_recursion(flow: Flow, skipped: int = 0) -> None:
    if skipped < len(unpaid):
        await flow.step("pay", pay, unpaid[skipped])
        await flow.sleep("pause", 1)
        await in_recursion(flow, skipped + 1)


SPELLINGS = [
    lambda flow, name, _: flow.step("pay", pay, name),
    lambda flow, name, index: flow.step(f"pay-{index}", pay, name),
    lambda flow, name, _: flow.step("pay", pay, row={"name": name}),
    lambda flow, name, _: flow.step("pay", pay, Model(name=name)),
    lambda flow, name, _: flow.step("pay", pay, name.center(50_001)),
    lambda flow, name, _: flow.step("pay", pay, [0] * 999 + [{"id": name}] + [0] * 999),
    lambda flow, name, _: flow.step("pay", partial(partial(pay, row=name), 1)),
    lambda flow, name, _: flow.step("pay", pay, partial(pay, name)),
    lambda flow, name, _: flow.step("pay", pay, dtask.call("pay", name=name)),
    lambda flow, name, _: flow.step("pay", Invoice(name).pay),
    lambda flow, name, _: flow.step("pay", pay, Order(base=Model(name=name))),
    lambda flow, name, _: flow.step("pay", pay, Order().named(name)),
    lambda flow, name, _: flow.step("pay", lambda it: it.total, Signed(name)),
    lambda flow, name, _: flow.step("pay", pay, Slotted(name)),
    lambda flow, name, _: flow.step("pay", pay, IPv4Address(ord(name))),
    lambda flow, name, _: flow.step("pay", pay, Labelled(name)),
    lambda flow, name, _: flow.step("pay", pay, ADA if name == "a" else BOB),
    lambda flow, name, _: flow.step("pay", (ADA if name == "a" else BOB).pay),
    lambda flow, name, _: flow.step("pay", (FIRST if name == "a" else SECOND).pay),
    lambda flow, name, _: flow.step("pay", FIRST if name == "a" else SECOND),
    lambda flow, name, _: flow.step("pay", (eu if name == "a" else us).account.pay),
    lambda flow, name, _: flow.step("pay", pay, (eu if name == "a" else us).account),
    lambda flow, name, _: flow.step("pay", (Plan if name == "a" else Premium).pay),
    lambda flow, name, _: globals().update(latest=Invoice(name)) or flow.step("pay", pay, globals()["latest"]),
    lambda flow, name, _: flow.step("pay", name.upper),
    lambda flow, name, _: flow.step("pay", [name].copy),
    lambda flow, name, _: flow.step("pay", lambda it: pay(it), name),
    lambda flow, name, _: flow.loop("pay", name, pay_once),
    lambda flow, name, _: flow.loop("pay", 0, pay_once, [name]),
    lambda flow, name, _: flow.call("pay", dtask.call("pay", name=name)),
    lambda flow, name, _: flow.undo("pay", dtask.call("pay", name=name)),
    lambda flow, name, _: flow.undo("pay", dtask.call(name)),
]


@pytest.mark.parametrize("function", [in_while, in_recursion, *map(in_for, SPELLINGS)])
def test_list_that_shrinks_from_2_to_1_diverges_on_the_input(function: Callable[..., Any]) -> None:
    assert (run := Run(function)).attempt().awaits
    del unpaid[0]
    assert "another input" in run.divergence() and "`pay" in run.divergence() and len(paid) <= 1
    unpaid[:] = "ab"
    run.result()


@pytest.mark.parametrize(("left", "action"), [("b", "reached the new step `pay-b`"), ("", "returned")])
def test_name_with_the_id_or_an_empty_list_diverges_on_an_unread_entry(left: str, action: str) -> None:
    (run := Run(in_for(lambda flow, name, _: flow.step(f"pay-{name}", pay, name)))).attempt()
    unpaid[:] = left
    assert f"{action} without reaching the recorded " in (error := run.divergence()) and "step `pay-a`" in error
    assert paid == [("a",)]


def through_local_class(flow: Flow, name: str, _: int) -> Any:
    @dataclass
    class Payment:
        def send(self) -> None:
            pay(name)

    return flow.step("pay", Payment().send)


def assigning(flow: Flow, name: str, total: int) -> Any:
    def add() -> None:
        nonlocal total
        total += 1
        pay()

    return flow.step("pay", add)


def loop_over_captured_rows(flow: Flow, *_: object) -> Any:
    rows = list(unpaid)

    async def body(flow: Flow, index: int) -> Any:
        await flow.step("pay", pay, rows[index])
        return flow.done()

    return flow.loop("pay", 0, body)


async def old_body(state: int) -> dtask.Done[None]:
    return dtask.Done(pay())


@pytest.mark.parametrize(
    ("call", "advice"),
    [
        (lambda flow, name, _: flow.step("pay", lambda: pay(name)), "flow.step(name, function, name)"),
        (lambda flow, name, _: flow.step("pay", lambda it=name: pay(it)), "has default values"),
        (lambda flow, name, _: flow.step("pay", lambda *, it=name: pay(it)), "has default values"),
        (lambda flow, rows, i: flow.step("pay", lambda: pay(rows[i])), "captures `i`, `rows`"),
        (lambda flow, name, _: flow.step("pay", partial(lambda _: pay(name), 1)), "captures `name`"),
        (lambda flow, name, _: flow.step("pay", pay, {"then": lambda: name}), "captures `name`"),
        (lambda flow, name, _: flow.step("pay", logged(pay, name)), "captures `extra`"),
        (assigning, "captures `total`"),
        (through_local_class, "the local class Payment"),
        (loop_over_captured_rows, "`async def body(flow, state, rows)`"),
        (lambda flow, *_: flow.loop("pay", 0, old_body), "`async def body(flow, state, *arguments)`"),
        (lambda flow, name, _: flow.loop("pay", Row(name), pay_once), "pass the id"),
        (lambda flow, name, _: flow.step("pay", pay, Row(name)), "(Row is not JSON serializable); pass the id"),
        (lambda flow, name, _: flow.step("pay", pay, [Invoice(Row(name))]), "pass the id"),
        (lambda flow, name, _: flow.step("pay", Row(name).pay), "pass the id"),
        (lambda flow, name, _: flow.step("pay", Row(name)), "use it inside a module-level function"),
        (lambda flow, name, _: flow.step("pay", pay, Order(items=iter(name))), "pass the id"),
        (lambda flow, *_: flow.step("pay", pay, defaultdict(list)), "pass dict() of it"),
        (lambda flow, name, _: flow.step("pay", pay, iter(name)), "pass the id"),
        (lambda flow, *_: flow.step("pay", pay, (it := []).append(it) or it), "it contains itself"),
        (lambda flow, *_: flow.step("pay", Invoice("a").pay, retries=3), "flow.options(retries=3).step("),
        (lambda flow, *_: flow.step("pay", logged(with_default), retries=3), "keyword argument `retries`"),
    ],
)
def test_call_that_hides_its_input_is_refused_before_any_payment(call: Callable[..., Any], advice: str) -> None:
    run = Run(in_for(call))
    assert advice in (error := run.divergence()) and "`pay`" in error
    assert (paid, run.journal) == ([], {})


ROWS = [Row("a"), Row("b")]


def test_row_in_a_global_collection_is_refused() -> None:
    assert "pass the id" in Run(in_for(lambda flow, _, index: flow.step("pay", ROWS[index].pay))).divergence()


def test_any_input_permits_anything() -> None:
    async def function(flow: Flow) -> int:
        rows, free = [Row("a")], flow.options(any_input=True)
        await free.step("capture", lambda: rows[0].pay())
        await free.step("change", list.clear, [time.time_ns()])
        await flow.sleep("pause", 1)
        return await free.loop("once", Row("b"), lambda *_: finish(rows))

    async def finish(rows: list[Row]) -> dtask.Done[int]:
        return dtask.Done(len(rows))

    assert ((run := Run(function)).result(), paid) == (1, [("a",)])
    assert [it.fingerprint for it in run.journal.values()] == [0] * 4


def test_any_input_of_a_loop_does_not_reach_its_calls() -> None:
    async def body(flow: Flow, state: int) -> Any:
        await flow.step("pay", lambda: pay(state))

    async def function(flow: Flow) -> None:
        await flow.options(any_input=True).loop("once", 0, body)

    assert "captures `state`" in Run(function).divergence()


@dataclass
class Bank:
    charges: list[str] = field(default_factory=list)

    def charge(self, name: str) -> None:
        self.charges.append(name)


bank, connection = Bank(), Row("connection")
services = SimpleNamespace(bank=Bank(), payments=SimpleNamespace(client=Row("client"), bank=Bank()))
logged_pay = logged(pay)


def with_default(name: str, currency: str = "EUR") -> None: ...


@functools.cache
def cached(name: str) -> None: ...


@pytest.mark.parametrize(
    "call",
    [
        lambda flow, name, _: flow.step("pay", bank.charge, name),
        lambda flow, name, _: flow.step("pay", services.payments.bank.charge, name),
        lambda flow, name, _: flow.step("pay", services.bank.charge, name),
        lambda flow, name, _: flow.step("pay", services.bank.charges.append, name),
        lambda flow, name, _: flow.step("pay", paid.append, name),
        lambda flow, name, _: flow.step("pay", pay, {"db": connection}, name),
        lambda flow, name, _: flow.step("pay", services.payments.client.pay),
        lambda flow, name, _: flow.step("pay", logged_pay, name, level=1),
        lambda flow, name, _: flow.step("pay", with_default, name, currency="USD"),
        lambda flow, name, _: flow.step("pay", cached, name),
        lambda flow, name, _: flow.step("pay", str.upper, name),
        lambda flow, name, _: flow.step("pay", Invoice, name),
        lambda flow, name, _: flow.step("pay", os.path.basename, name),
        lambda flow, name, _: flow.step("pay", random.randint, 1, 6),
        lambda flow, name, _: flow.step("pay", random.random),
        lambda flow, name, _: flow.step("pay", flow.context.log, name),
        lambda flow, name, _: flow.step("pay", pay, flow, flow.context, with_default, Invoice, lambda: 1),
    ],
)
def test_objects_outside_the_run_are_exempt(call: Callable[..., Any]) -> None:
    assert (run := Run(in_for(call))).result() is None and "pay#2" in run.journal


def test_app_factory_shares_its_functions_cells_and_objects() -> None:
    client, seen, count = Row("client"), [], 0

    def note(name: str, suffix: str = "!") -> None:
        nonlocal count
        count += 1
        seen.append(name + suffix)

    async def helper(flow: Flow) -> None:
        await flow.step("deep", lambda: seen.append("deep"))

    async def function(flow: Flow) -> None:
        await flow.step("function", note, "a")
        await flow.step("cell", lambda it: note(it), "b")
        await flow.step("object", client.pay)
        await flow.step("handle", pay, await flow.start("child", dtask.call("other")))
        await helper(flow)
        await flow.sleep("pause", 1)

    Run(function).result()
    assert (seen, count, len(paid)) == (["a!", "b!", "deep"], 2, 2)


def test_record_that_a_step_keeps_in_a_global_still_counts_by_value() -> None:
    async def function(flow: Flow) -> None:
        await flow.step("keep", lambda it: globals().update(kept=it), invoice := Invoice("a"))
        await flow.step("pay", pay, invoice)
        await flow.sleep("pause", 1)

    Run(function).result()
    assert paid == [(Invoice("a"),)]


def rename(invoice: Invoice, error: Exception | None = None) -> None:
    invoice.name += "!"
    pay()
    if error:
        raise error


async def collect(flow: Flow, page: int, rows: list[int]) -> int:
    rows.append(page)
    pay()
    return page + 1


@pytest.mark.parametrize(
    "call",
    [
        lambda flow, *_: flow.step("add", rename, Invoice("a")),
        lambda flow, *_: flow.step("add", partial(rename, invoice=Invoice("a"))),
        lambda flow, *_: flow.step("add", lambda it: rename(it, dtask.Fail("declined")), Invoice("a")),
        lambda flow, *_: flow.options(retries=3).step("add", lambda it: rename(it, OSError()), Invoice("a")),
        lambda flow, *_: flow.step("add", [].append, pay()),
        lambda flow, *_: flow.step("add", lambda it: it.append(Row("a")) or pay(), []),
        lambda flow, *_: flow.loop("add", 1, collect, []),
    ],
)
def test_body_that_changes_its_argument_fails_at_that_call(call: Callable[..., Any]) -> None:
    report = (run := Run(in_for(call))).attempt()
    assert "`add` has changed its input" in report.error and report.not_retryable and not report.diverged
    assert (len(paid), run.journal) == (1, {})


def test_function_does_not_see_a_change_to_a_loops_initial_state() -> None:
    async def grow(flow: Flow, rows: list[int]) -> Any:
        rows.append(len(rows))
        return rows if len(rows) < 2 else flow.done(rows)

    async def function(flow: Flow) -> Any:
        initial: list[int] = []
        return [await flow.loop("grow", initial, grow), initial]

    assert Run(function).result() == [[0, 1], []]


def annotated(row: Decimal, unused: int = 0) -> None:
    pay(row, "EUR")


@pytest.mark.parametrize("edited", [lambda it: pay(str(it)), annotated, logged_pay, functools.cache(pay)])
def test_edit_inside_the_function_never_diverges(edited: Callable[..., Any]) -> None:
    (run := Run(in_for(lambda flow, *_: flow.step("pay", lambda it: pay(it), Decimal(1))), exact=False)).attempt()
    run._exact = True
    run.deploy(in_for(lambda flow, *_: flow.step("pay", edited, Decimal(1))))
    run.result()
    assert len(paid) == 2


@pytest.mark.parametrize("before", [lambda: (), lambda: (time.time_ns(),)])
def test_new_argument_or_timestamp_diverges_until_any_input(before: Callable[[], tuple[int, ...]]) -> None:
    (run := Run(in_for(lambda flow, *_: flow.step("pay", pay, *before())))).attempt()
    run.deploy(in_for(lambda flow, *_: flow.step("pay", pay, time.time_ns())))
    assert "use flow.options(any_input=True)" in run.divergence()
    run.deploy(in_for(lambda flow, *_: flow.options(any_input=True).step("pay", pay, time.time_ns())))
    run.result()


def test_entry_of_0_4_0_matches_any_step_and_a_loop_with_its_initial_state() -> None:
    async def function(flow: Flow) -> None:
        await flow.step("pay", pay, time.time_ns())
        await flow.loop("once", unpaid[0], pay_once, time.time_ns())

    run = Run(function)
    # The loop's input is the start of the SHA-256 of `"a"`.
    for name, kind, input in [("pay", w.ENTRY_KIND_STEP, 5), ("once", w.ENTRY_KIND_LOOP, 0xAC8D8342)]:
        run.journal[name] = w.JournalEntry(
            name=name, kind=kind, state="ENTRY_STATE_SUCCEEDED", fingerprint=7 << 32 | input
        )
    run.result()
    del unpaid[0]
    assert "the loop `once` another input" in run.divergence() and paid == []


def test_check_lists_every_refused_call_of_a_run() -> None:
    async def old(flow: Flow) -> None:
        await flow.step("first", pay)
        await flow.loop("once", 0, pay_once)
        for _ in "ab":
            await flow.step("second", pay)
        await flow.sleep("pause", 1)

    async def new(flow: Flow) -> None:
        await flow.step("first", lambda: pay(flow))
        await flow.loop("once", 0, old_body)
        for name in "ab":
            await flow.step("second", Row(name).pay)
        await flow.sleep("pause", 1)
        await flow.step("unrecorded", pay, Row("a"))
        await flow.step("unreached", pay, Row("a"))

    (run := Run(old)).attempt()
    assert run.check() == []
    run.deploy(new)
    assert [it.split("`")[1] for it in run.check()] == ["first", "once", "second", "unrecorded"] and len(paid) == 4


def fingerprint(*arguments: object, **named: object) -> int:
    return StepInput(Outside(pay), {}, pay, arguments, named).fingerprint


NOON = datetime(2026, 1, 2, 12, tzinfo=timezone(timedelta(hours=1)))
SCALARS = (
    *(1, 1.0, True, "1", Decimal(1), Stage.PAY, Rank.LOW, timedelta(seconds=1), PurePosixPath("1"), b"1", None, "null"),
    *(0.0, -0.0, float("inf"), "é\udcff", date(2026, 1, 2), "2026-01-02", uuid.UUID(int=1), 2**70, NOON),
    NOON.replace(tzinfo=ZoneInfo("Europe/Paris")),
)


def generated(shape: random.Random, order: random.Random, depth: int = 3) -> tuple[Any, Any]:
    """A value, whose dicts and sets `order` fills, and a description that is equal only for the same value."""
    if depth == 0 or (kind := shape.choice([None, list, dict, set, Invoice, Refund])) is None:
        return SCALARS[index := shape.randrange(len(SCALARS))], index
    if kind in (Invoice, Refund):
        value, description = generated(shape, order, depth - 1)
        return kind(value), (kind, description)
    if kind is list:
        items = [generated(shape, order, depth - 1) for _ in range(shape.randrange(3))]
        return [it for it, _ in items], (kind, *(it for _, it in items))
    keys = shape.sample([1, "1", "a", None, (1, "a"), date(2026, 1, 2)], shape.randrange(4))
    pairs = [(key, *generated(shape, order, depth - 1 if kind is dict else 0)) for key in keys]
    order.shuffle(pairs)
    if kind is set:
        return {key for key, *_ in pairs}, frozenset(keys)
    return {key: it for key, it, _ in pairs}, (kind, frozenset((key, it) for key, _, it in pairs))


def test_values_have_equal_fingerprints_only_if_they_are_the_same() -> None:
    found: dict[int, Any] = {}
    for seed in range(1_000):
        (value, description), (again, _) = (generated(random.Random(seed), random.Random(it)) for it in (1, 2))
        assert fingerprint(value) == fingerprint(again), seed
        assert found.setdefault(fingerprint(value), description) == description, seed
    assert len(found) > 500


@pytest.mark.parametrize("key", [1, -1, 0.5, float("inf"), float("-inf"), float("nan"), True, False, None])
def test_key_differs_from_its_json_text(key: object) -> None:
    (text,) = json.loads(json.dumps({key: 0}))
    assert fingerprint([{key: 0}]) != fingerprint([{text: 0}])
    assert fingerprint([{key: 0, "a": 0}]) != fingerprint([{text: 0, "a": 0}])


def test_plain_rows_are_encoded_without_a_walk_in_python(monkeypatch: pytest.MonkeyPatch) -> None:
    rows = [{"name": "é", "id": (1, 2.0, None), "tags": {}}]
    walked = fingerprint(deque(rows), note=deque())
    monkeypatch.delattr(StepInput, "_items")
    assert fingerprint(rows, note=[]) == walked


def test_fingerprints_never_change() -> None:
    """Journals hold these numbers, whatever the hash seed and the version of Python are."""
    found = [
        fingerprint(),
        fingerprint(*SCALARS),
        fingerprint(set("abcd"), dict.fromkeys({"a", 1, ("b", 2)}), OrderedDict(b=1, a=(2,))),
        fingerprint(Invoice("a"), partial(pay, 1), model=Model(name="a", tags=set("abcd"))),
    ]
    assert found == [281472274343417, 281472515847047, 281472927673402, 281473159782381]
