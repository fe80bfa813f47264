"""Records the timeouts that a durable function has entered. None can end a wait, because no code runs during one."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextvars import ContextVar
from functools import cache, wraps
from typing import Any

_current: ContextVar[Timers | None] = ContextVar("dtask_timers", default=None)


class Timers:
    def __init__(self) -> None:
        self._task: asyncio.Task[Any] | None = None
        self._set: list[tuple[float, asyncio.TimerHandle]] = []

    def watch(self) -> None:
        """Call this in the function's task, after the middleware, whose timeouts apply to one attempt."""
        self._task = asyncio.current_task()
        loop_class: type = type(asyncio.get_running_loop())
        _track(loop_class)
        _current.set(self)

    def surround_call(self) -> bool:
        """Whether the current call is in a timeout, or in another asyncio task, as under `wait_for` or `wait`."""
        return asyncio.current_task() is not self._task or bool(self._set and self._pending())

    def _pending(self) -> list[tuple[float, asyncio.TimerHandle]]:
        now = asyncio.get_running_loop().time()
        return [(when, handle) for when, handle in self._set if when > now and not handle.cancelled()]

    def note(self, when: float, handle: asyncio.TimerHandle, owner: object) -> None:
        # The timeouts of asyncio and async-timeout have the first attribute, and those of AnyIO the second.
        if getattr(owner, "_task", None) is self._task or getattr(owner, "_host_task", None) is self._task:
            self._set = [*self._pending(), (when, handle)]


@cache
def _track(loop_class: Any) -> None:
    """Event loops have no hook for timers, and no public list of them."""
    call_at = loop_class.call_at

    @wraps(call_at)
    def tracked(loop: object, when: float, callback: Callable[..., Any], *arguments: Any, **named: Any) -> Any:
        handle = call_at(loop, when, callback, *arguments, **named)
        if (timers := _current.get()) is not None:
            timers.note(when, handle, getattr(callback, "__self__", None))
        return handle

    loop_class.call_at = tracked
