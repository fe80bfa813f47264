"""Which node is asked, and when a call is repeated. Written once, for both ways of waiting (`transport`).

Every node answers every call: one that does not lead forwards it. So the one that answered last is asked first, and only
a node that is dead or frozen costs time: a connection that is refused costs none, silence costs two short waits.

Silence alone does not show that a node is frozen: it may be far away, and a health check waits behind the data on its
connection. A node is therefore given up only when another node answers a health check and it still does not.
A new connection to the same node counts as another node, because an outage can leave a connection silently broken.
"""

from __future__ import annotations

import re
import sys
import threading
import time
import weakref
from collections.abc import AsyncGenerator
from contextlib import aclosing
from functools import partial
from typing import Any

import grpc
from google.protobuf.empty_pb2 import Empty

from dtask import greenlets
from dtask.access import Access
from dtask.connections import Connection, Connections
from dtask.errors import DTaskError, FieldError, OutcomeUnknown, Unreachable, refusal
from dtask.pushed import Demand, Push
from dtask.submit_stream import REQUEST_BYTES_MAX, Refused, SubmitStream
from dtask.transport import BlockingTransport, Call, Transport
from dtask.v1 import refusal_pb2, task_pb2, types_pb2

# Seconds of silence before a node gets a health check, and again before the other nodes get one.
PATIENCE = 0.25
# The upload rate that a node is given time for: 4 Mbit/s.
BYTES_PER_SECOND = 500_000
# After each failover of a call a node gets 4 times as long, because the link may be slower than assumed.
SCALE_STEP = 4
# The upload rate below which a connection is taken for broken although its node answers on a new one: 0.5 Mbit/s.
BYTES_PER_SECOND_MIN = 62_500
# While a call meets silence, each node gets a new connection this often, which has `PROBE_TIMEOUT` to answer.
PROBE_PERIOD, PROBE_TIMEOUT = 0.5, 4.0
# A connection that has answered within so many seconds is assumed to work.
TRUSTED = 1.0
# A client opens a stream once it has submitted so many tasks without a pause of `TRUSTED` seconds.
BUSY_TASKS = 20
POLL = 0.01
ALIVE = "/grpc.health.v1.Health/Check"
BACKOFF_MIN, BACKOFF_MAX = 0.05, 1.0
# A secured node closes a connection without TLS with INADEQUATE_SECURITY. gRPC reports that code only in its text.
_TLS_REQUIRED = "GOAWAY received; Error code: 12;"
_READS = re.compile(r"/(Get|List|Wait|Check)\w*$")
_LOST = (grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.CANCELLED)


class Nodes:
    """The nodes of a cluster, behind one way of waiting."""

    def __init__(self, access: Access, transport: Transport, patience: float) -> None:
        self._servers = access.servers
        self._has_one_address = len(set(access.servers)) == 1
        self._transport = transport
        self._connections = Connections(transport.open)
        self._patience = patience
        self._current = 0
        self._in_flight: dict[Call, tuple[Connection, Any]] = {}
        self.demand = Demand()
        if isinstance(transport, BlockingTransport):
            # The threads of a stream would outlive a client that is dropped without `close`.
            weakref.finalize(self, self._connections.close_streams)

    async def call(
        self, method: str, request: Any, answer: Any, takes: float = 0.0, pushes: dict[int, Push] | None = None
    ) -> Any:
        """Calls a method until a node answers. `takes`: so many seconds the answer itself may take.

        A submit with `pushes` may be streamed. That dictionary then gets the places for its results, by incarnation.

        Whoever repeats a request whose answer was lost says so in its field `retry`.
        """
        until, wait, tries = time.monotonic() + self._patience + takes, BACKOFF_MIN, 0
        scale, may_be_applied = 1, False
        while True:
            index = self._current % len(self._servers)
            server, successor = self._servers[index], index + 1
            connection, failed = self._connections.acquire(server), False
            try:
                # Watching a call doubles its CPU time, so a busy client of one node goes without.
                is_trusted = self._has_one_address and not takes and connection.answered_within(TRUSTED)
                response = None if pushes is None or tries else await self._streamed(connection, request, until, pushes)
                if response is None and (is_trusted or not _can_start_thread()):
                    response = await self._transport.call(connection, method, request, answer, _timeout(until))
                elif response is None:
                    call = self._transport.begin(connection, method, request, answer, _timeout(until))
                    response = await self._watched(connection, call, request, until, scale)
                connection.answered_at = time.monotonic()
                return response
            except grpc.RpcError as error:
                if isinstance(error, Silent):
                    successor, scale = self._servers.index(error.successor), scale * SCALE_STEP
                failed, refused = _is_broken(error), explain(error, server)
                if refused.reason == "OUTCOME_UNKNOWN" and hasattr(request, "retry"):
                    request.retry = True
                may_be_applied |= refused.reason == "OUTCOME_UNKNOWN" and not _READS.search(method)
                # A busy node can refuse a resend without having looked for the original.
                if not (_may_repeat(refused) or (may_be_applied and refused.reason == "QUEUE_FULL")):
                    raise refused from None
            finally:
                await self._release(connection, failed)
            tries += 1
            self._current = successor
            pause = max(refused.retry_after or 0, wait) if tries % len(self._servers) == 0 else 0
            if time.monotonic() + pause >= until:
                if may_be_applied and refused.reason != "OUTCOME_UNKNOWN":
                    refused = refusal("OUTCOME_UNKNOWN", f"a response was lost, and no resend succeeded: {refused.detail}")
                raise refused from None
            if pause:
                await self._transport.sleep(pause)
                wait = min(wait * 2, BACKOFF_MAX)

    async def _streamed(self, to: Connection, request: Any, until: float, pushes: dict[int, Push]) -> Any:
        """Makes the first try of a submit in the connection's stream. Returns None if that has changed nothing."""
        is_batch = isinstance(request, task_pb2.SubmitTasksRequest)
        # These tasks take longer to accept, and would hold up the submits behind them.
        is_slow = any(task.steps or task.after_task for task in (request.tasks if is_batch else [request.task]))
        if is_slow or len(message := request.SerializeToString()) > REQUEST_BYTES_MAX:
            return None
        # A stream needs threads, which a client that submits rarely does better without.
        earlier = to.recent_tasks if time.monotonic() - to.submitted_at < TRUSTED else 0
        to.recent_tasks, to.submitted_at = earlier + (len(request.tasks) if is_batch else 1), time.monotonic()
        if to.recent_tasks < BUSY_TASKS or _is_exiting() or greenlets.is_patched():
            return None
        if to.submits is None or to.submits.is_replaceable:
            to.submits = SubmitStream(self._transport, to, self.demand, partial(_stream_failure, to.server))
        sent = to.submits.send(message, len(request.tasks) if is_batch else 0, until)
        if (results := await self._watched(to, sent, request, until, 1)) is None:
            return None
        pushes.update(sent.pushes)
        if is_batch:
            return task_pb2.SubmitTasksResponse(results=results)
        if results[0].HasField("error"):
            raise Refused(_refusal_of(results[0].error))
        return results[0].accepted

    async def _watched(self, to: Connection, call: Call, request: Any, until: float, scale: int) -> Any:
        self._in_flight[call] = (to, request)
        try:
            patience = PATIENCE
            while not await call.done(patience):
                if not to.answered_within(patience) and (successor := await self._successor(to, call, until, scale)):
                    raise Silent(to.server, successor)
                patience = min(patience * 2, TRUSTED)
        except BaseException:
            call.cancel()
            raise
        finally:
            del self._in_flight[call]
        return await call.result()

    async def _successor(self, silent: Connection, call: Call, until: float, scale: int) -> str | None:
        """Returns a node that answers, if `silent` does not. Any response counts, including NOT_SERVING."""
        others = [other for other in dict.fromkeys(self._servers) if other != silent.server]
        # A call changes to a new connection to its own node only once, because a slow download is silent too.
        candidates = [*others, silent.server] if scale == 1 else others
        own = self._transport.begin(silent, ALIVE, Empty(), Empty, _timeout(until))
        checks: dict[Call, Connection] = {}

        def check(connection: Connection, timeout: float) -> None:
            checks[self._transport.begin(connection, ALIVE, Empty(), Empty, timeout)] = connection

        async def survives(seconds: float) -> bool:
            end = time.monotonic() + seconds
            while not (await own.done(POLL) or await call.done(0)):
                if time.monotonic() >= end:
                    return False
            if await own.done(0) and own.answered:
                silent.answered_at = time.monotonic()
            return True

        try:
            if await survives(PATIENCE):
                return None
            for other in others:
                check(self._connections.acquire(other), _timeout(until))
            probe_at = time.monotonic() + PATIENCE
            while not await survives(0):
                if time.monotonic() >= probe_at:
                    probe_at = time.monotonic() + PROBE_PERIOD
                    for server in candidates:
                        check(self._connections.acquire_new(server, PROBE_PERIOD / 2), PROBE_TIMEOUT)
                for ended in [it for it in checks if await it.done(0)]:
                    if not ended.answered:
                        await self._release(checks.pop(ended), failed=True)
                    elif await survives(self._grace(silent, checks[ended], scale)):
                        return None
                    else:
                        self._connections.adopt(checks[ended])
                        return checks[ended].server
            return None
        finally:
            for pending in (own, *checks):
                pending.cancel()
            for connection in checks.values():
                await self._release(connection, failed=False)

    def _grace(self, silent: Connection, answering: Connection, scale: int) -> float:
        """How many more seconds a silent connection gets, mostly for the uploads that are in flight on it."""
        size: int = sum(request.ByteSize() for to, request in self._in_flight.copy().values() if to is silent)
        if answering.server == silent.server:
            return PATIENCE + size / BYTES_PER_SECOND_MIN
        return (scale - 1) * PATIENCE + scale * size / BYTES_PER_SECOND

    async def _release(self, connection: Connection, failed: bool) -> None:
        for unused in self._connections.release(connection, failed=failed):
            await self._transport.close(unused.channel)

    async def close(self) -> None:
        for connection in self._connections.clear():
            if connection.submits is not None:
                await connection.submits.join()
            await self._transport.close(connection.channel)

    async def stream(
        self, method: str, request: Any, answer: Any, timeout: float | None = None
    ) -> AsyncGenerator[Any, None]:
        """Reads a stream. If its node is lost, `request` goes to another node, so the caller must keep its position
        in `request`. A stream that is still open after `timeout` seconds counts as lost."""
        until, wait = time.monotonic() + self._patience, BACKOFF_MIN
        while True:
            await self._find_node()
            server = self._servers[self._current % len(self._servers)]
            connection, failed = self._connections.acquire(server), False
            try:
                async with aclosing(self._transport.stream(connection, method, request, answer, timeout)) as messages:
                    async for message in messages:
                        until, wait = time.monotonic() + self._patience, BACKOFF_MIN
                        yield message
                return
            except grpc.RpcError as error:
                failed, refused = _is_broken(error), explain(error, server)
                timed_out = timeout is not None and error.code() is grpc.StatusCode.DEADLINE_EXCEEDED
                if not (timed_out or _may_repeat(refused)) or time.monotonic() >= until:
                    raise refused from None
            finally:
                await self._release(connection, failed)
            self._current += 1
            await self._transport.sleep(wait)
            wait = min(wait * 2, BACKOFF_MAX)

    async def _find_node(self) -> None:
        """Makes the current connection one that answers. A stream cannot tell, because it may have nothing to send."""
        try:
            await self.call(ALIVE, Empty(), Empty)
        except (Unreachable, OutcomeUnknown):
            raise
        except DTaskError:
            pass  # A refusal is an answer.


class Silent(grpc.RpcError):  # type: ignore[misc]
    """A node that says nothing, not even that it lives."""

    def __init__(self, server: str, successor: str) -> None:
        super().__init__(server)
        self.successor = successor


def _can_start_thread() -> bool:
    """False late in the interpreter's exit. gRPC needs a thread for a watched call, and hangs if it gets none."""
    if sys.is_finalizing():
        return False
    if getattr(threading, "_SHUTTING_DOWN", False):
        try:
            threading.Thread().start()
        except RuntimeError:
            return False
    return True


def _is_exiting() -> bool:
    return sys.is_finalizing() or getattr(threading, "_SHUTTING_DOWN", False)


def _timeout(until: float) -> float:
    return max(until - time.monotonic(), 0.001)


def _is_broken(error: Any) -> bool:
    """Whether the connection failed, as opposed to the node refusing the call."""
    if isinstance(error, Silent):
        return True
    if isinstance(error, Refused):
        return error.is_broken
    return error.code() in (*_LOST, grpc.StatusCode.DEADLINE_EXCEEDED) and _refusal_in(error) is None


def _may_repeat(refused: DTaskError) -> bool:
    if refused.reason == "OUTCOME_UNKNOWN":
        # Without a time to try again a repeat is told the same.
        return refused.retry_after is not None
    return refused.reason in ("NO_LEADER", "UNAVAILABLE")


def explain(error: Any, server: str) -> DTaskError:
    """What a failed call means. A connection that broke may have carried the request, or not: it is sent again."""
    if isinstance(error, Silent):
        return refusal("OUTCOME_UNKNOWN", f"{server} is not responding", retry_after=0.0)
    if isinstance(error, Refused):
        return error.error
    if found := _refusal_in(error):
        return found
    code, detail = error.code(), error.details() or ""
    if code is grpc.StatusCode.DEADLINE_EXCEEDED:
        return refusal("OUTCOME_UNKNOWN", f"the request to {server} timed out")
    if code in _LOST and _TLS_REQUIRED in detail:
        return refusal(
            "UNAUTHENTICATED",
            f"{server} requires authentication; set DTASK_ACCESS, or pass access=, to a file from `dtask token create`",
        )
    if code in _LOST:
        return refusal("OUTCOME_UNKNOWN" if _was_sent(detail) else "UNAVAILABLE", f"{server}: {detail}", retry_after=0.0)
    if code is grpc.StatusCode.UNAUTHENTICATED:
        return refusal("UNAUTHENTICATED", detail)
    return refusal(code.name, detail)


def _stream_failure(server: str, error: Any) -> Refused:
    return Refused(explain(error, server), is_broken=_refusal_in(error) is None)


def _was_sent(detail: str) -> bool:
    """gRPC says so of a connection that never stood; any other may have carried the request."""
    return "failed to connect" not in detail.lower() and "connection refused" not in detail.lower()


def _refusal_in(error: Any) -> DTaskError | None:
    trailers = error.trailing_metadata() or ()
    return next((_details(value) for name, value in trailers if name == "grpc-status-details-bin"), None)


def _details(status: bytes) -> DTaskError | None:
    for detail in refusal_pb2.Refusal.FromString(status).details:
        if detail.type_url.endswith("/dtask.v1.Error"):
            return _refusal_of(types_pb2.Error.FromString(detail.value))
    return None


def _refusal_of(error: types_pb2.Error) -> DTaskError:
    fields = tuple(FieldError(one.field, one.detail, one.hint) for one in error.errors)
    after = error.retry_after / 1000 if error.HasField("retry_after") else None
    return refusal(error.reason, error.detail, fields, after)
