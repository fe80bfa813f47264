"""Finds out whether an object that an attempt has created is in use outside of that attempt.

The search follows references backward until it reaches a module, a class, the app or another attempt. Each step scans
the heap, so it is used only on work that a stopped attempt is about to lose.
"""

from __future__ import annotations

import asyncio
import gc
import sys
import threading
import time
from collections.abc import Collection, Iterator, Sequence
from concurrent.futures.thread import _WorkItem
from contextlib import contextmanager
from types import FrameType, TracebackType
from typing import TypeVar

from dtask import clock
from dtask.app import App
from dtask.context import Context
from dtask.task import Signature
from dtask.worker.attempts import Attempt
from dtask.worker.threads import THREAD_NAME

# The search blocks the event loop. After this much CPU time, the remaining objects count as not shared.
_SECONDS_MAX = 1.0
# The time of a scan grows with the number of objects that it looks for.
_OBJECTS_PER_SCAN = 100
# The pause between searches in which the event loop renews leases, when many attempts are stopped together.
_REST_SECONDS = 0.02
# Python 3.12 freezes a few hundred objects by itself.
_FROZEN_BY_PYTHON_MAX = 2_000

_searched_at = 0.0


class Tracked:
    """The worker's record of some work. A program would refer to that work through one of its `handles`."""

    handles: Sequence[object] = ()


T = TypeVar("T", bound=Tracked)
# These refer to an object without giving other attempts a way to use it.
_BOOKKEEPING = (Tracked, Context, asyncio.AbstractEventLoop, _WorkItem, BaseException, TracebackType)


def frames_of(thread: int) -> Iterator[FrameType]:
    """The stack of a thread, innermost frame first."""
    frame = sys._current_frames().get(thread)
    while frame is not None:
        yield frame
        frame = frame.f_back


def is_resting() -> bool:
    """Whether a search that can wait should do so."""
    return clock.monotonic() < _searched_at + _REST_SECONDS


def shared(candidates: Sequence[T], own_thread: int) -> list[T]:
    """The candidates to which something other than their attempt refers. Its handler runs in `own_thread`, or 0."""
    global _searched_at
    if not 0 < len(candidates) <= _OBJECTS_PER_SCAN:
        return []
    # A scan skips the variables of running functions.
    others = {it.ident or 0 for it in threading.enumerate() if it.name == THREAD_NAME} - {own_thread}
    in_use = {id(it) for thread in others for frame in frames_of(thread) for it in list(frame.f_locals.values())}
    until = time.thread_time() + _SECONDS_MAX
    with _unfrozen():
        if len(candidates) > 1 and not _is_reachable([one for it in candidates for one in it.handles], in_use, until):
            candidates = []
        found = [it for it in candidates if _is_reachable(list(it.handles), in_use, until)]
    _searched_at = clock.monotonic()
    return found


@contextmanager
def _unfrozen() -> Iterator[None]:
    """Suspends a program's `gc.freeze()`, because a scan skips frozen objects."""
    if was_frozen := gc.get_freeze_count() > _FROZEN_BY_PYTHON_MAX:
        gc.unfreeze()
    try:
        yield
    finally:
        if was_frozen:
            # Python can only freeze all objects, so garbage would otherwise accumulate with each search.
            gc.collect()
            gc.freeze()


def _is_reachable(found: list[object], in_use: Collection[int], until: float) -> bool:
    seen, scanned = {id(found), *map(id, found)}, 0
    while scanned < len(found) and time.thread_time() < until:
        batch = tuple(found[scanned : scanned + _OBJECTS_PER_SCAN])
        scanned += len(batch)
        if any(id(it) in in_use for it in batch):
            return True
        for it in gc.get_referrers(*batch):
            # `isinstance` would evaluate a lazy proxy.
            if it is batch or id(it) in seen or issubclass(type(it), _BOOKKEEPING):
                continue
            if issubclass(type(it), (App, Signature, Attempt)):
                return True
            if (module := _module_of(it)) is None:
                seen.add(id(it))
                found.append(it)
            elif module.partition(".")[0] not in sys.stdlib_module_names:
                # The standard library lists all threads and child processes.
                return True
    return False


def _module_of(it: object) -> str | None:
    """The module's name, if `it` is a class or the globals of a module."""
    if type(it) is dict and "__spec__" in it:
        return str(it.get("__name__"))
    return str(it.__module__) if issubclass(type(it), type) else None
