"""The state through which `dtask.testing` keeps the requests of a test away from a real cluster."""

from __future__ import annotations

import warnings
from collections.abc import Sequence
from contextvars import ContextVar
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from dtask.testing.cluster import LocalCluster

cluster: LocalCluster | None = None
"""Answers the requests of all clients in this process, during `testing.inline` and `testing.capture`."""
in_test_run = ContextVar("dtask_in_test_run", default=False)
test_servers: set[str] = set()
"""The addresses of this process's `testing.Scheduler` instances."""


def warn_about_submit(servers: Sequence[str]) -> None:
    """Warns if a handler under `testing.run` submits to a real cluster."""
    if in_test_run.get() and not test_servers.issuperset(servers):
        warnings.warn(
            f"a task under dtask.testing.run is submitting to the cluster at {', '.join(servers)}; "
            "wrap the test in dtask.testing.capture(app) or dtask.testing.inline(app)",
            RuntimeWarning,
            stacklevel=2,
        )
