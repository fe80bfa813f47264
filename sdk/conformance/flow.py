"""Runs programs of the durable task type `flow`, and compares each attempt with what a case expects."""

import asyncio
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

from . import protocol as p
from .case import Case, must, must_end
from .journal import STARTED, Encodings, Entry, is_json, outline, verify_write
from .leader import Failed, Session
from .subject import SLOTS

# Every assignment has this run number and due time, which appear in idempotency keys.
RUN = 3
DUE_US = 1_700_000_000_123_456
# The node passes this on to children, so a worker must not.
TRACEPARENT = f"00-{'1' * 32}-{'2' * 16}-01"
# The message of a step that fails. A worker may add text around it.
DECLINED = "declined"
# The warning of a call that takes an entry with another fingerprint contains this.
OTHER_INPUT = "has another input"

Operation = Mapping[str, Any]


@dataclass(frozen=True)
class Ending:
    """The expected report of an attempt."""

    outcome: str
    output: Any = None
    error: str = ""
    """Text that the report's error contains."""
    prefix: str = ""
    """Text with which the report's error starts."""
    not_retryable: bool | None = False
    """None accepts both values."""
    awaits: tuple[str, ...] = ()
    diverged: bool = False
    yields: bool = False
    is_refusal: bool = False
    """The worker runs no handler, and may say so."""

    def verify(self, report: Any) -> None:
        must(self.is_refusal or not report.not_started, "the attempt was not started, although a slot should be free")
        must_end(report, self.outcome)
        error = f"the error is {report.error!r}"
        must(tuple(report.awaits) == self.awaits, f"awaits is {list(report.awaits)}; expected {list(self.awaits)}")
        must(report.diverged == self.diverged, f"diverged is {report.diverged}; {error}")
        must(report.error.startswith(self.prefix), f"{error}; expected {self.prefix!r} first")
        must(self.error in report.error, f"{error}; expected it to contain {self.error!r}")
        if self.yields:
            must(report.HasField("again_after_ms") and not report.again_after_ms, "again_after_ms is not set to 0")
        if self.outcome == "interrupted":
            must(report.HasField("started_at_us"), "the handler ran, but the INTERRUPTED report has no start time")
        if self.outcome == "failed":
            must(report.error, "the report has no error")
            must(
                self.not_retryable in (None, report.not_retryable), f"not_retryable is {report.not_retryable}; {error}"
            )
        if self.outcome == "succeeded":
            must(is_json(report.output, self.output), f"the result is {report.output[:300]!r}; expected {self.output}")


DIVERGES = Ending("interrupted", prefix="DIVERGED: ", diverged=True)
YIELDS = Ending("interrupted", yields=True)


@dataclass(frozen=True)
class Replay:
    """One attempt: its program and journal, the leader's answers, and what the worker must do."""

    name: str
    program: Sequence[Operation]
    ends: Ending
    journal: Sequence[Entry] | None = ()
    runs: Sequence[str] = ()
    """The steps whose bodies must run, in order."""
    may_run: str | None = None
    """A step whose body is cut short, so that it may or may not append its name."""
    writes: Sequence[Entry | list[Entry]] = ()
    """The entry or entries of each expected write, in order."""
    starts: Sequence[Entry] = ()
    """The starts of steps that must be recorded. A worker may record more, so `writes` and `answers` omit them."""
    settled: Sequence[Entry] = ()
    """The waits that are already settled in the answer to their write."""
    refusal: Mapping[str, Any] = field(default_factory=dict)
    """If not empty, the fields with which the leader refuses every write."""
    answers: Mapping[int, Mapping[str, Any] | None] = field(default_factory=dict)
    """More fields for the answer to each write, counted from 1. For None, the attempt times out instead."""
    warns: bool = False
    """Whether the log has the warning about another input. It is not checked after a divergence."""
    logs: str = ""
    """Text that the log contains."""
    key_run: int = 0


class Attempt:
    """The attempt that runs one case."""

    def __init__(self, it: Case, session: Session, case: Replay, encodings: Encodings | None = None) -> None:
        self._encodings = encodings or Encodings()
        self.session, self.case, self._trace = session, case, it.trace()
        self.assignment = session.assignment("flow", {"file": str(self._trace.path), "program": case.program})
        self.assignment.run, self.assignment.scheduled_for_us = RUN, DUE_US
        self.assignment.traceparent = TRACEPARENT
        if case.journal is not None:
            # A journal has no order, so the worker must not rely on the order of the calls.
            entries = [self._encodings.message(entry) for entry in reversed(case.journal)]
            self.assignment.journal.CopyFrom(p.RunJournal(entries=entries, key_run=case.key_run))
        self.token: int = self.assignment.token
        self._answered_start = 0

    @property
    def writes(self) -> list[Any]:
        return [it for it in self._all_writes if not is_start(it)]

    @property
    def _all_writes(self) -> list[Any]:
        return self.session.writes.get(self.token, [])

    async def open(self) -> None:
        await self.session.say(open=p.SessionOpen(assignments=[self.assignment]))

    async def write_of(self, name: str) -> Any:
        """Waits for the write of this entry, and leaves it unanswered. It answers the starts of steps before it."""

        def news() -> list[Any]:
            starts = [it for it in self._all_writes if is_start(it) and it.sequence > self._answered_start]
            return [it for it in self.writes if it.entries[0].name == name] or starts

        while is_start(write := (await self.session.until(f"the write of `{name}`", news, within=10))[0]):
            self._answered_start = write.sequence
            await self.session.answer(self.token, write.sequence)
        return write

    async def serve(self) -> None:
        """Answers each write until the attempt is reported."""
        settled = {entry.name: entry.message() for entry in self.case.settled}
        answered = counted = 0

        def has_news() -> bool:
            return len(self._all_writes) > answered or self.token in self.session.reports

        while self.token not in self.session.reports:
            await self.session.until("a write or a report", has_news, within=20)
            for write in self._all_writes[answered:]:
                waits = [
                    settled.get(entry.name, p.JournalEntry(name=entry.name, kind=entry.kind, state=entry.state))
                    for entry in write.entries
                    if entry.state == p.ENTRY_STATE_PENDING and entry.kind != p.ENTRY_KIND_CHILD
                ]
                counted += not is_start(write)
                fields = {} if is_start(write) else self.case.answers.get(counted, self.case.refusal)
                if fields is None:
                    await self.session.stop(self.token, p.STOP_REASON_TIMED_OUT)
                else:
                    await self.session.answer(
                        self.token, write.sequence, waits=[] if "error" in fields else waits, **fields
                    )
                answered += 1

    def must_have_run(self, steps: Sequence[str], when: str) -> None:
        ran = [name for name in self._trace.text.split("\n") if name not in ("", self.case.may_run)]
        must(ran == list(steps), f"{when}, the steps {ran} have run; expected {list(steps)}")

    def verify(self) -> None:
        """Compares the reported attempt with its case."""
        report = self.session.reports[self.token][0]
        self.case.ends.verify(report)
        log = report.tail.decode(errors="replace")
        must(self.case.logs in log, f"the log is {log[-300:]!r}; expected it to contain {self.case.logs!r}")
        if not report.diverged and self.case.warns != (OTHER_INPUT in log):
            raise Failed(f"the log {'lacks' if self.case.warns else 'has'} the warning {OTHER_INPUT!r}: {log[-300:]!r}")
        self.must_have_run(self.case.runs, "at the end")
        expected = [it if isinstance(it, list) else [it] for it in self.case.writes]
        for sequence, write in enumerate(self._all_writes, 1):
            must(write.sequence == sequence, f"write {sequence} has the sequence number {write.sequence}")
        self._verify_starts()
        for write, entries in zip(self.writes, expected, strict=False):
            verify_write(write, entries)
            self._encodings.learn(write, entries)
        found = [outline(write.entries) for write in self.writes]
        must(len(found) == len(expected), f"the worker wrote {found}; expected {list(map(outline, expected))}")

    def _verify_starts(self) -> None:
        starts = {it.entries[0].value: it for it in self._all_writes if is_start(it)}
        for entry in self.case.starts:
            must(entry.value in starts, f"the step {entry.value} has read its key, but its start was not recorded")
            self._encodings.learn(starts[entry.value], [entry])


def is_start(write: Any) -> bool:
    return len(write.entries) == 1 and write.entries[0].name in (STARTED, f"{STARTED}#maybe")


async def replay_all(it: Case, session: Session, cases: Sequence[Replay], encodings: Encodings | None = None) -> None:
    """Runs the cases in all of the worker's slots, and fails with the name of each case that differs."""
    slots = asyncio.Semaphore(SLOTS)
    attempts = [Attempt(it, session, case, encodings) for case in cases]

    async def run(attempt: Attempt) -> None:
        async with slots:
            await attempt.open()
            await attempt.serve()

    errors = await asyncio.gather(*map(run, attempts), return_exceptions=True)
    # Verifying only now also finds a step or a write that came after its attempt's report.
    failures = []
    for attempt, error in zip(attempts, errors, strict=True):
        try:
            if error is not None:
                raise error
            attempt.verify()
        except Failed as failure:
            failures.append(f'\n    case "{attempt.case.name}": {failure}')
    must(not failures, f"{len(failures)} of {len(cases)} cases failed:{''.join(failures)}")
