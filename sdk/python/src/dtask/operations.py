"""The client's calls that manage a cluster: updates, bulk actions, workers, progress and events."""

from __future__ import annotations

import inspect
import os
import uuid
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime
from typing import TYPE_CHECKING, Any, Literal, TypeVar

from google.protobuf.message import Message

from dtask import hooks, interception, pushed, relay
from dtask.blobs.references import Store
from dtask.blobs.transfers import Transfers
from dtask.errors import DTaskError, incomplete, refusal
from dtask.events import Event, watch
from dtask.model import Progress, Status, Task, status_numbers
from dtask.nodes import Nodes
from dtask.option_values import choice, flag, mapping, named, nonempty, texts
from dtask.search import Search
from dtask.search import add as add_search
from dtask.spec import Call, ScheduleOptions, field_name, override
from dtask.submitting import build_spec
from dtask.times import Duration, microseconds
from dtask.v1 import admin_pb2 as a
from dtask.v1 import task_pb2 as w
from dtask.v1 import types_pb2 as t

if TYPE_CHECKING:
    from typing_extensions import Unpack

    from dtask.app import App
    from dtask.testing.cluster import LocalCluster

M = TypeVar("M", bound=Message)
# A node works on one page of a bulk action for up to this long.
_BULK_SECONDS = 20.0
# With a progress callback, a request has at most this many tasks, or those of this many seconds at its rate.
_PROGRESS_TASKS, _PROGRESS_SECONDS = 2_000, 2
# A node counts for 4 seconds, and then finishes its current page.
_COUNT_SECONDS = 8.0


@dataclass(frozen=True)
class BulkResult:
    """The result of a bulk action or of its dry run."""

    selected: int
    done: int = 0
    refused: int = 0
    errors: Mapping[str, DTaskError] = field(default_factory=dict)
    """The first refusals, by task id."""
    partial: bool = False
    """True if more tasks may match, because a dry run stopped counting."""
    erasing: int = 0
    """After tasks were erased, the number of tasks in the whole cluster whose data is still to be removed."""


def _bulk_result(pages: Sequence[w.ActOnTasksResponse]) -> BulkResult:
    errors = {it.id: refusal(it.error.reason, it.error.detail) for page in pages for it in page.faults}
    selected, done, refused = (sum(getattr(page, name) for page in pages) for name in ("count", "done", "refused"))
    # A node sets `erasing` only if the request has erased a task.
    erasing = next((page.erasing for page in reversed(pages) if page.done), 0)
    return BulkResult(selected, done, refused, errors, any(page.capped for page in pages), erasing)


@dataclass(frozen=True)
class WorkerInfo:
    """A worker that is connected, or that has disconnected while its attempts still count as running."""

    name: str
    slots: int
    running: int
    types: tuple[str, ...]
    queues: tuple[str, ...]
    """Empty if the worker serves all queues."""
    labels: Mapping[str, str]
    connected: bool
    draining: bool
    message: a.Worker = field(repr=False, compare=False)

    @classmethod
    def of(cls, it: a.Worker) -> WorkerInfo:
        offers = tuple(it.types), tuple(it.queues), dict(it.labels)
        return cls(it.name, it.slots, it.running, *offers, it.connected, it.draining, it)


class Operations:
    """The base of both clients. It sends their requests, and has the calls that do not submit or read a task."""

    _nodes: Nodes
    _blocking = False
    _app: App | None = None
    """The app that made this client."""
    _store: Store | None = None
    _token_namespace: str | None = None
    """The namespace of the access token, once the cluster has confirmed it."""
    _local: LocalCluster | None = None
    """Set in the client of a task that was submitted under `testing.inline`, `capture` or `run`."""

    @property
    def _blobs(self) -> Transfers:
        return Transfers(self._store, self._blocking)

    async def _offload(self, spec: t.TaskSpec) -> None:
        """Replaces the large payloads of a new spec by references. Call it only once for each spec."""
        if self._store is not None:
            await self._blobs.offload(spec)

    async def update(
        self,
        id: str,
        call: Call[Any] | None = None,
        *,
        at: datetime | None = None,
        delay: Duration | None = None,
        cron: str | None = None,
        every: Duration | None = None,
        reset: Sequence[str] = (),
        revision: int | None = None,
        **options: Unpack[ScheduleOptions],
    ) -> Task:
        """Changes the given options of a schedule or of a task that has not started, and resets those in `reset`.

        A `call` replaces only the type and the arguments. With `revision`, Conflict is raised if the task has changed.
        To change a hook, pass both `on_finish` and `on_failure`.
        """
        given = override({}, {"at": at, "delay": delay, "cron": cron, "every": every, **options})
        changed = (
            Call[Any]("") if call is None else Call(call.type, call.payload, steps=call.steps, durable=call.durable)
        )
        if call:
            call._check_values()
        function = call.app.tasks.get(call.type) if call and call.app else None
        if call and (call.when or call.options != (function._options if function else {})):
            raise TypeError("update() takes only the type and arguments of a call; pass its options to update() itself")
        # A time zone alone is for the stored cron expression.
        has_only_zone = "timezone" in given and cron is None and every is None
        stored = await self._call("GetTask", w.GetTaskRequest(id=id), t.Task) if has_only_zone else t.Task()
        emptied = {name: None for name in ("queue", "key") if given.get(name) == ""}
        spec = build_spec(changed, {"cron": stored.cron_expr or None, **given, **emptied, "id": id})
        spec.cron_expr = "" if has_only_zone else spec.cron_expr
        # The cluster keeps the stored value of an empty field, so an empty value has to be sent as a reset.
        names = {field_name(name) for name in (*given, *named("reset", texts, reset)) if name != "delay"}
        names |= {"type", "payload", "steps"} if call else set()
        # A call by name may be that of a durable function.
        names |= {"durable"} if function else set()
        # The two hooks share a queue and retries, which cannot be derived from one of them.
        if given.keys() & hooks.OPTIONS and not names.issuperset(hooks.OPTIONS):
            raise TypeError("update() takes on_finish and on_failure together; pass False for an unwanted hook")
        names |= {"hook_queue", "hook_retries"} if names.issuperset(hooks.OPTIONS) else set()
        is_set = {it.name for it, _ in spec.ListFields()}
        if both := {field_name(name) for name in reset} & is_set:
            raise ValueError(f"update() cannot both set and reset {min(both)}")
        await self._offload(spec)
        request = w.UpdateTaskRequest(task=spec, reset=sorted(names - is_set), revision=revision)
        return Task.of(await self._call("UpdateTask", request, t.Task), self._store)

    async def bulk(
        self,
        action: Literal["cancel", "retry", "delete", "erase", "pause", "resume"],
        *,
        status: Status | Iterable[Status] | None = None,
        type: str | None = None,
        queue: str | None = None,
        owner: str | None = None,
        tags: Mapping[str, str] | None = None,
        created_before: datetime | None = None,
        recurring: bool | None = None,
        ids: Iterable[str] | None = None,
        all: bool = False,
        dry_run: bool = False,
        rate: int | None = None,
        on_progress: Callable[[int, int], object] | None = None,
        **search: Unpack[Search],
    ) -> BulkResult:
        """Applies an action to the tasks that match all given filters, or to `ids`, or to `all` tasks.

        `cancel`, `delete` and `erase` select schedules only by `ids` or with `recurring=True`. The other actions
        include them unless `recurring` is False. Without `status`, `retry` selects failed tasks, `delete` selects any
        task, and the other actions select unfinished tasks. Later submits are not affected.
        `erase` also removes the payloads, results and logs of finished tasks from the history database.
        `rate` is the most tasks to change per second. Unreachable is raised if the history database is unavailable or
        behind, and finished tasks could match.

        `on_progress(processed, total)` is called before the first change and after each request, except in a dry run.
        An exception from it stops the action. With an `AsyncClient`, it may be async.
        """
        request = w.ActOnTasksRequest(act=named("action", choice("ACT", w), action), all=named("all", flag, all))
        # An empty value would select more tasks, so it is an error.
        if os.environ.get("DTASK_NAMESPACE") == "":
            raise ValueError("DTASK_NAMESPACE is empty; name a namespace, or unset it to act on all of them")
        for name, value in (("type", type), ("queue", queue), ("owner", owner)):
            if value is not None:
                setattr(request.filter, name, named(name, nonempty, value))
        if status is not None:
            request.filter.status.extend(status_numbers(status))
        if tags is not None:
            request.filter.tag.extend(map("=".join, mapping("tags", '{"team": "shop"}')(tags).items()))
        if (status is not None and not request.filter.status) or (tags is not None and not tags):
            raise ValueError("the filter status or tags is empty; leave it out to select tasks regardless of it")
        if created_before is not None:
            request.filter.created_before = named("created_before", microseconds, created_before)
        if recurring is not None:
            setattr(request.filter, "recurring" if named("recurring", flag, recurring) else "one_off", True)
        if search or rate is not None:
            self._set_search(request, search, rate, has_ids=ids is not None)
        if ids is not None:
            request.ids.extend(named("ids", texts, ids))
            if not request.ids:
                return BulkResult(0)
        return await self._act(request, dry_run, on_progress)

    @staticmethod
    def _set_search(request: w.ActOnTasksRequest, search: Search, rate: int | None, *, has_ids: bool) -> None:
        if has_ids:
            raise ValueError("ids cannot be combined with rate or with search filters such as error")
        if rate is not None:
            if not isinstance(rate, int) or not 0 < rate < 2**32:
                raise ValueError(f"rate must be a whole number of tasks per second, at least 1, not {rate!r}")
            request.rate = rate
        # A node of release 0.4.0 accepts search filters and a rate only with `search`.
        request.search.CopyFrom(request.filter)
        request.ClearField("filter")
        add_search(request.search, search)
        if request.all:
            if request.search not in (w.ListTasksRequest(), w.ListTasksRequest(one_off=True)):
                raise ValueError("all cannot be combined with filters")
            request.all, request.search.created_after = False, 0

    async def count(
        self,
        *,
        status: Status | Iterable[Status] = (),
        type: str = "",
        queue: str = "",
        **search: Unpack[Search],
    ) -> int:
        """The exact number of tasks that match. TimeoutError if the node cannot count all of them in time."""
        request = w.ListTasksRequest(status=status_numbers(status), type=type, queue=queue, count=True)
        add_search(request, search)
        page = await self._call("ListTasks", request, w.ListTasksResponse, _COUNT_SECONDS)
        if page.partial:
            raise incomplete("cannot count the tasks")
        if page.stopped:
            raise TimeoutError("the node did not count all tasks in time; add a filter such as status")
        return sum(it.count for it in page.counts)

    async def _act(
        self, request: w.ActOnTasksRequest, dry_run: bool, on_progress: Callable[[int, int], object] | None
    ) -> BulkResult:
        request.dry_run = True
        preview = await self._act_on_page(request)
        if preview.partial:
            raise incomplete("no task was changed, and the selection may be incomplete")
        if dry_run:
            return _bulk_result([preview])
        request.dry_run, request.retry, request.request_id, request.seen = False, False, str(uuid.uuid4()), preview.seen
        if not request.ids:
            request.as_of = preview.as_of
        if on_progress is not None:
            request.page_size = min(request.rate * _PROGRESS_SECONDS or _PROGRESS_TASKS, _PROGRESS_TASKS)
        pages: list[w.ActOnTasksResponse] = []
        processed, total = 0, preview.count + preview.refused
        while True:
            if on_progress is not None and inspect.isawaitable(reported := on_progress(processed, total)):
                if self._blocking:
                    if inspect.iscoroutine(reported):
                        reported.close()
                    raise TypeError("Client cannot await on_progress; pass a regular function, or use AsyncClient")
                await reported
            if pages and not request.page_token:
                if any(page.partial for page in pages):
                    raise incomplete(
                        f"{sum(it.done for it in pages)} tasks were changed, but others may have been missed"
                    )
                return _bulk_result(pages)
            pages.append(await self._act_on_page(request))
            request.page_token, request.retry = pages[-1].next_page_token, False
            processed += pages[-1].done + pages[-1].refused

    async def _act_on_page(self, request: w.ActOnTasksRequest) -> w.ActOnTasksResponse:
        return await self._call("ActOnTasks", request, w.ActOnTasksResponse, _BULK_SECONDS)

    async def workers(self) -> Sequence[WorkerInfo]:
        """The cluster's workers, sorted by name."""
        found = await self._call("WorkerAdminService/ListWorkers", a.ListWorkersRequest(), a.ListWorkersResponse)
        return [WorkerInfo.of(worker) for worker in found.workers]

    async def progress(self, id: str) -> Progress | None:
        """The progress of the latest attempt of a task's latest run, even if it has ended; None if it reported none."""
        run = (await self._call("GetStatus", w.GetTaskRequest(id=id), w.GetStatusResponse)).last_run
        if not run.run:
            return None
        found = await self._latest_execution(id, run, t.VIEW_BRIEF)
        return Progress.of(found[0].progress) if found and found[0].HasField("progress") else None

    async def _latest_execution(self, id: str, run: t.Run, view: t.View) -> Sequence[t.Execution]:
        """The latest attempt of a run, if it has any. Memory has it for a running task, even without history."""
        request = w.ListExecutionsRequest(task_id=id, run=run.run, order_by="id desc", page_size=1, view=view)
        page = await self._call("ListExecutions", request, w.ListExecutionsResponse)
        if page.partial and max((it.attempt for it in page.executions), default=0) < run.attempts:
            raise incomplete(f"cannot read the latest attempt of task {id}")
        return page.executions

    def events(self, *, queue: str | None = None, after: int | None = None) -> AsyncIterator[Event]:
        """The status changes of all tasks or of one queue's, starting after a cursor or when the iteration starts.

        The iterator never ends. After an outage of any length, it continues after the last event.
        """
        return watch(self, "" if queue is None else named("queue", nonempty, queue), after)

    def _stand_in(self) -> LocalCluster | None:
        return self._local or interception.stand_in(self)

    async def _call(
        self,
        method: str,
        request: Message,
        answer: type[M],
        takes: float = 0.0,
        pushes: dict[int, pushed.Push] | None = None,
    ) -> M:
        if local := self._stand_in():
            return await local.call(method, request, self._blocking)  # type: ignore[no-any-return]
        if method in pushed.RERUNS:
            pushed.outdate()
        nodes = relay.route(interception.nodes_of(self), self._blocking)
        return await nodes.call(_path(method), request, answer, takes, pushes)  # type: ignore[no-any-return]

    def _stream(
        self, method: str, request: Message, answer: type[M], timeout: float | None = None
    ) -> AsyncGenerator[M, None]:
        if local := self._stand_in():
            raise local.unsupported(method)
        return relay.route(interception.nodes_of(self), self._blocking).stream(_path(method), request, answer, timeout)


def _path(method: str) -> str:
    return f"/dtask.v1.{method}" if "/" in method else f"/dtask.v1.TaskService/{method}"
