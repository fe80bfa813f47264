"""Watches the durable attempts of one scenario of `explore`, injects its fault, and sends its events."""

from __future__ import annotations

import threading
from collections import Counter
from collections.abc import Callable, Collection, Iterable
from concurrent.futures import Executor, Future
from contextlib import suppress
from functools import partial
from typing import Any, Literal, NamedTuple

from dtask.client import Client
from dtask.context import Context
from dtask.durable.entry_identity import escape_name
from dtask.durable.flow import Flow
from dtask.durable.flow_steps import Steps, now_ms, random_uuid
from dtask.durable.replay import STARTED, Commit, Replay, ReplayError
from dtask.durable.signature import DurableSignature
from dtask.errors import Conflict, DTaskError
from dtask.task import Ending, Signature
from dtask.v1 import types_pb2 as t
from dtask.v1 import worker_pb2 as w

Kind = Literal["none", "crash before", "crash after", "cancel", "timeout"]


class ExploreError(RuntimeError):
    """`explore` cannot run its scenarios. The message says what to change."""


class Fault(NamedTuple):
    kind: Kind
    at: str = ""
    """The full name of a wait, or of the first entry of a write that is not a guard."""

    def __str__(self) -> str:
        words = {"cancel": "cancel at", "timeout": "timeout of"}.get(self.kind, self.kind)
        return "no fault" if self.kind == "none" else f"{words} `{self.at}`"


class Trial:
    """One run of the function. The worker's thread changes it, and the test reads it once the run has ended."""

    def __init__(
        self,
        id: str,
        fault: Fault,
        events: Iterable[tuple[str, Any]],
        client: Client,
        types: Collection[str],
        limit: int,
    ) -> None:
        self.id, self.fault, self.events = id, fault, list(events)
        self.points: dict[Fault, None] = {}
        """The faults that this run had an occasion for, in order."""
        self.steps: Counter[tuple[str, str]] = Counter()
        """How often each step's body has started, by task id and full name."""
        self.sent: set[str] = set()
        self.attempts: list[w.AttemptAssignment] = []
        """The attempts of the run itself, with their journals."""
        self.divergence = ""
        self.error: Exception | None = None
        self._client, self._types, self._limit = client, types, limit
        self._unsent: dict[tuple[str, str], tuple[str, Any]] = {}
        """The event for each recorded wait, by task id and full name."""

    def _injects(self, id: str, kind: Kind, at: str) -> bool:
        """Notes an occasion for a fault, and returns whether to inject it. Children get no faults."""
        if id != self.id or (fault := Fault(kind, at)) in self.points:
            return False
        self.points[fault] = None
        return fault == self.fault

    async def commit(self, id: str, commit: Commit, write: w.JournalWrite) -> w.JournalWritten:
        first = next((it for it in write.entries if it.kind != w.ENTRY_KIND_CHANGE), write.entries[0])
        tasks = [t.TaskSpec.FromString(it) for it in write.tasks]
        if first.name == STARTED:
            return await commit(write)
        if unknown := {it.type for it in tasks if it.type not in self._types}:
            self.abort(f"no app has the task type {min(unknown)!r} of `{first.name}`; pass its app in apps=")
        elif len(self.points) >= self._limit:
            self.abort(too_many(self._limit))
        if self._injects(id, "crash before", first.name):
            raise ReplayError("dtask.testing.explore simulated a crash", retryable=True)
        if first.kind in (w.ENTRY_KIND_EVENT, w.ENTRY_KIND_FIRST):
            times_out = first.HasField("after_ms") and self._injects(id, "timeout", first.name)
            if times_out or self._choose_event(id, first.name, write):
                # No worker has this label, so the tasks of a race cannot win it.
                for index, task in enumerate(tasks):
                    task.require["dtask-explore"] = "loses"
                    write.tasks[index] = task.SerializeToString()
        answer = await commit(write)
        if self._injects(id, "crash after", first.name):
            raise ReplayError("dtask.testing.explore simulated a crash", retryable=True)
        if first.kind == w.ENTRY_KIND_UNDO and self._injects(id, "cancel", first.name):
            self.cancel()
            # The work that the compensation undoes must not start before the cancel arrives.
            raise ReplayError("dtask.testing.explore cancelled the run", retryable=True)
        return answer

    def _choose_event(self, id: str, wait: str, write: w.JournalWrite) -> bool:
        names = {it.name.rpartition("/")[2].partition("#")[0] for it in write.entries if it.kind == w.ENTRY_KIND_EVENT}
        index = next((index for index, (name, _) in enumerate(self.events) if escape_name(name) in names), None)
        if index is not None:
            self._unsent[id, wait] = self.events.pop(index)
        return index is not None

    def ended(self, id: str, ending: Ending) -> None:
        """Acts before an attempt is reported, because the clock moves on once nothing is running."""
        if ending.diverged:
            self.divergence = self.divergence or (ending.error if id == self.id else f"{id}: {ending.error}")
            self.cancel()
        elif ending.awaits and self._injects(id, "cancel", ending.awaits):
            self.cancel()
        elif event := self._unsent.pop((id, ending.awaits), None):
            self._client.send(id, *event)
            self.sent.add(event[0])

    def abort(self, message: str) -> None:
        self.error = self.error or ExploreError(message)
        self.cancel()

    def cancel(self) -> None:
        with suppress(Conflict):
            self._client.cancel(self.id)


def too_many(limit: int) -> str:
    return f"the function has more than {limit} scenarios; use arguments that make fewer calls, or raise max_scenarios"


class _DaemonThreads(Executor):
    """Runs steps in threads that neither the worker nor the interpreter waits for, because one may never return."""

    substitute: Executor | None = None

    def submit(self, function: Callable[..., Any], /, *arguments: Any, **named: Any) -> Future[Any]:
        if self.substitute:
            return self.substitute.submit(function, *arguments, **named)
        future: Future[Any] = Future()
        future.set_running_or_notify_cancel()

        def run() -> None:
            try:
                future.set_result(function(*arguments, **named))
            except BaseException as error:
                future.set_exception(error)

        threading.Thread(target=run, name="dtask-step", daemon=True).start()
        return future


class Probe(DurableSignature):
    """A durable function whose attempts pass through the current trial."""

    trial: Trial

    def __init__(self, of: Signature) -> None:
        super().__init__(of.function, of.middleware, of.exact, app=of._app)
        self._rules = of._rules
        self._generated: dict[tuple[object, str], Any] = {}
        """The results of `now` and `uuid`. Each scenario gets the same ones, so that their outcomes can be equal."""

    def attach(self, context: Context, journal: w.RunJournal, commit: Commit, threads: Executor) -> None:
        trial, generated, daemons = self.trial, self._generated, _DaemonThreads()

        class CountingSteps(Steps):
            async def _try(
                self, name: str, function: Callable[..., Any], arguments: Any, keywords: Any, timeout_ms: int | None
            ) -> Any:
                trial.steps[context.task_id, name] += 1
                # Only the worker's own threads can be stopped.
                daemons.substitute = threads if timeout_ms else None
                result = await super()._try(name, function, arguments, keywords, timeout_ms)
                is_kept = context.task_id == trial.id and function in (now_ms, random_uuid)
                return generated.setdefault((function, name), result) if is_kept else result

        class CountingFlow(Flow):
            _steps_class = CountingSteps

        if context.task_id == trial.id:
            trial.attempts.append(_assignment(context, journal))
        replay = Replay(context, journal, partial(trial.commit, context.task_id, commit))
        context._flow = CountingFlow(context, replay, self._values, daemons, self._app)

    async def await_(self, context: Context) -> Ending:
        ending = await super().await_(context)
        try:
            self.trial.ended(context.task_id, ending)
        except DTaskError as error:
            self.trial.abort(f"cannot send an event to {context.task_id}: {error}")
        return ending


def _assignment(context: Context, journal: w.RunJournal) -> w.AttemptAssignment:
    it = w.AttemptAssignment(task_id=context.task_id, task_name=context.task_name, kind=context.type, tags=context.tags)
    it.run, it.attempt, it.scheduled_for_us = context.run, context.attempt, context._scheduled_for_us
    it.payload, it.queue = context.body, context.queue
    it.journal.CopyFrom(journal)
    return it
