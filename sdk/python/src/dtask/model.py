"""Tasks, runs and attempts as Python sees them. The protocol's own messages are in `message`, with every field."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, field
from datetime import datetime
from typing import Any, Literal, get_args

from dtask import times, values
from dtask.blobs.references import Store, is_reference
from dtask.blobs.transfers import Lazy
from dtask.v1 import task_pb2
from dtask.v1 import types_pb2 as t
from dtask.v1.worker_pb2 import AttemptProgress

Status = Literal["waiting", "ready", "running", "succeeded", "failed", "cancelled", "skipped", "pending"]

_STATUS: dict[int, Status] = {getattr(t, f"TASK_STATUS_{it.upper()}"): it for it in get_args(Status)}
STATUS_NUMBERS = {name: number for number, name in _STATUS.items()}
ENDED: frozenset[Status] = frozenset({"succeeded", "failed", "cancelled", "skipped"})


def status_numbers(status: Status | Iterable[Status]) -> list[Any]:
    """The protocol's form of a status filter."""
    wanted = [status] if isinstance(status, str) else [*status]
    if unknown := [one for one in wanted if one not in STATUS_NUMBERS]:
        raise ValueError(f"invalid status {unknown[0]!r}; expected one of {', '.join(STATUS_NUMBERS)}")
    return [STATUS_NUMBERS[one] for one in wanted]


@dataclass(frozen=True)
class Progress:
    """The values that a handler last passed to `context.progress`."""

    percent: int
    note: str = ""
    data: Any = None
    """Plain JSON values; None if the handler passed none."""

    @classmethod
    def of(cls, progress: t.Progress | AttemptProgress) -> Progress:
        return cls(progress.percent, progress.note, values.from_stored(progress.data))


@dataclass(frozen=True)
class Run:
    """One occasion on which a task must reach an outcome."""

    number: int
    status: Status
    reason: str
    """Why it was skipped, or why it failed."""
    attempts: int
    scheduled_for: datetime
    message: t.Run = field(repr=False, compare=False)

    @classmethod
    def of(cls, run: t.Run) -> Run:
        return cls(run.run, _STATUS[run.status], run.reason, run.attempts, times.moment(run.scheduled_for), run)


@dataclass(frozen=True)
class Step:
    """How one step of a run stands."""

    status: Status
    reason: str
    task_id: str
    """Once it has begun it is a task of its own, with attempts and logs."""
    execution: int | None
    """Its latest attempt, for `client.output`."""

    @classmethod
    def of(cls, step: t.StepState) -> Step:
        return cls(_STATUS[step.status], step.reason, step.task_id, step.execution_id or None)


@dataclass(frozen=True)
class JournalChange:
    """One change to the journal of a durable run."""

    at: datetime
    name: str
    """The entry's full name, such as "poll#2", or "month/3/invoice" inside a loop."""
    kind: str
    """Such as "step", "timer", "event", "loop", "child" or "compensation"; empty for a change to the whole run."""
    action: str
    """Such as "waiting", "succeeded", "failed", "timed_out", "buffered", "forgotten", "suspended" or "diverged"."""
    value: Any
    """The result, event value or loop state, as plain JSON values."""
    error: str
    due_at: datetime | None
    """When a wait ends or times out."""
    message: task_pb2.JournalChange = field(repr=False, compare=False)

    @property
    def child_id(self) -> str:
        """The task id of a child or compensation that is waiting, has failed or was cancelled; otherwise empty."""
        return self.message.child_id

    @property
    def error_class(self) -> str:
        """The class of `error`, as in `TaskFailed.error_class`."""
        return self.message.error_class

    @classmethod
    def of(cls, it: task_pb2.JournalChange, loaded: bytes | None = None) -> JournalChange:
        value = values.from_stored(it.value if loaded is None else loaded)
        due_at = times.moment(it.due_at) if it.HasField("due_at") else None
        return cls(times.moment(it.at), it.name, it.kind, it.action, value, it.error, due_at, it)


@dataclass(frozen=True)
class Task:
    """A task, and how it stands."""

    id: str
    type: str
    status: Status
    queue: str
    last_run: Run | None
    next_run_at: datetime | None
    paused: bool
    waits: str
    """Why it is not running, in a sentence; empty when there is nothing to wait for."""
    message: t.Task = field(repr=False, compare=False)
    _stored_payload: Lazy | None = field(default=None, repr=False, compare=False)

    @classmethod
    def of(cls, task: t.Task, store: Store | None = None) -> Task:
        return cls(
            id=task.id,
            type=task.type,
            status=_STATUS[task.status],
            queue=task.queue,
            last_run=Run.of(task.last_run) if task.HasField("last_run") else None,
            next_run_at=times.moment(task.next_run_at) if task.HasField("next_run_at") else None,
            paused=task.HasField("paused"),
            waits=task.wait.message,
            message=task,
            _stored_payload=Lazy(task.payload, store) if is_reference(task.payload) else None,
        )

    @property
    def next_open_at(self) -> datetime | None:
        """If calendars close `next_run_at`, the first later fire time that is open. Only `get` reports it."""
        return times.moment(self.message.next_open_at) if self.message.HasField("next_open_at") else None

    @property
    def payload(self) -> Any:
        """The payload as plain JSON values. Lists leave payloads out.

        A large one is read from the store on first use, unless `AsyncClient.get` has already done so.
        """
        return values.from_json(self._stored_payload.get() if self._stored_payload else self.message.payload)
