"""The journal writes of a worker's attempts, from when a durable function makes one until the leader answers it."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable

from dtask.v1 import worker_pb2 as w

# A frame of writes is cut at this size, so that heartbeats fit in between.
BYTES_PER_FRAME = 256 << 10


class Writes:
    """Each attempt has at most one write in flight."""

    def __init__(self, wake: Callable[[], None]) -> None:
        self._wake = wake
        self._in_flight: dict[int, tuple[w.JournalWrite, asyncio.Future[w.JournalWritten]]] = {}
        self.unsent: dict[int, w.JournalWrite] = {}
        """The writes in flight that have not been sent in this session."""

    async def commit(self, write: w.JournalWrite) -> w.JournalWritten:
        answer: asyncio.Future[w.JournalWritten] = asyncio.get_running_loop().create_future()
        self._in_flight[write.token], self.unsent[write.token] = (write, answer), write
        self._wake()
        try:
            return await answer
        finally:
            del self._in_flight[write.token]
            self.unsent.pop(write.token, None)

    def take_frame(self) -> w.WorkerWrites:
        writes, size = [], 0
        while self.unsent and size < BYTES_PER_FRAME:
            writes.append(self.unsent.pop(next(iter(self.unsent))))
            size += writes[-1].ByteSize()
        return w.WorkerWrites(writes=writes)

    def answered(self, answers: Iterable[w.JournalWritten]) -> None:
        for answer in answers:
            if found := self._in_flight.get(answer.token):
                write, future = found
                if write.sequence == answer.sequence and not future.done():
                    future.set_result(answer)

    def joined(self, extends: Iterable[int]) -> None:
        """A new session has extended these tokens. Its leader may have none of their writes."""
        self.unsent = {token: self._in_flight[token][0] for token in extends if token in self._in_flight}
