"""The standard streams of a child.

Descriptors 1 and 2 are one pipe, which the worker copies into the running attempt's log. Output from Python, from C
and from subprocesses therefore keeps its order. Python's own output also goes to the worker's console.
"""

from __future__ import annotations

import io
import logging
import os
import socket
import sys
import threading
from contextlib import suppress
from typing import Any

from dtask.context import Context, current
from dtask.worker.log import add_log_handler
from dtask.worker.pool.source import console_handlers
from dtask.worker.pool.wire import write_all

_LINE_BYTES_MAX = 8_192


class Streams:
    """Replaces sys.stdout and sys.stderr. `stdout` and `stderr` are the descriptors of the worker's console."""

    def __init__(self, outputs: int, stdout: int, stderr: int) -> None:
        self._outputs = socket.socket(fileno=outputs)
        self._context: Context | None = None
        self._earlier_threads: set[threading.Thread] = set()
        # A handler may redirect descriptors 1 and 2.
        self.pipe = os.dup(1)
        self._tees = _Tee(self, 1, stdout), _Tee(self, 2, stderr)
        self._original: list[Any] = [_Text(tee) for tee in self._tees]
        sys.stdout, sys.stderr = self._original

    def begin(self, context: Context) -> None:
        self._original = [sys.stdout, sys.stderr]
        self._earlier_threads = set(threading.enumerate()) - {threading.main_thread()}
        self._context = context

    def end(self, new_pipe: bool) -> None:
        """Undoes the handler's redirections. With `new_pipe`, its subprocesses cannot write to later attempts' logs."""
        for stream in (sys.stdout, sys.stderr):
            with suppress(Exception):
                stream.flush()
        sys.stdout, sys.stderr = self._original
        self._context = None
        if new_pipe:
            reader, writer = os.pipe()
            socket.send_fds(self._outputs, [b"\0"], [reader])
            os.dup2(writer, self.pipe, inheritable=False)
            os.close(reader)
            os.close(writer)
        os.dup2(self.pipe, 1)
        os.dup2(self.pipe, 2)

    @property
    def capturing(self) -> bool:
        """Whether the calling code belongs to the running attempt, and not to a thread that an earlier one has left."""
        if (context := current.get()) is not None:
            return context is self._context
        return self._context is not None and threading.current_thread() not in self._earlier_threads

    def capture_logging(self) -> None:
        """Adds log records to the attempt's log. Console handlers bypass the pipe, or records would appear twice."""
        stdout, stderr = (
            open(tee.console, "w", buffering=1, encoding="utf-8", errors="backslashreplace", closefd=False)
            for tee in self._tees
        )
        for logger in (logging.getLogger(), *logging.getLogger().manager.loggerDict.values()):
            for handler in console_handlers(logger) if isinstance(logger, logging.Logger) else ():
                # Some handlers look up sys.stderr for each record and have no stream to replace.
                with suppress(AttributeError):
                    handler.setStream(stdout if handler.stream is sys.stdout else stderr)
        if logging.lastResort:
            logging.lastResort = logging.StreamHandler(stderr)
            logging.lastResort.setLevel(logging.WARNING)
        add_log_handler()

    def write_log(self, context: Context, text: str) -> None:
        """Writes to the attempt's log only, unless the attempt has ended."""
        if context is self._context:
            write_all(self.pipe, text.encode(errors="replace"))


class _Text(io.TextIOWrapper):
    """A standard stream that stays usable for later attempts."""

    def __init__(self, tee: _Tee) -> None:
        super().__init__(tee, "utf-8", "backslashreplace", write_through=True)

    def detach(self) -> Any:
        return self.buffer


class _Tee(io.RawIOBase):
    """Writes to the attempt's log at once, and to the console in whole lines so that children do not mix theirs."""

    def __init__(self, streams: Streams, descriptor: int, console: int) -> None:
        self._streams, self._descriptor, self.console = streams, descriptor, console
        self.name = "<stdout>" if descriptor == 1 else "<stderr>"
        self._line = b""

    def writable(self) -> bool:
        return True

    def close(self) -> None:
        self.flush()

    def fileno(self) -> int:
        return self._descriptor

    def write(self, buffer: Any) -> int:
        data = bytes(buffer)
        if self._streams.capturing:
            write_all(self._streams.pipe, data)
        self._line += data
        if b"\n" in data or len(self._line) > _LINE_BYTES_MAX:
            self.flush()
        return len(data)

    def flush(self) -> None:
        line, self._line = self._line, b""
        with suppress(OSError):
            write_all(self.console, line)
