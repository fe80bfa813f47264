"""Reads the status changes of tasks, and resumes at the last one after a lost connection."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import aclosing
from dataclasses import dataclass, field
from datetime import datetime
from typing import TYPE_CHECKING

from dtask import times
from dtask.errors import OutcomeUnknown, Unreachable
from dtask.model import _STATUS, Status
from dtask.v1 import task_pb2 as w

if TYPE_CHECKING:
    from dtask.operations import Operations

_RECONNECT_SECONDS = 0.5
# A node that has no leader does not return its cursor, so the request is repeated after this long.
_CURSOR_SECONDS = 5.0
_ALL_QUEUES = "*"
_LAST_CURSOR = 2**64 - 1


@dataclass(frozen=True)
class Event:
    """A status change of a task or of one of its runs. Changes in quick succession may be merged into the last one."""

    cursor: int
    """Pass it to `client.events(after=...)` to continue after this event."""
    task_id: str
    type: str
    queue: str
    run: int | None
    """The run that changed; None if the event is about the task itself."""
    status: Status | None
    at: datetime | None
    deleted: bool
    missed: bool
    """True if events up to `cursor` are lost, in which case no other field is set. List the tasks again."""
    message: w.Event = field(repr=False, compare=False)

    @classmethod
    def of(cls, it: w.Event) -> Event:
        at, status = times.moment(it.at) if it.HasField("at") else None, _STATUS.get(it.status)
        return cls(it.cursor, it.task_id, it.type, it.queue, it.run or None, status, at, it.deleted, it.missed, it)


async def current_cursor(client: Operations, queue: str) -> int:
    """The cursor of the present. Without one, a stream that breaks before its first event would skip events."""
    # A node answers a cursor from the future with a `missed` event that has the current one.
    # An access token that is limited to some queues must name one.
    request = w.WatchEventsRequest(queue=queue or _ALL_QUEUES, after=_LAST_CURSOR)
    async with aclosing(client._stream("WatchEvents", request, w.WatchEventsResponse, _CURSOR_SECONDS)) as batches:
        async for batch in batches:
            for event in batch.events:
                return event.cursor
    raise Unreachable("UNAVAILABLE", "the node closed the event stream")


async def watch(client: Operations, queue: str, after: int | None) -> AsyncIterator[Event]:
    after = await current_cursor(client, queue) if after is None else after
    request = w.WatchEventsRequest(queue=queue or _ALL_QUEUES, after=after)
    while True:
        try:
            async with aclosing(client._stream("WatchEvents", request, w.WatchEventsResponse)) as batches:
                async for batch in batches:
                    for event in batch.events:
                        request.after = event.cursor
                        yield Event.of(event)
        except (Unreachable, OutcomeUnknown) as error:
            if error.reason in ("HISTORY_UNAVAILABLE", "WRONG_PORT"):
                raise
        await client._nodes._transport.sleep(_RECONNECT_SECONDS)
