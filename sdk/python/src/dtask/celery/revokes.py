"""Revokes, and how a cancellation reaches Celery's result backend.

A revoke cancels the tasks that have the id and have not started. It must also stop later ones: a retry, a replacement,
or a step of a chain that has not been sent. So it leaves a *record*, which is a task that only waits until the revoke
expires. If the id is still free, a second record takes it, so that a later message gets a suffix. Only a repeated
attempt or a task with a suffix therefore has to look for a record, and a plain task pays nothing.

The cluster runs nothing for a cancelled task. A *notice* is a task that has Celery store the state and release the
chord. Its id is derived from the cancelled run, so it runs once even if several processes submit it.
"""

from __future__ import annotations

import logging
import threading
import time
from collections.abc import Collection, Iterator, Mapping
from contextlib import suppress
from datetime import datetime, timedelta, timezone
from typing import Any

from celery import states
from celery.backends.base import DisabledBackend
from celery.worker.state import REVOKE_EXPIRES

from dtask import blobs
from dtask.celery.broker import INTERNAL_QUEUE, PRIORITY_MAX, Broker, find
from dtask.celery.message import Message, digest, valid_name
from dtask.client import Client
from dtask.context import Context
from dtask.errors import Conflict, DTaskError, NotFound
from dtask.model import ENDED, Task
from dtask.spec import call
from dtask.times import microseconds
from dtask.v1 import task_pb2 as w
from dtask.v1 import types_pb2 as t

log = logging.getLogger("dtask.celery")

RECORD, NOTICE = "celery.revoked", "celery.cancelled"
_NOT_STARTED = (states.PENDING, states.RECEIVED, states.RETRY, states.REJECTED)
# A worker that starts looks this far back for cancellations. Celery keeps results for as long by default.
_LOOKBACK = timedelta(days=1)
# Consecutive searches overlap by this much, because the worker's clock is not the cluster's.
_OVERLAP = timedelta(minutes=5)
# A search reads all cancelled tasks of a queue, so one that takes long is repeated less often.
_SEARCH_PAUSE_MIN, _SEARCH_PAUSE_FACTOR = 2.0, 50


def message_of(client: Client, task: Task) -> Message:
    return Message.decode(blobs.load(client.words._store, task.message.payload))


def revoke(broker: Broker, id: str, terminate: bool) -> None:
    client, name = broker.client, valid_name(id)
    # The record comes first. A message that is sent from now on finds it, and an earlier one is listed below.
    _record(client, f"{name}:revoked")
    if (first := find(client, name)) is None and not _record(client, name):
        first = find(client, name)
    is_running = False
    for task in [*_known(client, f"{name}:"), *([first] if first else [])]:
        if task.type != RECORD and task.status not in ENDED:
            is_running |= not _cancel(client, task.id, terminate)
    backend = broker.app.backend
    # A caller that waits for the result learns of the revoke even if no worker runs.
    if not (is_running or isinstance(backend, DisabledBackend)) and backend.get_state(id) in _NOT_STARTED:
        backend.mark_as_revoked(id, "revoked")


def _known(client: Client, prefix: str) -> list[Task]:
    """The tasks with this prefix. Even a partial list has all unfinished ones, which are all that a revoke needs."""
    pages = _pages(client, w.ListTasksRequest(prefix=prefix))
    return [Task.of(task) for page in pages for task in page.tasks]


def _cancel(client: Client, id: str, terminate: bool) -> bool:
    """Returns whether the task has ended without running again."""
    with suppress(Conflict, NotFound):
        # The cluster has no "cancel unless it has started", but a paused task cannot start.
        if not terminate and client.pause(id, "a revoke is in progress").status == "running":
            client.resume(id)
        elif (task := client.cancel(id)).status == "cancelled":
            _notify(client, task.message, PRIORITY_MAX)
            return True
    return False


def revoke_stamps(client: Client, stamps: Mapping[str, Any]) -> None:
    for id in _stamp_records(stamps):
        _record(client, id)


def is_revoked(client: Client, context: Context, message: Message) -> bool:
    """Whether a revoke that had not expired when the task was submitted covers it."""
    stamps = message.headers.get("stamps") or {}
    ids = _stamp_records({name: stamps.get(name) for name in message.headers.get("stamped_headers") or ()})
    if context.attempt > 1 or ":" in context.task_id:
        ids.append(f"{valid_name(message.id)}:revoked")
    # An operator's retry is a new run, and overrides the revoke.
    records = [it for id in ids if context.run == 1 and (it := find(client, id))]
    return any(it.message.at > client.get(context.task_id).message.created_at for it in records)


def _stamp_records(stamps: Mapping[str, Any]) -> list[str]:
    lists = {name: it if isinstance(it, list | tuple) else [it] for name, it in stamps.items()}
    return [f"stamp-{digest(name, it)}:revoked" for name, values in lists.items() for it in values if it is not None]


def _record(client: Client, id: str) -> bool:
    """Returns False if another task has the id. An earlier record is extended."""
    at = datetime.now(timezone.utc) + timedelta(seconds=REVOKE_EXPIRES)
    with suppress(Conflict):
        client.submit(call(RECORD), id=id, at=at, queue=INTERNAL_QUEUE)
        return True
    if not id.endswith(":revoked"):
        return False
    try:
        client.update(id, at=at)
    except Conflict:
        # The record has expired, but its id is still reserved.
        client.delete(id, cancel=True)
        with suppress(Conflict):
            client.submit(call(RECORD), id=id, at=at, queue=INTERNAL_QUEUE)
    return True


def _notice_id(task: t.Task) -> str:
    return f"cancelled-{digest(task.id, task.incarnation, task.runs_count)}"


def _notify(client: Client, task: t.Task, priority: int) -> None:
    notice = call(NOTICE, id=task.id, incarnation=task.incarnation)
    with suppress(Conflict):
        client.submit(notice, id=_notice_id(task), queue=task.queue, priority=priority, retries=100)


def announce(broker: Broker, hostname: str, id: str, incarnation: int) -> str:
    """The handler of a notice."""
    task = find(broker.client, id, needs_history=True)
    if task is None or task.message.incarnation != incarnation or task.status != "cancelled":
        return "the task has been deleted or run again"
    request = message_of(broker.client, task).request(broker.app, hostname)
    was_terminated = any(it.status == t.EXECUTION_STATUS_CANCELLED for it in attempts(broker.client, id, None)[:1])
    request._announce_revoked("terminated" if was_terminated else "revoked", was_terminated, None, False)
    return "revoked"


def attempts(client: Client, id: str, run: int | None) -> list[t.Execution]:
    """The latest attempts of a task, newest first."""
    request = w.ListExecutionsRequest(task_id=id, run=run, order_by="id desc", page_size=1_000, view=t.VIEW_BRIEF)
    return [*client.words.block(client.words._call("ListExecutions", request, w.ListExecutionsResponse)).executions]


def watch(client: Client, queues: Collection[str], types: Collection[str], stop: threading.Event) -> None:
    """Submits a notice for each task that was cancelled in another way, such as in the web UI or by a purge."""
    since, pause = datetime.now(timezone.utc) - _LOOKBACK, 0.0
    took = 0.0
    while not stop.wait(pause):
        now, begun = datetime.now(timezone.utc), time.monotonic()
        try:
            if all([_search(client, queue, types, since) for queue in queues]):
                since = now - _OVERLAP
        except DTaskError as error:
            log.warning("cannot look for cancelled tasks, and will try again: %s", error)
            begun = time.monotonic()
        # One slow search, as on a busy machine, must not hide a terminated task for minutes.
        previous, took = took, time.monotonic() - begun
        pause = min(max(_SEARCH_PAUSE_MIN, min(previous, took) * _SEARCH_PAUSE_FACTOR), 600)


def _search(client: Client, queue: str, types: Collection[str], since: datetime) -> bool:
    """Returns whether the search was complete."""
    after = microseconds(since)
    request = w.ListTasksRequest(queue=queue, status=[t.TASK_STATUS_CANCELLED], finished_after=after)
    pages = list(_pages(client, request))
    if cancelled := [task for page in pages for task in page.tasks if task.type in types]:
        request = w.ListTasksRequest(queue=queue, type=NOTICE, created_after=after)
        known = {task.id for page in _pages(client, request) for task in page.tasks}
        for task in cancelled:
            # The lowest priority, because a purge must not replace a backlog by another one.
            if _notice_id(task) not in known:
                _notify(client, task, priority=0)
    return not any(page.partial for page in pages)


def _pages(client: Client, request: w.ListTasksRequest) -> Iterator[w.ListTasksResponse]:
    request.page_size, request.view = 1_000, t.VIEW_BRIEF
    while True:
        page = client.words.block(client.words._call("ListTasks", request, w.ListTasksResponse, 5.0))
        yield page
        if not page.next_page_token:
            return
        request.page_token = page.next_page_token
