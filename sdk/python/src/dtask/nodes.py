"""Which node is asked, and when a call is repeated. Written once, for both ways of waiting (`transport`).

Every node answers every call: one that does not lead forwards it. So the one that answered last is asked first, and only
a node that is dead or frozen costs time: a connection that is refused costs none, silence costs two short waits.

Silence alone does not show that a node is frozen: it may be far away, and a health check waits behind the data on its
connection. A node is therefore given up only when another node answers a health check and it still does not.
"""

from __future__ import annotations

import time
from collections.abc import AsyncIterator
from typing import Any

import grpc

from dtask.access import Access
from dtask.errors import DTaskError, FieldError, refusal
from dtask.transport import Call, Transport
from dtask.v1 import refusal_pb2, types_pb2

# Seconds of silence before a node gets a health check, and again before the other nodes get one.
PATIENCE = 0.25
# The upload rate that a node is given time for: 4 Mbit/s.
BYTES_PER_SECOND = 500_000
# After each failover of a call a node gets 4 times as long, because the link may be slower than assumed.
SCALE_STEP = 4
POLL = 0.01
ALIVE = "/grpc.health.v1.Health/Check"
BACKOFF_MIN, BACKOFF_MAX = 0.05, 1.0
# A secured node closes a connection without TLS with INADEQUATE_SECURITY. gRPC reports that code only in its text.
_TLS_REQUIRED = "GOAWAY received; Error code: 12;"
_LOST = (grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.CANCELLED)


class Nodes:
    """The nodes of a cluster, behind one way of waiting."""

    def __init__(self, access: Access, transport: Transport, patience: float) -> None:
        self._servers = access.servers
        self._has_one_address = len(set(access.servers)) == 1
        self._transport = transport
        self._patience = patience
        self._current = 0
        self._in_flight: dict[Call, tuple[str, Any]] = {}

    async def call(self, method: str, request: Any, answer: Any, takes: float = 0.0) -> Any:
        """Calls a method until a node answers. `takes`: so many seconds the answer itself may take.

        Whoever repeats a request whose answer was lost says so in its field `retry`.
        """
        until, wait, tries = time.monotonic() + self._patience + takes, BACKOFF_MIN, 0
        scale = 1
        while True:
            index = self._current % len(self._servers)
            server, successor = self._servers[index], index + 1
            try:
                return await self._ask(server, method, request, answer, until, scale)
            except grpc.RpcError as error:
                if isinstance(error, Silent):
                    successor, scale = self._servers.index(error.successor), scale * SCALE_STEP
                refused = explain(error, server)
                if refused.reason == "OUTCOME_UNKNOWN" and hasattr(request, "retry"):
                    request.retry = True
                if not _may_repeat(refused):
                    raise refused from None
            tries += 1
            self._current = successor
            pause = max(refused.retry_after or 0, wait) if tries % len(self._servers) == 0 else 0
            if time.monotonic() + pause >= until:
                raise refused from None
            if pause:
                await self._transport.sleep(pause)
                wait = min(wait * 2, BACKOFF_MAX)

    async def _ask(self, server: str, method: str, request: Any, answer: Any, until: float, scale: int) -> Any:
        if self._has_one_address:
            # No other node could take over, so nothing needs to watch the call.
            return await self._transport.call(server, method, request, answer, _timeout(until))
        call = self._begin(server, method, request, answer, until)
        self._in_flight[call] = (server, request)
        try:
            patience = PATIENCE
            while not await call.done(patience):
                if successor := await self._successor(server, call, until, scale):
                    raise Silent(server, successor)
                patience = min(patience * 2, 2.0)
        except BaseException:
            call.cancel()
            raise
        finally:
            del self._in_flight[call]
        return await call.result()

    async def _successor(self, server: str, call: Call, until: float, scale: int) -> str | None:
        """Returns a node that answers, if `server` stays silent. Any response counts, including NOT_SERVING."""
        others = [other for other in dict.fromkeys(self._servers) if other != server]
        own = self._begin(server, ALIVE, b"", None, until)
        checks: dict[str, Call] = {}

        async def survives(seconds: float) -> bool:
            end = time.monotonic() + seconds
            while not (await call.done(POLL) or await own.done(0)):
                if time.monotonic() >= end:
                    return False
            return True

        try:
            if await survives(PATIENCE):
                return None
            checks = {other: self._begin(other, ALIVE, b"", None, until) for other in others}
            while checks and not await survives(0):
                for other, check in list(checks.items()):
                    if await check.done(0) and checks.pop(other).answered:
                        size = sum(it.ByteSize() for to, it in self._in_flight.copy().values() if to == server)
                        grace = (scale - 1) * PATIENCE + scale * size / BYTES_PER_SECOND
                        return None if await survives(grace) else other
            return None
        finally:
            for check in (own, *checks.values()):
                check.cancel()

    def _begin(self, server: str, method: str, request: Any, answer: Any, until: float) -> Call:
        return self._transport.begin(server, method, request, answer, _timeout(until))

    async def stream(self, method: str, request: Any, answer: Any) -> AsyncIterator[Any]:
        """Reads a stream. When its node is lost another one gets `request` as it is then: the reader keeps in it where
        he has come to."""
        until, wait = time.monotonic() + self._patience, BACKOFF_MIN
        while True:
            server = self._servers[self._current % len(self._servers)]
            try:
                async for message in self._transport.stream(server, method, request, answer):
                    until, wait = time.monotonic() + self._patience, BACKOFF_MIN
                    yield message
                return
            except grpc.RpcError as error:
                refused = explain(error, server)
                if not _may_repeat(refused) or time.monotonic() >= until:
                    raise refused from None
            self._current += 1
            await self._transport.sleep(wait)
            wait = min(wait * 2, BACKOFF_MAX)


class Silent(grpc.RpcError):  # type: ignore[misc]
    """A node that says nothing, not even that it lives."""

    def __init__(self, server: str, successor: str) -> None:
        super().__init__(server)
        self.successor = successor


def _timeout(until: float) -> float:
    return max(until - time.monotonic(), 0.001)


def _may_repeat(refused: DTaskError) -> bool:
    if refused.reason == "OUTCOME_UNKNOWN":
        # Without a time to try again a repeat is told the same.
        return refused.retry_after is not None
    return refused.reason in ("NO_LEADER", "UNAVAILABLE")


def explain(error: Any, server: str) -> DTaskError:
    """What a failed call means. A connection that broke may have carried the request, or not: it is sent again."""
    if isinstance(error, Silent):
        return refusal("OUTCOME_UNKNOWN", f"{server} is not responding", retry_after=0.0)
    for name, value in error.trailing_metadata() or ():
        if name == "grpc-status-details-bin":
            if found := _details(value):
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


def _was_sent(detail: str) -> bool:
    """gRPC says so of a connection that never stood; any other may have carried the request."""
    return "failed to connect" not in detail.lower() and "connection refused" not in detail.lower()


def _details(status: bytes) -> DTaskError | None:
    for detail in refusal_pb2.Refusal.FromString(status).details:
        if detail.type_url.endswith("/dtask.v1.Error"):
            error = types_pb2.Error.FromString(detail.value)
            fields = tuple(FieldError(one.field, one.detail, one.hint) for one in error.errors)
            after = error.retry_after / 1000 if error.HasField("retry_after") else None
            return refusal(error.reason, error.detail, fields, after)
    return None
