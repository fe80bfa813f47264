"""One attempt of a Celery message: it calls Celery's tracer, and turns the outcome into DTask's.

An attempt that asks for another one saves its own number. Any later attempt that has started has therefore crashed,
and the next one takes the role of Celery's main process: it requeues the task or runs its failure path.
"""

from __future__ import annotations

import json
import logging
import os
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext, suppress
from typing import TYPE_CHECKING, Any, NoReturn

import celery
from billiard.einfo import ExceptionInfo
from celery import exceptions, signals, states
from celery.app import trace
from celery.backends.base import DisabledBackend
from celery.utils.time import maybe_make_aware, rate
from celery.worker.request import Request

from dtask.celery import limits, revokes, sending
from dtask.celery.message import Message, digest
from dtask.context import SAVED_BYTES_MAX, Context
from dtask.errors import Again, Fail, Retry, class_name
from dtask.v1 import types_pb2 as t

if TYPE_CHECKING:
    from dtask.celery.worker import Worker

_received_log = logging.getLogger("celery.worker.strategy")

# These tasks run no code of the application, and a chord would hang without them.
_ALWAYS_REQUEUED = ("celery.chord_unlock", "celery.accumulate")
# From this attempt on, a retry becomes a new task, and a crash is final. The cluster then never ends a task by itself.
_ATTEMPTS_MAX = sending.RETRIES_MAX - 1_000
# The worker's clock may be behind the cluster's.
_ETA_TOLERANCE = 1.0


class NotStarted(Exception):
    """The attempt has failed before it called the task, so the next one must not take it for a crash."""


NOT_STARTED_CLASSES = (f"{__name__}.NotStarted", "dtask.StoreError")


class Attempt:
    def __init__(self, worker: Worker, context: Context) -> None:
        self._worker, self._app, self._context = worker, worker.app, context
        self._saved: dict[str, Any] = context.saved or {"attempt": 0}
        try:
            self._first = Message.decode(context.body)
            changes = self._saved.get("changes")
            self._message = self._first.with_changes(changes) if changes else self._first
            self._task = self._app.tasks[self._message.headers["task"]]
        except (ValueError, TypeError, KeyError, AttributeError):
            raise Fail("the payload is not a Celery message; send the task through Celery") from None
        self._is_repeat = context.attempt > self._saved["attempt"] + 1 or self._saved.get("is_repeat", False)
        self._retry: Message | None = None
        self._is_requeued = False

    def run(self) -> str | None:
        """Returns the text that Celery logs for the result."""
        key = self._context.task_id, self._context.run, self._message.sender
        sending.origin.set(sending.Origin(key, self._is_repeat, self._message.id, self._takes_retry))
        with self._before_start():
            request = self._request(self._saved.get("is_repeat", False))
            if revokes.is_revoked(self._worker.broker.client, self._context, self._message):
                request._announce_revoked("revoked", False, None, False)
                raise _failure(exceptions.TaskRevokedError("revoked"))
            if crash := self._crash():
                if not self._is_redelivered(crash):
                    if self._has_succeeded(crash):
                        return "the result was stored before the worker was lost"
                    self._recover(request, crash)
                request = self._request(redelivered=True)
            self._wait_for_turn(request)
        return self._execute(request)

    @contextmanager
    def _before_start(self) -> Iterator[None]:
        try:
            yield
        except (Fail, Again, Retry):
            raise
        except Exception as error:
            raise NotStarted(f"{type(error).__name__}: {error}") from error

    def _request(self, redelivered: bool) -> Any:
        def on_reject(_logger: object, _errors: object, requeue: bool = False) -> None:
            self._is_requeued = requeue and self._context.attempt < _ATTEMPTS_MAX

        self._is_requeued = False
        try:
            return self._message.request(self._app, self._worker.hostname, redelivered=redelivered, on_reject=on_reject)
        except Exception as error:
            # Celery would drop the message, and its caller would wait forever.
            _received_log.error("cannot decode task %s[%s]: %r", self._task.name, self._message.id, error)
            self._task.backend.mark_as_failure(self._message.id, error)
            raise _failure(error) from None

    def _time_limits(self, request: Any) -> tuple[float | None, float | None]:
        (hard, soft), task, worker = request.time_limits, self._task, self._worker
        return hard or task.time_limit or worker.time_limit, soft or task.soft_time_limit or worker.soft_time_limit

    def _crash(self) -> t.Execution | None:
        """The latest attempt that has started, but has not ended in an orderly way."""
        context = self._context
        if not (numbers := range(context.attempt - 1, self._saved["attempt"], -1)):
            return None
        known = {it.attempt: it for it in revokes.attempts(self._worker.broker.client, context.task_id, context.run)}
        for number in numbers:
            unknown = t.Execution(status=t.EXECUTION_STATUS_LOST, error=f"the history lacks attempt {number}")
            it = known.get(number, unknown)
            was_declined = it.status == t.EXECUTION_STATUS_INTERRUPTED and not it.HasField("started_at")
            if not was_declined and it.error_class not in NOT_STARTED_CLASSES:
                return it
        return None

    def _is_redelivered(self, crash: t.Execution) -> bool:
        """A broker redelivers what a dead worker has not acknowledged. The death of one process is Celery's to judge."""
        is_unacknowledged = self._task.acks_late and crash.status != t.EXECUTION_STATUS_FAILED
        return (is_unacknowledged or self._task.name in _ALWAYS_REQUEUED) and self._context.attempt < _ATTEMPTS_MAX

    def _has_succeeded(self, crash: t.Execution) -> bool:
        if isinstance(self._task.backend, DisabledBackend):
            return False
        result = self._task.AsyncResult(self._message.id)
        if result.state != states.SUCCESS or ":" not in self._context.task_id:
            return bool(result.state == states.SUCCESS)
        # A reused id may have the result of an earlier task.
        return bool(result.date_done and maybe_make_aware(result.date_done).timestamp() * 1e6 >= crash.started_at > 0)

    def _recover(self, request: Any, crash: t.Execution) -> None:
        """Has Celery handle the crash. Returns only if it requeues the task."""
        task, hard = self._task, self._time_limits(request)[0]
        if not task.acks_late:
            request.acknowledge()
        error: Exception = exceptions.WorkerLostError(f"Worker exited prematurely: {crash.error}.")
        if crash.status == t.EXECUTION_STATUS_FAILED and hard and crash.finished_at - crash.started_at >= hard * 1e6:
            error = exceptions.TimeLimitExceeded(hard)
        try:
            _report(request, error)
        except Exception:
            # If the state is not stored, the next attempt tries again. Otherwise it would repeat the errbacks.
            is_stored = request.store_errors and not isinstance(task.backend, DisabledBackend)
            if is_stored and task.backend.get_state(request.id) not in states.READY_STATES:
                raise
            _received_log.exception("the failure handling of task %s[%s] has raised", task.name, request.id)
        if not self._is_requeued:
            self._end(error)

    def _wait_for_turn(self, request: Any) -> None:
        if request.revoked():
            raise _failure(exceptions.TaskRevokedError("expired"))
        # The save of a retry has arrived without its delay if the worker has died in between.
        if "changes" in self._saved and (delay := self._delay(self._message)) > _ETA_TOLERANCE:
            self._again(delay, is_repeat=self._is_repeat)
        if not self._worker.disable_rate_limits and (per_second := rate(self._task.rate_limit)):
            bucket, waits = self._worker.folder / digest(self._task.name), self._saved.get("waits", 0)
            if delay := limits.admit(bucket, per_second, waits):
                self._again(delay, is_repeat=self._is_repeat, waits=waits + 1)

    def _execute(self, request: Any) -> str | None:
        worker, task = self._worker, self._task
        if _received_log.isEnabledFor(logging.INFO):
            data = {"id": request.id, "name": request.name, "args": request.argsrepr, "kwargs": request.kwargsrepr}
            _received_log.info(trace.LOG_RECEIVED, data | {"eta": request.eta}, extra={"data": data})
        signals.task_received.send(sender=worker.consumer, request=request)
        request.on_accepted(os.getpid(), time.monotonic())
        fields = {**request.request_dict, "is_eager": False, **(request._payload[2] or {})}
        hard, soft = self._time_limits(request)
        if worker.stdout is not None:
            # The pool restores both after each attempt.
            sys.stdout = sys.stderr = worker.stdout
        limited = limits.time_limits(self._context, hard, soft, lambda: request.on_timeout(True, soft))
        try:
            with limited if worker.is_child else nullcontext():
                value, failure, seconds, text = trace.trace_task(
                    task, request.id, request.args, request.kwargs, fields, app=self._app
                )
        except exceptions.Reject as reject:
            value, failure, seconds, text = ExceptionInfo(), trace.TraceInfo(states.REJECTED, reject), 0.0, None
        # Celery raises a task's MemoryError once more here, after it has handled it.
        with suppress(MemoryError):
            request.on_success((bool(failure), value if failure else text, seconds))
        if self._is_requeued:
            self._again(0, is_repeat=True)
        if self._retry or (failure and failure.state in (states.FAILURE, states.REJECTED)):
            self._end(failure and failure.retval)
        return text  # type: ignore[no-any-return]

    def _takes_retry(self, outgoing: sending.Outgoing) -> bool:
        """`Task.retry` sends the message again. It becomes the next attempt, in the commit that ends this one."""
        old, new, context = self._message, outgoing.message, self._context
        if (new.id, new.headers["task"], new.retries) != (old.id, old.headers["task"], old.retries + 1):
            return False
        # An attempt cannot change its task's queue or priority. The queue's name may start with a namespace.
        place = context.queue.rpartition("/")[2], old.properties.get("priority") or 0
        if self._retry or (outgoing.queue, new.properties.get("priority") or 0) != place:
            return False
        if context.attempt >= _ATTEMPTS_MAX:
            return False
        if len(json.dumps(new.changes_from(self._first))) > SAVED_BYTES_MAX - 100:
            return False
        self._retry = new
        return True

    def _delay(self, message: Message) -> float:
        eta = message.eta(self._app)
        return max(eta.timestamp() - time.time(), 0.0) if eta else 0.0

    def _again(self, delay: float, **flags: object) -> NoReturn:
        changes = {name: value for name, value in self._saved.items() if name == "changes"}
        if self._retry:
            changes = {"changes": self._retry.changes_from(self._first)}
        self._context.save({"attempt": self._context.attempt, **changes, **flags})
        raise Again(delay)

    def _end(self, error: BaseException | None) -> NoReturn:
        """Ends an attempt that has failed or has asked for a retry."""
        if self._retry is None:
            raise _failure(error) from None
        cause = error.exc if isinstance(error, exceptions.Retry) else error
        try:
            self._again(delay := self._delay(self._retry))
        except Again:
            # A retry with an exception is shown as a failed attempt.
            if isinstance(cause, Exception):
                raise Retry(delay) from cause
            raise


def _report(request: Any, error: Exception) -> None:
    # Celery's pool calls both methods after a timeout, and each runs the errbacks. From 5.7, the first does it all.
    if isinstance(error, exceptions.TimeLimitExceeded):
        if celery.VERSION >= (5, 7) or type(request).on_timeout is not Request.on_timeout:
            request.on_timeout(False, error.args[0])
        if celery.VERSION >= (5, 7):
            return
    try:
        raise error
    except Exception:
        request.on_failure(ExceptionInfo())


def _failure(error: BaseException | None) -> Fail:
    failure = Fail(f"{type(error).__name__}: {error}".removesuffix(": "))
    failure._recorded_class = class_name(error or failure)
    return failure
