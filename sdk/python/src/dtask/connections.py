"""The connections of a client to its nodes.

A connection that has failed is replaced, never repaired: gRPC would wait up to 2 minutes before it connects or resolves
the name again, and TCP can take as long to notice that a peer is gone.
"""

from __future__ import annotations

import os
import threading
from collections.abc import Callable
from operator import methodcaller
from typing import Any

from dtask import clock

# Proxies limit the concurrent calls of a connection: HAProxy to 100, and nginx to 128. A wait or a stream therefore
# takes the first of a node's connections, or lanes, that has fewer calls than this. Other calls use lane 0.
LANE_CALLS = 80
# A node limits connections too, so the last lane takes any number of calls.
LANES = 8

# Channels that were open at a fork. Closing one, as its finalizer does, would disturb the parent's connection.
_inherited: list[object] = []
serialize = methodcaller("SerializeToString")


class Connection:
    """A gRPC channel to one node."""

    def __init__(self, server: str, channel: Any, lane: int = 0) -> None:
        self.server, self.channel = server, channel
        self.key = server, lane
        self.opened_at = clock.monotonic()
        self.answered_at = float("-inf")
        self.submits: Any = None
        """The latest `SubmitStream` on this connection."""
        self.recent_tasks = 0
        """How many tasks were submitted since the last pause."""
        self.submitted_at = float("-inf")
        self._methods: dict[str, Any] = {}

    def unary(self, method: str, answer: Any) -> Any:
        """The callable for a unary method whose response has the type `answer`."""
        if (found := self._methods.get(method)) is None:
            found = self._methods[method] = self.channel.unary_unary(method, serialize, answer.FromString)
        return found

    def answered_within(self, seconds: float) -> bool:
        return clock.monotonic() - self.answered_at < seconds


class Connections:
    """Tracks each node's current connections, and the users of every connection. Threads may share it."""

    def __init__(self, open_channel: Callable[[str], Any]) -> None:
        self._open_channel = open_channel
        self._reset()

    def _reset(self) -> None:
        # A signal handler, or the finalizer of an abandoned stream, may run in a thread that holds the lock.
        self._pid, self._lock = os.getpid(), threading.RLock()
        self._current: dict[tuple[str, int], Connection] = {}
        self._users: dict[Connection, int] = {}

    def _locked(self) -> threading.RLock:
        if self._pid != os.getpid():
            _inherited.append(self._users)
            self._reset()
        return self._lock

    def acquire(self, server: str, is_long: bool = False) -> Connection:
        """Returns a current connection of the node, which the caller must release."""
        with self._locked():
            lane = 0
            while True:
                if (connection := self._current.get((server, lane))) is None:
                    connection = self._current[server, lane] = Connection(server, self._open_channel(server), lane)
                lane += 1
                if not is_long or lane == LANES or self._users.get(connection, 0) < LANE_CALLS:
                    return self._use(connection)

    def acquire_new(self, server: str, max_age: float) -> Connection:
        """Returns a connection that was opened at most `max_age` seconds ago, which the caller must release."""
        with self._locked():
            since = clock.monotonic() - max_age
            recent = (it for it in self._users.copy() if it.key == (server, 0) and it.opened_at > since)
            return self._use(next(recent, None) or Connection(server, self._open_channel(server)))

    def _use(self, connection: Connection) -> Connection:
        self._users[connection] = self._users.get(connection, 0) + 1
        return connection

    def adopt(self, connection: Connection) -> None:
        """Makes an acquired connection the current one of its node."""
        with self._locked():
            if connection in self._users:
                self._current[connection.key] = connection

    def release(self, connection: Connection, *, failed: bool) -> list[Connection]:
        """Ends one use of a connection. Returns the connections that the caller must close."""
        with self._locked():
            if connection in self._users:
                self._users[connection] -= 1
            if failed and self._current.get(connection.key) is connection:
                del self._current[connection.key]
            idle = [it for it, users in self._users.copy().items() if not users]
            return [it for it in idle if self._current.get(it.key) is not it and self._users.pop(it, None) == 0]

    def close_streams(self) -> None:
        for connection in self._users.copy():
            if connection.submits is not None:
                connection.submits.close()

    def clear(self) -> list[Connection]:
        """Forgets all connections, and returns them for the caller to close."""
        with self._locked():
            every, self._users, self._current = list(self._users), {}, {}
            return every
