"""The counts, limits, pauses and purges of one queue."""

from __future__ import annotations

from collections.abc import Callable, Coroutine, Sequence
from dataclasses import dataclass, field
from functools import wraps
from typing import TYPE_CHECKING, Any, Concatenate, ParamSpec, TypeVar

from dtask.option_values import count, flag, named, text, texts
from dtask.transport import finish
from dtask.v1 import admin_pb2 as a

if TYPE_CHECKING:
    from dtask.operations import BulkResult, Operations

P = ParamSpec("P")
T = TypeVar("T")


@dataclass(frozen=True)
class QueueCounts:
    """The numbers of a queue's tasks by status. Those of finished tasks are None if they were not requested."""

    waiting: int
    """Runs that are delayed or paused, or that wait for a retry, for another task or for their concurrency key."""
    ready: int
    running: int
    succeeded: int | None
    failed: int | None
    cancelled: int | None
    skipped: int | None
    paused: bool
    """Whether the queue is paused."""
    message: a.Queue = field(repr=False, compare=False)
    """The protocol's message, which also has the queue's limits."""


class AsyncQueue:
    """A queue, as `AsyncClient.queue(name)` returns it. A queue does not have to be created."""

    def __init__(self, client: Operations, name: str) -> None:
        self._client, self.name = client, named("queue", text, name)
        # In the filter of a purge, either one would select other queues too.
        if not self.name or self.name.endswith("*"):
            raise ValueError(f"invalid queue name {name!r}; pass the name of one queue, such as 'default'")

    async def counts(self, *, finished: bool = True) -> QueueCounts:
        """Counts the queue's tasks. With `finished=False`, the call is cheap and needs no history database."""
        queue = await self._call("GetQueue", a.GetQueueRequest(name=self.name, count_finished=finished))
        statuses = ("succeeded", "failed", "cancelled", "skipped")
        ended = {status: getattr(queue.finished, status) if finished else None for status in statuses}
        paused = queue.HasField("paused")
        waiting = queue.waiting + queue.behind
        return QueueCounts(waiting, queue.ready, queue.running, **ended, paused=paused, message=queue)

    async def pause(self, note: str = "") -> None:
        """Starts no more attempts until `resume`. Running attempts continue, and tasks are still accepted."""
        await self._call("PauseQueue", a.PauseQueueRequest(name=self.name, note=note))

    async def resume(self) -> None:
        """Resumes the queue if it is paused."""
        await self._call("ResumeQueue", a.ResumeQueueRequest(name=self.name))

    async def limit(
        self,
        *,
        concurrency: int | None = None,
        rate: str | None = None,
        per_key: int | None = None,
        key_rate: str | None = None,
        burst: int | None = None,
        ordered: bool | None = None,
        reset: Sequence[str] = (),
    ) -> None:
        """Sets the given limits across all workers, and removes those named in `reset`. A rate looks like "100/1m"."""
        request = a.LimitQueueRequest(name=self.name, reset=named("reset", texts, reset))
        for name, convert, value in [
            ("concurrency", count, concurrency),
            ("rate", text, rate),
            ("per_key", count, per_key),
            ("key_rate", text, key_rate),
            ("burst", count, burst),
            ("ordered", flag, ordered),
        ]:
            if value is not None:
                setattr(request, name, named(name, convert, value))
        await self._call("LimitQueue", request)

    async def purge(self, *, dry_run: bool = False) -> BulkResult:
        """Cancels the queue's one-off tasks that are not running, including delayed ones. Schedules and hooks stay."""
        return await self._client.bulk("cancel", queue=self.name, status="pending", recurring=False, dry_run=dry_run)

    async def _call(self, method: str, request: Any) -> a.Queue:
        return await self._client._call(f"QueueService/{method}", request, a.Queue)


def _blocking(
    method: Callable[Concatenate[AsyncQueue, P], Coroutine[Any, Any, T]],
) -> Callable[Concatenate[Queue, P], T]:
    @wraps(method)
    def call(queue: Queue, /, *arguments: P.args, **named: P.kwargs) -> T:
        return finish(method(queue._queue, *arguments, **named))

    return call


class Queue:
    """A queue, as `Client.queue(name)` returns it. A queue does not have to be created."""

    def __init__(self, queue: AsyncQueue) -> None:
        self._queue, self.name = queue, queue.name

    counts = _blocking(AsyncQueue.counts)
    pause = _blocking(AsyncQueue.pause)
    resume = _blocking(AsyncQueue.resume)
    limit = _blocking(AsyncQueue.limit)
    purge = _blocking(AsyncQueue.purge)
