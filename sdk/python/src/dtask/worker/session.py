"""One session with a leader: frames in, frames out, and which heartbeats are answered."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Iterable
from typing import Any, NamedTuple

import grpc

from dtask.access import Access
from dtask.statuses import TLS_REQUIRED
from dtask.v1 import worker_pb2 as w
from dtask.worker import lease
from dtask.worker.uplink import Uplink

METHOD = "/dtask.v1.WorkerService/Session"
# A dead machine says nothing, and there are others.
CONNECT_WAIT = 1.0
CONNECT_WAIT_MAX = 8.0
# A new leader answers once it has woken.
WELCOME_WAIT = 3.0
# A node that has sent nothing for PROBE_AFTER gets an early heartbeat, and is given up after QUIET_MAX, as by
# `dtask work`. gRPC's keepalive cannot do that: it fails a PING that waits behind data, even while bytes arrive.
PROBE_AFTER, QUIET_MAX = 0.5, 2.0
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


class NotAdmitted(Parted):
    """The node rejects the access token. It may be behind the other nodes, and not know the token yet."""


class Refused(Exception):
    """The cluster does not want this worker, and will not want it later."""


class Timeouts:
    """The timeouts of a worker's sessions, which adapt to the link."""

    def __init__(self) -> None:
        self.silence = SILENCE_MAX
        """How long a heartbeat may stay unanswered, apart from the time for uploads."""
        self.went_silent = ""
        """The node whose silence ended the last session."""

    @property
    def quiet(self) -> float:
        """How long the node may send nothing at all, apart from the time for an upload."""
        return QUIET_MAX if self.silence == SILENCE_MAX else self.silence

    def welcomed(self, server: str, lease_seconds: float) -> None:
        """A node that went silent and still leads was only slow, for example to send a large payload."""
        longer = min(2 * self.silence, lease_seconds / 3) if server == self.went_silent else 0
        self.silence, self.went_silent = max(SILENCE_MAX, longer), ""


class Heartbeat(NamedTuple):
    """A heartbeat that is not answered yet."""

    seq: int
    sent: float
    deadline: float
    offset: int


class Session:
    """A stream to one node."""

    def __init__(self, access: Access, server: str, timeouts: Timeouts) -> None:
        self.server = server
        self.id = 0
        self.answered = 0.0
        """The sending of the newest answered Hello or Heartbeat."""
        self.unanswered: deque[Heartbeat] = deque()
        self.uplink = Uplink()
        self._timeouts = timeouts
        self._write_by: float | None = None
        self._access = access
        # A keepalive ping would time out behind a large result. Heartbeats detect a dead connection.
        self._channel = access.channel(server, grpc.aio, keepalive=False)
        self._call: Any = None
        self._beat_at = self._heard_at = self._ticked_at = 0.0
        self._every = HEARTBEAT_MAX
        self._wake = asyncio.Event()

    async def greet(self, hello: Callable[[], w.WorkerHello]) -> w.SessionWelcome:
        """Introduces the worker; the Hello is made as it is sent."""
        try:
            await self._connect()
            open_stream = self._channel.stream_stream(
                METHOD, w.WorkerToLeader.SerializeToString, w.LeaderToWorker.FromString
            )
            self._call = open_stream(metadata=self._access.metadata)
            self.answered = lease.now()
            await self._call.write(w.WorkerToLeader(hello=hello()))
            frame = await asyncio.wait_for(self._call.read(), WELCOME_WAIT)
        except grpc.RpcError as error:
            if isinstance(error, grpc.aio.AioRpcError) and error.code() in _UNWELCOME:
                raise NotAdmitted(error.details()) from None
            if isinstance(error, grpc.aio.AioRpcError) and TLS_REQUIRED in (error.details() or ""):
                raise Refused(f"{self.server} requires authentication; set DTASK_ACCESS or pass --access FILE") from None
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
        self._timeouts.welcomed(self.server, frame.welcome.lease_ttl_ms / 1000)
        self._every = min(max(frame.welcome.heartbeat_ms / 1000, 0.1), HEARTBEAT_MAX)
        self._beat_at = self.answered + self._every
        self._heard_at = self._ticked_at = lease.now()
        return frame.welcome  # type: ignore[no-any-return]

    async def _connect(self) -> None:
        """Connects to `server`. While it is silent, all nodes are tried each second, and the first to answer wins."""
        attempts = {asyncio.create_task(_is_ready(self._channel)): (self.server, self._channel)}
        retry_at = lease.now() + CONNECT_WAIT
        try:
            while attempts:
                left = retry_at - lease.now()
                done, _ = await asyncio.wait(attempts, timeout=left, return_when=asyncio.FIRST_COMPLETED)
                for attempt in done:
                    server, channel = attempts.pop(attempt)
                    if attempt.result():
                        self.server, self._channel = server, channel
                        return
                    await channel.close()
                if lease.now() >= retry_at:
                    retry_at = lease.now() + CONNECT_WAIT
                    for server in {self.server, *self._access.servers}:
                        channel = self._access.channel(server, grpc.aio, keepalive=False)
                        attempts[asyncio.create_task(_is_ready(channel))] = (server, channel)
            raise Parted("cannot connect")
        finally:
            for attempt, (_, channel) in attempts.items():
                attempt.cancel()
                await channel.close()

    async def listen(self, hear: Callable[[w.LeaderToWorker], None]) -> None:
        """Hands over each frame until the stream ends, which is an exception."""
        try:
            while (frame := await self._call.read()) is not grpc.aio.EOF:
                self._heard_at = lease.now()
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
                    self.uplink.count(frame.ByteSize())
                    # A frozen node blocks the write once the buffers are full, and then no heartbeat is made.
                    self._write_by = self._deadline()
                    await self._call.write(frame)
                    self._write_by = None
        except (grpc.RpcError, asyncio.InvalidStateError) as error:
            raise Parted(_why(error)) from None

    def wake(self) -> None:
        """Something is to be sent."""
        self._wake.set()

    def beats(self, seq: int) -> None:
        """A heartbeat is made, and sent in a moment."""
        now = lease.now()
        self.unanswered.append(Heartbeat(seq, now, self._deadline(), self.uplink.mark()))
        self._beat_at = now + self._every

    def renewed(self, seq: int) -> float | None:
        """A heartbeat is answered: when it was sent. None when a newer one was answered before."""
        beat = next((beat for beat in self.unanswered if beat.seq == seq), None)
        if beat is None:
            return None
        while self.unanswered.popleft().seq != seq:
            pass
        self.answered = beat.sent
        if self.uplink.is_full:
            self.wake()
        self.uplink.confirm(beat.offset)
        return beat.sent

    def _deadline(self) -> float:
        return lease.now() + self._timeouts.silence + self.uplink.transfer_seconds

    def tick(self) -> None:
        """Notices time: a heartbeat that is due, a leader that has gone silent."""
        now = lease.now()
        # While this event loop is blocked, it can neither ask nor listen.
        if (pause := now - self._ticked_at) > PROBE_AFTER / 2:
            self._heard_at = min(self._heard_at + pause, now)
        self._ticked_at, quiet = now, now - self._heard_at
        if quiet >= PROBE_AFTER and not self.unanswered:
            self._beat_at = now
        deadline = self.unanswered[0].deadline if self.unanswered else self._write_by
        if (deadline is not None and now > deadline) or quiet > self._timeouts.quiet + self.uplink.frame_seconds:
            self._timeouts.went_silent = self.server
            raise Parted("the node stopped responding to heartbeats")
        if now >= self._beat_at:
            self.wake()

    async def close(self) -> None:
        if self._call is not None:
            self._call.cancel()
        await self._channel.close()


async def _is_ready(channel: Any) -> bool:
    """Waits until a channel has connected, for at most CONNECT_WAIT_MAX."""
    until = lease.now() + CONNECT_WAIT_MAX
    # Unlike `channel_ready`, this tells a refused connection from a slow one.
    while (state := channel.get_state(try_to_connect=True)) is not grpc.ChannelConnectivity.READY:
        if state is grpc.ChannelConnectivity.TRANSIENT_FAILURE:
            return False
        try:
            await asyncio.wait_for(channel.wait_for_state_change(state), until - lease.now())
        except asyncio.TimeoutError:
            return False
    return True


def _why(error: BaseException) -> str:
    if isinstance(error, asyncio.TimeoutError):
        return "the node did not respond in time"
    if isinstance(error, grpc.aio.AioRpcError):
        return f"{error.code().name}: {error.details()}"
    return str(error) or type(error).__name__
