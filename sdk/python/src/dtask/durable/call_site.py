"""Inspects the stack of a durable function, to find the `for` loop or the timeout around its current call."""

from __future__ import annotations

import asyncio
import inspect
import sys
from collections.abc import Awaitable, Callable, Iterator
from enum import Enum
from types import FrameType
from typing import Any

from dtask.durable.bytecode import for_operands, hides_item

# The packages that have frames between a durable function and its calls.
SDK_PACKAGES = ("dtask", "dtask.durable")
_SKIPPED_PACKAGES = (*SDK_PACKAGES, "asyncio")
_ASYNC = inspect.CO_COROUTINE | inspect.CO_ASYNC_GENERATOR
# The context managers of asyncio, async-timeout and AnyIO.
_TIMEOUTS = frozenset({"timeout", "timeout_at", "fail_after", "move_on_after"})


async def run_iteration(body: Callable[[Any], Awaitable[Any]], state: object) -> Any:
    """Its frame marks where the stack of a loop's iteration begins."""
    return await body(state)


class CallSite:
    coroutine: Any = None
    """The running durable function."""

    def frames(self) -> Iterator[FrameType]:
        """The frames from the current call up to the durable function."""
        outermost = getattr(self.coroutine, "cr_frame", None)
        frame: FrameType | None = sys._getframe()
        while frame is not None:
            if frame.f_code.co_flags & _ASYNC:
                yield frame
            if frame is outermost:
                return
            frame = frame.f_back
        # The call runs in another task, for which the function waits.
        waiting, coroutine = [], self.coroutine
        while frame := getattr(coroutine, "cr_frame", None):
            waiting.append(frame)
            coroutine = coroutine.cr_await
        yield from reversed(waiting)

    def repeats(self, name: str) -> bool:
        """Whether the call's name is a constant inside a `for` loop, unlike `f"pay {id}"` or the loop's own item."""
        is_constant = False
        for frame in self.frames():
            if (code := frame.f_code) is run_iteration.__code__:
                break
            if frame.f_globals.get("__package__") not in _SKIPPED_PACKAGES:
                looped = for_operands(code, frame.f_lasti)
                strings = [it for it in code.co_consts if type(it) is str and (looped is None or it in looped)]
                names = [it for it in code.co_names if looped is None or it in looped]
                constants = [*strings, *map(frame.f_globals.get, names)]
                constants += [vars(it).get(key) for it in constants if _is_namespace(it) for key in names]
                is_constant |= any(issubclass(type(it), str) and it == name for it in constants)
                is_constant |= isinstance(name, Enum) and name.name in names
                if is_constant and looped is not None:
                    return True
        return False

    def hides_item(self) -> bool:
        """Whether a loop around the call seems to pass its item through a file, a connection or a global variable."""
        frames = (it for it in self.frames() if it.f_globals.get("__package__") not in _SKIPPED_PACKAGES)
        return any(hides_item(it.f_code, it.f_lasti) for it in frames)

    def has_timeout(self) -> bool:
        """Whether the function has put a timeout of the event loop around the call."""
        names_timeout = False
        for frame in self.frames():
            if frame.f_code is asyncio.wait.__code__:
                return frame.f_locals.get("timeout") is not None or len(frame.f_locals.get("fs", ())) > 1
            if frame.f_code is asyncio.wait_for.__code__:
                return frame.f_locals.get("timeout") is not None
            names_timeout |= not _TIMEOUTS.isdisjoint(frame.f_code.co_names)
        task = asyncio.current_task()
        for timer in getattr(asyncio.get_running_loop(), "_scheduled", ()) if names_timeout else ():
            owner = getattr(getattr(timer, "_callback", None), "__self__", None)
            if any(getattr(owner, it, None) is task for it in ("_task", "_host_task")):
                return True
        return False


def _is_namespace(value: object) -> bool:
    return issubclass(type(value), (type, type(sys)))
