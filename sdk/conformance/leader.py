"""A node that leads by script: what it says is decided by a check, what it hears is kept for it."""

import asyncio
import itertools
import json
import socket
import time
from collections.abc import Callable
from typing import Any

import grpc

from . import ports
from . import protocol as p

LEASE_MS = 15_000
HEARTBEAT_MS = 500
MAX_MESSAGE = 16 << 20
# Each check gives its worker a unique name that starts with this.
NAME_PREFIX = "conformance-"

_sessions = itertools.count(7_001)


class Failed(Exception):
    """The worker did not do what it must."""


class Leader:
    """One node on a port of its own."""

    def __init__(self, worker_name: str) -> None:
        self.address = ""
        self._worker_name = worker_name
        self._server: Any = None
        self._arrived: asyncio.Queue[Session | Failed] = asyncio.Queue()
        self._open: list[Session] = []

    async def start(self, port: int = 0) -> "Leader":
        handler = grpc.stream_stream_rpc_method_handler(
            self._session, p.WorkerToLeader.FromString, p.LeaderToWorker.SerializeToString
        )
        service, method = p.SESSION.strip("/").split("/")
        options = [("grpc.so_reuseport", 0), ("grpc.max_receive_message_length", MAX_MESSAGE)]
        # A worker pings an idle connection twice a second, which gRPC would answer by closing it.
        options.append(("grpc.http2.max_ping_strikes", 0))
        self._server = grpc.aio.server(options=options)
        self._server.add_generic_rpc_handlers((grpc.method_handlers_generic_handler(service, {method: handler}),))
        while not self.address:
            address = (ports.HOST, port or ports.claim())
            try:
                socket.create_server(address).close()
                self._server.add_insecure_port("%s:%d" % address)
                self.address = "%s:%d" % address
            except (OSError, RuntimeError):  # somebody has it
                await asyncio.sleep(0.05)
        await self._server.start()
        return self

    async def stop(self) -> None:
        for session in self._open:
            session.end()
        await self._server.stop(0)

    async def _session(self, _: Any, stream: Any) -> None:
        session = Session(stream)
        self._open.append(session)
        await session.listen(self._admit)

    def _admit(self, arrived: "Session | Failed") -> None:
        # A watchdog outlives its check, and even its suite, and keeps connecting to the port that its leader had.
        name = arrived.hello.name if isinstance(arrived, Session) else ""
        if isinstance(arrived, Session) and name.startswith(NAME_PREFIX) and name != self._worker_name:
            arrived.end()
        else:
            self._arrived.put_nowait(arrived)

    async def session(self, within: float = 15) -> "Session":
        """The next session that a worker opens; its Hello has arrived and is not answered."""
        try:
            while True:
                arrived = await asyncio.wait_for(self._arrived.get(), within)
                if isinstance(arrived, Failed):
                    raise arrived
                # On a busy machine the worker may have given up this one and come again.
                if not arrived.ended.is_set() or within < 1:
                    return arrived
        except TimeoutError:
            raise Failed(f"no worker connected to {self.address} within {within} s") from None

    async def welcomed(self, within: float = 15) -> "Session":
        """The next session, welcomed with all that its Hello names."""
        session = await self.session(within)
        await session.welcome()
        return session


class Session:
    """One stream of a worker."""

    _tokens = itertools.count(1_001)

    def __init__(self, stream: Any) -> None:
        self.id = next(_sessions)
        self.hello: Any = None
        # What the script decides.
        self.answers = True
        self.acknowledges = True
        self.lost: set[int] = set()
        # What the worker said.
        self.frames: list[tuple[float, Any]] = []
        self.reports: dict[int, list[Any]] = {}
        # The journal writes of each token, without immediate repeats. A check answers them itself.
        self.writes: dict[int, list[Any]] = {}
        # When the newest answered Hello or Heartbeat arrived: the worker sent it a moment before.
        self.answered_at = 0.0
        self.ended = asyncio.Event()
        self._stream = stream
        # gRPC takes one message at a time.
        self._writing = asyncio.Lock()
        self._heard = asyncio.Event()
        self._welcome_sent = False

    async def listen(self, arrived: Callable[["Session | Failed"], None]) -> None:
        reading = asyncio.create_task(self._read(arrived))
        ended = asyncio.create_task(self.ended.wait())
        try:
            await asyncio.wait({reading, ended}, return_when=asyncio.FIRST_COMPLETED)
        finally:
            self.ended.set()
            self._heard.set()
            reading.cancel()
            # What breaks a stream is the business of the checks: they see that it has ended.
            await asyncio.gather(reading, ended, return_exceptions=True)

    async def _read(self, arrived: Callable[["Session | Failed"], None]) -> None:
        while (frame := await self._stream.read()) is not grpc.aio.EOF:
            kind = frame.WhichOneof("frame")
            self.frames.append((time.monotonic(), frame))
            if self.hello is None:
                if kind != "hello":
                    return arrived(Failed(f"the first frame is {kind}; expected Hello"))
                self.hello = frame.hello
                arrived(self)
            elif kind == "heartbeat" and self.answers and self._welcome_sent:
                self.answered_at = time.monotonic()
                await self.renew(frame.heartbeat)
            elif kind == "reports":
                for report in frame.reports.reports:
                    self.reports.setdefault(report.token, []).append(report)
                if self.acknowledges:
                    await self.acknowledge(*(report.token for report in frame.reports.reports))
            elif kind == "writes":
                for write in frame.writes.writes:
                    earlier = self.writes.setdefault(write.token, [])
                    if earlier[-1:] != [write]:
                        earlier.append(write)
            self._heard.set()

    async def say(self, **frame: Any) -> None:
        async with self._writing:
            if self.ended.is_set():
                raise Failed("the stream is closed")
            await self._stream.write(p.LeaderToWorker(**frame))

    async def welcome(self, without: set[int] | None = None, heartbeat_ms: int = HEARTBEAT_MS) -> None:
        self.answered_at = self.frames[0][0]
        self._welcome_sent = True
        extends = [token for token in self.hello.tokens if token not in (without or set())]
        welcome = p.SessionWelcome(
            session=self.id, lease_ttl_ms=LEASE_MS, heartbeat_ms=heartbeat_ms, extends=extends
        )
        await self.say(welcome=welcome)

    async def renew(self, heartbeat: Any) -> None:
        extends = [token for token in heartbeat.tokens if token not in self.lost]
        await self.say(renewed=p.SessionRenewed(seq=heartbeat.seq, extends=extends))

    async def acknowledge(self, *tokens: int) -> None:
        ranges = [p.TokenRange(first=token, last=token) for token in sorted(tokens)]
        await self.say(acknowledged=p.SessionAcknowledged(ranges=ranges))

    def assignment(self, kind: str, payload: Any = None, token: int = 0, timeout_ms: int = 0) -> Any:
        return p.AttemptAssignment(
            token=token or next(self._tokens), task_id=f"{kind}-task", task_name=kind, run=1, attempt=1, kind=kind,
            payload=json.dumps(payload).encode(), scheduled_for_us=time.time_ns() // 1000, run_timeout_ms=timeout_ms,
            stores_error_class=True,
        )

    async def open(self, kind: str, payload: Any = None, token: int = 0, timeout_ms: int = 0) -> int:
        assignment = self.assignment(kind, payload, token, timeout_ms)
        await self.say(open=p.SessionOpen(assignments=[assignment]))
        return int(assignment.token)

    async def stop(self, token: int, reason: int) -> None:
        await self.say(stop=p.SessionStop(token=token, reason=reason))

    async def answer(self, token: int, sequence: int, **fields: Any) -> None:
        """Answers a journal write. `fields` are the other fields of JournalWritten."""
        written = p.JournalWritten(token=token, sequence=sequence, **fields)
        await self.say(written=p.SessionWritten(writes=[written]))

    def end(self) -> None:
        """Breaks the stream."""
        self.ended.set()

    def heard(self, kind: str) -> list[Any]:
        """All frames of one kind, in their order."""
        return [getattr(frame, kind) for _, frame in self.frames if frame.WhichOneof("frame") == kind]

    async def until(self, what: str, found: Callable[[], Any], within: float = 5) -> Any:
        """Waits until what the worker has said fits; returns what was found."""
        deadline = time.monotonic() + within
        while not (answer := found()):
            self._heard.clear()
            left = deadline - time.monotonic()
            if left <= 0 or self.ended.is_set():
                ended = "; the stream is closed" if self.ended.is_set() else ""
                raise Failed(f"did not receive {what} within {within} s{ended}")
            try:
                await asyncio.wait_for(self._heard.wait(), left)
            except TimeoutError:
                pass
        return answer

    async def report(self, token: int, within: float = 5) -> Any:
        """The first report of an attempt in this session."""
        reports = await self.until(f"a report of attempt {token}", lambda: self.reports.get(token), within)
        return reports[0]

    async def write(self, token: int, sequence: int, within: float = 10) -> Any:
        """Waits for the journal write of an attempt that has this sequence number."""

        def found() -> list[Any]:
            return [write for write in self.writes.get(token, []) if write.sequence == sequence]

        return (await self.until(f"write {sequence} of attempt {token}", found, within))[0]

    async def next_heartbeat(self, within: float = 5) -> Any:
        before = len(self.heard("heartbeat"))
        await self.until("a heartbeat", lambda: len(self.heard("heartbeat")) > before, within)
        return self.heard("heartbeat")[-1]
