"""What a check gets, and the list of all checks."""

import asyncio
import itertools
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from . import protocol as p
from .leader import Failed, Leader, Session
from .subject import Subject, Trace

OUTCOMES = {
    getattr(p, name): name.removeprefix("ATTEMPT_OUTCOME_").lower()
    for name in (
        "ATTEMPT_OUTCOME_SUCCEEDED", "ATTEMPT_OUTCOME_FAILED", "ATTEMPT_OUTCOME_TIMED_OUT", "ATTEMPT_OUTCOME_LOST",
        "ATTEMPT_OUTCOME_CANCELLED", "ATTEMPT_OUTCOME_INTERRUPTED",
    )
}

STARTING = asyncio.Semaphore(3)


class Skipped(Exception):
    """The worker does not offer what the check needs."""


class Case:
    """One run of one check: a leader and a worker of its own."""

    def __init__(self, command: list[str], folder: Path, has_watchdog: bool, seeds: range | None) -> None:
        self.seeds = seeds
        """The random programs that the command line asks for."""
        self.folder = folder
        self.has_watchdog = has_watchdog
        self.worker = Subject(command, folder)
        self.leaders: list[Leader] = []
        self._traces = itertools.count(1)

    async def leader(self, port: int = 0) -> Leader:
        leader = await Leader(self.worker.name).start(port)
        self.leaders.append(leader)
        return leader

    async def start(
        self, leader: Leader, *others: Leader, environment: Mapping[str, str] | None = None
    ) -> Session:
        """Starts the worker with the addresses of these nodes, and returns its first session with the first of them."""
        servers = ",".join(node.address for node in (*others, leader))
        # Many processes that start at once hold each other up for seconds, and time is what is tested.
        async with STARTING:
            await self.worker.start(servers, environment)
            coming = asyncio.create_task(leader.session(within=60))
            while not coming.done():
                if self.worker.ended:
                    coming.cancel()
                    raise Failed("the worker process exited before it connected")
                await asyncio.wait({coming}, timeout=0.1)
            return coming.result()

    async def begin(self, *kinds: str) -> tuple[Leader, Session]:
        """A leader, and a worker that it has welcomed; skipped unless it offers these types."""
        leader = await self.leader()
        session = await self.start(leader)
        if missing := sorted(set(kinds) - set(session.hello.kinds)):
            raise Skipped(f"the worker has no handler for {', '.join(missing)}")
        await session.welcome()
        return leader, session

    def trace(self) -> Trace:
        return Trace(self.folder / f"trace-{next(self._traces)}")

    async def end(self) -> None:
        await self.worker.kill()
        for leader in self.leaders:
            await leader.stop()


@dataclass(frozen=True)
class Check:
    """A function that raises Failed when the worker does not keep a rule."""

    name: str
    rule: str
    says: str
    run: Callable[[Case], Awaitable[None]]


CHECKS: list[Check] = []


def check(rule: str) -> Callable[[Callable[[Case], Awaitable[None]]], Callable[[Case], Awaitable[None]]]:
    """Puts a function on the list; its name is the check's, its first line what it holds the worker to."""

    def register(run: Callable[[Case], Awaitable[None]]) -> Callable[[Case], Awaitable[None]]:
        CHECKS.append(Check(run.__name__, rule, (run.__doc__ or "").strip().splitlines()[0], run))
        return run

    return register


def must(holds: Any, said: str) -> None:
    if not holds:
        raise Failed(said)


def must_end(report: Any, *outcomes: str) -> None:
    found = OUTCOMES.get(report.outcome, "no outcome")
    must(found in outcomes, f"the reported outcome is {found} ({report.error!r}); expected {' or '.join(outcomes)}")
