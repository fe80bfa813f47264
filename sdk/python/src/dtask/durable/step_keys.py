"""Gives a step its idempotency key, and records that a regular function has started when it first reads that key."""

from __future__ import annotations

import asyncio
import contextvars
import threading

from dtask.durable.replay import Replay
from dtask.errors import Cancelled

# A thread that waits for the record notices this soon that it is to stop.
_POLL_SECONDS = 0.05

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
    """The key of one try. A thread cannot await its record, so that write is a task of its own."""

    def __init__(self, replay: Replay, name: str, fingerprint: int, is_recorded: bool) -> None:
        self._replay, self._name, self._fingerprint = replay, name, fingerprint
        self._loop, self._loop_thread = asyncio.get_running_loop(), threading.get_ident()
        self.is_recorded = is_recorded
        """The journal has the step's start, or is about to get its result."""
        self._may_write = not is_recorded
        self._write: asyncio.Task[None] | None = None

    def read(self) -> str:
        context = self._replay.context
        if threading.get_ident() == self._loop_thread:
            self.record()
        elif not self.is_recorded:
            answered = threading.Event()
            self._loop.call_soon_threadsafe(self._record_and_set, answered)
            while not answered.wait(_POLL_SECONDS) and not context.cancelled:
                pass
            if not self.is_recorded:
                raise Cancelled(f"the step `{self._name}` gets no idempotency key, because its start was not recorded")
        run = self._replay.key_run_of(self._name, self._fingerprint)
        return f"{context.task_id}:{run}:{self._name}@{context._scheduled_for_us}"

    def record(self) -> asyncio.Task[None] | None:
        if self._may_write and not self._replay.context.cancelled:
            # Outside the step's context, the step's timeout does not stop this task.
            self._write = contextvars.Context().run(self._loop.create_task, self._record())
        return self.close()

    def close(self) -> asyncio.Task[None] | None:
        """Returns the write that must end before the next one. A thread that outlives its try writes nothing."""
        self._may_write = False
        return self._write

    async def _record(self) -> None:
        await self._replay.record_start(self._name, self._fingerprint)
        self.is_recorded = True

    def _record_and_set(self, answered: threading.Event) -> None:
        if write := self.record():
            write.add_done_callback(lambda _: answered.set())
        else:
            answered.set()
