"""Gives a step its idempotency key, and records that it has started when it first reads that key."""

from __future__ import annotations

import asyncio
import contextvars
import threading

from dtask.durable.replay import Replay

# The limit matters if the event loop is itself waiting for the thread, or if the cluster has no leader.
_THREAD_WAIT_SECONDS = 2.0

current: contextvars.ContextVar[StepKey | None] = contextvars.ContextVar("dtask_idempotency_key", default=None)


def idempotency_key() -> str:
    """In the body of a durable function's step: a key that is the same each time that this step of this run starts."""
    if (key := current.get()) is None:
        raise LookupError(
            "no step is running here; call dtask.idempotency_key() in the function given to flow.step, "
            "or pass a key from flow.uuid() to a child or a compensation"
        )
    return key.read()


class StepKey:
    """The key of one try. A body cannot await its record, so that write can overlap the body."""

    def __init__(self, replay: Replay, name: str, fingerprint: int) -> None:
        self._replay, self._name, self._fingerprint = replay, name, fingerprint
        self._loop, self._loop_thread = asyncio.get_running_loop(), threading.get_ident()
        self._may_write = True
        self.write: asyncio.Task[None] | None = None

    def read(self) -> str:
        if threading.get_ident() == self._loop_thread:
            self.record()
        elif self._may_write or (self.write and not self.write.done()):
            written = threading.Event()
            self._loop.call_soon_threadsafe(self._record_and_set, written)
            written.wait(_THREAD_WAIT_SECONDS)
        context = self._replay.context
        run = self._replay.key_run_of(self._name, self._fingerprint)
        return f"{context.task_id}:{run}:{self._name}@{context._scheduled_for_us}"

    def record(self) -> asyncio.Task[None] | None:
        if self._may_write and not self._replay.context.cancelled:
            # Outside the step's context, the step's timeout does not stop this task.
            write = self._replay.record_start(self._name, self._fingerprint)
            self.write = contextvars.Context().run(self._loop.create_task, write)
        self._may_write = False
        return self.write

    def close(self) -> asyncio.Task[None] | None:
        """Returns the write that must end before the next one. A thread that outlives its try writes nothing."""
        self._may_write = False
        return self.write

    def _record_and_set(self, written: threading.Event) -> None:
        if write := self.record():
            write.add_done_callback(lambda _: written.set())
        else:
            written.set()
