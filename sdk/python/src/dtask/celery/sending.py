"""Submits Celery's messages: once for each call, whatever is repeated, and a group in one batch.

A task has its message's id. Celery reuses ids, for example in `Task.replace`, so a message whose id is taken gets the
id `ID:SENDER`.
"""

from __future__ import annotations

import uuid
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import suppress
from contextvars import ContextVar
from dataclasses import dataclass, field, replace
from functools import wraps
from typing import Any

from celery import group
from kombu.exceptions import OperationalError

from dtask.celery.broker import Broker, find
from dtask.celery.message import Message, digest, valid_name
from dtask.errors import Busy, Conflict, OutcomeUnknown, Unreachable
from dtask.spec import Call, Options
from dtask.submitting import GeneratedId

RETRIES_MAX = 10_000
# Celery decides whether a task runs again, and enforces its time limits, so the cluster's own rules stay out of the way.
_OPTIONS: Options = {"retries": RETRIES_MAX, "retry_delay": "100ms", "retry_delay_max": "5s", "timeout": "3650d"}
TRANSIENT_ERRORS = (Unreachable, OutcomeUnknown, Busy)


@dataclass
class Origin:
    """The attempt that sends messages. A repeat of it gives them the same senders, so they run only once."""

    key: object
    is_repeat: bool
    own_id: str = ""
    takes: Callable[[Outgoing], bool] = lambda _: False
    """Whether the message is not to be submitted, for example because it is the attempt's own retry."""
    _counts: Counter[tuple[str, str]] = field(default_factory=Counter)

    def sender(self, id: str, queue: str) -> str:
        self._counts[id, queue] += 1
        return digest(self.key, id, queue, self._counts[id, queue])


origin: ContextVar[Origin | None] = ContextVar("dtask_celery_origin", default=None)
_batch: ContextVar[list[Outgoing] | None] = ContextVar("dtask_celery_batch", default=None)


def new_sender(id: str, queue: str) -> str:
    attempt = origin.get()
    return attempt.sender(id, queue) if attempt else uuid.uuid4().hex[-20:]


@dataclass(frozen=True)
class Outgoing:
    """A message on its way to one queue."""

    broker: Broker
    message: Message
    queue: str
    priority: int
    is_repeat: bool
    """Whether it may have been accepted before."""

    def send(self) -> None:
        attempt, batch = origin.get(), _batch.get()
        if attempt and attempt.takes(self):
            return
        if self.broker.outbox and self._insert():
            return
        # The running task has this id, even if the cluster no longer reserves it.
        is_reused = attempt is not None and attempt.own_id == self.message.id
        if batch is None or self.is_repeat or is_reused:
            self.submit(is_reused)
        else:
            batch.append(self)

    def call(self, has_suffix: bool = False) -> Call[Any]:
        message = self.message
        options: Options = {**_OPTIONS, "queue": self.queue, "priority": self.priority}
        # Celery runs every message, whatever its id, and `submit` looks for a repeat in history itself.
        when = {"id": GeneratedId(self._id(has_suffix)), "at": message.eta(self.broker.app)}
        return Call(valid_name(message.headers["task"]), message.encode(), options, when=when)

    def submit(self, is_reused: bool = False) -> None:
        # The cluster reserves an id for only 1 hour after its task has finished, but its history lasts longer.
        if self.is_repeat and (self._is_accepted(has_suffix=False) or self._is_accepted(has_suffix=True)):
            return
        if is_reused or not (self._try(has_suffix=False) or self._is_accepted(has_suffix=False, is_taken=True)):
            # Only this sender uses the suffix, so a conflict means that it has been accepted.
            self._try(has_suffix=True)

    def _id(self, has_suffix: bool) -> str:
        return valid_name(self.message.id) + (f":{self.message.sender}" if has_suffix else "")

    def _try(self, has_suffix: bool) -> bool:
        try:
            self.broker.client.submit(self.call(has_suffix))
        except Conflict as error:
            if error.reason != "ID_CONFLICT":
                raise
            return False
        return True

    def _is_accepted(self, has_suffix: bool, is_taken: bool = False) -> bool:
        task = find(self.broker.client, self._id(has_suffix), needs_history=is_taken)
        with suppress(ValueError):
            return task is not None and isinstance(it := task.payload, dict) and it.get("sender") == self.message.sender
        return False

    def _insert(self) -> bool:
        """Writes the task to the outbox if Django is in a transaction. A relay cannot choose a free id."""
        from django.db import connections

        from dtask import outbox

        connection = connections[self.broker.outbox]
        if is_in_transaction := bool(connection.in_atomic_block):
            outbox.submit(connection, self.call(has_suffix=True), client=self.broker.client)
        return is_in_transaction


def _submit_batch(batch: list[Outgoing]) -> None:
    for client in dict.fromkeys(it.broker.client for it in batch):
        own = [it for it in batch if it.broker.client is client]
        try:
            client.submit_many(it.call() for it in own)
        except (Conflict, *TRANSIENT_ERRORS):
            # Any of them may have been accepted.
            for outgoing in own:
                replace(outgoing, is_repeat=True).submit()


def _batched(apply_tasks: Callable[..., Iterator[Any]]) -> Callable[..., Iterator[Any]]:
    """Celery sends a group's tasks one by one, and has no hook around that loop. Other brokers are not affected."""

    @wraps(apply_tasks)
    def apply(self: Any, *arguments: Any, **named: Any) -> Iterator[Any]:
        # A generator may wait for the tasks that it has already yielded. Celery wraps it in a subclass of list.
        if type(self.tasks) not in (list, tuple) or _batch.get() is not None:
            return apply_tasks(self, *arguments, **named)
        batch: list[Outgoing] = []
        token = _batch.set(batch)
        try:
            results = list(apply_tasks(self, *arguments, **named))
        finally:
            _batch.reset(token)
        try:
            _submit_batch(batch)
        except TRANSIENT_ERRORS as error:
            raise OperationalError(str(error)) from error
        return iter(results)

    return apply


group._apply_tasks = _batched(group._apply_tasks)
