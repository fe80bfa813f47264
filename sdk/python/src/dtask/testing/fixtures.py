"""Fixtures for pytest: `pytest_plugins = ["dtask.testing.fixtures"]` in your conftest.py."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from dtask.client import Client
from dtask.testing.scheduler import Scheduler


@pytest.fixture(scope="session")
def dtask_scheduler() -> Iterator[Scheduler]:
    """A scheduler for the whole test run; DTASK_SERVER is its address meanwhile."""
    with Scheduler() as scheduler, pytest.MonkeyPatch.context() as environment:
        environment.setenv("DTASK_SERVER", scheduler.address)
        environment.delenv("DTASK_ACCESS", raising=False)
        environment.delenv("DTASK_NAMESPACE", raising=False)
        yield scheduler


@pytest.fixture
def dtask_client(dtask_scheduler: Scheduler) -> Iterator[Client]:
    """A client of that scheduler."""
    with Client(dtask_scheduler.address) as client:
        yield client
