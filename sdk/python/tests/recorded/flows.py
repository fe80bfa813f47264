"""Durable functions that the recording leaves unfinished, at each kind of call."""

import asyncio
import json
import uuid
from collections import defaultdict
from dataclasses import dataclass
from datetime import date
from decimal import Decimal
from functools import partial
from pathlib import Path
from typing import Any

from outbox_support import until

import dtask
from dtask.testing import Scheduler
from recorded import LARGE

app = dtask.App()
is_recording = False
effects: dict[str, list[str]] = defaultdict(list)
"""For each submitted task, what its steps, children and compensations have done in this process."""


def effect(text: str) -> str:
    effects[dtask.Context.current().task_id.partition("~")[0]].append(text)
    return text


class Declined(dtask.Fail):
    pass


@dataclass
class Invoice:
    id: int
    total: Decimal

    def send(self) -> str:
        return effect(f"send {self.id}")


def pay(invoice: Invoice, *, day: date) -> Decimal:
    effect(f"pay {invoice.id} on {day}")
    return invoice.total


@app.durable
async def inputs(flow: dtask.Flow, day: date) -> str:
    """Each form of a step's input, in a loop whose second pass is unfinished."""
    total, rows = Decimal(0), [{"id": 1, "name": "Ada"}, {"id": 2, "name": "Bob"}]
    for index, row in enumerate(rows):
        invoice = Invoice(row["id"], Decimal("1.10"))
        total += await flow.step("pay", pay, invoice, day=day)
        await flow.step("method", invoice.send)
        await flow.step("partial", partial(effect, f"partial {index}"))
        # In the recording of 0.4.0, these got their data from variables, a default value and a plain object.
        await flow.step("field", lambda it: effect(f"field {it['name']}"), row)
        await flow.step("index", lambda rows, at: effect(f"index {rows[at]['name']}"), rows, index)
        await flow.step("default", lambda it: effect(f"default {it['name']}"), it=row)
        await flow.step("object", lambda it: effect(f"object {it}"), row["name"])
        await flow.step(f"upload /srv/#{index}", effect, f"upload {index}")
        await flow.options(any_input=True).step("any", lambda _: effect("any"), str(uuid.uuid4()))
        if index == 1:
            await flow.sleep("pause", "1h")
        await flow.step("close", effect, f"close {index}")
    return str(total)


@app.durable
async def generated(flow: dtask.Flow) -> str:
    """Values that differ in each run, and guards. The first effect is also the result."""
    is_new = await flow.changed("recorded")
    if not is_recording:
        assert not await flow.changed("added since")
    found = ascii([is_new, await flow.now(), await flow.uuid(), await flow.step("uuid4", uuid.uuid4)])
    await flow.step("note", effect, found)
    await flow.sleep("pause", "1h")
    return found


@dataclass
class Billing:
    month: int
    total: Decimal


async def count(flow: dtask.Flow, number: int) -> int | dtask.Done[int]:
    await flow.step("count", effect, f"count {number}")
    return number + 1 if number < 2 else flow.done(number)


async def bill(flow: dtask.Flow, state: Billing) -> Billing | dtask.Done[Decimal]:
    await flow.step("bill", effect, f"bill {state.month}")
    if state.month == 3:
        state.total += await flow.loop("inner", 1, count)
        await flow.sleep("pause", "1h")
    total = state.total + Decimal("0.50")
    return Billing(state.month + 1, total) if state.month < 4 else flow.done(total)


@app.durable
async def loop(flow: dtask.Flow) -> str:
    """The inner loop has finished in the outer loop's third iteration."""
    return str(await flow.loop("month", Billing(1, Decimal(0)), bill))


def decline() -> None:
    raise Declined(effect("declined"))


@app.durable
async def failed_step(flow: dtask.Flow) -> None:
    try:
        await flow.step("charge", decline)
    except dtask.Fail:
        await flow.sleep("pause", "1h")
        raise


def connect() -> str:
    effect("connect")
    if is_recording:
        raise ConnectionError("refused")
    return "connected"


@app.durable
async def retried_step(flow: dtask.Flow) -> str:
    return await flow.options(retries=1, retry_delay="1h").step("connect", connect)


async def charge(amount: int) -> int:
    effect(dtask.idempotency_key())
    if is_recording:
        await asyncio.Event().wait()
    return amount


@app.durable
async def interrupted(flow: dtask.Flow) -> int:
    """The worker stops during the second step, which has read its idempotency key."""
    await flow.step("reserve", effect, "reserve")
    return await flow.step("charge", charge, 5)


@app.durable
async def events(flow: dtask.Flow) -> list[Any]:
    """The first event is delivered, the second has timed out, the third is awaited and the last is buffered."""
    found: list[Any] = [(await flow.event("due", type=date)).year]
    try:
        await flow.event("reply", timeout="1s")
    except dtask.TimedOut:
        found.append("timed out")
    return [*found, await flow.event("approval"), await flow.event("early")]


@app.task
def price(item: str) -> Decimal:
    if is_recording and item.startswith("slow"):
        raise dtask.Again("1h")
    effect(f"price {item}")
    return Decimal(len(item))


@app.task
def reject() -> None:
    decline()


@app.durable
async def nested(flow: dtask.Flow) -> str:
    await flow.step("before", effect, flow.context.task_id)
    await flow.event("go")
    return await flow.step("after", effect, "nested after")


@app.durable
async def children(flow: dtask.Flow) -> list[Any]:
    found: list[Any] = [str(await flow.call("price", price.call("pen")) + 1)]
    try:
        await flow.call("reject", reject.call())
    except dtask.TaskFailed as error:
        found.append(error.error_class)
    child = await flow.start("nested", nested.call())
    return [*found, child.id, await flow.join(child)]


@app.durable
async def maps(flow: dtask.Flow) -> str:
    """The first map has finished, and the second has 1 of its 2 results."""
    prices = await flow.map("first", [price.call("a")])
    prices += await flow.map("second", [price.call("slow ink"), price.call("pen")])
    return " ".join(str(it + 1) for it in prices)


@app.durable
async def races(flow: dtask.Flow) -> list[Any]:
    won = await flow.first("won", tasks={"fast": price.call("pen")}, events=["never"])
    open = await flow.first("open", tasks={"slow": price.call("slow ink")}, events=["never"], timeout="1d")
    return [f"{key} {value + 1}" for key, value in (won, open)]


@app.task
def undo(what: str) -> None:
    if is_recording and what.startswith("slow"):
        raise dtask.Again("1h")
    effect(f"undo {what[:10]}")


@app.durable
async def compensated(flow: dtask.Flow) -> None:
    """The recording has released the flight. The continuation releases the car."""
    for what in ("hotel", "flight", "car", LARGE):
        await flow.undo(what[:6], undo.call(what))
    await flow.release("flight")
    await flow.sleep("pause", "1h")
    await flow.release("car")
    raise Declined("sold out")


@app.durable
async def compensating(flow: dtask.Flow) -> None:
    """The run has failed, and the second of its 3 compensations is unfinished."""
    for what in ("first", "slow", "last"):
        await flow.undo(what, undo.call(what))
    raise Declined("sold out")


@app.task
def echo(text: str) -> str:
    return effect("echo") and text


@app.durable
async def large(flow: dtask.Flow, text: str) -> list[bool]:
    """An argument, an event, and the results of a step and a child are in the store."""
    found = [text, await flow.step("step", lambda: effect("step") and LARGE), await flow.event("text")]
    found.append(await flow.call("child", echo.call(text)))
    await flow.sleep("pause", "1h")
    return [it == LARGE for it in found]


def record(scheduler: Scheduler, folder: Path) -> None:
    global is_recording
    is_recording = True
    plain = (generated, loop, failed_step, retried_step, events, children, maps, races, compensated, compensating)
    with scheduler.working(app), app.client as client:
        for call in (inputs.call(date(2026, 1, 2)), large.call(LARGE), *(it.call() for it in plain)):
            client.submit(call, id=call.type)
        client.send("events", "due", date(2026, 2, 1), type=date)
        client.send("events", "early", {"a": 1})
        client.send("large", "text", LARGE)
        scheduler.skip("1m")
        client.submit(interrupted.call(), id="interrupted")
        until(lambda: len(effects["interrupted"]) == 2)
    (folder / "effects.json").write_text(json.dumps(effects, indent=1))
