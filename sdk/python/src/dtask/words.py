"""What a caller can say. Each word is written here once; `client` has them for both ways of waiting."""

from __future__ import annotations

import builtins
import codecs
import copy
import uuid
from collections.abc import AsyncIterator, Callable, Coroutine, Generator, Iterable, Iterator, Sequence
from dataclasses import replace
from datetime import datetime
from functools import partial
from typing import TYPE_CHECKING, Any, Generic, Literal, TypeVar, get_args

from google.protobuf.message import Message

from dtask import by_name, clock, graph, interception, namespaces, schedules, submitting, values, waits
from dtask.blobs.references import needs_store
from dtask.blobs.transfers import BUILT_IN_TYPES
from dtask.context import current
from dtask.errors import DTaskError, incomplete, own_successor, task_failure
from dtask.middleware import Middleware
from dtask.model import ENDED, JournalChange, Progress, Run, Status, Step, Task, status_numbers
from dtask.operations import Operations
from dtask.option_values import choice, flag, named, nonempty
from dtask.pushed import Push
from dtask.resubmits import resubmit
from dtask.roles import role_of
from dtask.search import Search
from dtask.search import add as add_search
from dtask.spec import Call, Options, R, ScheduleOptions
from dtask.statuses import refusal_of
from dtask.times import Duration, seconds
from dtask.v1 import task_pb2 as w
from dtask.v1 import types_pb2 as t
from dtask.values.guard import Guard
from dtask.values.results import exact

if TYPE_CHECKING:
    from typing_extensions import Unpack

T = TypeVar("T")
Page = TypeVar("Page", w.ListTasksResponse, w.ListRunsResponse, w.ListJournalResponse)
Sent = Literal["delivered", "buffered", "repeated"]
_SENT: dict[int, Sent] = {getattr(w, f"EVENT_OUTCOME_{it.upper()}"): it for it in get_args(Sent)}
# One question to a node may take so long; then it is asked again.
WAIT = 25.0
# The time that a wait gets beyond its timeout to read a task that has finished.
_READ_SECONDS = 5.0
BATCH_TASKS_MAX, BATCH_BYTES_MAX = 5_000, 3 << 20


class Submitted(Generic[R]):
    """A task that was accepted. `result()` waits for what its function returns; with an AsyncClient, `await` it."""

    def __init__(self, words: Words, id: str, created: bool, call: Call[R]) -> None:
        self.id = id
        self.created = created
        """False when this id had been accepted before, or when it is the id of the task that holds `unique`."""
        if interception.cluster or interception.runs or interception.working:
            # The task exists only in the test's stand-in or scheduler, also after its block has ended.
            if (route := (words._stand_in(), interception.nodes_of(words))) != (words._local, words._nodes):
                words = copy.copy(words)
                words._local, words._nodes = route
        self._words, self._call = words, call
        self._push: Push | None = None

    def result(self, timeout: Duration | None = None) -> R:
        """Blocks until the task has ended. TaskFailed when it did not succeed, TimeoutError when the time is up.

        If the run that the submit created has succeeded, the first call may return its result although another process
        has since run the task again or deleted it. `client.result(job.id)` always reads the latest run.
        """
        return self._words.block(self._words.result(self, timeout))

    def progress(self) -> Progress | None:
        """The latest attempt's progress, or None. With an AsyncClient, use `await client.progress(job.id)`."""
        if not self._words._blocking:
            raise TypeError("progress() cannot block on a task of an AsyncClient; use await client.progress(job.id)")
        return self._words.block(self._words.progress(self.id))

    def send(
        self,
        name: str,
        value: Any = None,
        *,
        run: int | None = None,
        if_waiting: bool = False,
        key: str | None = None,
        type: Any = Any,
    ) -> Any:
        """`client.send` for this task. With an AsyncClient, await it."""
        sending = self._words.send(self.id, name, value, run=run, if_waiting=if_waiting, key=key, type=type)
        return self._words.block(sending) if self._words._blocking else sending

    def __await__(self) -> Generator[Any, None, R]:
        return self._words.result(self).__await__()

    async def _await_acceptance(self, words: Words, timeout: Duration | None) -> Duration | None:
        """Returns the rest of the timeout. Only a task in the outbox has to wait."""
        return timeout

    def read(self, output: bytes) -> R:
        call = self._call
        value = values.from_json(exact(output, self.id)) if call.app else values.from_result(output, self.id, call.type)
        return call.reader(value)  # type: ignore[no-any-return]

    def __repr__(self) -> str:
        return f"<task {self.id} of type {self._call.type}>"


class Words(Operations):
    """All calls, as coroutines."""

    _middleware: Sequence[Middleware[Sequence[submitting.Submission]]] = ()

    def block(self, coroutine: Coroutine[Any, Any, T]) -> T:
        """Runs a coroutine to its end, where that can be done without an event loop."""
        coroutine.close()
        raise TypeError("result() cannot block on a task submitted with AsyncClient; await it instead")

    async def submit(
        self,
        task: Call[R],
        *,
        id: str | None = None,
        at: datetime | None = None,
        delay: Duration | None = None,
        **options: Unpack[Options],
    ) -> Submitted[R]:
        """Submits a task to run once: now, `at` a moment, or after a `delay`.

        When this returns it is on the disks of a majority. The same `id` with the same task is accepted once.
        """
        if task._is_by_name:
            task = by_name.resolve(task, self, options)
        return await submitting.one(self, task, {"id": id, "at": at, "delay": delay, **options})

    async def _send(self, task: Call[R], request: w.SubmitTaskRequest) -> Submitted[R]:
        pushes: dict[int, Push] = {}
        # Only `SubmitTask` takes a delay.
        streamed = None if request.HasField("delay") else pushes
        try:
            answer = await self._call("SubmitTask", request, w.SubmitTaskResponse, 0.0, streamed)
        except DTaskError as error:
            answer = await resubmit(self, task, request, error, clock.monotonic() + self._nodes._patience)
        return self._handle(task, answer, pushes)

    def _handle(self, task: Call[R], accepted: w.SubmitTaskResponse, pushes: dict[int, Push]) -> Submitted[R]:
        submitted = Submitted(self, accepted.id, accepted.created, task)
        submitted._push = pushes.pop(accepted.incarnation, None)
        if not submitted.created and is_own_id(submitted.id):
            raise own_successor(submitted.id)
        return submitted

    async def submit_many(self, tasks: Iterable[Call[R]]) -> builtins.list[Submitted[R]]:
        """Submits many tasks to run now, thousands a call. Raises the first refusal.

        The tasks before the refused one are accepted, and later ones may be. Give them ids to repeat the call safely.
        """
        submitted: builtins.list[Submitted[R]] = []
        for batch in _batches(tasks, self):
            submitted += await submitting.many(self, batch)
        return submitted

    async def _send_batch(
        self, batch: builtins.list[Call[R]], specs: builtins.list[t.TaskSpec]
    ) -> builtins.list[Submitted[R]]:
        request = w.SubmitTasksRequest(tasks=specs, request_id=str(uuid.uuid4()))
        pushes: dict[int, Push] = {}
        answer = await self._call("SubmitTasks", request, w.SubmitTasksResponse, 0.0, pushes)
        submitted: builtins.list[Submitted[R]] = []
        until = clock.monotonic() + self._nodes._patience
        for task, spec, result in zip(batch, specs, answer.results):
            if result.HasField("error"):
                error = refusal_of(result.error)
                spec.id = spec.id or f"{request.request_id}:{len(submitted)}"
                try:
                    # Later tasks with its concurrency key may have been accepted, so it would lose its place.
                    if spec.key and error.reason == "QUEUE_FULL":
                        raise error
                    single = w.SubmitTaskRequest(task=spec, retry=request.retry)
                    result.accepted.CopyFrom(await resubmit(self, task, single, error, until))
                except DTaskError as final:
                    if more := sum(it.HasField("error") for it in answer.results[len(submitted) + 1 :]):
                        final.detail += f" (the batch has {more + 1} refused tasks)"
                    raise
            # The cluster reports a resend as a repeat, but only this call can have used such an id.
            result.accepted.created |= result.accepted.id == f"{request.request_id}:{len(submitted)}"
            submitted.append(self._handle(task, result.accepted, pushes))
        return submitted

    async def schedule(
        self,
        id: str,
        task: Call[Any],
        *,
        cron: str | None = None,
        every: Duration | None = None,
        **options: Unpack[ScheduleOptions],
    ) -> Task:
        """Makes a schedule, or changes the one of that id to what is said here: so a program may call it at each start.

        Raises Conflict (TERMINAL) if the schedule was cancelled, or has ended and cannot take new fire times.
        """
        if not hasattr(task, "when"):
            raise TypeError(f"schedule {id!r} needs a call, not {type(task).__name__}; pass function.call(arguments)")
        if not id:
            raise ValueError("the id of the schedule is empty; pass one, so that the next call finds the schedule")
        if (cron is None) == (every is None):
            raise ValueError("a schedule requires exactly one of cron= and every=; use submit() for a one-off task")
        if extra := {name for name, value in (task.when or {}).items() if (name, value) != ("id", id)}:
            raise TypeError(f"schedule {id!r} has a call with the option {min(extra)!r}; remove that option")
        spec = by_name.resolve(task, self, options).spec(id, cron=cron, every=every, **options)
        await namespaces.check(spec, self)
        await self._offload(spec)
        return Task.of(await schedules.declare(self, spec), self._store)

    async def result(self, task: Submitted[R] | str, timeout: Duration | None = None) -> R:
        """Waits until a task has finished and returns its result. Given an id, it returns plain JSON values."""
        if isinstance(task, Submitted):
            timeout = await task._await_acceptance(self, timeout)
        if isinstance(task, Submitted) and task._words is self:
            self._nodes.demand.on_read()
            push, task._push = task._push, None
            if push is not None:
                until = clock.monotonic() + (float("inf") if timeout is None else seconds(timeout))
                with waits.waiting():
                    output = await push.take(self._nodes._transport.signal(), until)
                if output is not None:
                    return task.read(await self._blobs.load(output))
                timeout = None if timeout is None else max(until - clock.monotonic(), 0.0)
        if isinstance(task, str):
            stored = await self._get(task)
            task = Submitted(self, task, False, Call(stored.type, steps=stored.steps))
        elif task._call.steps and not task.created:
            # The holder of a unique key may have other steps.
            stored = await self._get(task.id)
            task = Submitted(self, task.id, False, replace(task._call, steps=stored.steps))
        read = partial(values.from_result, task_id=task.id) if task._call.steps else task.read
        return await self._result(task, timeout, read)

    async def result_text(self, id: str, timeout: Duration | None = None) -> str:
        """Like `result`, but returns text, such as a command's output: a JSON string's content, or else as stored."""
        stored = await self._get(id)
        if stored.steps and len(graph.final_steps(stored.steps)) != 1:
            raise TypeError(f"workflow {id} has no single final step; pass the task_id of a step from client.steps(id)")
        task: Submitted[str] = Submitted(self, id, False, Call(stored.type, steps=stored.steps))
        return await self._result(task, timeout, partial(values.text_of, task_id=id)) or ""

    async def _result(self, task: Submitted[R], timeout: Duration | None, read: Callable[[bytes], R]) -> R:
        answer = await self._wait(w.WaitTaskRequest(id=task.id, include_execution=True), timeout)
        ended = Task.of(answer.task)
        run = ended.last_run
        # A schedule stays active after its run has finished.
        is_active = ended.status in ("waiting", "ready", "running")
        status = run.status if is_active and run is not None else ended.status
        if status == "succeeded" and run is not None:
            if task._call.steps:
                states = await self.steps(task.id, run=run.number)
                return await graph.result(self, states, task._call, read)  # type: ignore[no-any-return]
            if ended.message.broadcast:
                raise TypeError(
                    f"task {task.id} succeeded, but it is a broadcast and has one result per worker; "
                    "use client.wait(id), then client.steps(id) and client.output(step.execution)"
                )
            if answer.HasField("execution"):
                return read(await self._blobs.load(answer.execution.output))
            found = await self._latest_execution(task.id, run.message, t.VIEW_FULL)
            return read(await self._blobs.load(found[0].output))
        raise task_failure(task.id, status, run.reason if run is not None else "", answer.error_class)

    async def wait(self, id: str, timeout: Duration | None = None, *, run: int | None = None) -> Task:
        """Waits until the latest run of a task, or a certain one, has ended. TimeoutError when the time is up."""
        return Task.of((await self._wait(w.WaitTaskRequest(id=id, run=run), timeout)).task, self._store)

    async def _wait(self, request: w.WaitTaskRequest, timeout: Duration | None) -> w.WaitTaskResponse:
        until = clock.monotonic() + (float("inf") if timeout is None else seconds(timeout))
        is_extended = False
        while True:
            left = min(max(until - clock.monotonic(), 0.0), WAIT)
            request.timeout = round(left * 1000)
            with waits.waiting():
                answer = await self._call("WaitTask", request, w.WaitTaskResponse, takes=left)
            if answer.done:
                return answer
            if clock.monotonic() >= until:
                status = Task.of(answer.task).status
                if is_extended or status not in ENDED:
                    raise TimeoutError(f"timed out waiting for task {request.id}; its status is {status}")
                # The time ran out while the node was reading a task that has finished.
                until, is_extended = clock.monotonic() + _READ_SECONDS, True

    async def get(self, id: str) -> Task:
        """One task. NotFound when there is none of that id."""
        task = Task.of(await self._get(id), self._store)
        if task._stored_payload and not self._blocking:
            await task._stored_payload.prefetch()
        return task

    async def _get(self, id: str) -> t.Task:
        return await self._call("GetTask", w.GetTaskRequest(id=id), t.Task)

    async def list(
        self,
        *,
        status: Status | Iterable[Status] = (),
        type: str = "",
        queue: str = "",
        prefix: str = "",
        recurring: bool | None = None,
        failing: bool = False,
        owner: str = "",
        page_size: int = 200,
        **search: Unpack[Search],
    ) -> AsyncIterator[Task]:
        """Tasks that match, the newest first, without payloads. Pages are fetched as they are needed.

        `recurring=True` selects schedules that have not ended, and `recurring=False` selects one-off tasks.
        If the history database is unavailable or behind, Unreachable is raised after the known tasks.
        """
        recurring = None if recurring is None else named("recurring", flag, recurring)
        request = w.ListTasksRequest(
            status=status_numbers(status),
            type=type,
            queue=queue,
            prefix=prefix,
            recurring=bool(recurring),
            one_off=recurring is False,
            failing=failing,
            owner=owner,
            page_size=page_size,
            view=t.VIEW_BRIEF,
        )
        add_search(request, search)
        async for page in self._pages("ListTasks", request, w.ListTasksResponse):
            for task in page.tasks:
                yield Task.of(task)

    async def runs(self, id: str) -> AsyncIterator[Run]:
        """The runs of a task, the latest first; the skipped ones too."""
        request = w.ListRunsRequest(task_id=id, page_size=200, order_by="run desc")
        async for page in self._pages("ListRuns", request, w.ListRunsResponse):
            for run in page.runs:
                yield Run.of(run)

    async def journal(self, id: str, *, run: int | None = None) -> AsyncIterator[JournalChange]:
        """The changes to the journal of a durable task's latest run, or of a certain one, oldest first."""
        request = w.ListJournalRequest(task_id=id, run=run, page_size=1_000)
        async for page in self._pages("ListJournal", request, w.ListJournalResponse):
            for change in page.changes:
                # The value of a race is a key that the function has chosen.
                yield JournalChange.of(change, None if change.kind == "first" else await self._blobs.load(change.value))

    async def _pages(
        self,
        method: str,
        request: w.ListTasksRequest | w.ListRunsRequest | w.ListJournalRequest,
        kind: builtins.type[Page],
    ) -> AsyncIterator[Page]:
        """Fetches every page of a list. Raises after the last one if rows may be missing."""
        is_partial = False
        while True:
            page = await self._call(method, request, kind)
            is_partial |= page.partial
            yield page
            if not page.next_page_token:
                break
            request.page_token = page.next_page_token
        if is_partial:
            raise incomplete("the list may be incomplete")

    async def steps(self, id: str, *, run: int | None = None) -> dict[str, Step]:
        """The steps of the latest run, or of a certain one, by their names."""
        graph = await self._call("GetGraph", w.GetGraphRequest(id=id, run=run), t.Graph)
        return {step.name: Step.of(step) for step in graph.steps}

    async def output(self, execution: int) -> Any:
        """What one attempt returned, as plain JSON values."""
        found = await self._call("GetExecution", w.GetExecutionRequest(id=execution), t.Execution)
        return values.from_result(await self._blobs.load(found.output), found.task_id)

    async def logs(self, id: str, *, run: int | None = None, follow: bool = False) -> AsyncIterator[str]:
        """What the latest attempt has printed, in pieces; with `follow` also what it is going to."""
        request = w.StreamLogsRequest(task_id=id, run=run, follow=follow)
        text = codecs.getincrementaldecoder("utf-8")("replace")
        async for chunk in self._stream("StreamLogs", request, w.LogChunk):
            # Another node goes on here, should this one be lost.
            request.offset = chunk.offset + len(chunk.data)
            if chunk.execution_id:
                request.execution_id = chunk.execution_id
            if piece := text.decode(chunk.data):
                yield piece
            if chunk.end:
                return

    async def cancel(self, id: str, *, run: int | None = None) -> Task:
        """Ends a task, or one run of a schedule. A running attempt is asked to end; this does not wait for that."""
        return await self._task("CancelTask", w.CancelTaskRequest(id=id, run=run, request_id=str(uuid.uuid4())))

    async def trigger(self, id: str, payload: Any = None) -> Task:
        """Runs a task now, beside its schedule; with another payload if one is given."""
        body = await self._run_payload(id, payload)
        return await self._task("TriggerTask", w.TriggerTaskRequest(id=id, payload=body, request_id=str(uuid.uuid4())))

    @property
    def _is_checked(self) -> bool:
        return self._app is None or self._app._exact_values is not False

    async def _run_payload(self, id: str, payload: Any) -> bytes:
        """The payload for one run of an existing task."""
        if payload is None:
            return b""
        if not self._is_checked:
            body = values.to_json(payload)
        elif type(payload) is dict and {*map(type, payload)} == {str}:
            body = by_name.payload((await self._get(id)).type, (), payload)
        else:
            body = values.to_unknown_reader(payload, "payload", "annotations count only in a dict of arguments")
        if self._store is None or not needs_store(body) or (await self._get(id)).type in BUILT_IN_TYPES:
            return body
        return await self._blobs.save(body)

    async def send(
        self,
        id: str,
        name: str,
        value: Any = None,
        *,
        run: int | None = None,
        if_waiting: bool = False,
        key: str | None = None,
        type: Any = Any,
    ) -> Sent:
        """Sends an event to a durable task's only unfinished run, or to a certain one.

        Returns "delivered" if the run was waiting for it, and "buffered" if it is kept until the run does. With
        `if_waiting`, Conflict is raised instead of keeping it. Returns "repeated" if the event had been sent already:
        with the same `key` in the last hour, or by this call before a response was lost.

        For a value that is not of JSON's own types, pass the `type` that the function passes to `flow.event`.
        """
        if type is Any and self._is_checked:
            data = values.to_unknown_reader(value, "event value", "to annotate it, pass type= to send and flow.event")
        else:
            data = Guard(Words.send, "event value", type, self._is_checked).encode(value)
        body = b"" if value is None else await self._blobs.save(data)
        request = w.SendEventRequest(id=id, name=name, value=body, run=run)
        request.if_waiting = named("if_waiting", flag, if_waiting)
        request.request_id = str(uuid.uuid4()) if key is None else named("key", nonempty, key)
        return _SENT[(await self._call("SendEvent", request, w.SendEventResponse)).outcome]

    async def retry(
        self,
        id: str,
        *,
        run: int | None = None,
        all_steps: bool = False,
        payload: Any = None,
        from_step: str | None = None,
    ) -> Task:
        """Runs once more what has ended: the latest run, or a certain one; of steps those that did not succeed.

        A `payload` replaces the payload of that run. A durable run reuses its journal: all of it by default, nothing
        with `all_steps`, and with `from_step` the entries before the call with that full name.
        """
        body = await self._run_payload(id, payload)
        request = w.RetryTaskRequest(id=id, run=run, all_steps=all_steps, payload=body, request_id=str(uuid.uuid4()))
        if from_step is not None:
            request.from_step = named("from_step", nonempty, from_step)
        return await self._task("RetryTask", request)

    async def pause(self, id: str, note: str = "") -> Task:
        """Holds a task's runs and its clock until `resume`."""
        return await self._task("PauseTask", w.PauseTaskRequest(id=id, note=note))

    async def resume(self, id: str, missed: Literal["skip", "run"] = "skip") -> Task:
        """Lets a paused task go on, without the fire times that have passed, or with them."""
        number: Any = choice("MISSED")(missed)
        return await self._task("ResumeTask", w.ResumeTaskRequest(id=id, missed=number))

    async def delete(self, id: str, *, cancel: bool = False) -> Task:
        """Removes a task; its id is free from then on. One that runs must be cancelled first, or by `cancel`."""
        return await self._task("DeleteTask", w.DeleteTaskRequest(id=id, cancel=cancel))

    async def _task(self, method: str, request: Message) -> Task:
        return Task.of(await self._call(method, request, t.Task), self._store)


def is_own_id(id: str) -> bool:
    """Whether this is the id of the task that runs this code, or of its workflow. A context's id has the namespace."""
    if (context := current.get()) is None:
        return False
    role = role_of(context.task_id)
    return role.role in ("submitted", "step") and f"/{role.root}".endswith(f"/{id}")


def _batches(tasks: Iterable[Call[R]], client: Words) -> Iterator[list[Call[R]]]:
    batch: list[Call[R]] = []
    size = 0
    for task in tasks:
        if batch and (len(batch) == BATCH_TASKS_MAX or size + len(task.payload) > BATCH_BYTES_MAX):
            yield batch
            batch, size = [], 0
        batch.append(by_name.resolve(task, client, {}) if task._is_by_name else task)
        size += len(task.payload)
    if batch:
        yield batch
