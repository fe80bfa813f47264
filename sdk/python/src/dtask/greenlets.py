"""Makes gRPC's waits yield to other greenlets in a process that gevent has patched."""

from __future__ import annotations

import sys
from collections.abc import Callable
from functools import cache
from typing import Any
from weakref import WeakSet

# gRPC waits in 1 thread of gevent's pool for each channel that has a call in flight. By default the pool has only 10,
# which name resolution needs too. The threads start on demand.
THREADS_MAX = 1_024

_uncounted: WeakSet[Any] = WeakSet()


def is_patched() -> bool:
    """Whether threads are greenlets. gunicorn patches after it has preloaded the app, so this can change."""
    monkey = sys.modules.get("gevent.monkey")
    return monkey is not None and bool(monkey.is_module_patched("threading"))


def open_channel(create: Callable[[], Any]) -> Any:
    """Returns the blocking channel that `create` opens."""
    if not is_patched():
        return create()
    _enable()
    channel = create()
    # While gRPC counts an open channel, a thread waits for credential plugins, which the SDK does not use. A process
    # that is forked during that wait hangs when it exits.
    _count("decrement")
    _uncounted.add(channel)
    return channel


def close_channel(channel: Any) -> None:
    """Closes a channel from `open_channel`."""
    if channel in _uncounted:
        _count("increment")
    channel.close()


def _count(change: str) -> None:
    # These functions are not public, and the client works without them.
    if function := getattr(sys.modules.get("grpc._cython.cygrpc"), f"gevent_{change}_channel_count", None):
        function()


@cache
def _enable() -> None:
    import gevent
    from grpc.experimental.gevent import init_gevent

    gevent.get_hub().threadpool.maxsize += THREADS_MAX
    init_gevent()
