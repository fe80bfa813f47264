"""Asynchronous `on_load` functions outside of `python -m dtask work`, which test_containment.py covers."""

import asyncio
import uuid
from collections.abc import AsyncIterator

import pytest

import dtask
from dtask.testing import Scheduler, run, run_async


def make_app(server: str | None = None) -> tuple[dtask.App, list[object]]:
    """Returns an app whose task `same_loop` tells whether the setup ran on its loop, and the list of setup calls."""
    app, calls = dtask.App(uuid.uuid4().hex, server=server), list[object]()

    @app.task
    async def same_loop() -> bool:
        return [it for it in calls if not isinstance(it, str)][-1] is asyncio.get_running_loop()

    @app.on_load
    async def connect() -> None:
        await asyncio.sleep(0)
        calls.append(asyncio.get_running_loop())

    app.on_load(lambda: calls.append("regular"))
    return app, calls


def test_test_kit_runs_async_setup_on_each_new_loop() -> None:
    app, calls = make_app()
    task = app.tasks["same_loop"]
    assert run(task).value and run(task).value and asyncio.run(run_async(task)).value
    assert [isinstance(it, str) for it in calls] == [False, True, False, False]


def test_serve_runs_async_setup_on_its_own_loop(dtask_scheduler: Scheduler) -> None:
    app, _ = make_app(dtask_scheduler.address)
    app.load()
    with dtask_scheduler.working(app):
        assert app.tasks["same_loop"].submit().result(30)


@pytest.mark.parametrize("in_a_loop", [False, True])
def test_sync_schedules_sees_what_async_setup_declares(dtask_scheduler: Scheduler, in_a_loop: bool) -> None:
    app, _ = make_app(dtask_scheduler.address)

    async def declare() -> None:
        app.declare_schedule(app.name, app.tasks["same_loop"].call(), every="1h")

    async def sync() -> list[dtask.ScheduleChange]:
        return app.sync_schedules(dry_run=True)

    app.on_load(lambda: declare())
    changes = asyncio.run(sync()) if in_a_loop else app.sync_schedules(dry_run=True)
    assert [it.id for it in changes] == [app.name]
    # A second declaration would raise.
    assert asyncio.run(run_async(app.tasks["same_loop"])).value


def test_generator_is_refused() -> None:
    async def lifespan() -> AsyncIterator[None]:
        yield

    with pytest.raises(TypeError, match="is a generator"):
        dtask.App().on_load(lifespan)
