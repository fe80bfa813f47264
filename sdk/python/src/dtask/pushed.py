"""Results that a node sends without being asked. They are a shortcut: a reader that gets none asks for it."""

from __future__ import annotations

from dtask import clock
from dtask.transport import Signal

# Seconds after its submit for which a reader waits for a push, which a node may drop.
PUSH_WAIT = 0.25
# A client stops asking for pushes after this many submits in a row whose results it has not read.
UNREAD_MAX = 20_000
# The methods after which a finished task may have another result.
RERUNS = frozenset({"RetryTask", "TriggerTask", "DeleteTask", "ActOnTasks"})

# Replaced whenever this process calls one of them.
_epoch = object()


def outdate() -> None:
    """Discards all unread results."""
    global _epoch
    _epoch = object()


class Demand:
    """Whether a client's program reads results."""

    def __init__(self) -> None:
        self._unread = 0

    def add(self, tasks: int) -> bool:
        """Counts submits, and returns whether their results should be pushed."""
        self._unread += tasks
        return self._unread <= UNREAD_MAX

    def on_read(self) -> None:
        self._unread = 0


class Push:
    """The place for one task's result. Once that has arrived, only the task's handle refers to it."""

    __slots__ = ("_epoch", "_output", "_signal", "_until")

    def __init__(self) -> None:
        self._epoch = _epoch
        self._until = clock.monotonic() + PUSH_WAIT
        self._output: bytes | None = None
        self._signal: Signal | None = None

    def settle(self, output: bytes | None) -> None:
        """With None, no result will be pushed."""
        self._output, self._until = output, 0.0
        if self._signal is not None:
            self._signal.set()

    async def take(self, signal: Signal, until: float) -> bytes | None:
        """Returns the result, or None if it has to be asked for. It waits on `signal`, at most until `until`."""
        self._signal = signal
        if self._epoch is _epoch and (left := min(until, self._until) - clock.monotonic()) > 0:
            await signal.wait(left)
        return self._output if self._epoch is _epoch else None
