"""Tells a worker when a handler waits for another task, because that task may need the handler's slot."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar

observer: ContextVar[Callable[[int], None] | None] = ContextVar("dtask_wait_observer", default=None)
"""Set during an attempt. It is called with 1 when a wait begins, and with -1 when it ends."""


@contextmanager
def waiting() -> Iterator[None]:
    """Marks a wait for a task."""
    notify = observer.get() or (lambda _: None)
    notify(1)
    try:
        yield
    finally:
        notify(-1)
