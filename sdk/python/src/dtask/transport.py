"""The two ways of waiting for an answer: by blocking, and by asyncio.

Everything above is written once, as coroutines. A blocking transport never suspends them, so that `finish` runs them to
their end without an event loop.
"""

from __future__ import annotations

import asyncio
import queue
import threading
import time
from collections.abc import AsyncGenerator, Callable, Coroutine, Iterator
from contextlib import suppress
from types import BuiltinFunctionType
from typing import Any, Protocol, TypeVar

import grpc
import grpc._channel

from dtask import clock, greenlets
from dtask.access import Access
from dtask.connections import Connection, serialize

T = TypeVar("T")
_CALL_END_SECONDS = 0.02
# This function is not public. It shows the time that gRPC sees, which differs if freezegun is told to ignore gRPC.
_deadline = getattr(grpc._channel, "_deadline", lambda timeout: time.time() + timeout)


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


class Signal(Protocol):
    """Wakes one waiter, now or at its next wait."""

    def set(self) -> None: ...
    async def wait(self, seconds: float) -> None: ...


Conversation = tuple[Callable[[], Any], AsyncGenerator[Any, None]]
"""A function that cancels a call, and the call's responses."""


class Transport(Protocol):
    """Carries calls to nodes."""

    def loop(self) -> asyncio.AbstractEventLoop | None:
        """The event loop to which a channel would belong if it were opened now."""

    def open(self, server: str) -> Any:
        """Returns a new channel, which connects on its first call."""

    async def close(self, channel: Any) -> None: ...
    def begin(self, to: Connection, method: str, request: Any, answer: Any, timeout: float) -> Call: ...
    async def call(self, to: Connection, method: str, request: Any, answer: Any, timeout: float) -> Any:
        """Returns the response or raises grpc.RpcError. Cheaper than `begin`, for which gRPC starts a thread."""

    def stream(
        self, to: Connection, method: str, request: Any, answer: Any, timeout: float | None
    ) -> AsyncGenerator[Any, None]: ...
    def converse(self, to: Connection, method: str, messages: AsyncGenerator[bytes, None], answer: Any) -> Conversation:
        """Begins a call that streams in both directions."""

    def spawn(self, work: Coroutine[Any, Any, None]) -> Any:
        """Runs `work` in the background, and returns its thread or task."""

    async def join(self, spawned: Any, seconds: float) -> None: ...
    def signal(self) -> Signal: ...
    async def sleep(self, seconds: float) -> None: ...


def finish(coroutine: Coroutine[Any, Any, T]) -> T:
    """Runs a coroutine that never suspends."""
    try:
        coroutine.send(None)
    except StopIteration as end:
        return end.value  # type: ignore[no-any-return]
    raise AssertionError("a blocking transport does not suspend")


def _real(timeout: float | None) -> float | None:
    """Corrects a timeout for a replaced clock: gRPC adds it to `time.time()`, and compares the sum with the real time."""
    return None if timeout is None else timeout + clock.lag(_deadline(0))


def _silent(code: grpc.StatusCode) -> bool:
    return code in (grpc.StatusCode.DEADLINE_EXCEEDED, grpc.StatusCode.UNAVAILABLE)


class BlockingTransport:
    """Waits in the calling thread; may be used by several."""

    def __init__(self, access: Access) -> None:
        self._access = access

    def loop(self) -> None:
        return None

    def open(self, server: str) -> Any:
        return greenlets.open_channel(lambda: self._access.channel(server))

    async def close(self, channel: Any) -> None:
        greenlets.close_channel(channel)

    def begin(self, to: Connection, method: str, request: Any, answer: Any, timeout: float) -> Call:
        call = to.unary(method, answer)
        return _BlockingCall(call.future(request, _real(timeout), self._access.metadata))

    async def call(self, to: Connection, method: str, request: Any, answer: Any, timeout: float) -> Any:
        if not greenlets.is_patched():
            return to.unary(method, answer)(request, _real(timeout), self._access.metadata)
        # A direct call could not be cancelled when its greenlet is killed.
        call = self.begin(to, method, request, answer, timeout)
        try:
            return await call.result()
        finally:
            call.cancel()

    async def stream(
        self, to: Connection, method: str, request: Any, answer: Any, timeout: float | None
    ) -> AsyncGenerator[Any, None]:
        call = to.channel.unary_stream(method, serialize, answer.FromString)
        stream = call(request, timeout=_real(timeout), metadata=self._access.metadata)
        try:
            for message in stream:
                yield message
        finally:
            stream.cancel()

    def converse(self, to: Connection, method: str, messages: AsyncGenerator[bytes, None], answer: Any) -> Conversation:
        def each() -> Iterator[bytes]:
            with suppress(StopAsyncIteration):
                while True:
                    yield finish(messages.__anext__())

        call = to.channel.stream_stream(method, None, answer.FromString)(each(), metadata=self._access.metadata)

        async def responses() -> AsyncGenerator[Any, None]:
            for message in call:
                yield message

        return call.cancel, responses()

    def spawn(self, work: Coroutine[Any, Any, None]) -> Any:
        thread = threading.Thread(target=finish, args=[work], name="dtask-submits", daemon=True)
        thread.start()
        return thread

    async def join(self, spawned: Any, seconds: float) -> None:
        spawned.join(seconds)

    def signal(self) -> Signal:
        return _BlockingSignal()

    async def sleep(self, seconds: float) -> None:
        time.sleep(seconds)


class _BlockingSignal:
    def __init__(self) -> None:
        # Unlike `threading.Event`, it can be used in a signal handler.
        self._tokens: queue.SimpleQueue[None] = queue.SimpleQueue()

    def set(self) -> None:
        if self._tokens.empty():
            self._tokens.put(None)

    async def wait(self, seconds: float) -> None:
        with suppress(queue.Empty):
            self._tokens.get(timeout=seconds)


class _BlockingCall:
    def __init__(self, future: Any) -> None:
        self._future = future
        self.cancel = future.cancel
        # The future's own timeouts never expire while `time.time` is frozen.
        self._running = running = threading.Lock()
        running.acquire()
        future.add_done_callback(lambda _: running.release())

    async def done(self, within: float) -> bool:
        return self._future.done() or self._running.acquire(timeout=within)

    async def result(self) -> Any:
        return self._future.result()

    @property
    def answered(self) -> bool:
        return not _silent(self._future.code())


class AsyncTransport:
    """Waits as asyncio does, on the caller's event loop."""

    def __init__(self, access: Access) -> None:
        self._access = access

    def loop(self) -> asyncio.AbstractEventLoop | None:
        loop = asyncio._get_running_loop()
        if loop is not None and type(time.monotonic) is not BuiltinFunctionType:
            clock.keep_running(loop)
        return loop

    def open(self, server: str) -> Any:
        return self._access.channel(server, grpc.aio)

    async def close(self, channel: Any) -> None:
        await channel.close()

    def begin(self, to: Connection, method: str, request: Any, answer: Any, timeout: float) -> Call:
        call = to.unary(method, answer)
        return _AsyncCall(call(request, timeout=_real(timeout), metadata=self._access.metadata))

    async def call(self, to: Connection, method: str, request: Any, answer: Any, timeout: float) -> Any:
        call = to.unary(method, answer)
        return await call(request, timeout=_real(timeout), metadata=self._access.metadata)

    async def stream(
        self, to: Connection, method: str, request: Any, answer: Any, timeout: float | None
    ) -> AsyncGenerator[Any, None]:
        call = to.channel.unary_stream(method, serialize, answer.FromString)
        stream = call(request, timeout=_real(timeout), metadata=self._access.metadata)
        try:
            async for message in stream:
                yield message
        finally:
            stream.cancel()

    def converse(self, to: Connection, method: str, messages: AsyncGenerator[bytes, None], answer: Any) -> Conversation:
        call = to.channel.stream_stream(method, None, answer.FromString)(messages, metadata=self._access.metadata)

        async def responses() -> AsyncGenerator[Any, None]:
            try:
                async for message in call:
                    yield message
            finally:
                call.cancel()
                # gRPC reports the end of the call's operations to this event loop, which may be about to close.
                await asyncio.sleep(_CALL_END_SECONDS)

        return call.cancel, responses()

    def spawn(self, work: Coroutine[Any, Any, None]) -> Any:
        return asyncio.ensure_future(work)

    async def join(self, spawned: Any, seconds: float) -> None:
        await asyncio.wait({spawned}, timeout=seconds)

    def signal(self) -> Signal:
        return _AsyncSignal()

    async def sleep(self, seconds: float) -> None:
        await asyncio.sleep(seconds)


class _AsyncSignal:
    def __init__(self) -> None:
        self._event = asyncio.Event()

    def set(self) -> None:
        self._event.set()

    async def wait(self, seconds: float) -> None:
        timer = asyncio.get_running_loop().call_later(seconds, self.set)
        try:
            await self._event.wait()
        finally:
            timer.cancel()
        self._event.clear()


class _AsyncCall:
    def __init__(self, call: Any) -> None:
        self._call = call
        self._ended = asyncio.ensure_future(call.code())
        self.cancel = call.cancel

    async def done(self, within: float) -> bool:
        await asyncio.wait({self._ended}, timeout=within)
        return bool(self._ended.done())

    async def result(self) -> Any:
        return await self._call

    @property
    def answered(self) -> bool:
        return not _silent(self._ended.result())
