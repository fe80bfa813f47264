"""Large values on every path through a real scheduler."""

from __future__ import annotations

import argparse
import asyncio
import json
import os
import subprocess
import sys
import time
import uuid
from collections import Counter
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

import dtask
from dtask import blobs, check_command
from dtask.testing import Scheduler, explore

WAIT = 60
BIG = "é" * 600_000
MEDIUM = "m" * 100_000


class Memory:
    """A store that can fail, and that notices calls on an event loop."""

    def __init__(self) -> None:
        self.values: dict[str, bytes] = {}
        self.failures: Counter[str] = Counter()
        self.calls_on_a_loop = 0

    def put(self, key: str, data: bytes) -> None:
        self._enter("put")
        self.values[key] = data

    def get(self, key: str) -> bytes:
        self._enter("get")
        return self.values[key]

    def _enter(self, method: str) -> None:
        self.calls_on_a_loop += asyncio._get_running_loop() is not None
        if self.failures[method]:
            self.failures[method] -= 1
            raise ConnectionError("the store is restarting")


class Shop:
    """An app. `ran` lists the bodies that have run, and `hooked` what hooks have seen."""

    def __init__(self, scheduler: Scheduler, store: blobs.Store | None, prefix: str = "") -> None:
        self.app = app = dtask.App("shop", server=scheduler.address, store=store)
        self.client, self.ran, self.hooked, self.events = app.client, [], [], set()
        # The types differ between tests, so no worker takes what an earlier test has left behind.
        self.prefix = prefix = prefix or uuid.uuid4().hex[:8]
        once: Any = {"retries": 0}

        def repeat(text: str, times: int = 2) -> str:
            self.ran.append("repeat")
            return text * times

        async def repeat_async(text: str, times: int = 2) -> str:
            return repeat(text, times)

        def raw(context: dtask.Context) -> str:
            return context.body.hex()

        def join(context: dtask.Context) -> dict[str, Any]:
            return {name: it.result(app.client) for name, it in context.upstreams.items()}

        async def sizes(context: dtask.Context) -> int:
            return sum(len(it.value) for it in context.upstreams.values())

        async def ignore() -> str:
            return "ignored"

        async def hook(outcome: dtask.Outcome) -> None:
            self.hooked.append((outcome.arguments, outcome.result, outcome.payload_text, outcome.result_text))

        async def order(flow: dtask.Flow, text: str) -> list[str]:
            async def grow(flow: dtask.Flow, state: str, text: str) -> str | dtask.Done[str]:
                await flow.sleep("pause", "1ms")
                return state + "+" if state == text else flow.done(state)

            await flow.undo("undo", self.repeat.call(text, 1))
            found = [await flow.step("step", repeat, text, it) for it in (1, 4)]
            found += [await flow.call("child", self.repeat.call(text, it)) for it in (1, 2)]
            found += await flow.map("map", [self.repeat.call(text, it) for it in (1, 2)])
            found += [(await flow.first("race", tasks={"only": self.repeat.call(text)}))[1]]
            found += [await flow.loop("loop", text, grow, text), await flow.event("early")]
            self.events.add(found[-1])
            found += [await flow.event("late")]
            return [*found, await flow.call("last", self.repeat.call(found[-1]))]

        self.repeat, self.repeat_async, self.raw, self.join, self.sizes, self.ignore, self.hook = (
            app.task(f"{prefix}.{it.__name__}", **once)(it)
            for it in (repeat, repeat_async, raw, join, sizes, ignore, hook)
        )
        self.order = app.durable(f"{prefix}.order", **once)(order)


def order_result(text: str, early: str, late: str) -> list[str]:
    return [text, text * 4, text, text * 2, text, text * 2, text * 2, text + "+", early, late, late * 2]


def wait_until(condition: Callable[[], object]) -> None:
    until = time.monotonic() + WAIT
    while not condition():
        assert time.monotonic() < until
        time.sleep(0.02)


def wait_for_event(client: dtask.Client, id: str, name: str) -> None:
    def is_waiting() -> bool:
        task = client.get(id)
        assert task.status != "failed", task.last_run
        return task.status == "waiting" and name in task.waits

    wait_until(is_waiting)


@pytest.fixture
def store() -> Iterator[Memory]:
    yield (store := Memory())
    assert store.calls_on_a_loop == 0


@pytest.fixture
def shop(dtask_scheduler: Scheduler, store: Memory) -> Iterator[Shop]:
    shop = Shop(dtask_scheduler, store)
    with dtask_scheduler.working(shop.app):
        yield shop


def test_arguments_and_results_arrive_by_every_call(shop: Shop) -> None:
    client, job = shop.client, shop.repeat.submit(BIG)
    assert job.result(WAIT) == client.result(job.id) == client.result_text(job.id) == BIG * 2
    task = client.get(job.id)
    assert task.payload == client.wait(job.id).payload == {"text": BIG} and len(task.message.payload) < 100
    assert client.retry(job.id, payload={"text": BIG, "times": 3}).payload == {"text": BIG}
    assert client.result(job.id, WAIT) == BIG * 3
    later = shop.repeat.options(delay="1h").submit("small")
    assert client.update(later.id, shop.repeat.call(BIG, 1), delay=0).payload == {"text": BIG, "times": 1}
    assert later.result(WAIT) == BIG
    schedule = client.schedule(shop.prefix, dtask.call(shop.repeat.type, text=BIG), every="1d")
    assert schedule.payload == {"text": BIG}
    client.trigger(schedule.id, {"text": BIG, "times": 1})
    assert client.result(schedule.id, WAIT) == BIG


def test_pushed_results_of_a_batch_are_loaded(shop: Shop) -> None:
    shop.app.submit_middleware(
        lambda submissions, call_next: [it.arguments["text"] for it in submissions] and call_next()
    )
    # A client asks for pushes once it is busy.
    for text in ("a", "b", MEDIUM):
        jobs = shop.client.submit_many(shop.repeat.call(f"{text}{it}", 62_000 // len(text) + 1) for it in range(25))
        assert [it.result(WAIT) for it in jobs] == [f"{text}{it}" * (62_000 // len(text) + 1) for it in range(25)]


def test_values_that_look_like_references_stay_values(shop: Shop, store: Memory) -> None:
    reference = blobs.save(store, MEDIUM.encode())
    payloads = [reference, b"dtask-blob:", os.urandom(1_100_000)]
    jobs = shop.client.submit_many(dtask.Call(shop.raw.type, it) for it in payloads)
    assert [it.result(WAIT) for it in jobs] == [it.hex() for it in payloads]
    assert shop.repeat.submit(reference.decode(), 1).result(WAIT) == reference.decode()


def test_async_client_and_coroutine_use_the_store_in_threads(shop: Shop) -> None:
    async def main() -> None:
        async with shop.app.async_client() as client:
            job = await client.submit(shop.repeat_async.call(BIG))
            assert await job == BIG * 2
            assert (await client.get(job.id)).payload == {"text": BIG}

    asyncio.run(main())


def test_repeated_submit_stays_a_repeat(shop: Shop, dtask_client: dtask.Client) -> None:
    client, call = shop.client, shop.repeat.call(MEDIUM)
    for index, first in enumerate([client, dtask_client]):
        for it in (call, dtask.steps(dtask.step("only", call))):
            id = f"{shop.prefix}-{index}-{it.type}"
            assert first.submit(it, id=id).created and not client.submit(it, id=id).created
        id = f"{shop.prefix}-{index}-{call.type}"
        assert not client.submit_many([shop.repeat.options(id=id).call(MEDIUM)])[0].created
        for other in (MEDIUM + "!", BIG):
            with pytest.raises(dtask.Conflict, match="ID_CONFLICT"):
                client.submit(shop.repeat.call(other), id=id)


def test_dry_run_of_declared_schedules_writes_nothing(shop: Shop, store: Memory) -> None:
    shop.app.declare_schedule(shop.prefix, shop.repeat.call(BIG), every="1d")
    assert [it.action for it in shop.app.sync_schedules(dry_run=True)] == ["create"] and not store.values
    changes = [shop.app.sync_schedules(dry_run=dry_run)[0].action for dry_run in (False, True, False)]
    assert changes == ["create", "keep", "keep"] and shop.client.get(shop.prefix).payload == {"text": BIG}


def test_steps_get_upstreams_whose_sum_exceeds_an_attempts_limit(shop: Shop) -> None:
    # The medium values stay inline as results, and exceed the limits of a workflow and of an attempt together.
    texts = {f"large{it}": BIG + str(it) for it in range(2)} | {f"medium{it}": f"{it:02}" * 30_000 for it in range(20)}
    steps = [dtask.step(name, shop.repeat.call(text, 1)) for name, text in texts.items()]
    join = dtask.step("join", shop.join.call(), after=list(texts))
    workflow = dtask.steps(*steps, join).submit()
    after = shop.join.options(after_task=[workflow.id]).submit()
    assert workflow.result(WAIT) == texts and after.result(WAIT) == {workflow.id: texts}
    assert shop.client.output(shop.client.steps(workflow.id)["large0"].execution) == texts["large0"]
    sizes = dtask.step("sizes", shop.sizes.call(), after=["large0", "large1"])
    assert dtask.steps(*steps[:2], sizes).submit().result(WAIT) == 2 * len(BIG) + 2


def test_broadcast_payload_above_its_own_limit_is_accepted(shop: Shop) -> None:
    job = shop.repeat.options(broadcast=True, delay="1h").submit("b" * 20_000)
    assert shop.client.get(job.id).payload == {"text": "b" * 20_000}


def test_payload_of_a_command_stays_in_the_cluster(dtask_scheduler: Scheduler, store: Memory) -> None:
    app, payload = dtask.App(server=dtask_scheduler.address, store=store), {"argv": ["cat"], "stdin": MEDIUM}
    command = dtask.call("exec", **payload)

    @app.durable
    async def parent(flow: dtask.Flow) -> None:
        await flow.call("command", command)

    app.client.trigger(app.client.schedule("command", command, every="1d").id, payload)
    app.client.submit(dtask.steps(dtask.step("command", command)))
    with dtask_scheduler.working(app):
        job = parent.submit()
        wait_until(lambda: any(it.child_id for it in app.client.journal(job.id)))
    assert app.client.get(next(app.client.journal(job.id)).child_id).payload == payload and not store.values
    app.client.cancel(job.id)


def test_hook_gets_values_and_no_reference(shop: Shop) -> None:
    shop.repeat.options(on_finish=shop.hook).submit(BIG)
    wait_until(lambda: shop.hooked)
    assert shop.hooked == [({"text": BIG, "times": 2}, BIG * 2, None, None)]


def test_durable_function_records_and_replays_large_values(
    shop: Shop, store: Memory, dtask_scheduler: Scheduler, capsys: pytest.CaptureFixture[str]
) -> None:
    job = shop.order.submit(BIG)
    assert job.send("early", BIG + "early") == "buffered"
    wait_for_event(shop.client, job.id, "late")
    arguments = argparse.Namespace(server=dtask_scheduler.address, access=None)
    assert check_command.run(shop.app, arguments) == 0 and "checked 1 run: none" in capsys.readouterr().out
    assert check_command.run(Shop(dtask_scheduler, None, shop.prefix).app, arguments) == 2
    assert "STORE_NOT_CONFIGURED" in capsys.readouterr().err
    store.failures.update(get=2)
    job.send("late", BIG + "late")
    assert job.result(WAIT) == order_result(BIG, BIG + "early", BIG + "late") and len(shop.ran) == 8
    assert shop.events == {BIG + "early"}
    journal = list(shop.client.journal(job.id))
    assert [it.value for it in journal if it.kind == "step"] == [BIG, BIG * 4]
    assert max(len(it.message.value) for it in journal) < 100


def test_compensation_gets_its_large_arguments(shop: Shop) -> None:
    job = shop.order.submit(BIG)
    wait_for_event(shop.client, job.id, "early")
    before = len(shop.ran)
    shop.client.cancel(job.id)
    assert shop.client.wait(job.id, WAIT).status == "cancelled" and len(shop.ran) == before + 1


def test_store_can_be_switched_on_in_the_middle_of_a_run(dtask_scheduler: Scheduler, store: Memory) -> None:
    before = Shop(dtask_scheduler, None)
    after = Shop(dtask_scheduler, store, before.prefix)
    with dtask_scheduler.working(before.app):
        job = before.order.submit(MEDIUM)
        wait_for_event(before.client, job.id, "early")
    with dtask_scheduler.working(after.app):
        after.client.send(job.id, "early", BIG)
        after.client.send(job.id, "late", BIG)
        assert after.client.result(job.id, WAIT) == order_result(MEDIUM, BIG, BIG) and len(after.ran) == 1
    assert "warning" not in "".join(after.client.logs(job.id))


def test_explore_replays_large_values(store: Memory) -> None:
    app = dtask.App(store=store)

    @app.durable
    async def double(flow: dtask.Flow, text: str) -> str:
        return await flow.step("double", lambda it: it * 2, text)

    report = explore(double, {"text": BIG})
    report.check()
    assert len(report.scenarios) == 3 and all(it.value == BIG * 2 for it in report.scenarios)


@pytest.mark.parametrize("kind", ["repeat", "repeat_async"])
def test_brief_outage_costs_no_attempt_and_repeats_no_work(
    dtask_scheduler: Scheduler, store: Memory, kind: str
) -> None:
    shop = Shop(dtask_scheduler, store)
    store.failures.update(put=1)
    with pytest.raises(dtask.StoreError, match="STORE_UNAVAILABLE"):
        getattr(shop, kind).options(id=shop.prefix).submit(BIG)
    job = getattr(shop, kind).options(id=shop.prefix).submit(BIG)
    store.failures.update(put=2, get=2)
    with dtask_scheduler.working(shop.app):
        assert shop.client.wait(job.id, WAIT).last_run.attempts == 1
    assert job.created and job.result() == BIG * 2 and shop.ran == ["repeat"] and not +store.failures


def test_cancel_ends_the_wait_for_a_store(shop: Shop, store: Memory) -> None:
    store.failures.update(put=10**6)
    job = shop.repeat.submit("a", 100_000)
    wait_until(lambda: store.failures["put"] < 10**6)
    shop.client.cancel(job.id)
    assert shop.client.wait(job.id, WAIT).status == "cancelled"
    # A thread that the worker has to kill does not report this error.
    wait_until(lambda: "STORE_UNAVAILABLE" in "".join(shop.client.logs(job.id)))


def test_lost_blob_fails_only_the_tasks_that_read_it(shop: Shop, store: Memory) -> None:
    job = shop.repeat.submit(BIG)
    job.result(WAIT)
    store.values.clear()
    for read in (job.result, lambda: shop.client.get(job.id).payload):
        with pytest.raises(dtask.StoreError, match="BLOB_MISSING"):
            read()
    assert shop.ignore.options(after_task=[job.id]).submit().result(WAIT) == "ignored"
    readers = [it.options(after_task=[job.id]).submit().id for it in (shop.sizes, shop.join)]
    for id in (*readers, shop.client.retry(job.id).id):
        with pytest.raises(dtask.TaskFailed, match="BLOB_MISSING") as failed:
            shop.client.result(id, WAIT)
        assert failed.value.error_class == "dtask.StoreError"
    assert shop.ran == ["repeat"]


def test_program_without_a_store_gets_errors_that_name_it(dtask_scheduler: Scheduler, store: Memory) -> None:
    plain = Shop(dtask_scheduler, None)
    shop = Shop(dtask_scheduler, store, plain.prefix)
    with dtask_scheduler.working(shop.app):
        job = plain.repeat.submit("a", 100_000)
        with pytest.raises(dtask.StoreError, match="STORE_NOT_CONFIGURED"):
            job.result(WAIT)
    with pytest.raises(dtask.Invalid, match="PAYLOAD_TOO_LARGE.*DTASK_STORE"):
        plain.repeat.submit(BIG)
    with pytest.raises(dtask.Invalid, match="DTASK_STORE"):
        plain.client.retry(job.id, payload=BIG)
    with dtask_scheduler.working(plain.app):
        with pytest.raises(dtask.TaskFailed, match="RESULT_TOO_LARGE.*DTASK_STORE"):
            plain.repeat.submit("a", 2_000_000).result(WAIT)
        with pytest.raises(dtask.TaskFailed, match="STORE_NOT_CONFIGURED"):
            shop.client.submit(dtask.Call(shop.raw.type, BIG.encode()), retries=0).result(WAIT)


def test_no_reader_without_a_store_takes_a_reference_for_the_value(dtask_scheduler: Scheduler, store: Memory) -> None:
    plain = Shop(dtask_scheduler, None)
    shop = Shop(dtask_scheduler, store, plain.prefix)
    with dtask_scheduler.working(shop.app):
        job = shop.repeat.options(on_finish=shop.hook, hook_queue="held", hook_retries=0)
        shop.client.queue("held").pause()
        done = shop.client.wait(job.submit(MEDIUM).id, WAIT)
        order = shop.order.submit(MEDIUM)
        wait_for_event(shop.client, order.id, "early")
    assert done.last_run
    execution, client = done.last_run.message.execution_id, plain.client
    for read in (
        lambda: client.get(done.id).payload,
        lambda: client.wait(done.id).payload,
        lambda: client.result(done.id),
        lambda: client.result_text(done.id),
        lambda: client.output(execution),
        lambda: list(client.journal(order.id)),
    ):
        with pytest.raises(dtask.StoreError, match="STORE_NOT_CONFIGURED"):
            read()
    with dtask_scheduler.working(plain.app):
        client.queue("held").resume()
        order.send("early")
        later = [it.options(after_task=done.id).submit().id for it in (plain.join, plain.sizes)]
        for id in (*later, next(client.list(type=plain.hook.type)).id):
            with pytest.raises(dtask.TaskFailed, match="STORE_NOT_CONFIGURED"):
                client.result(id, WAIT)
        with pytest.raises(dtask.TaskFailed, match="STORE_NOT_CONFIGURED"):
            order.result(WAIT)


def test_pool_children_use_the_store_and_the_node_does_not_grow(tmp_path: Path) -> None:
    source = "import dtask, os\napp = dtask.App()\n@app.task\ndef echo(text: str):\n    return [os.getppid(), text]\n"
    (tmp_path / "pooled.py").write_text(source)
    count, size = 200 if os.environ.get("DTASK_LONG") else 12, 5_000_000
    with Scheduler() as node, dtask.Client(node.address, store=blobs.Folder(tmp_path / "blobs")) as client:
        variables = os.environ | {"DTASK_SERVER": node.address, "DTASK_STORE": "blobs"}
        line = [sys.executable, "-m", "dtask", "work", "pooled:app", "--processes", "1"]

        def usage() -> tuple[int, int]:
            resident = subprocess.check_output(["ps", "-o", "rss=", "-p", str(node._process.pid)])
            return int(resident) << 10, sum(it.stat().st_size for it in node.log.parent.glob("data/**/*"))

        with subprocess.Popen(line, cwd=tmp_path, env=variables) as worker:
            try:
                assert client.submit(dtask.call("echo", text="")).result(WAIT) == [worker.pid, ""]
                before = usage()
                for number in range(count):
                    text = os.urandom(size // 2).hex()
                    assert client.submit(dtask.call("echo", text=text)).result(WAIT) == [worker.pid, text], number
                growth = [new - old for old, new in zip(before, usage(), strict=True)]
            finally:
                worker.terminate()
    print(json.dumps({"transferred": 2 * count * size, "growth of memory and disk": growth}))
    assert max(growth) < 2 * count * size / 10
