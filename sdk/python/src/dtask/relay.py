"""Carries the client calls of a process that a handler has forked, through a helper process.

gRPC cannot be used in a fork of a process that has a call in progress, and a worker always has one. The helper is a new
interpreter. It starts with the first call and exits with its parent. Each call has its own socket and thread there.
"""

from __future__ import annotations

import asyncio
import os
import socket
import subprocess
import sys
import threading
from collections.abc import AsyncGenerator
from contextlib import suppress
from functools import cache
from multiprocessing.connection import Connection
from typing import Any

from dtask.access import Access
from dtask.errors import refusal
from dtask.nodes import Nodes
from dtask.transport import BlockingTransport, finish
from dtask.v1 import admin_pb2, task_pb2, types_pb2

_PROGRAM = "import sys; sys.path[:] = sys.argv[1:]; from dtask.relay import serve; serve()"
_MESSAGES: dict[str, Any] = vars(types_pb2) | vars(task_pb2) | vars(admin_pb2)


class _Helper:
    """The forked process's end of the helper."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._process: subprocess.Popen[bytes] | None = None

    def connect(self) -> Connection:
        with self._lock:
            if self._process is None or self._process.poll() is not None:
                self._control, theirs = socket.socketpair()
                with theirs:
                    line = [sys.executable, "-c", _PROGRAM, *map(str, sys.path)]
                    self._process = subprocess.Popen(line, stdin=theirs.fileno())
            ours, theirs = socket.socketpair()
            with theirs:
                # socket.setdefaulttimeout would make both ends non-blocking.
                for end in (ours, theirs, self._control):
                    end.setblocking(True)
                socket.send_fds(self._control, [b"\0"], [theirs.fileno()])
            return Connection(ours.detach())


_helper: _Helper | None = None


def enable() -> None:
    """Relays the calls of this process, and of the processes that it forks."""
    global _helper
    _helper = _Helper()


def _after_fork() -> None:
    if _helper is not None:
        enable()


os.register_at_fork(after_in_child=_after_fork)


def route(nodes: Nodes, blocking: bool) -> Nodes | _Relayed:
    """Returns `nodes`, or its replacement in a process that must relay its calls."""
    return nodes if _helper is None else _Relayed(_helper, nodes, blocking)


class _Relayed:
    """Has the same calls as `Nodes`."""

    def __init__(self, helper: _Helper, nodes: Nodes, blocking: bool) -> None:
        self._helper, self._blocking = helper, blocking
        self._settings = nodes._transport._access, nodes._patience  # type: ignore[attr-defined]

    async def call(self, method: str, request: Any, answer: Any, takes: float = 0.0, pushes: object = None) -> Any:
        """No results are pushed through the helper."""
        with self._begin(method, request, answer, takes) as connection:
            return answer.FromString(await self._exchange(connection, request))

    async def stream(
        self, method: str, request: Any, answer: Any, timeout: float | None = None
    ) -> AsyncGenerator[Any, None]:
        with self._begin(method, request, answer, None, timeout) as connection:
            while (response := await self._exchange(connection, request)) is not None:
                yield answer.FromString(response)

    def _begin(
        self, method: str, request: Any, answer: Any, takes: float | None, timeout: float | None = None
    ) -> Connection:
        connection = self._helper.connect()
        connection.send((self._settings, method, type(request).__name__, answer.__name__, takes, timeout))
        return connection

    async def _exchange(self, connection: Connection, request: Any) -> Any:
        """Sends the request and returns the next response. A stream's reader keeps its position in the request."""
        try:
            connection.send(request.SerializeToString())
            if not self._blocking:
                readable, loop = asyncio.Event(), asyncio.get_running_loop()
                loop.add_reader(connection, readable.set)
                try:
                    await readable.wait()
                finally:
                    loop.remove_reader(connection)
            response = connection.recv()
        except (EOFError, ConnectionError):
            raise refusal("OUTCOME_UNKNOWN", "the process that sends this forked child's requests has exited") from None
        if isinstance(response, Exception):
            raise response
        return response


def serve() -> None:
    """The helper's program. Its stdin is a socket on which a new socket arrives for each call."""
    control = socket.socket(fileno=0)
    while descriptors := socket.recv_fds(control, 1, 1)[1]:
        threading.Thread(target=_serve_call, args=[Connection(descriptors[0])], daemon=True).start()
    os._exit(0)


@cache
def _nodes(access: Access, patience: float) -> Nodes:
    return Nodes(access, BlockingTransport(access), patience)


def _serve_call(connection: Connection) -> None:
    with connection, suppress(EOFError, OSError):
        settings, method, request_type, answer_type, takes, timeout = connection.recv()
        request, answer = _MESSAGES[request_type].FromString(connection.recv()), _MESSAGES[answer_type]
        try:
            if takes is not None:
                connection.send(finish(_nodes(*settings).call(method, request, answer, takes)).SerializeToString())
            else:
                finish(_serve_stream(connection, _nodes(*settings), method, request, answer, timeout))
        except Exception as error:
            connection.send(error)


async def _serve_stream(
    connection: Connection, nodes: Nodes, method: str, request: Any, answer: Any, timeout: float | None
) -> None:
    async for response in nodes.stream(method, request, answer, timeout):
        connection.send(response.SerializeToString())
        request.ParseFromString(connection.recv())
    connection.send(None)
