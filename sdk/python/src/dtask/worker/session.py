"""One session with a leader: frames in, frames out, and which heartbeats are answered."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Iterable
from typing import Any

import grpc

from dtask.access import Access
from dtask.v1 import worker_pb2 as w
from dtask.worker import lease

METHOD = "/dtask.v1.WorkerService/Session"
# A dead machine says nothing, and there are others.
CONNECT_WAIT = 1.0
# A new leader answers once it has woken.
WELCOME_WAIT = 3.0
# Since the sending of the oldest unanswered heartbeat: another leader can be found before handlers are stopped.
SILENCE_MAX = 4.0
HEARTBEAT_MAX = 3.0
_UNWELCOME = (grpc.StatusCode.UNAUTHENTICATED, grpc.StatusCode.PERMISSION_DENIED)


class Parted(Exception):
    """The session has ended, and another one may be tried."""


class NotLeader(Parted):
    """The node does not lead; `leader` does, as far as it knows."""

    def __init__(self, leader: str) -> None:
        super().__init__(f"the node is not the leader{f'; the leader is {leader}' if leader else ''}")
        self.leader = leader


class Refused(Exception):
    """The cluster does not want this worker, and will not want it later."""


class Session:
    """A stream to one node."""

    def __init__(self, access: Access, server: str) -> None:
        self.server = server
        self.id = 0
        self.answered = 0.0
        """The sending of the newest answered Hello or Heartbeat."""
        self.unanswered: deque[tuple[int, float]] = deque()
        self._access = access
        self._channel = access.channel(server, grpc.aio)
        self._call: Any = None
        self._beat_at = 0.0
        self._every = HEARTBEAT_MAX
        self._wake = asyncio.Event()

    async def greet(self, hello: Callable[[], w.WorkerHello]) -> w.SessionWelcome:
        """Introduces the worker; the Hello is made as it is sent."""
        try:
            await asyncio.wait_for(self._channel.channel_ready(), CONNECT_WAIT)
            open_stream = self._channel.stream_stream(
                METHOD, w.WorkerToLeader.SerializeToString, w.LeaderToWorker.FromString
            )
            self._call = open_stream(metadata=self._access.metadata)
            self.answered = lease.now()
            await self._call.write(w.WorkerToLeader(hello=hello()))
            frame = await asyncio.wait_for(self._call.read(), WELCOME_WAIT)
        except grpc.RpcError as error:
            if isinstance(error, grpc.aio.AioRpcError) and error.code() in _UNWELCOME:
                raise Refused(error.details()) from None
            raise Parted(_why(error)) from None
        except (asyncio.TimeoutError, asyncio.InvalidStateError) as error:
            raise Parted(_why(error)) from None
        if frame is grpc.aio.EOF:
            raise Parted("the node closed the stream")
        kind = frame.WhichOneof("frame")
        if kind == "not_leader":
            raise NotLeader(frame.not_leader.leader)
        if kind == "refused":
            raise Refused(frame.refused.reason)
        if kind != "welcome":
            raise Parted(f"the node sent {kind} before its welcome message")
        self.id = frame.welcome.session
        self._every = min(max(frame.welcome.heartbeat_ms / 1000, 0.1), HEARTBEAT_MAX)
        self._beat_at = self.answered + self._every
        return frame.welcome  # type: ignore[no-any-return]

    async def listen(self, hear: Callable[[w.LeaderToWorker], None]) -> None:
        """Hands over each frame until the stream ends, which is an exception."""
        try:
            while (frame := await self._call.read()) is not grpc.aio.EOF:
                hear(frame)
        except (grpc.RpcError, asyncio.InvalidStateError) as error:
            raise Parted(_why(error)) from None
        raise Parted("the node closed the stream")

    async def speak(self, frames: Callable[[bool], Iterable[w.WorkerToLeader]]) -> None:
        """Sends what there is, each time that somebody wakes it, and when a heartbeat is due."""
        try:
            while True:
                await self._wake.wait()
                self._wake.clear()
                for frame in frames(lease.now() >= self._beat_at):
                    await self._call.write(frame)
        except (grpc.RpcError, asyncio.InvalidStateError) as error:
            raise Parted(_why(error)) from None

    def wake(self) -> None:
        """Something is to be sent."""
        self._wake.set()

    def beats(self, seq: int) -> None:
        """A heartbeat is made, and sent in a moment."""
        now = lease.now()
        self.unanswered.append((seq, now))
        self._beat_at = now + self._every

    def renewed(self, seq: int) -> float | None:
        """A heartbeat is answered: when it was sent. None when a newer one was answered before."""
        sent = next((sent for number, sent in self.unanswered if number == seq), None)
        if sent is not None:
            while self.unanswered.popleft()[0] != seq:
                pass
            self.answered = sent
        return sent

    def tick(self) -> None:
        """Notices time: a heartbeat that is due, a leader that has gone silent."""
        now = lease.now()
        if self.unanswered and now - self.unanswered[0][1] > SILENCE_MAX:
            raise Parted("the node stopped responding to heartbeats")
        if now >= self._beat_at:
            self.wake()

    async def close(self) -> None:
        if self._call is not None:
            self._call.cancel()
        await self._channel.close()


def _why(error: BaseException) -> str:
    if isinstance(error, asyncio.TimeoutError):
        return "the node did not respond in time"
    if isinstance(error, grpc.aio.AioRpcError):
        return f"{error.code().name}: {error.details()}"
    return str(error) or type(error).__name__
