"""Runs an event loop as `asyncio.run` does, except that a handler can neither end it nor keep it from closing."""

from __future__ import annotations

import asyncio
import traceback
from collections.abc import Callable, Coroutine
from typing import Any, TypeVar

from dtask.worker import forks, spawned

T = TypeVar("T")
OnExit = Callable[[SystemExit], None]

# How long the tasks that handlers have left behind may take to react to their cancellation.
_CLEANUP_WAIT = 5.0


def run(loop: asyncio.AbstractEventLoop, main: Coroutine[Any, Any, T], on_exit: OnExit = lambda _: None) -> T:
    """Returns the result of `main`, after cancelling the remaining tasks and closing the loop.

    `on_exit` is called when a task or timer calls `sys.exit` after the handler that created it has returned.
    """
    if asyncio._get_running_loop() is not None:
        main.close()
        raise RuntimeError("run() cannot be called from a running event loop; await serve() or run_async() instead")
    asyncio.set_event_loop(loop)
    try:
        return _complete(loop, main, on_exit)
    finally:
        try:
            _complete(loop, _clean_up(), lambda _: None)
        finally:
            asyncio.set_event_loop(None)
            loop.close()


def _complete(loop: asyncio.AbstractEventLoop, main: Coroutine[Any, Any, T], on_exit: OnExit) -> T:
    task = loop.create_task(main)
    task.add_done_callback(lambda _: loop.stop())
    while not task.done():
        try:
            loop.run_forever()
        except (SystemExit, KeyboardInterrupt) as error:
            # asyncio raises these two out of the loop. Code that awaits the failed task gets them as well.
            forks.exit_if_child(error)
            if (origin := _origin(error)) is None:
                raise
            if (origin.attempt or origin).has_returned and isinstance(error, SystemExit):
                on_exit(error)
    return task.result()


def _origin(error: BaseException) -> spawned.Spawned | None:
    """The work of the attempt, if any, that created the task or callback that raised the error."""
    for frame, _ in traceback.walk_tb(error.__traceback__):
        if isinstance(handle := frame.f_locals.get("self"), asyncio.Handle):
            return handle._context.get(spawned.current)  # type: ignore[attr-defined, no-any-return]
    return None


async def _clean_up() -> None:
    if tasks := asyncio.all_tasks() - {asyncio.current_task()}:
        for task in tasks:
            task.cancel()
        await asyncio.wait(tasks, timeout=_CLEANUP_WAIT)
    await asyncio.wait({asyncio.create_task(asyncio.get_running_loop().shutdown_asyncgens())}, timeout=_CLEANUP_WAIT)
