"""Which node a worker asks next, and after which wait."""

from __future__ import annotations

import random
from collections.abc import Sequence

BACKOFF_MIN = 0.05
# While an election lasts, every wait is added to the pause that users see.
BACKOFF_QUICK_MAX = 0.15
QUICK_TRIES = 25
# For a round over all nodes, because only one of them may return.
BACKOFF_MAX = 1.0
# Hints followed without a wait: the second one may be right when the first was stale.
HOPS_MAX = 2


class Route:
    """The way to the leader."""

    def __init__(self, servers: Sequence[str]) -> None:
        self._servers = servers
        self._next = 0
        self._hint = ""
        self._silent = ""
        self._failures = 0
        self._hops = 0

    def server(self) -> str:
        """The node to ask now."""
        hint, self._hint = self._hint, ""
        silent, self._silent = self._silent, ""
        # A follower that has not noticed yet names the leader that has gone silent.
        if hint and hint != silent:
            return hint
        server = self._turn()
        return self._turn() if server == silent else server

    def joined(self) -> None:
        self._failures = self._hops = 0

    def redirected(self, leader: str) -> float:
        """The node does not lead, and perhaps knows who does: how long to wait."""
        self._hint = leader
        if leader and self._hops < HOPS_MAX:
            self._hops += 1
            return 0.0
        self._hops = 0
        return self._wait()

    def failed(self, server: str) -> float:
        """The node did not answer, or the session with it has ended: how long to wait."""
        self._silent = server
        return self._wait()

    def _wait(self) -> float:
        """None after a session, then ever longer, with jitter, so that a thousand workers do not come as one."""
        failures, self._failures = self._failures, self._failures + 1
        if failures == 0:
            return 0.0
        most = BACKOFF_QUICK_MAX if failures <= QUICK_TRIES else BACKOFF_MAX / len(self._servers)
        return min(BACKOFF_MIN * 2 ** min(failures - 1, 8), most) * random.uniform(0.5, 1)

    def _turn(self) -> str:
        server = self._servers[self._next]
        self._next = (self._next + 1) % len(self._servers)
        return server


class Rejections:
    """Decides when nodes that reject the access token speak for the whole cluster."""

    def __init__(self, servers: Sequence[str]) -> None:
        self._servers = servers
        self._has_joined = False
        self.since: dict[str, float] = {}
        """The nodes that reject the token, each with the time of its first rejection."""

    def joined(self) -> None:
        self._has_joined = True
        self.since.clear()

    def accepted(self, server: str) -> None:
        self.since.pop(server, None)

    def is_final(self, server: str, now: float, patience: float) -> bool:
        """Records a rejection. A token that has worked must be rejected by all nodes, and for `patience` seconds."""
        has_lasted = now - self.since.setdefault(server, now) >= patience
        is_unanimous = self.since.keys() >= set(self._servers)
        return (is_unanimous and has_lasted) if self._has_joined else (is_unanimous or has_lasted)
