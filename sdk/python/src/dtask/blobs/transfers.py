"""Saves and loads the values of a client or an attempt, without blocking an event loop."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING

from dtask import clock
from dtask.blobs.references import INLINE_BYTES_MAX, Store, is_reference, load, needs_store, save
from dtask.errors import StoreError
from dtask.transport import finish

if TYPE_CHECKING:
    from dtask.context import Context
    from dtask.v1.types_pb2 import TaskSpec

# Seconds for which an attempt repeats a transfer that fails, because a retry of the task would repeat its work.
PATIENCE = 60.0
_PAUSE_MIN, _PAUSE_MAX = 0.05, 1.0
# The cluster's limits for a broadcast's payload and for all steps of a workflow.
_BROADCAST_BYTES_MAX, _WORKFLOW_BYTES_MAX = 16 << 10, 1 << 20
# At this size, the payloads of 1,000 steps take a quarter of a workflow's limit.
_SMALL_STEP_BYTES = 256
# `dtask work` runs these types, and cannot read a store.
BUILT_IN_TYPES = ("exec", "http")


class Transfers:
    """If `blocking`, the coroutines never suspend. Otherwise they call the store in a thread."""

    __slots__ = ("_attempt", "_blocking", "_store")

    def __init__(self, store: Store | None, blocking: bool, attempt: Context | None = None) -> None:
        self._store, self._blocking, self._attempt = store, blocking, attempt

    async def load(self, data: bytes) -> bytes:
        return await self._run(partial(load, self._store, data)) if is_reference(data) else data

    async def save(self, data: bytes, inline_max: int = INLINE_BYTES_MAX) -> bytes:
        if self._store is None or not needs_store(data, inline_max):
            return data
        return await self._run(partial(save, self._store, data, inline_max))

    async def offload(self, spec: TaskSpec) -> None:
        """Replaces the large payloads of a task and its steps. A second call would store the references too."""
        if spec.type not in BUILT_IN_TYPES:
            spec.payload = await self.save(spec.payload, _BROADCAST_BYTES_MAX if spec.broadcast else INLINE_BYTES_MAX)
        kept = sum(step.ByteSize() for step in spec.steps if len(step.payload) <= INLINE_BYTES_MAX)
        # Many medium payloads can exceed the workflow's limit together.
        inline_max = INLINE_BYTES_MAX if kept <= _WORKFLOW_BYTES_MAX * 3 // 4 else _SMALL_STEP_BYTES
        for step in spec.steps:
            if step.type not in BUILT_IN_TYPES:
                step.payload = await self.save(step.payload, inline_max)

    async def _run(self, transfer: Callable[[], bytes]) -> bytes:
        until, pause = clock.monotonic() + PATIENCE, _PAUSE_MIN
        while True:
            try:
                return transfer() if self._blocking else await asyncio.to_thread(transfer)
            except StoreError as error:
                may_wait = self._attempt is not None and not self._attempt.cancelled and clock.monotonic() < until
                if error.reason != "STORE_UNAVAILABLE" or not may_wait:
                    raise
            time.sleep(pause) if self._blocking else await asyncio.sleep(pause)
            pause = min(2 * pause, _PAUSE_MAX)


class Lazy:
    """A value behind a property, which cannot await. A program that never reads it is not affected by its errors."""

    def __init__(self, data: bytes, store: Store | None, attempt: Context | None = None) -> None:
        self._data, self._store, self._attempt = data, store, attempt
        self._value: bytes | None = None
        self._error: StoreError | None = None

    async def prefetch(self) -> None:
        """After this, `get` does not block."""
        try:
            if self._value is None and self._error is None:
                self._value = await Transfers(self._store, False, self._attempt).load(self._data)
        except StoreError as error:
            self._error = error

    def get(self) -> bytes:
        if self._error is not None:
            raise self._error
        if self._value is None:
            self._value = finish(Transfers(self._store, True, self._attempt).load(self._data))
        return self._value
