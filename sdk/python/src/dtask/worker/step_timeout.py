"""Runs the body of a durable function's step with a timeout, and stops it as a worker stops a handler."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any

from dtask.context import Context
from dtask.durable.flow_steps import StepTimeout
from dtask.worker import lease, spawned
from dtask.worker.coroutine import Killable

# How long a body has to end once it is killed.
_UNWIND_SECONDS = 0.3


async def run(name: str, body: Callable[[], Coroutine[Any, Any, Any]], seconds: float, context: Context) -> Any:
    """Returns the result of the body, or raises its error or StepTimeout. A blocked thread may outlast that."""
    work = spawned.current.get()
    assert work is not None
    killable, deadline = Killable(body), lease.now() + seconds
    task = asyncio.create_task(_ended(killable))

    def kill() -> None:
        killable.killed = True
        task.cancel()

    try:
        await asyncio.wait([task], timeout=seconds)
        if task.done():
            result, error, ended_at = task.result()
            # A body that blocks the event loop ends before its timeout is noticed.
            if ended_at <= deadline:
                if error is not None:
                    raise error
                return result
        with context._stopping_step():
            work.ask(f"the step `{name}` of task {context.task_id}")
            task.cancel()
            if not await _becomes_true(lambda: task.done() and work.stop(), lease.STOP_GRACE):
                work.kill(0, kill, is_urgent=True)
                await _becomes_true(lambda: task.done() and work.stop(), _UNWIND_SECONDS)
        raise StepTimeout(name, seconds)
    except asyncio.CancelledError:
        if task.cancel():
            await asyncio.wait([task])
        raise
    finally:
        kill()


async def _ended(body: Killable[Any]) -> tuple[Any, BaseException | None, float]:
    try:
        return await body, None, lease.now()
    except BaseException as error:
        # asyncio would raise SystemExit and KeyboardInterrupt out of the event loop.
        return None, error, lease.now()


async def _becomes_true(condition: Callable[[], bool], seconds: float) -> bool:
    until = lease.now() + seconds
    while not condition():
        if lease.now() >= until:
            return False
        await asyncio.sleep(spawned.POLL)
    return True
