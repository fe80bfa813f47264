"""The real time, even while a test has replaced Python's clocks, as freezegun and time-machine do."""

from __future__ import annotations

import asyncio
import sys
import time
from collections.abc import Callable
from functools import partial

# Linux's CLOCK_REALTIME_COARSE. time-machine replaces only CLOCK_REALTIME.
_WALL_CLOCK = 5 if sys.platform == "linux" else time.CLOCK_REALTIME
# Two readings of real clocks differ by fewer seconds than this.
_TOLERANCE = 0.05

monotonic: Callable[[], float] = partial(time.clock_gettime, time.CLOCK_MONOTONIC)


def lag(timestamp: float) -> float:
    """How many seconds a reading of `time.time` is behind the real time. It is 0 for a real clock."""
    seconds = time.clock_gettime(_WALL_CLOCK) - timestamp
    return seconds if abs(seconds) > _TOLERANCE else 0.0


def time_us() -> int:
    """Microseconds since 1970."""
    now = time.time()
    return int((now + lag(now)) * 1e6)


def keep_running(loop: asyncio.AbstractEventLoop) -> None:
    """Makes the timers of an event loop independent of `time.monotonic`, unless it has a clock of its own."""
    if getattr(loop.time, "__func__", None) is asyncio.BaseEventLoop.time:
        offset = loop.time() - monotonic()
        vars(loop)["time"] = monotonic if abs(offset) < _TOLERANCE else lambda: monotonic() + offset
