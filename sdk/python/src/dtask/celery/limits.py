"""Celery's time limits and rate limits."""

from __future__ import annotations

import faulthandler
import fcntl
import signal
import struct
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from types import FrameType

from celery.exceptions import SoftTimeLimitExceeded

from dtask.context import Context
from dtask.errors import Cancelled

# A task waits in its process for at most this long. For a longer wait, it returns to the cluster.
_SLEEP_MAX = 0.25
# Seconds by which the first task of a line may return late.
_IDLE_MAX = 1.0
_BUCKET = struct.Struct("dd")


class _Interrupter(threading.Event):
    """Raises an exception in the main thread, as Celery's pool does. `Context.cancel` sets this event."""

    is_active = True

    def set(self) -> None:
        super().set()
        self.interrupt()

    def interrupt(self) -> None:
        signal.pthread_kill(threading.main_thread().ident or 0, signal.SIGUSR1)

    def on_signal(self, _number: int, _frame: FrameType | None) -> None:
        if self.is_active and self.is_set():
            self.is_active = False
            raise Cancelled("the task was cancelled, or the worker has lost its lease")
        if self.is_active:
            raise SoftTimeLimitExceeded()


@contextmanager
def time_limits(
    context: Context, hard: float | None, soft: float | None, on_soft: Callable[[], None]
) -> Iterator[None]:
    """For the main thread of a child process. It also ends a cancelled task at once, because Celery's do not ask."""
    interrupter = _Interrupter()

    def on_timer() -> None:
        on_soft()
        if interrupter.is_active:
            interrupter.interrupt()

    timer = threading.Timer(soft, on_timer) if soft else None
    signal.signal(signal.SIGUSR1, interrupter.on_signal)
    try:
        context._waiter = interrupter
        context.check()
        if hard:
            # This timer needs no GIL, and writes the task's stack to its log before it ends the process.
            faulthandler.dump_traceback_later(hard, exit=True, file=2)
        if timer:
            timer.start()
        yield
    finally:
        interrupter.is_active = False
        if hard:
            faulthandler.cancel_dump_traceback_later()
        if timer and timer.ident:
            timer.cancel()
            timer.join()


def admit(bucket: Path, per_second: float, waits: int) -> float:
    """Returns 0 once the task may start, or else the seconds after which it should come back.

    `waits` counts its earlier returns. The processes of a worker share the file `bucket`. It has the earliest time of
    the next start, which enforces the rate, and the end of the line of waiting tasks, which spreads their returns.
    Those tasks may have been cancelled. So the line is dropped when none returns, and a task checks once more before it
    joins a long one.
    """
    interval = 1 / per_second
    idle_max = interval + _IDLE_MAX
    with bucket.open("a+b") as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        file.seek(0)
        now = time.monotonic()
        start, line_end = _BUCKET.unpack(file.read() or bytes(_BUCKET.size))
        line_end = 0.0 if now - start > idle_max else line_end
        start = max(start, now)
        turn = max(start, line_end)
        may_start = start - now <= _SLEEP_MAX and (waits > 0 or turn == start)
        if not (may_start or waits) and turn - start > 2 * idle_max:
            return start - now + 2 * idle_max
        file.truncate(0)
        file.write(_BUCKET.pack(start + interval, line_end) if may_start else _BUCKET.pack(start, turn + interval))
    if not may_start:
        return turn - now
    time.sleep(start - now)
    return 0.0
