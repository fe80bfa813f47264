"""Runs a task as a worker does, with the worker's own parts: payload through JSON, context, timeout, cancel, retries."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any, Generic, TypeVar

from dtask import blobs, interception, values
from dtask.app import TaskFunction
from dtask.context import Upstream
from dtask.errors import ValueRefused
from dtask.model import Progress
from dtask.task import Ending
from dtask.testing.cluster import LocalCluster
from dtask.testing.runner import InlineError
from dtask.times import Duration, milliseconds, seconds
from dtask.v1 import worker_pb2 as w
from dtask.values.results import exact
from dtask.worker import forks, lease, loop
from dtask.worker.attempts import Attempt, Attempts
from dtask.worker.handlers import Handlers
from dtask.worker.log import captured

R = TypeVar("R")

_OUTCOMES = {
    w.ATTEMPT_OUTCOME_SUCCEEDED: "succeeded",
    w.ATTEMPT_OUTCOME_FAILED: "failed",
    w.ATTEMPT_OUTCOME_TIMED_OUT: "timed_out",
    w.ATTEMPT_OUTCOME_CANCELLED: "cancelled",
    w.ATTEMPT_OUTCOME_INTERRUPTED: "again",
}
# As the cluster has it.
RETRIES = 3


@dataclass(frozen=True)
class Ended(Generic[R]):
    """How a run ended: by its last attempt."""

    outcome: str
    """"succeeded", "failed", "timed_out", "cancelled", or "again" after `dtask.Again`."""
    value: R | None
    """What the caller gets, after its way through JSON."""
    error: str
    retryable: bool
    """Whether a worker would let it be tried again."""
    attempts: int
    log: str
    """What the last attempt printed and logged, a traceback too."""
    saved: Any
    """What a further attempt would be given."""
    again_after: float | None
    """The seconds of `dtask.Again`."""
    retry_after: float | None = None
    """The delay of `dtask.Retry`, in seconds."""
    progress: Progress | None = None
    error_class: str = field(default="", compare=False)
    """The class of `error`, as in `TaskFailed.error_class`."""


def run(
    task: TaskFunction[..., Any, R],
    arguments: Mapping[str, Any] | None = None,
    *,
    retries: int | None = None,
    timeout: Duration | None = None,
    cancel_after: Duration | None = None,
    saved: object = None,
    upstreams: Mapping[str, object] | None = None,
) -> Ended[R]:
    """Runs a task to its end. Retries follow at once, as many as the task has or as are given here.

    `saved` is what an earlier attempt saved, `upstreams` what the steps before it returned. An argument, result or
    saved value that would change raises its error here.

    For an upstream that did not succeed, pass a `dtask.Upstream`. No request reaches a real cluster: unless it goes
    to a `Scheduler`, a submit is captured. To see or run such tasks, call this under `capture` or `inline`.
    """
    if task.app._loader.has_async:
        task.app.load()
    ending = run_async(
        task, arguments, retries=retries, timeout=timeout, cancel_after=cancel_after, saved=saved, upstreams=upstreams
    )
    return loop.run(task.app._loader.take_loop(), ending)


async def run_async(
    task: TaskFunction[..., Any, R],
    arguments: Mapping[str, Any] | None = None,
    *,
    retries: int | None = None,
    timeout: Duration | None = None,
    cancel_after: Duration | None = None,
    saved: object = None,
    upstreams: Mapping[str, object] | None = None,
) -> Ended[R]:
    """`run` for tests that are coroutines."""
    if task.signature.is_durable:
        raise InlineError("dtask.testing.run does not support durable functions; use dtask.testing.Scheduler or explore")
    # The test cannot prepare this event loop by calling `app.load()` first.
    if task.app._loader.has_async:
        await task.app._loader.load_async()
    task.signature.prepare()
    positional, named = task.signature.split(arguments or {})
    call = task.call(*positional, **named)
    limit = timeout if timeout is not None else call.options.get("timeout", 0)
    most = 1 + (call.options.get("retries", RETRIES) if retries is None else retries)
    bench = _Bench(task)
    kept = values.to_json(saved)
    before = values.to_json({name: _upstream(value) for name, value in (upstreams or {}).items()})
    stand_in = LocalCluster([task.app], runs=False, propagate=False)
    with captured(), forks.separated(), interception.added(interception.runs, stand_in):
        for number in range(1, most + 1):
            assignment = w.AttemptAssignment(
                token=number,
                task_id=f"test-{task.type}",
                task_name=task.type,
                run=1,
                attempt=number,
                kind=task.type,
                payload=call.payload,
                scheduled_for_us=time.time_ns() // 1000,
                run_timeout_ms=milliseconds(limit),
                saved=kept,
                upstreams=before,
                queue=call.options.get("queue"),
                tags=call.options.get("tags"),
                traceparent=call.options.get("traceparent"),
                tracestate=call.options.get("tracestate"),
            )
            report = await bench.attempt(assignment, None if cancel_after is None else seconds(cancel_after))
            if isinstance(bench.error, (InlineError, ValueRefused)):
                raise bench.error
            outcome = _OUTCOMES[report.outcome]
            kept = report.saved or kept
            is_final = report.not_retryable or (outcome == "timed_out" and task.signature.is_at_most_once)
            if outcome in ("succeeded", "cancelled", "again") or is_final:
                break
    output = blobs.load(task.app._store, report.output)
    value = call.reader(values.from_json(exact(output, assignment.task_id))) if outcome == "succeeded" else None
    retryable = outcome in ("failed", "timed_out") and not is_final
    again = report.again_after_ms / 1000 if outcome == "again" else None
    delay = report.retry_after_ms / 1000 if report.retry_exactly else None
    progress = Progress.of(report.progress) if report.HasField("progress") else None
    log, checkpoint = report.tail.decode(), values.from_json(kept)
    text, error_class = report.error, report.error_class
    return Ended(outcome, value, text, retryable, number, log, checkpoint, again, delay, progress, error_class)


def _upstream(value: object) -> dict[str, Any]:
    it = value if isinstance(value, Upstream) else Upstream("succeeded", text=values.to_json(value).decode())
    failure = {"error": it.error, "error_class": it.error_class}
    return {"status": it.status, "execution": it.execution, "output": it.text, **failure}


class _Bench:
    """A worker without a leader."""

    def __init__(self, task: TaskFunction[..., Any, Any]) -> None:
        self._handlers = Handlers({task.type: task.signature}, self._ended)
        self._attempts = Attempts(1, lease.Fence.of(3_600), self._handlers)
        self._changed = asyncio.Event()
        self.error: BaseException | None = None

    async def attempt(self, assignment: w.AttemptAssignment, cancel_after: float | None) -> w.AttemptReport:
        attempts, begun = self._attempts, lease.now()
        attempts.open(begun, time.time_ns() // 1000, assignment, begun, 1)
        while attempts.running:
            now = lease.now()
            if cancel_after is not None and now >= begun + cancel_after:
                attempts.stop(now, assignment.token, w.STOP_REASON_CANCELLED)
                cancel_after = None
            attempts.expire(now)
            self._changed.clear()
            try:
                await asyncio.wait_for(self._changed.wait(), 0.02)
            except asyncio.TimeoutError:
                pass
        return attempts.ended_[assignment.token][0]

    def _ended(self, attempt: Attempt, ending: Ending) -> None:
        self.error = attempt.context._error if attempt.context else None
        self._attempts.ended(attempt, ending, time.time_ns() // 1000)
        self._changed.set()
