"""`inline` and `capture`: a stand-in for the cluster that answers the requests of this process's clients."""

from __future__ import annotations

import asyncio
import threading
import time
from collections.abc import Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager
from typing import Any

from dtask import interception
from dtask.app import App
from dtask.errors import DTaskError, refusal
from dtask.model import ENDED
from dtask.roles import role_of
from dtask.testing.runner import InlineError, Recorded, Runner, callers
from dtask.v1 import task_pb2 as w
from dtask.v1 import types_pb2 as t
from dtask.worker.attempts import RESULT_BYTES_MAX

_POLL_SECONDS = 0.01
_UNIQUE_BYTES_MAX = 1 << 10


def inline(app: App, *more_apps: App, propagate: bool = False) -> AbstractContextManager[list[Recorded]]:
    """Runs each task during its submit, and yields the list of all tasks. No client in the process connects.

    Delays and retry delays are skipped, and timeouts, deadlines and queue limits do not apply. With `propagate`, a
    submit raises the exception that failed its task, after the hooks have run.
    """
    for each in (app, *more_apps):
        each.signatures()
    return _installed(LocalCluster((app, *more_apps), runs=True, propagate=propagate))


def capture(app: App, *more_apps: App) -> AbstractContextManager[list[Recorded]]:
    """Runs nothing, and yields the list of the submitted tasks. No client in the process connects."""
    return _installed(LocalCluster((app, *more_apps), runs=False, propagate=False))


@contextmanager
def _installed(cluster: LocalCluster) -> Iterator[list[Recorded]]:
    outer, interception.cluster = interception.cluster, cluster
    try:
        yield cluster.recorded
    finally:
        interception.cluster = outer


class LocalCluster:
    """Stores the tasks of one `inline` or `capture` block, and answers requests about them."""

    def __init__(self, apps: Sequence[App], *, runs: bool, propagate: bool) -> None:
        self.recorded: list[Recorded] = []
        self.runs = runs
        self._apps, self._propagate = apps, propagate
        self._tasks: dict[str, Recorded] = {}
        self._holders: dict[tuple[str, str], Recorded] = {}
        self._blocked: list[Recorded] = []
        """The tasks that have not started, because a task in their `after_task` is unfinished."""
        self._lock = threading.RLock()
        self._runner = Runner(self._add)

    def unsupported(self, method: str) -> InlineError:
        mode = "inline" if self.runs else "capture"
        return InlineError(f"dtask.testing.{mode} does not support the request {method}; use dtask.testing.Scheduler")

    async def call(self, method: str, request: Any, blocking: bool) -> Any:
        match method:
            case "SubmitTask":
                accepted = self._accept(request.task)
                await self._run([accepted], blocking)
                return accepted
            case "SubmitTasks":
                return await self._submit_batch(request, blocking)
            case "UpdateTask" if request.replace:
                return self._add(request.task).task()
            case "GetTask":
                return self._find(request.id).task()
            case "GetStatus":
                return w.GetStatusResponse(last_run=self._find(request.id).task().last_run)
            case "GetGraph":
                return t.Graph(steps=self._find(request.id).step_states)
            case "ListExecutions":
                return w.ListExecutionsResponse(executions=self._find(request.task_id).executions[-1:])
            case "GetExecution":
                for execution in (it for task in list(self.recorded) for it in task.executions if it.id == request.id):
                    return execution
                raise refusal("NOT_FOUND", f"execution {request.id} does not exist")
            case "WaitTask":
                return await self._wait(self._find(request.id), blocking)
            case "CancelTask":
                return await self._cancel(self._find(request.id), blocking)
        raise self.unsupported(method)

    def _find(self, id: str) -> Recorded:
        if id not in self._tasks:
            raise refusal("NOT_FOUND", f"task {id} does not exist")
        return self._tasks[id]

    def _add(self, spec: t.TaskSpec) -> Recorded:
        function = next((app.tasks[spec.type] for app in self._apps if spec.type in app.tasks), None)
        task = self._tasks[spec.id] = Recorded(spec, function, self._apps[0]._store)
        self.recorded.append(task)
        # A step gets its number when it starts.
        if role_of(spec.id).role != "step":
            task._serial = next(self._runner.serials)
        return task

    async def _submit_batch(self, request: w.SubmitTasksRequest, blocking: bool) -> w.SubmitTasksResponse:
        # The cluster accepts the whole batch before any of its tasks can free a unique key.
        results = []
        for index, spec in enumerate(request.tasks):
            spec.id = spec.id or f"{request.request_id}:{index}"
            try:
                results.append(w.SubmitResult(accepted=self._accept(spec)))
            except DTaskError as error:
                results.append(w.SubmitResult(error=t.Error(reason=error.reason, detail=error.detail)))
        await self._run([result.accepted for result in results], blocking)
        return w.SubmitTasksResponse(results=results)

    def _accept(self, spec: t.TaskSpec) -> w.SubmitTaskResponse:
        if len(spec.payload) > RESULT_BYTES_MAX:
            raise refusal("PAYLOAD_TOO_LARGE", f"the payload is {len(spec.payload)} bytes, but the limit is 1 MiB")
        if len(spec.unique.encode()) > _UNIQUE_BYTES_MAX or (spec.unique_for and not spec.unique):
            raise refusal("FIELD_INVALID", f"task {spec.type} needs a unique key of 1 to {_UNIQUE_BYTES_MAX} bytes")
        with self._lock:
            if same := self._tasks.get(spec.id):
                if _definition(same.message) != _definition(spec):
                    raise refusal("ID_CONFLICT", f"task {spec.id} already exists with a different definition")
                return w.SubmitTaskResponse(id=spec.id)
            if holder := self._holders.get((spec.type, spec.unique)):
                if holder.status not in ENDED or time.time() < holder.created + holder.message.unique_for / 1000:
                    return w.SubmitTaskResponse(id=holder.id)
            if unknown := set(spec.after_task) - self._tasks.keys():
                raise refusal("UPSTREAM_UNKNOWN", f"after_task names the unknown task {min(unknown)}")
            task = self._add(spec)
            if spec.unique:
                self._holders[spec.type, spec.unique] = task
        return w.SubmitTaskResponse(id=spec.id, created=True)

    def _take_unblocked(self, new: Recorded | None) -> Recorded | None:
        with self._lock:
            self._blocked[:0] = [new] if new else []
            for task in self._blocked:
                if all(self._tasks[id].status in ENDED for id in task.message.after_task):
                    self._blocked.remove(task)
                    return task
        return None

    async def _run(self, accepted: Sequence[w.SubmitTaskResponse], blocking: bool) -> None:
        """Runs the tasks that a request has created, and those that no longer wait for another task."""
        created: list[Recorded | None] = [self._tasks[it.id] for it in accepted if it.created and self.runs]
        ended = []
        for new in created or [None]:
            task = self._take_unblocked(new)
            while task:
                upstreams = {id: self._tasks[id] for id in task.message.after_task}
                ended += await self._runner.run(task, upstreams, blocking)
                task = self._take_unblocked(None)
        for task in ended:
            if self._propagate and task.status == "failed":
                raise task.exception or refusal("FAILED", f"{task.id}: {task.error}")

    async def _wait(self, task: Recorded, blocking: bool) -> w.WaitTaskResponse:
        if task.status not in ENDED:
            if not self.runs:
                raise InlineError(
                    f"task {task.id} will not finish, because dtask.testing.capture runs nothing; use inline"
                )
            if task.status != "running" or task in callers.get():
                raise InlineError(
                    f"waiting for task {task.id} would never end, because dtask.testing.inline runs it only during a "
                    "submit that is already in progress or has returned; use dtask.testing.Scheduler"
                )
            # Another thread or coroutine is running the task.
            time.sleep(_POLL_SECONDS) if blocking else await asyncio.sleep(_POLL_SECONDS)
        # The status is read once, so that `done` agrees with it.
        stored = task.task()
        return w.WaitTaskResponse(done=stored.HasField("finished_at"), task=stored, error_class=task.error_class)

    async def _cancel(self, task: Recorded, blocking: bool) -> t.Task:
        if task.status in ENDED:
            raise refusal("TERMINAL", f"task {task.id} has already finished")
        if task.status == "running":
            raise self.unsupported("CancelTask for a running task")
        with self._lock:
            task.status = "cancelled"
            self._blocked = [it for it in self._blocked if it is not task]
        if self.runs and not (task.message.cron_expr or task.message.every):
            await self._runner.run_hooks(task, blocking)
            await self._run([], blocking)
        return task.task()


def _definition(spec: t.TaskSpec) -> dict[str, Any]:
    """The fields that a repeated submit must not change. `at` differs whenever the submit has a delay."""
    ignored = ("at", "traceparent", "tracestate", "id_generated")
    return {it.name: value for it, value in spec.ListFields() if it.name not in ignored}
