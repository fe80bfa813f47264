"""Runs an event loop as `asyncio.run` does, except that a handler can neither end it nor keep it from closing."""

from __future__ import annotations

import asyncio
import traceback
from collections.abc import Coroutine
from typing import Any, TypeVar

from dtask.context import current
from dtask.worker import forks

T = TypeVar("T")

# How long the tasks that handlers have left behind may take to react to their cancellation.
_CLEANUP_WAIT = 5.0


def run(loop: asyncio.AbstractEventLoop, main: Coroutine[Any, Any, T]) -> T:
    """Returns the result of `main`, after cancelling the remaining tasks and closing the loop."""
    if asyncio._get_running_loop() is not None:
        main.close()
        raise RuntimeError("run() cannot be called from a running event loop; await serve() or run_async() instead")
    asyncio.set_event_loop(loop)
    try:
        return _complete(loop, main)
    finally:
        try:
            _complete(loop, _clean_up())
        finally:
            asyncio.set_event_loop(None)
            loop.close()


def _complete(loop: asyncio.AbstractEventLoop, main: Coroutine[Any, Any, T]) -> T:
    task = loop.create_task(main)
    task.add_done_callback(lambda _: loop.stop())
    while not task.done():
        try:
            loop.run_forever()
        except (SystemExit, KeyboardInterrupt) as error:
            # asyncio raises these two out of the loop. Code that awaits the failed task gets them as well.
            forks.exit_if_child(error)
            if not _is_from_handler(error):
                raise
    return task.result()


def _is_from_handler(error: BaseException) -> bool:
    """Whether the task or callback that raised the error was created by a handler."""
    for frame, _ in traceback.walk_tb(error.__traceback__):
        if isinstance(handle := frame.f_locals.get("self"), asyncio.Handle):
            return handle._context.get(current) is not None  # type: ignore[attr-defined]
    return False


async def _clean_up() -> None:
    if tasks := asyncio.all_tasks() - {asyncio.current_task()}:
        for task in tasks:
            task.cancel()
        await asyncio.wait(tasks, timeout=_CLEANUP_WAIT)
    await asyncio.wait({asyncio.create_task(asyncio.get_running_loop().shutdown_asyncgens())}, timeout=_CLEANUP_WAIT)
