"""Runs a task under `testing.inline` by the cluster's rules: its attempts, its steps and its hooks."""

from __future__ import annotations

import asyncio
import contextvars
import itertools
import time
from collections.abc import Callable, Mapping
from concurrent.futures import ThreadPoolExecutor
from graphlib import CycleError, TopologicalSorter
from typing import Any

from dtask import blobs, values
from dtask.app import TaskFunction
from dtask.context import Context, current
from dtask.errors import STORE_ADVICE, refusal
from dtask.model import ENDED, STATUS_NUMBERS, Status
from dtask.outcome import Outcome
from dtask.task import Ending
from dtask.task_fields import FIELDS
from dtask.v1 import types_pb2 as t
from dtask.v1 import worker_pb2 as w
from dtask.worker.attempts import RESULT_BYTES_MAX

# Delays are skipped, so a task that polls or submits itself could otherwise run forever.
_DEPTH_MAX, _AGAIN_MAX = 20, 1_000
_RETRIES, _HOOK_RETRIES = 3, 10
_INHERITED = {"tags", "traceparent", "tracestate", *(name for name, it in FIELDS.items() if it.step == "inherits")}

callers: contextvars.ContextVar[tuple[Recorded, ...]] = contextvars.ContextVar("dtask_inline_callers", default=())
"""The tasks whose submits have led to the current code."""


class InlineError(RuntimeError):
    """A test needs something that `inline` or `capture` cannot do. It is raised to the test, even from a handler."""


class Recorded:
    """A task, step or hook that was submitted under `inline` or `capture`."""

    def __init__(
        self, spec: t.TaskSpec, function: TaskFunction[..., Any, Any] | None, store: blobs.Store | None = None
    ) -> None:
        self.id, self.type, self.queue = spec.id, spec.type, spec.queue or "default"
        self.message = spec
        """The protocol's message, with every option."""
        self.function = function
        self._store = function.app._store if function else store
        self._serial = 0
        self.created = time.time()
        self.status: Status = "waiting"
        self.reason = self.error = self.error_class = ""
        """These are as in `dtask.Outcome`."""
        self.exception: BaseException | None = None
        """The exception of the last attempt."""
        self.executions: list[t.Execution] = []
        self.step_states: list[t.StepState] = []

    @property
    def arguments(self) -> Any:
        """The arguments by parameter name, as the handler receives them. Plain JSON if no app has the task."""
        body = blobs.load(self._store, self.message.payload)
        return self.function.signature.decode(body) if self.function else values.from_json(body) or {}

    @property
    def execution(self) -> int | None:
        return self.executions[-1].id if self.executions else None

    @property
    def output(self) -> str:
        return blobs.load(self._store, self._passed_output.encode()).decode()

    @property
    def _passed_output(self) -> str:
        """The result or its reference, as the cluster passes it to hooks and later tasks."""
        return self.executions[-1].output.decode() if self.status == "succeeded" else ""

    def task(self) -> t.Task:
        """The task as GetTask returns it."""
        status, names = self.status, t.Task.DESCRIPTOR.fields_by_name
        number: Any = STATUS_NUMBERS[status]
        run = t.Run(run=1, status=number, reason=self.error or self.reason, execution_id=self.execution)
        run.attempts, run.scheduled_for = len(self.executions), self.message.at or round(self.created * 1e6)
        given = {it.name: value for it, value in self.message.ListFields() if it.name in names}
        given["queue"] = self.queue
        return t.Task(**given, status=number, last_run=run, finished_at=_now() if status in ENDED else None)

    def __repr__(self) -> str:
        return f"<{self.status} task {self.id} of type {self.type}>"


class Runner:
    """Runs tasks. `add` records a step or a hook as a task of its own."""

    def __init__(self, add: Callable[[t.TaskSpec], Recorded]) -> None:
        self._add = add
        self._tokens = itertools.count(1)
        self.serials = itertools.count(1)
        """The numbers in the ids of hooks. As on a cluster, each task, started step and hook takes one."""

    async def run(self, task: Recorded, upstreams: Mapping[str, Recorded], blocking: bool) -> list[Recorded]:
        """Runs a task and its hooks, and returns them."""
        if len(callers.get()) >= _DEPTH_MAX:
            raise InlineError(f"{_DEPTH_MAX} submits are nested at task type {task.type!r}; use dtask.testing.capture")
        entered = callers.set((*callers.get(), task))
        try:
            if _admit(task, upstreams, is_step=False):
                if task.message.steps:
                    await self._run_steps(task, upstreams, blocking)
                else:
                    await self._run_attempts(task, upstreams, "", blocking)
            return [task, *await self.run_hooks(task, blocking)]
        finally:
            callers.reset(entered)
            if task.status not in ENDED:
                task.status = "failed"

    async def run_hooks(self, task: Recorded, blocking: bool) -> list[Recorded]:
        spec, hooks = task.message, []
        status: Any = task.status
        for option, type in (("on_finish", spec.on_finish), ("on_failure", spec.on_failure)):
            if type and (option == "on_finish" or status == "failed"):
                run = task.reason, task.error if task.executions else "", task.queue, 1, len(task.executions)
                content = task.execution, dict(spec.tags), spec.payload.decode(), task._passed_output
                payload = Outcome(task.id, task.type, status, *run, *content, error_class=task.error_class)._encode()
                hook = t.TaskSpec(id=f"{task.id}~{option}.{task._serial}", type=type, payload=payload, tags=spec.tags)
                hook.queue = spec.hook_queue or task.queue
                hook.max_retries = spec.hook_retries if spec.HasField("hook_retries") else _HOOK_RETRIES
                hooks += await self.run(self._add(hook), {}, blocking)
        return hooks

    async def _run_steps(self, workflow: Recorded, upstreams: Mapping[str, Recorded], blocking: bool) -> None:
        workflow.status, token = "running", next(self._tokens)
        declared = {step.name: step for step in workflow.message.steps}
        inherited = {it.name: value for it, value in workflow.message.ListFields() if it.name in _INHERITED}
        steps: dict[str, Recorded] = {}
        rows = []
        for name in _in_order(declared):
            own = {it.name: value for it, value in declared[name].ListFields() if it.name != "after"}
            step = steps[name] = self._add(t.TaskSpec(**inherited | own, id=f"{workflow.id}~{token}~{name}"))
            before = {it: steps[it] for it in declared[name].after}
            if _admit(step, before, is_step=True):
                step._serial = next(self.serials)
                # A first step receives the workflow's upstreams, but its own policy does not apply to them.
                await self._run_attempts(step, before or upstreams, name, blocking)
            row: dict[str, Any] = {"name": name, "after": [*declared[name].after], "execution_id": step.execution}
            row["task_id"], row["reason"] = (step.id, step.error) if step.executions else ("", step.reason)
            rows.append(row | {"status": step.status})
            workflow.step_states.append(t.StepState(**row, status=step.task().status))
        workflow.executions.append(t.Execution(id=token, task_id=workflow.id, output=values.to_json({"steps": rows})))
        for name, step in steps.items():
            if not _is_success(step):
                workflow.reason, workflow.error = "error", f"step {name}: {step.error}"
                workflow.exception, workflow.error_class, workflow.status = step.exception, step.error_class, "failed"
                return
        workflow.status = "succeeded"

    async def _run_attempts(self, task: Recorded, upstreams: Mapping[str, Recorded], step: str, blocking: bool) -> None:
        spec = task.message
        if task.function is None:
            raise InlineError(f"no app under dtask.testing.inline has the task type {task.type!r}; pass its app too")
        if spec.broadcast:
            raise InlineError("dtask.testing.inline does not support broadcasts; use dtask.testing.Scheduler")
        if spec.durable or task.function.signature.is_durable:
            remedy = "use dtask.testing.Scheduler or explore"
            raise InlineError(f"dtask.testing.inline does not support durable tasks; {remedy}")
        assignment = w.AttemptAssignment(task_id=task.id, task_name=spec.name or task.id, kind=task.type, run=1)
        assignment.payload, assignment.queue, assignment.step = spec.payload, task.queue, step
        assignment.traceparent, assignment.tracestate = spec.traceparent, spec.tracestate
        assignment.scheduled_for_us, assignment.run_timeout_ms = spec.at or _now(), spec.timeout
        assignment.upstreams = values.to_json({name: _upstream(it) for name, it in upstreams.items()})
        assignment.tags.update(spec.tags)
        default = 0 if spec.delivery == t.DELIVERY_AT_MOST_ONCE else _RETRIES
        retries, repeats = spec.max_retries if spec.HasField("max_retries") else default, _AGAIN_MAX
        task.status = "running"
        while True:
            assignment.token, assignment.attempt = next(self._tokens), assignment.attempt + 1
            context = Context.of(assignment, _now(), lambda text: print(text, end=""))
            ending = await _invoke(task.function, context, blocking)
            if isinstance(context._error, InlineError):
                raise context._error
            if len(ending.output) > RESULT_BYTES_MAX:
                ending = Ending(False, error=f"the result is larger than 1 MiB; {STORE_ADVICE}", retryable=False)
            task.executions.append(_execution(context, ending))
            assignment.saved = context.last_save or assignment.saved
            if ending.again_after_ms is not None:
                if (repeats := repeats - 1) == 0:
                    raise InlineError(f"task {task.id} has raised dtask.Again {_AGAIN_MAX} times; use testing.run")
            elif ending.succeeded or not ending.retryable or (retries := retries - 1) < 0:
                break
        task.exception, task.error, task.reason = context._error, ending.error, "" if ending.succeeded else "error"
        task.error_class = ending.error_class
        task.status = "succeeded" if ending.succeeded else "failed"


async def _invoke(function: TaskFunction[..., Any, Any], context: Context, blocking: bool) -> Ending:
    """Runs one attempt. Unless an event loop is running, it uses the caller's thread, and so the test's transaction."""
    signature, loader = function.signature, function.app._loader

    async def coroutine() -> Ending:
        if loader.has_async:
            await loader.load_async()
        return await signature.await_(context)

    def regular() -> Ending:
        return asyncio.run(coroutine()) if signature.is_async else signature.call(context)

    variables = contextvars.copy_context()
    variables.run(current.set, context)
    if not blocking:
        work = coroutine() if signature.is_async else asyncio.to_thread(regular)
        return await variables.run(asyncio.create_task, work)
    if asyncio._get_running_loop() is None:
        return variables.run(regular)
    with ThreadPoolExecutor(1) as thread:
        return thread.submit(variables.run, regular).result()


def _in_order(steps: Mapping[str, t.Step]) -> list[str]:
    if unknown := {name for step in steps.values() for name in step.after} - steps.keys():
        raise refusal("FIELD_INVALID", f"a step runs after the unknown step {min(unknown)!r}")
    try:
        return list(TopologicalSorter({name: step.after for name, step in steps.items()}).static_order())
    except CycleError as error:
        raise refusal("STEP_CYCLE", f"these steps form a cycle: {', '.join(error.args[1])}") from None


def _admit(task: Recorded, upstreams: Mapping[str, Recorded], *, is_step: bool) -> bool:
    """Applies `on_upstream_failure`. Returns whether the task may run, and ends it otherwise."""
    policy = task.message.on_upstream_failure or t.ON_UPSTREAM_FAILURE_SKIP
    failed = next((it for it in upstreams.values() if not _is_success(it)), None)
    if failed and policy in (t.ON_UPSTREAM_FAILURE_SKIP, t.ON_UPSTREAM_FAILURE_FAIL):
        task.reason, task.error = "upstream", failed.error if is_step else ""
        task.error_class = failed.error_class if is_step else ""
        task.status = "skipped" if policy == t.ON_UPSTREAM_FAILURE_SKIP else "failed"
    elif not failed and policy == t.ON_UPSTREAM_FAILURE_ONLY:
        task.reason, task.status = "not_needed", "skipped"
    else:
        return True
    return False


def _is_success(task: Recorded) -> bool:
    return task.status == "succeeded" or task.reason == "not_needed"


def _upstream(task: Recorded) -> dict[str, Any]:
    failure = {"error": task.error, "error_class": task.error_class}
    content = {"output": task._passed_output} if task.status == "succeeded" else failure
    return {"status": task.status, "execution": task.execution, **content}


def _execution(context: Context, ending: Ending) -> t.Execution:
    execution = t.Execution(id=context.token, task_id=context.task_id, output=ending.output, error=ending.error)
    execution.error_class = ending.error_class
    if context._progress is not None:
        percent, note, data = context._progress
        execution.progress.CopyFrom(t.Progress(percent=percent, note=note, data=data, at=_now()))
    return execution


def _now() -> int:
    return time.time_ns() // 1000
