"""Carries a connection's submits and their pushed results on one `SubmitWithResults` stream.

Submits that wait while a message is being sent share the next one. The stream makes only the first try of a request:
after any failure, `Nodes` sends each one again by itself.

There is no lock, because a signal handler may submit while its thread holds one. Each side instead changes a queue
first and checks `_has_ended` afterward, so that one of them always answers a request.
"""

from __future__ import annotations

import atexit
import os
import threading
from collections import deque
from collections.abc import AsyncGenerator, Callable, Iterator
from contextlib import aclosing, suppress
from typing import Any, TypeVar

import grpc

from dtask import clock
from dtask.connections import Connection
from dtask.errors import DTaskError, refusal
from dtask.pushed import Demand, Push
from dtask.transport import BlockingTransport, Signal, Transport
from dtask.v1 import task_pb2 as w

T = TypeVar("T")
METHOD = "/dtask.v1.TaskService/SubmitWithResults"
_PUSH_RESULTS = w.SubmitWithResultsRequest(push_results=True).SerializeToString()
# A larger request would hold up the submits behind it.
REQUEST_BYTES_MAX = 256 << 10
# The limits of a shared message. A node shortens the errors of a batch's tasks after the first 100.
SHARED_TASKS_MAX, SHARED_BYTES_MAX = 100, 1 << 20
# A node forgets the oldest results that it owes beyond this number.
OWED_MAX = 100_000
# Seconds without a message after which the stream is closed, so that the node can evict the connection.
IDLE = 1.0
# Seconds for which a client that closes a stream waits for its end.
CLOSE_WAIT = 1.0
# Seconds for which submits go without a stream after the node has refused one.
REFUSED_PAUSE = 2.0


class Refused(grpc.RpcError):  # type: ignore[misc]
    """The failure of one request in a stream."""

    def __init__(self, error: DTaskError, *, is_broken: bool = False) -> None:
        self.error, self.is_broken = error, is_broken


class Request:
    """A submit in a stream. It has the methods of `transport.Call`, and its result is a list of `SubmitResult`.

    The result is None if the node has certainly not applied the request, which must then be sent by itself.
    """

    answered = True

    def __init__(self, message: bytes, batch: int, signal: Signal, until: float) -> None:
        self.message, self.batch = message, batch
        self.pushes: dict[int, Push] = {}
        self.is_cancelled = False
        self._signal, self._until = signal, until
        self._outcome: list[Any] = []

    def settle(self, outcome: Any) -> None:
        self._outcome.append(outcome)
        self._signal.set()

    async def done(self, within: float) -> bool:
        if not self._outcome:
            await self._signal.wait(max(min(within, self._until - clock.monotonic()), 0.0))
        if not self._outcome and clock.monotonic() >= self._until:
            self.cancel()
            self.settle(Refused(refusal("OUTCOME_UNKNOWN", "the request timed out"), is_broken=True))
        return bool(self._outcome)

    async def result(self) -> Any:
        if isinstance(self._outcome[0], Exception):
            raise self._outcome[0]
        return self._outcome[0]

    def cancel(self) -> None:
        self.is_cancelled = True


class SubmitStream:
    """One call of the method. It ends when it is idle or fails, and the next submit then needs another."""

    def __init__(self, transport: Transport, to: Connection, demand: Demand, explain: Callable[[Any], Refused]) -> None:
        self._transport, self._demand, self._explain = transport, demand, explain
        self._queued: deque[Request] = deque()
        self._sent: deque[tuple[int, list[Request], bool]] = deque()
        """Each unanswered message: its number, its requests, and whether it asks for pushes."""
        self._answered = 0
        self._owed: dict[int, Push] = {}
        self._has_work = transport.signal()
        self._heard_at = clock.monotonic()
        self._is_closing = self._has_ended = False
        self._paused_until = 0.0
        self._threads: set[threading.Thread] = set()
        earlier = set(threading.enumerate())
        self._cancel, responses = transport.converse(to, METHOD, self._messages(), w.SubmitWithResultsResponse)
        if isinstance(transport, BlockingTransport):
            _threaded.add(self)
        try:
            self._reader = transport.spawn(self._read(responses))
        except BaseException:
            self._end(None)
            raise
        self._threads = set(threading.enumerate()) - earlier

    @property
    def is_replaceable(self) -> bool:
        return self._is_closing and clock.monotonic() >= self._paused_until

    def send(self, message: bytes, batch: int, until: float) -> Request:
        """`message` is a `SubmitTaskRequest` with only a task, or a `SubmitTasksRequest` with `batch` tasks."""
        request = Request(message, batch, self._transport.signal(), until)
        self._queued.append(request)
        self._has_work.set()
        if self._is_closing:
            self.close()
        return request

    def close(self) -> None:
        """Ends the stream as soon as the messages that were sent are answered."""
        self._is_closing = True
        self._has_work.set()
        for request in _drain(self._queued):
            request.settle(None)

    async def join(self) -> None:
        """Closes the stream and waits for its end, so that nothing of it outlives an event loop."""
        self.close()
        if not self._has_ended:
            await self._transport.join(self._reader, CLOSE_WAIT)

    async def _messages(self) -> AsyncGenerator[bytes, None]:
        # Requests follow the answer to an empty batch. If the node refuses the stream, none of them is then in doubt.
        number = 0
        self._sent.append((number, [], False))
        yield b""
        while not self._is_closing:
            if not (self._queued and self._answered):
                await self._has_work.wait(IDLE)
                if not (self._queued or self._sent) and clock.monotonic() - self._heard_at >= IDLE:
                    self.close()
            elif requests := self._take():
                is_pushed = self._demand.add(requests[0].batch or len(requests))
                number += 1
                self._sent.append((number, requests, is_pushed))
                if self._has_ended:
                    self._fail_sent(None)
                    return
                yield b"".join([request.message for request in requests]) + _PUSH_RESULTS * is_pushed

    def _take(self) -> list[Request]:
        """Removes the requests of the next message from the queue. A batch needs a message of its own."""
        requests: list[Request] = []
        size = 0
        with suppress(IndexError):
            while len(requests) < SHARED_TASKS_MAX and size < SHARED_BYTES_MAX:
                if requests and (requests[0].batch or self._queued[0].batch):
                    break
                request = self._queued.popleft()
                if requests and request.batch:
                    # Another thread has changed the queue, which is being closed.
                    request.settle(None)
                elif not request.is_cancelled:
                    requests.append(request)
                    size += len(request.message)
        return requests

    async def _read(self, responses: AsyncGenerator[Any, None]) -> None:
        failure = None
        try:
            async with aclosing(responses):
                async for response in responses:
                    self._receive(response)
        except grpc.RpcError as error:
            failure = self._explain(error)
        finally:
            self._end(failure)

    def _receive(self, response: w.SubmitWithResultsResponse) -> None:
        self._heard_at = clock.monotonic()
        for pushed in response.pushed:
            if push := self._owed.pop(pushed.incarnation, None):
                push.settle(pushed.output if pushed.has_output else None)
        if not response.HasField("batch"):
            return
        if len(self._owed) >= OWED_MAX:
            self._forget()
        (number, requests, is_pushed), results = self._sent.popleft(), response.batch.results
        self._answered = number + 1
        if number == 0:
            self._has_work.set()
        for at, request in enumerate(requests):
            own = results if request.batch else results[at : at + 1]
            for accepted in (result.accepted for result in own if is_pushed):
                if accepted.created and accepted.incarnation:
                    self._owed[accepted.incarnation] = request.pushes[accepted.incarnation] = Push()
            request.settle(own)

    def _end(self, failure: Refused | None) -> None:
        if failure:
            self._paused_until = clock.monotonic() + REFUSED_PAUSE
        self._has_ended = True
        self.close()
        self._cancel()
        self._fail_sent(failure)
        self._forget()
        _threaded.discard(self)

    def _fail_sent(self, failure: Refused | None) -> None:
        is_broken = failure is not None and failure.is_broken
        is_refusal = failure is not None and not is_broken and failure.error.reason != "OUTCOME_UNKNOWN"
        detail = failure.error.detail if failure else "the stream was closed"
        for number, requests, _ in _drain(self._sent):
            for request in requests:
                unknown = Refused(refusal("OUTCOME_UNKNOWN", detail, retry_after=0.0), is_broken=is_broken)
                # A refusal concerns the oldest batch. Later ones may have been accepted.
                request.settle(None if is_refusal and number == self._answered else unknown)

    def _forget(self) -> None:
        while self._owed:
            self._owed.popitem()[1].settle(None)


def _drain(queue: deque[T]) -> Iterator[T]:
    with suppress(IndexError):
        while True:
            yield queue.popleft()


# The open streams of blocking clients.
_threaded: set[SubmitStream] = set()


def _stop_threads() -> None:
    """gRPC supports neither a fork nor the interpreter's exit while a call is in progress."""
    for stream in _threaded.copy():
        stream.close()
        stream._cancel()
        for thread in stream._threads - {threading.current_thread()}:
            with suppress(RuntimeError):
                thread.join(CLOSE_WAIT)


os.register_at_fork(before=_stop_threads, after_in_child=_threaded.clear)
atexit.register(_stop_threads)
