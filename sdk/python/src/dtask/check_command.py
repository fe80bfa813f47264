"""`python -m dtask check MODULE:NAME`: replays the journals of unfinished runs against an app's code."""

from __future__ import annotations

import argparse
import asyncio
import sys
import time
from collections import Counter
from collections.abc import AsyncIterator
from concurrent.futures import Executor
from contextlib import suppress
from typing import Any, NoReturn

from dtask.app import App
from dtask.blobs.references import ReadOnly
from dtask.client import AsyncClient
from dtask.context import Context, current
from dtask.durable.flow import Flow
from dtask.durable.flow_steps import Steps
from dtask.durable.flow_values import EventMismatch
from dtask.durable.replay import Commit, Replay, ReplayError, refused
from dtask.durable.signature import DurableSignature
from dtask.errors import DTaskError, NotFound, Suspended
from dtask.model import status_numbers
from dtask.task import PayloadMismatch, Signature
from dtask.v1 import task_pb2 as api
from dtask.v1 import types_pb2 as t
from dtask.v1 import worker_pb2 as w
from dtask.worker import loop

HELP = (
    "Replay the unfinished durable runs against the app's code, without running a step or changing anything. "
    "Exit with status 1 if a run would diverge, and 2 if the runs cannot be read"
)
_UNFINISHED = status_numbers(["waiting", "ready", "running"])
_PAGE_SIZE = 1_000
_ACTIONS_WITHOUT_ENTRY = ("buffered", "suspended", "diverged", "copied", "restored")


def run(app: App, arguments: argparse.Namespace) -> int:
    """Prints one line for each problem of each run and a summary, and returns the exit status."""
    app.signatures()
    try:
        return loop.run(app._loader.take_loop(), _check(app, arguments.server, arguments.access))
    except (DTaskError, ValueError, OSError) as error:
        print(f"error: {error}", file=sys.stderr)
        return 2


async def _check(app: App, server: str | None, access: str | None) -> int:
    checked = broken = 0
    skipped: Counter[str] = Counter()
    async with AsyncClient(server, access=access if server or access else app.access) as client:
        request = api.ListTasksRequest(status=_UNFINISHED, page_size=_PAGE_SIZE, view=t.VIEW_BRIEF)
        async for page in client._pages("ListTasks", request, api.ListTasksResponse):
            for task in (it for it in page.tasks if it.durable):
                if task.type not in app.tasks:
                    skipped[task.type] += 1
                    continue
                # The task may have been deleted since it was listed.
                with suppress(NotFound):
                    async for run, problems in _check_task(app, client, task.id):
                        checked, broken = checked + 1, broken + bool(problems)
                        for line in problems:
                            print(f"{task.id} run {run.run} ({task.type}): {line}")
    for type, count in sorted(skipped.items()):
        print(f"not checked: the app has no function {type!r}, which is the type of {_counted(count, 'durable task')}")
    print(f"checked {_counted(checked, 'run')}: {broken or 'none'} would diverge")
    return 1 if broken else 0


async def _check_task(app: App, client: AsyncClient, id: str) -> AsyncIterator[tuple[t.Run, list[str]]]:
    """Yields each run that a worker may still replay, with its problems."""
    # Importing the test kit is too slow for every start of a worker.
    from dtask.testing import capture

    task = await client._get(id)
    runs = [task.last_run]
    if task.last_run.run > 1:
        request = api.ListRunsRequest(task_id=id, page_size=_PAGE_SIZE)
        runs = [it async for page in client._pages("ListRuns", request, api.ListRunsResponse) for it in page.runs]
    for run in runs:
        if run.status in _UNFINISHED and (entries := await _entries(client, id, run.run)) is not None:
            # Code outside steps must not reach the cluster either.
            with capture(app):
                problems = await asyncio.create_task(_replay(app.tasks[task.type].signature, task, run, entries))
            if problems and run.cause in (t.RUN_CAUSE_TRIGGER, t.RUN_CAUSE_RETRY):
                problems[-1] += " (replayed with the task's arguments; this run may have its own)"
            yield run, problems


async def _entries(client: AsyncClient, id: str, run: int) -> list[w.JournalEntry] | None:
    """Rebuilds a run's journal from its changes. None if the run is ending, and so gets no more attempts."""
    entries: dict[str, w.JournalEntry] = {}
    request = api.ListJournalRequest(task_id=id, run=run, page_size=_PAGE_SIZE)
    async for page in client._pages("ListJournal", request, api.ListJournalResponse):
        for change in page.changes:
            if change.action == "ending":
                return None
            if change.action == "forgotten":
                below = change.name + "/"
                entries = {name: it for name, it in entries.items() if not name.startswith(below)}
            elif change.action not in _ACTIONS_WITHOUT_ENTRY:
                entry, earlier = _entry(change), entries.get(change.name, change)
                entry.fingerprint = change.fingerprint or (0 if change.action == "waiting" else earlier.fingerprint)
                entry.child_number = change.child_number or earlier.child_number
                entries[change.name] = entry
    return list(entries.values())


def _entry(change: api.JournalChange) -> w.JournalEntry:
    value = change.value
    if change.action in ("failed", "cancelled"):
        value = (f"{change.child_id}\n{change.error}" if change.kind == "child" else change.error).encode()
    state = "pending" if change.action == "waiting" else change.action
    try:
        kind = f"ENTRY_KIND_{change.kind.upper()}"
        return w.JournalEntry(name=change.name, kind=kind, state=f"ENTRY_STATE_{state.upper()}", value=value)
    except ValueError:
        raise ValueError(f"a journal has the unknown change `{change.kind} {change.action}`; upgrade the SDK") from None


async def _stop(*_: Any, **__: Any) -> NoReturn:
    """Ends a replay at the point where a worker would do something new."""
    raise Suspended("")


class _ReadOnlySteps(Steps):
    _try = _stop


class _ReadOnlyFlow(Flow):
    _steps_class = _ReadOnlySteps


class _ListingReplay(Replay):
    """Continues past a refused call with its recorded result, so that one check finds all of them."""

    def __init__(self, context: Context, journal: w.RunJournal, commit: Commit) -> None:
        super().__init__(context, journal, commit)
        self.problems: dict[str, None] = {}

    def refuse(self, reason: str) -> None:
        self.problems[str(refused(reason))] = None


async def _replay(signature: Signature, task: t.Task, run: t.Run, entries: list[w.JournalEntry]) -> list[str]:
    """Returns the problems of a run."""
    if not isinstance(signature, DurableSignature):
        return ["the function is no longer durable"]
    assignment = w.AttemptAssignment(task_id=task.id, task_name=task.name, kind=task.type, payload=task.payload)
    assignment.run, assignment.attempt, assignment.scheduled_for_us = run.run, run.attempts + 1, run.scheduled_for
    assignment.moved_from_us = run.moved_from
    assignment.queue, assignment.timezone = task.queue, task.timezone if task.cron_expr else ""
    assignment.tags.update(task.tags)
    assignment.journal.entries.extend(entries)
    # The replay then continues past a new guard, to the first call of its branch.
    assignment.journal.accepts_held_entries = True
    return (await replay_attempt(signature, assignment))[0]


async def replay_attempt(signature: DurableSignature, assignment: w.AttemptAssignment) -> tuple[list[str], Replay]:
    """Returns the problems of a journal's replay. It leaves out the app's middleware, which may have effects."""
    entries = assignment.journal.entries
    context = Context.of(assignment, time.time_ns() // 1000, lambda _: None)
    reset = {it.name: it.child_number or 1 for it in entries if it.state == w.ENTRY_STATE_RESET}

    async def commit(write: w.JournalWrite) -> w.JournalWritten:
        # A child that a retry has reset is written again while later entries are still unread.
        number = reset.get(write.entries[0].name)
        return w.JournalWritten(child_number=number) if number else await _stop()

    replay = _ListingReplay(context, assignment.journal, commit)
    context._flow = _ReadOnlyFlow(context, replay, signature._values, Executor())
    current.set(context)
    await context._load(None if signature._store is None else ReadOnly(signature._store), blocking=False)
    try:
        signature.decode(context.body)
        await signature._invoke(context)
    except (PayloadMismatch, EventMismatch, ReplayError) as error:
        replay.problems[str(error)] = None
    except Suspended:
        pass
    except Exception as error:
        # After its whole journal, a run may fail as it would have with the earlier code.
        if replay.is_replaying:
            replay.problems[f"the replay raised {error!r}"] = None
    return list(replay.problems), replay


def _counted(count: int, noun: str) -> str:
    return f"{count} {noun}" + ("" if count == 1 else "s")
