"""Marks the worker's process, so that its watchdog can tell the worker's descendants from the rest of a process group.

A worker that a script has started shares that script's group, and its subprocesses lose their parent when it dies. The
mark is a unique, huge value of a resource limit that Linux has not enforced since 2.4. Every descendant inherits it,
even one from `os.system` or with an empty environment.
"""

from __future__ import annotations

import os
import resource
import secrets
import sys
from contextlib import suppress
from functools import cache

from dtask.worker import watchdog

_RLIMIT_LOCKS = 10


def apply() -> int:
    """Marks this process, unless it is marked already. Returns the mark, or 0 on a system that cannot show it."""
    return _apply(os.getpid())


@cache
def _apply(pid: int) -> int:
    mark = 1 << 62 | secrets.randbits(61)
    if sys.platform == "linux" and resource.getrlimit(_RLIMIT_LOCKS)[1] == resource.RLIM_INFINITY:
        with suppress(OSError, ValueError, OverflowError):
            resource.setrlimit(_RLIMIT_LOCKS, (mark, resource.RLIM_INFINITY))
    return mark if watchdog.has_mark(pid, mark) else 0


def remove() -> None:
    """Processes that start from now on do not have the mark that `apply` has returned."""
    resource.setrlimit(_RLIMIT_LOCKS, (resource.RLIM_INFINITY, resource.RLIM_INFINITY))
