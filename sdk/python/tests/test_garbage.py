"""A finished attempt is freed at once. Leaving it to the garbage collector slows a busy worker by a third."""

import asyncio
import gc
import weakref

import pytest

import dtask
from dtask.testing import Scheduler
from dtask.worker import spawned


@pytest.mark.parametrize("kind", ["thread", "coroutine"])
def test_finished_attempt_is_not_in_a_reference_cycle(kind):
    app, records = dtask.App(), []

    def record():
        records.append(weakref.ref(spawned.current.get()))

    async def record_async():
        record()

    task = app.task("record")(record if kind == "thread" else record_async)

    async def main(address):
        worker = dtask.Worker(app, server=address, slots=1)
        serving = asyncio.create_task(worker.serve())
        async with dtask.AsyncClient(address) as client:
            for _ in range(20):
                await (await client.submit(task.call()))
        worker.drain()
        await serving

    with Scheduler() as scheduler:
        gc.disable()
        try:
            asyncio.run(main(scheduler.address))
            # An idle thread still refers to its last job.
            assert len(records) == 20 and sum(it() is not None for it in records) <= 1
        finally:
            gc.enable()
