"""A task that is made of calls, each of which begins when those before it have ended."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import cache
from typing import TYPE_CHECKING, Any

from dtask import by_name, hooks, values
from dtask.errors import Fail
from dtask.model import Step
from dtask.spec import Call, Options, ScheduleOptions, StepOptions, layered, submit_fields
from dtask.v1 import task_pb2 as w
from dtask.v1 import types_pb2 as t

if TYPE_CHECKING:
    from datetime import datetime

    from typing_extensions import Unpack

    from dtask.app import App
    from dtask.context import Upstream
    from dtask.model import Task
    from dtask.times import Duration
    from dtask.words import Submitted, Words

# In `@app.task(...)` they describe the function's own tasks, so a step leaves them out.
_LABELS = ("name", "owner", "tags")
_COLUMNS = {"name", "after", "status", "task_id", "reason"}
_CLEANUP = (t.ON_UPSTREAM_FAILURE_ONLY, t.ON_UPSTREAM_FAILURE_RUN)


class WorkflowStep:
    """A step and the call that it was made from. Other attributes, such as `name`, are those of its message."""

    __slots__ = ("message", "call")
    message: t.Step
    call: Call[Any]

    def __init__(self, message: t.Step, call: Call[Any]) -> None:
        self.message, self.call = message, call

    def __getattr__(self, name: str) -> Any:
        if name.startswith("_") or name in self.__slots__:
            raise AttributeError(name)
        return getattr(self.message, name)

    def __setattr__(self, name: str, value: Any) -> None:
        if name in self.__slots__:
            object.__setattr__(self, name, value)
        else:
            setattr(self.message, name, value)

    def __eq__(self, other: object) -> bool:
        return self.message == (other.message if isinstance(other, WorkflowStep) else other)

    def __repr__(self) -> str:
        return repr(self.message)


@dataclass(frozen=True)
class Workflow(Call[Any]):
    """Steps that run as one task. Its result is that of its final step, or a dict by name if it has several."""

    calls: Mapping[str, Call[Any]] = field(default_factory=dict, compare=False, repr=False)
    """The call of each step, by step name."""

    def submit(
        self,
        *,
        id: str | None = None,
        at: datetime | None = None,
        delay: Duration | None = None,
        **options: Unpack[Options],
    ) -> Submitted[Any]:
        """Submits the workflow through the app of its steps. The options apply to the workflow as a whole."""
        return self._app().client.submit(self, id=id, at=at, delay=delay, **options)

    async def submit_async(
        self,
        *,
        id: str | None = None,
        at: datetime | None = None,
        delay: Duration | None = None,
        **options: Unpack[Options],
    ) -> Submitted[Any]:
        """Like `submit`, without blocking the event loop."""
        return await self._app()._shared_async_client().submit(self, id=id, at=at, delay=delay, **options)

    def schedule(
        self, id: str, *, cron: str | None = None, every: Duration | None = None, **options: Unpack[ScheduleOptions]
    ) -> Task:
        """Creates or updates a schedule that runs the workflow."""
        return self._app().client.schedule(id, self, cron=cron, every=every, **options)

    def _with_declared_steps(self, client: Words) -> Workflow:
        # The types may be declared after the workflow, so this waits for the submit.
        steps = list(self.steps)
        for place, own in enumerate(steps):
            call = self.calls.get(own.name)
            if call and call._is_by_name and (it := by_name.declaration(call.type, client._app, client._nodes._servers)):
                options = {name: value for name, value in it._options.items() if name not in _LABELS}
                steps[place] = step(own.name, by_name.declared(call, it, options)).message
                if own.no_retry_exit:
                    steps[place].ClearField("no_retry_exit")
                steps[place].MergeFrom(own)
        return replace(self, steps=tuple(steps), _is_by_name=False)

    def _hook_app(self) -> App | None:
        apps = [call.app for call in self.calls.values() if call.app is not None]
        with_hooks = {app for app in apps if app.on_finish or app.on_failure}
        if len(with_hooks) > 1:
            raise TypeError("the workflow's steps belong to several apps that have hooks; give hooks to only one app")
        return next(iter(with_hooks or apps), None)

    def _app(self) -> App:
        apps = [call.app for call in self.calls.values() if call.app is not None]
        if any(app.access != apps[0].access for app in apps):
            raise ValueError("the workflow's steps belong to apps of different clusters; use client.submit(workflow)")
        return apps[0] if apps else _default_app()


@cache
def _default_app() -> App:
    from dtask.app import App

    return App()


def app_of(call: Call[Any]) -> App:
    """The app that submits a call. A call without one uses DTASK_SERVER and DTASK_ACCESS."""
    return call._app() if isinstance(call, Workflow) else call.app or _default_app()


def step(
    name: str, call: Call[Any], *, after: str | Sequence[str] = (), **options: Unpack[StepOptions]
) -> WorkflowStep:
    """One step. What neither its function nor `options` say, it has from its task."""
    if not isinstance(call, Call):
        raise TypeError(f"step {name!r} needs a call, not {type(call).__name__}; pass function.call(arguments)")
    if call.steps:
        raise TypeError(f"step {name!r} is a workflow, and workflows cannot be nested; add its steps to the outer one")
    if call.durable:
        raise TypeError(f"step {name!r} is durable, and a workflow's steps cannot be; submit it as a task of its own")
    call._check_values()
    function = call.app.tasks.get(call.type) if call.app else None
    declared: Mapping[str, Any] = function._options if function else {}
    own = call.merged({})
    for key in (*_LABELS, "id"):
        if own.pop(key, None) not in (None, declared.get(key)):
            raise TypeError(f"step {name!r}: {key!r} is not a step option; pass it to submit() or schedule()")
    given = {key: value for key, value in layered(own, options).items() if value is not None}
    given = {key: value for key, value in given.items() if not (key in hooks.OPTIONS and value is False)}
    if hook := given.keys() & set(hooks.OPTIONS):
        raise TypeError(
            f"step {name!r}: a step cannot have a hook; call it with options({min(hook)}=False), "
            "and pass the hook to the workflow's submit() or schedule()"
        )
    if whole := given.keys() - StepOptions.__optional_keys__:
        raise TypeError(f"step {name!r}: {min(whole)!r} is not a step option; pass it to submit() or schedule()")
    # The submit adds the declared options below these.
    call = replace(call, options=layered(call.options, options)) if call._is_by_name else call
    before = [after] if isinstance(after, str) else after
    message = t.Step(name=name, type=call.type, payload=call.payload, after=before, **submit_fields(given))
    return WorkflowStep(message, call)


def steps(*each: WorkflowStep | t.Step) -> Workflow:
    """These steps as one task, to be submitted or scheduled. `client.steps(id)` tells how each one stands."""
    messages = tuple(one.message if isinstance(one, WorkflowStep) else one for one in each)
    calls = {one.name: one.call for one in each if isinstance(one, WorkflowStep)}
    return Workflow("steps", steps=messages, calls=calls, _is_by_name=any(it._is_by_name for it in calls.values()))


def final_steps(steps: Sequence[t.Step]) -> list[str]:
    """The names of the steps that no other step depends on. Cleanup steps are left out."""
    regular = [step for step in steps if step.on_upstream_failure not in _CLEANUP]
    after = {step.name: step.after for step in steps}
    upstream: set[str] = set()
    pending = [name for step in regular for name in step.after]
    while pending:
        name = pending.pop()
        if name not in upstream:
            upstream.add(name)
            pending.extend(after.get(name, ()))
    return [step.name for step in regular if step.name not in upstream]


async def result(words: Words, states: Mapping[str, Step], workflow: Call[Any], read: Callable[[bytes], Any]) -> Any:
    """The result of a workflow run that has succeeded. A final step that was skipped has the result None."""
    calls = workflow.calls if isinstance(workflow, Workflow) else {}
    results: dict[str, Any] = {}
    for name in final_steps(workflow.steps):
        state, results[name] = states[name], None
        if state.status == "succeeded":
            results[name] = read(await words._blobs.load(await _output(words, state)))
            # The workflow has succeeded, so a value that contradicts its annotation is returned as it is.
            with suppress(values.WrongValue):
                results[name] = calls[name].reader(results[name]) if name in calls else results[name]
    return results.popitem()[1] if len(results) == 1 else results


async def upstream_result(words: Words, upstream: Upstream) -> Any:
    """The result of a task or step that an attempt depends on."""
    if upstream.status != "succeeded":
        return None
    output = await words.output(upstream.execution or 0) if upstream.text is None else upstream.value
    if not is_step_table(output, upstream.execution):
        return output
    stored = await words._get(upstream.name)
    if stored.broadcast:
        raise Fail(
            f"upstream task {upstream.name} is a broadcast and has one result per worker; "
            "use client.steps(id) and client.output(step.execution)"
        )
    if not stored.steps:
        return output
    # The table describes the run that the attempt waited for. A schedule may have been edited or have run again.
    policies = {step.name: step.on_upstream_failure for step in stored.steps}
    ran, states = [], {}
    for row in output["steps"]:
        name = row["name"]
        ran.append(t.Step(name=name, after=row["after"], on_upstream_failure=policies.get(name)))
        task_id = row["task_id"] and f"{upstream.name}~{upstream.execution}~{name}"
        states[name] = Step(row["status"], row["reason"], task_id, row.get("execution_id"))
    return await result(words, states, Call("steps", steps=ran), lambda it: values.from_result(it, upstream.name))


def is_step_table(output: Any, execution: int | None) -> bool:
    """Whether this is the table of that execution. A handler that returns a table has another execution."""
    try:
        rows = output["steps"] if output.keys() == {"steps"} else []
        ids = [(row["task_id"], f"~{execution}~{row['name']}") for row in rows if _COLUMNS <= row.keys()]
        return 0 < len(ids) == len(rows) and all(id == "" or id.endswith(suffix) for id, suffix in ids)
    except (AttributeError, TypeError):
        return False


async def _output(words: Words, step: Step) -> bytes:
    # Unlike GetExecution, this request works without a history database. A step that a retry reused has no task.
    if step.task_id:
        request = w.ListExecutionsRequest(task_id=step.task_id, order_by="id desc", page_size=1, view=t.VIEW_FULL)
        for execution in (await words._call("ListExecutions", request, w.ListExecutionsResponse)).executions:
            if execution.id == step.execution:
                return execution.output
    return (await words._call("GetExecution", w.GetExecutionRequest(id=step.execution), t.Execution)).output
