"""Which node is asked, and when a call is repeated. Written once, for both ways of waiting (`transport`).

Every node answers every call: one that does not lead forwards it. So the one that answered last is asked first, and only
a node that is dead or frozen costs time: a connection that is refused costs none, silence costs two short waits.

Silence alone does not show that a node is frozen: it may be far away, and a health check waits behind the data on its
connection. A node is therefore given up only when another node answers a health check and it still does not.
A new connection to the same node counts as another node, because an outage can leave a connection silently broken.
"""

from __future__ import annotations

import asyncio
import re
import sys
import threading
import weakref
from collections.abc import AsyncGenerator, Callable
from contextlib import aclosing
from functools import partial
from typing import Any

import grpc
from google.protobuf.empty_pb2 import Empty

from dtask import clock, greenlets
from dtask.access import Access
from dtask.connections import Connection, Connections
from dtask.errors import Denied, DTaskError, OutcomeUnknown, Unreachable, in_doubt
from dtask.pushed import Demand, Push
from dtask.statuses import Silent, explain, is_broken, is_inconclusive, may_repeat, refusal_of, stream_failure
from dtask.submit_stream import REQUEST_BYTES_MAX, Refused, SubmitStream
from dtask.transport import BlockingTransport, Call, Transport
from dtask.v1 import task_pb2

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
# A stream that breaks after this many seconds had been working, even if it had nothing to send.
ESTABLISHED = 0.5
POLL = 0.01
ALIVE = "/grpc.health.v1.Health/Check"
BACKOFF_MIN, BACKOFF_MAX = 0.05, 1.0
_READS = re.compile(r"/(Get|List|Wait|Check)\w*$")


class Nodes:
    """The nodes of a cluster, behind one way of waiting."""

    def __init__(self, access: Access, transport: Transport, patience: float) -> None:
        self._servers = access.servers
        self._has_one_address = len(set(access.servers)) == 1
        self._transport = transport
        self._by_loop: dict[asyncio.AbstractEventLoop | None, Connections] = {}
        self._patience = patience
        self._current = 0
        self._in_flight: dict[Call, tuple[Connection, Any]] = {}
        self.demand = Demand()
        if isinstance(transport, BlockingTransport):
            # The threads of a stream would outlive a client that is dropped without `close`.
            weakref.finalize(self, self._connections.close_streams)

    @property
    def _connections(self) -> Connections:
        """The connections of the caller's event loop. An asyncio channel works only on the loop that opened it."""
        loop = self._transport.loop()
        if (found := self._by_loop.get(loop)) is None:
            self._drop_loops(lambda it: it.is_closed())
            found = self._by_loop[loop] = Connections(self._transport.open)
        return found

    def _drop_loops(self, is_dropped: Callable[[asyncio.AbstractEventLoop], bool]) -> None:
        """gRPC closes the channels of these loops once nothing refers to them."""
        for loop in self._by_loop.copy():
            if loop is not None and is_dropped(loop) and (connections := self._by_loop.pop(loop, None)):
                connections.clear()

    async def call(
        self, method: str, request: Any, answer: Any, takes: float = 0.0, pushes: dict[int, Push] | None = None
    ) -> Any:
        """Calls a method until a node answers. `takes`: so many seconds the answer itself may take.

        A submit with `pushes` may be streamed. That dictionary then gets the places for its results, by incarnation.

        Whoever repeats a request whose answer was lost says so in its field `retry`.
        """
        until, wait, tries = clock.monotonic() + self._patience + takes, BACKOFF_MIN, 0
        scale, may_be_applied, connections = 1, False, self._connections
        denials: dict[str, DTaskError] = {}
        while True:
            index = self._current % len(self._servers)
            server, successor = self._servers[index], index + 1
            if tries and isinstance(request, task_pb2.WaitTaskRequest):
                # A wait that began again in full would outlast the call's deadline.
                request.timeout = max(round((until - self._patience - clock.monotonic()) * 1000), 0)
            connection, failed = connections.acquire(server, takes > 0), False
            try:
                # Watching a call doubles its CPU time, so a busy client of one node goes without.
                is_trusted = self._has_one_address and not takes and connection.answered_within(TRUSTED)
                response = None if pushes is None or tries else await self._streamed(connection, request, until, pushes)
                if response is None and (is_trusted or not _can_start_thread()):
                    response = await self._transport.call(connection, method, request, answer, _timeout(until))
                elif response is None:
                    call = self._transport.begin(connection, method, request, answer, _timeout(until))
                    response = await self._watched(connection, call, request, until, scale)
                connection.answered_at = clock.monotonic()
                return response
            except grpc.RpcError as error:
                if isinstance(error, Silent):
                    successor, scale = self._servers.index(error.successor), scale * SCALE_STEP
                failed, refused = is_broken(error), explain(error, server)
                if refused.reason == "OUTCOME_UNKNOWN" and hasattr(request, "retry"):
                    request.retry = True
                may_be_applied |= refused.reason == "OUTCOME_UNKNOWN" and not _READS.search(method)
                is_in_doubt = may_be_applied and is_inconclusive(refused)
                if not (is_in_doubt or self._may_repeat(refused, server, denials)):
                    raise (in_doubt(refused) if may_be_applied and isinstance(refused, Denied) else refused) from None
            finally:
                for unused in connections.release(connection, failed=failed):
                    await self._transport.close(unused.channel)
            tries += 1
            self._current = successor
            # The delay that comes with these two covers a whole election timeout, and most elections take less.
            asked = 0 if refused.reason in ("NO_LEADER", "OUTCOME_UNKNOWN") else refused.retry_after or 0
            pause = max(asked, wait) if tries % len(self._servers) == 0 else 0
            if clock.monotonic() + pause >= until:
                refused = next(iter(denials.values()), refused)
                raise (in_doubt(refused) if may_be_applied else refused) from None
            if pause:
                await self._transport.sleep(pause)
                wait = min(wait * 2, BACKOFF_MAX)

    def _may_repeat(self, refused: DTaskError, server: str, denials: dict[str, DTaskError]) -> bool:
        """A node that is behind may not know an access token yet, so `denials` collects the answers of all nodes."""
        if refused.reason != "UNAUTHENTICATED":
            denials.pop(server, None)
            return may_repeat(refused)
        denials[server] = refused
        return denials.keys() != set(self._servers)

    async def _streamed(self, to: Connection, request: Any, until: float, pushes: dict[int, Push]) -> Any:
        """Makes the first try of a submit in the connection's stream. Returns None if that has changed nothing."""
        is_batch = isinstance(request, task_pb2.SubmitTasksRequest)
        # These tasks take longer to accept, and would hold up the submits behind them.
        is_slow = any(task.steps or task.after_task for task in (request.tasks if is_batch else [request.task]))
        if is_slow or len(message := request.SerializeToString()) > REQUEST_BYTES_MAX:
            return None
        # A stream needs threads, which a client that submits rarely does better without.
        earlier = to.recent_tasks if clock.monotonic() - to.submitted_at < TRUSTED else 0
        to.recent_tasks, to.submitted_at = earlier + (len(request.tasks) if is_batch else 1), clock.monotonic()
        if to.recent_tasks < BUSY_TASKS or _is_exiting() or greenlets.is_patched():
            return None
        if to.submits is None or to.submits.is_replaceable:
            to.submits = SubmitStream(self._transport, to, self.demand, partial(stream_failure, to.server))
        sent = to.submits.send(message, len(request.tasks) if is_batch else 0, until)
        if (results := await self._watched(to, sent, request, until, 1)) is None:
            return None
        pushes.update(sent.pushes)
        if is_batch:
            return task_pb2.SubmitTasksResponse(results=results)
        if results[0].HasField("error"):
            raise Refused(refusal_of(results[0].error))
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
            end = clock.monotonic() + seconds
            while not (await own.done(POLL) or await call.done(0)):
                if clock.monotonic() >= end:
                    return False
            if await own.done(0) and own.answered:
                silent.answered_at = clock.monotonic()
            return True

        try:
            if await survives(PATIENCE):
                return None
            for other in others:
                check(self._connections.acquire(other), _timeout(until))
            probe_at = clock.monotonic() + PATIENCE
            while not await survives(0):
                if clock.monotonic() >= probe_at:
                    probe_at = clock.monotonic() + PROBE_PERIOD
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
        self._drop_loops(lambda _: True)

    async def stream(
        self, method: str, request: Any, answer: Any, timeout: float | None = None
    ) -> AsyncGenerator[Any, None]:
        """Reads a stream. If its node is lost, `request` goes to another node, so the caller must keep its position
        in `request`. A stream that is still open after `timeout` seconds counts as lost."""
        until, wait = clock.monotonic() + self._patience, BACKOFF_MIN
        denials: dict[str, DTaskError] = {}
        while True:
            await self._find_node()
            server = self._servers[self._current % len(self._servers)]
            connection, failed = self._connections.acquire(server, is_long=True), False
            opened_at = clock.monotonic()
            try:
                async with aclosing(self._transport.stream(connection, method, request, answer, timeout)) as messages:
                    async for message in messages:
                        until, wait = clock.monotonic() + self._patience, BACKOFF_MIN
                        denials.clear()
                        yield message
                return
            except grpc.RpcError as error:
                failed, refused = is_broken(error), explain(error, server)
                timed_out = timeout is not None and error.code() is grpc.StatusCode.DEADLINE_EXCEEDED
                # A node without a leader takes some time to refuse, so a refusal proves less than a broken stream.
                if timeout is None and clock.monotonic() - opened_at >= (ESTABLISHED if failed else self._patience):
                    until, wait = clock.monotonic() + self._patience, BACKOFF_MIN
                if not (timed_out or self._may_repeat(refused, server, denials)) or clock.monotonic() >= until:
                    raise next(iter(denials.values()), refused) from None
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
    return max(until - clock.monotonic(), 0.001)
