"""Runs programs of the durable task type `flow`, and compares each attempt with what a case expects."""

import asyncio
import re
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

from . import protocol as p
from .case import Case, must, must_end
from .held import refusal_of, required_part, start_in
from .journal import Encodings, Entry, is_json, outline, verify_write
from .leader import Failed, Session
from .subject import SLOTS

# Every assignment has this run number and due time, which appear in idempotency keys.
RUN = 3
DUE_US = 1_700_000_000_123_456
# The node passes this on to children, so a worker must not.
TRACEPARENT = f"00-{'1' * 32}-{'2' * 16}-01"
# The message of a step that fails. A worker may add text around it.
DECLINED = "declined"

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
    names: tuple[str, ...] = ()
    """Texts that the report's error contains in this order."""
    omits: tuple[str, ...] = ()
    """Texts that the report's error does not contain."""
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
        in_order = ".*".join(map(re.escape, self.names))
        must(re.search(in_order, report.error, re.DOTALL), f"{error}; expected it to name {self.names} in this order")
        must(not any(name in report.error for name in self.omits), f"{error}; expected it to omit {self.omits}")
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
    """The entry or entries of each expected write, in order. A start is listed only if it follows held guards."""
    starts: Sequence[Entry] = ()
    """Other starts of steps that must be recorded. A worker may record more, so `writes` and `answers` omit them."""
    settled: Sequence[Entry] = ()
    """The waits that are already settled in the answer to their write."""
    refusal: Mapping[str, Any] = field(default_factory=dict)
    """If not empty, the fields with which the leader refuses every write."""
    answers: Mapping[int, Mapping[str, Any] | None] = field(default_factory=dict)
    """More fields for the answer to each write, counted from 1. For None, the attempt times out instead."""
    start_answer: Mapping[str, Any] = field(default_factory=dict)
    """More fields for the answer to each write that has only the start of a step."""
    logs: str = ""
    """Text that the log contains."""
    key_run: int = 0
    accepts_held_entries: bool = True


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
            journal = p.RunJournal(
                entries=entries, key_run=case.key_run, accepts_held_entries=case.accepts_held_entries
            )
            self.assignment.journal.CopyFrom(journal)
        self.token: int = self.assignment.token
        self._answered = self._counted = 0
        """The sequence number of the last answered write, and how many of the answered writes the case lists."""

    @property
    def writes(self) -> list[Any]:
        return [part for it in self._all_writes if (part := required_part(it))]

    @property
    def _all_writes(self) -> list[Any]:
        return self.session.writes.get(self.token, [])

    async def open(self) -> None:
        await self.session.say(open=p.SessionOpen(assignments=[self.assignment]))

    async def write_of(self, name: str) -> Any:
        """Waits for the write of this entry, and leaves it unanswered. It answers the writes before it."""
        write = await self._serve_until(lambda write: any(entry.name == name for entry in write.entries))
        must(write, f"the attempt has ended without writing `{name}`")
        return write

    async def start_of(self, step: str) -> None:
        """Waits for the write that starts this step, and leaves it unanswered. It answers the writes before it."""
        write = await self._serve_until(lambda write: bool((start := start_in(write)) and start.value == step.encode()))
        must(write, f"the attempt has ended without recording the start of `{step}`")

    async def answer(self, write: Any) -> None:
        """Answers a write as the case specifies."""
        self._answered, fields = write.sequence, self.case.start_answer
        if refusal := refusal_of(write, self.case.accepts_held_entries):
            fields = {"error": refusal, "not_retryable": True}
        elif required_part(write):
            self._counted += 1
            if (chosen := self.case.answers.get(self._counted, self.case.refusal)) is None:
                return await self.session.stop(self.token, p.STOP_REASON_TIMED_OUT)
            fields = chosen
        settled = {entry.name: entry.message() for entry in self.case.settled}
        waits = [
            settled.get(entry.name, p.JournalEntry(name=entry.name, kind=entry.kind, state=entry.state))
            for entry in write.entries
            if entry.state == p.ENTRY_STATE_PENDING and entry.kind != p.ENTRY_KIND_CHILD
        ]
        await self.session.answer(self.token, write.sequence, waits=[] if "error" in fields else waits, **fields)

    async def serve(self) -> None:
        """Answers each write until the attempt is reported."""
        await self._serve_until(lambda _: False)

    async def _serve_until(self, is_wanted: Callable[[Any], bool]) -> Any | None:
        def unanswered() -> list[Any]:
            return [it for it in self._all_writes if it.sequence > self._answered]

        def has_news() -> bool:
            return bool(unanswered()) or self.token in self.session.reports

        while self.token not in self.session.reports:
            await self.session.until("a write or a report", has_news, within=20)
            for write in unanswered():
                if is_wanted(write):
                    return write
                await self.answer(write)
        return None

    def must_have_run(self, steps: Sequence[str], when: str) -> None:
        ran = [name for name in self._trace.text.split("\n") if name not in ("", self.case.may_run)]
        must(ran == list(steps), f"{when}, the steps {ran} have run; expected {list(steps)}")

    def verify(self) -> None:
        """Compares the reported attempt with its case."""
        for sequence, write in enumerate(self._all_writes, 1):
            must(write.sequence == sequence, f"write {sequence} has the sequence number {write.sequence}")
            if refusal := refusal_of(write, self.case.accepts_held_entries):
                raise Failed(f"the leader has refused write {sequence} ({outline(write.entries)}), because {refusal}")
        report = self.session.reports[self.token][0]
        self.case.ends.verify(report)
        log = report.tail.decode(errors="replace")
        must(self.case.logs in log, f"the log is {log[-300:]!r}; expected it to contain {self.case.logs!r}")
        self.must_have_run(self.case.runs, "at the end")
        expected = [it if isinstance(it, list) else [it] for it in self.case.writes]
        writes = self.writes
        for write, entries in zip(writes, expected, strict=False):
            verify_write(write, entries, self._encodings)
        found = [outline(write.entries) for write in writes]
        must(len(found) == len(expected), f"the worker wrote {found}; expected {list(map(outline, expected))}")
        self._verify_starts()

    def _verify_starts(self) -> None:
        starts = {start.value: start for it in self._all_writes if (start := start_in(it))}
        for entry in self.case.starts:
            must(entry.value in starts, f"the step {entry.value} has read its key, but its start was not recorded")
            self._encodings.learn(starts[entry.value], entry)
        for write in self._all_writes:
            step = write.entries[0]
            if step.kind == p.ENTRY_KIND_STEP and (start := starts.get(step.name.encode())):
                must(start.fingerprint == step.fingerprint, f"{step.name} and its start have different fingerprints")


async def has_earlier_hash(it: Case, session: Session) -> bool:
    """Whether the worker compares the input of a step with an entry of release 0.4.0."""
    attempt = Attempt(it, session, Replay("the earlier hash", [{"has_earlier_hash": True}], Ending("succeeded")))
    await attempt.open()
    await attempt.serve()
    output = (await session.report(attempt.token)).output
    must(is_json(output, [True]) or is_json(output, [False]), f"has_earlier_hash gives {output!r}; expected a boolean")
    return is_json(output, [True])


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
