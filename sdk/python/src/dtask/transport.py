"""The two ways of waiting for an answer: by blocking, and by asyncio.

Everything above is written once, as coroutines. A blocking transport never suspends them, so that `finish` runs them to
their end without an event loop.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator, Coroutine
from typing import Any, Protocol, TypeVar

import grpc

from dtask.access import Access

T = TypeVar("T")


class Call(Protocol):
    """A call under way."""

    async def done(self, within: float) -> bool:
        """Waits for its end, for so many seconds."""

    async def result(self) -> Any:
        """The answer, or grpc.RpcError."""

    @property
    def answered(self) -> bool:
        """After its end: whether the node said anything, even a refusal."""

    def cancel(self) -> Any: ...


class Transport(Protocol):
    """Carries calls to nodes."""

    def begin(self, server: str, method: str, request: Any, answer: Any, timeout: float) -> Call: ...
    async def call(self, server: str, method: str, request: Any, answer: Any, timeout: float) -> Any:
        """Returns the response or raises grpc.RpcError. Cheaper than `begin`, for which gRPC starts a thread."""

    def stream(self, server: str, method: str, request: Any, answer: Any) -> AsyncIterator[Any]: ...
    async def sleep(self, seconds: float) -> None: ...


def finish(coroutine: Coroutine[Any, Any, T]) -> T:
    """Runs a coroutine that never suspends."""
    try:
        coroutine.send(None)
    except StopIteration as end:
        return end.value  # type: ignore[no-any-return]
    raise AssertionError("a blocking transport does not suspend")


def _serialized(request: Any) -> bytes:
    return request if isinstance(request, bytes) else request.SerializeToString()


def _silent(code: grpc.StatusCode) -> bool:
    return code in (grpc.StatusCode.DEADLINE_EXCEEDED, grpc.StatusCode.UNAVAILABLE)


class _Channels:
    """One channel to each node, made when it is first asked."""

    def __init__(self, access: Access, library: Any) -> None:
        self.access, self._library = access, library
        self.open: dict[str, Any] = {}
        self._methods: dict[tuple[Any, str], Any] = {}

    def to(self, server: str) -> Any:
        if server not in self.open:
            self.open[server] = self.access.channel(server, self._library)
        return self.open[server]

    def unary(self, server: str, method: str, answer: Any) -> Any:
        """The callable for a unary method of a node."""
        channel = self.to(server)
        if (found := self._methods.get((channel, method))) is None:
            found = channel.unary_unary(method, _serialized, answer and answer.FromString)
            self._methods[channel, method] = found
        return found

    def pop(self) -> Any:
        """Removes a channel, which the caller must close."""
        self._methods.clear()
        return self.open.popitem()[1]


class BlockingTransport:
    """Waits in the calling thread; may be used by several."""

    def __init__(self, access: Access) -> None:
        self._channels = _Channels(access, grpc)

    def begin(self, server: str, method: str, request: Any, answer: Any, timeout: float) -> Call:
        call = self._channels.unary(server, method, answer)
        return _BlockingCall(call.future(request, timeout, self._channels.access.metadata))

    async def call(self, server: str, method: str, request: Any, answer: Any, timeout: float) -> Any:
        return self._channels.unary(server, method, answer)(request, timeout, self._channels.access.metadata)

    async def stream(self, server: str, method: str, request: Any, answer: Any) -> AsyncIterator[Any]:
        call = self._channels.to(server).unary_stream(method, _serialized, answer.FromString)
        stream = call(request, metadata=self._channels.access.metadata)
        try:
            for message in stream:
                yield message
        finally:
            stream.cancel()

    async def sleep(self, seconds: float) -> None:
        time.sleep(seconds)

    def close(self) -> None:
        while self._channels.open:
            self._channels.pop().close()


class _BlockingCall:
    def __init__(self, future: Any) -> None:
        self._future = future
        self.cancel = future.cancel

    async def done(self, within: float) -> bool:
        try:
            self._future.exception(within)
        except (grpc.FutureTimeoutError, grpc.FutureCancelledError):
            return bool(self._future.done())
        return True

    async def result(self) -> Any:
        return self._future.result()

    @property
    def answered(self) -> bool:
        return not _silent(self._future.code())


class AsyncTransport:
    """Waits as asyncio does; belongs to one event loop."""

    def __init__(self, access: Access) -> None:
        self._channels = _Channels(access, grpc.aio)

    def begin(self, server: str, method: str, request: Any, answer: Any, timeout: float) -> Call:
        call = self._channels.unary(server, method, answer)
        return _AsyncCall(call(request, timeout=timeout, metadata=self._channels.access.metadata))

    async def call(self, server: str, method: str, request: Any, answer: Any, timeout: float) -> Any:
        call = self._channels.unary(server, method, answer)
        return await call(request, timeout=timeout, metadata=self._channels.access.metadata)

    async def stream(self, server: str, method: str, request: Any, answer: Any) -> AsyncIterator[Any]:
        call = self._channels.to(server).unary_stream(method, _serialized, answer.FromString)
        stream = call(request, metadata=self._channels.access.metadata)
        try:
            async for message in stream:
                yield message
        finally:
            stream.cancel()

    async def sleep(self, seconds: float) -> None:
        await asyncio.sleep(seconds)

    async def close(self) -> None:
        while self._channels.open:
            await self._channels.pop().close()


class _AsyncCall:
    def __init__(self, call: Any) -> None:
        self._call = call
        self._ended = asyncio.ensure_future(call.code())
        self.cancel = call.cancel

    async def done(self, within: float) -> bool:
        try:
            await asyncio.wait({self._ended}, timeout=within)
        except asyncio.CancelledError:
            # The caller has given up, and with him the call.
            self._call.cancel()
            raise
        return bool(self._ended.done())

    async def result(self) -> Any:
        return await self._call

    @property
    def answered(self) -> bool:
        return not _silent(self._ended.result())
