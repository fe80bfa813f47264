"""Commits the writes of one attempt, and holds guards and a step's result back for the next one.

"Held entries" in docs/internals/durable-functions.md states the rules.
"""

from __future__ import annotations

import asyncio
import contextvars
from collections.abc import Callable, Coroutine, Iterable, Sequence
from typing import Any

from dtask.v1 import worker_pb2 as w

# A write has room for these beside a race with the most candidates.
_GUARDS_MAX = 100
# A larger result is written at once, because a write has a limit for all of its values.
_RESULT_BYTES_MAX = 64 << 10


class Writer:
    def __init__(self, send: Callable[[w.JournalWrite], Coroutine[Any, Any, w.JournalWritten]], may_hold: bool) -> None:
        self._send, self._may_hold = send, may_hold
        self.guards: list[w.JournalEntry] = []
        self._result: w.JournalEntry | None = None
        self._idle: asyncio.Handle | None = None
        """Runs only if the function waits for something else while its result is held."""
        self._writing: asyncio.Task[w.JournalWritten] | None = None
        """The write that `_idle` has started."""

    @property
    def has_result(self) -> bool:
        """Whether the function has got a result that is not known to be committed."""
        return self._result is not None or self._writing is not None

    async def add_guard(self, entry: w.JournalEntry) -> None:
        if self._may_hold and len(self.guards) + 1 < _GUARDS_MAX:
            self.guards.append(entry)
        else:
            await self.write([entry])

    def hold_result(self, entry: w.JournalEntry) -> bool:
        """Returns False if the caller must write the entry instead."""
        if may_hold := self._may_hold and len(entry.value) <= _RESULT_BYTES_MAX:
            # In the attempt's context, the write would count as work that the function has left running.
            self._idle = asyncio.get_running_loop().call_soon(self._write_idle, context=contextvars.Context())
            self._result = entry
        return may_hold

    async def write(
        self, entries: Sequence[w.JournalEntry], tasks: Iterable[bytes] = (), forget: str = ""
    ) -> w.JournalWritten:
        """Commits the held entries, followed by these."""
        if self._writing is not None:
            await self.flush()
        guards, self.guards = self.guards, []
        if forget:
            guards = [it for it in guards if not it.name.startswith(f"{forget}/")]
        entries = [*self._take_result(), *guards, *entries]
        return await self._send(w.JournalWrite(forget=forget, entries=entries, tasks=tasks))

    async def flush(self) -> None:
        """Returns once the latest result is committed. Guards stay held."""
        if self._result is not None:
            await self._send(w.JournalWrite(entries=self._take_result()))
        elif self._writing is not None:
            await asyncio.shield(self._writing)
            self._writing = None

    def close(self) -> None:
        """No write may outlive its attempt."""
        self._take_result()
        if self._writing is not None and not self._writing.cancel() and not self._writing.cancelled():
            self._writing.exception()

    def _take_result(self) -> list[w.JournalEntry]:
        if self._result is None or self._idle is None:
            return []
        self._idle.cancel()
        result, self._result = self._result, None
        return [result]

    def _write_idle(self) -> None:
        self._writing = asyncio.create_task(self._send(w.JournalWrite(entries=self._take_result())))
