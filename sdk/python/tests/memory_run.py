"""Runs the attempts of a durable function on a real worker's parts, with a journal in memory."""

from __future__ import annotations

import asyncio
import json
import uuid
from collections.abc import Callable
from typing import Any

import dtask
from dtask import check_command
from dtask.testing.attempts import _Bench
from dtask.v1 import worker_pb2 as w


class Run:
    """Each attempt finds the waits and children of the previous one settled."""

    def __init__(self, function: Callable[..., Any], exact: bool | None = None, **options: Any) -> None:
        self._exact, self._options = exact, options
        self.deploy(function)
        self.journal: dict[str, w.JournalEntry] = {}
        self.writes: list[list[str]] = []
        """The names of the entries of each write."""
        self.log, self.should_yield, self.holds, self.delay, self.refused = "", False, True, 0.0, ""

    def deploy(self, function: Callable[..., Any]) -> None:
        self.task = dtask.App(exact_values=self._exact).durable(f"replay-{uuid.uuid4()}", **self._options)(function)

    async def _commit(self, write: w.JournalWrite) -> w.JournalWritten:
        await asyncio.sleep(self.delay)
        if any(it.name == self.refused for it in write.entries):
            return w.JournalWritten(error="the write is refused")
        self.writes.append([it.name for it in write.entries])
        kept = {name: it for name, it in self.journal.items() if not name.startswith(f"{write.forget}/")}
        kept.pop("#started", None)
        self.journal = kept | {it.name: it for it in write.entries}
        waits = [it for it in write.entries if it.state == w.ENTRY_STATE_PENDING]
        return w.JournalWritten(waits=waits, should_yield=self.should_yield)

    def assignment(self) -> w.AttemptAssignment:
        for it in self.journal.values():
            it.state = w.ENTRY_STATE_SUCCEEDED if it.state == w.ENTRY_STATE_PENDING else it.state
        journal = w.RunJournal(entries=self.journal.values(), accepts_held_entries=self.holds)
        return w.AttemptAssignment(token=1, kind=self.task.type, journal=journal, stores_error_class=True)

    def attempt(self, cancel_after: float | None = None) -> w.AttemptReport:
        async def run() -> w.AttemptReport:
            bench = _Bench(self.task)
            bench._handlers._commit = self._commit
            return await bench.attempt(self.assignment(), cancel_after)

        report = asyncio.run(run())
        self.log += report.tail.decode()
        return report

    def end(self) -> w.AttemptReport:
        """The first report that is not a suspension."""
        while (report := self.attempt()).awaits:
            pass
        return report

    def result(self) -> Any:
        report = self.end()
        assert report.outcome == w.ATTEMPT_OUTCOME_SUCCEEDED, report.error
        return json.loads(report.output)

    def divergence(self) -> str:
        report = self.end()
        assert report.diverged and report.error.startswith("DIVERGED: "), report
        return report.error

    def check(self) -> list[str]:
        """The problems that `python -m dtask check` lists."""
        return asyncio.run(check_command.replay_attempt(self.task.signature, self.assignment()))[0]
