"""The state through which `dtask.testing` keeps the requests of a test away from a real cluster.

It applies to the whole process, because a thread that a handler starts inherits no context variable.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import TYPE_CHECKING, TypeVar

if TYPE_CHECKING:
    from dtask.app import App
    from dtask.nodes import Nodes
    from dtask.operations import Operations
    from dtask.testing.cluster import LocalCluster

T = TypeVar("T")


@dataclass(eq=False)
class Working:
    """A block of `Scheduler.working`, with the connections to its scheduler."""

    app: App
    blocking: Nodes
    asynchronous: Nodes


cluster: LocalCluster | None = None
"""Answers the requests of all clients in this process, during `testing.inline` and `testing.capture`."""
runs: list[LocalCluster] = []
"""One for each `testing.run` in progress. It captures the requests that would reach a real cluster."""
working: list[Working] = []
test_servers: set[str] = set()
"""The addresses of this process's `testing.Scheduler` instances."""


@contextmanager
def added(active: list[T], item: T) -> Iterator[None]:
    """Blocks of different threads and coroutines can end in any order."""
    active.append(item)
    try:
        yield
    finally:
        active.remove(item)


def stand_in(client: Operations) -> LocalCluster | None:
    """The object that answers the client's requests instead of a cluster."""
    if cluster is None and runs and not test_servers.issuperset(nodes_of(client)._servers):
        return next(iter(runs[-1:]), None)
    return cluster


def nodes_of(client: Operations) -> Nodes:
    """The client's own nodes, or a test's scheduler: that of its app, or else the latest instead of a real cluster."""
    own = client._nodes
    if not working:
        return own
    blocks = [it for it in working if it.app is client._app]
    for block in (blocks or ([] if test_servers.issuperset(own._servers) else working))[-1:]:
        if block.blocking._servers != own._servers:
            return block.blocking if client._blocking else block.asynchronous
    return own
