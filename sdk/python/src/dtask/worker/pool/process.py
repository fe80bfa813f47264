"""The worker's end of one child process: its pipes, its process group and its exit."""

from __future__ import annotations

import asyncio
import os
import signal
import socket
import subprocess
import sys
from collections.abc import Callable
from contextlib import ExitStack, suppress
from typing import Any

from dtask.task import Ending
from dtask.worker import watchdog
from dtask.worker.attempts import NEVER, Attempt
from dtask.worker.pool import wire

_PROGRAM = (
    "import os, sys; sys.path[:] = os.environ.pop('DTASK_CHILD_PATH').split(os.pathsep); "
    "from dtask.worker.pool.child import main; main()"
)
_READ_BYTES = 64 << 10
# Enough reads to empty the largest pipe. A process that writes without pause must not block the event loop.
_READS_MAX = 16


class Process:
    """A child in a session and process group of its own. The group also contains the child's subprocesses."""

    def __init__(self, on_message: Callable[[Process, int, Any], None]) -> None:
        self.ready = False
        self.start_error = ""
        self.tasks_done = 0
        self.has_spawned = False
        self.helpers: set[int] = set()
        """The processes that the import of the app has started. They belong to no attempt."""
        self.idle_since = NEVER
        self.attempt: Attempt | None = None
        self.ending: Ending | None = None
        """The result of a stopped or failed attempt, held back until the whole process group is dead."""
        self.interrupted = False
        self.retired = False
        """Whether the process takes no more attempts and is expected to exit."""
        self.kill_at = NEVER
        self._on_message = on_message
        self._loop = asyncio.get_running_loop()
        self._received, self._unsent = bytearray(), bytearray()
        self._old_outputs: set[int] = set()
        self._spawn()
        self.pid = self._child.pid
        self._loop.add_reader(self._replies, self._read_replies)
        self._loop.add_reader(self._output, self.read_output)

    def _spawn(self) -> None:
        with ExitStack() as child_ends, ExitStack() as worker_ends:

            def pipe(child_reads: bool) -> tuple[int, int]:
                reader, writer = os.pipe()
                ours, theirs = (writer, reader) if child_reads else (reader, writer)
                worker_ends.callback(os.close, ours)
                child_ends.callback(os.close, theirs)
                os.set_blocking(ours, False)
                return ours, theirs

            self._requests, requests = pipe(True)
            self._replies, replies = pipe(False)
            self._control, control = pipe(True)
            self._output, output = pipe(False)
            self._outputs, outputs = socket.socketpair()
            worker_ends.enter_context(self._outputs).setblocking(False)
            # The process that reads this pipe's only byte sends SIGTERM, so that no second one can hit cleanup.
            self._ticket, ticket = os.pipe()
            worker_ends.callback(os.close, self._ticket)
            with open(ticket, "wb") as writer:
                writer.write(b"t")
            passed = [requests, replies, control, self._ticket, child_ends.enter_context(outputs).fileno()]
            for console in (1, 2):
                passed.append(os.dup(console))
                child_ends.callback(os.close, passed[-1])
            flags = subprocess._args_from_interpreter_flags()  # type: ignore[attr-defined]
            # -u also turns off the buffering of C's stdout, which would delay output until a later attempt.
            self._child = subprocess.Popen(
                [sys.executable, *flags, "-u", "-c", _PROGRAM, *map(str, passed)],
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                pass_fds=passed,
                env={**os.environ, "DTASK_CHILD_PATH": os.pathsep.join(map(str, sys.path))},
                start_new_session=True,
            )
            self._pipes = worker_ends.pop_all()

    def send(self, message: object) -> bool:
        """Sends a message without blocking. Returns False if the child has exited."""
        data = wire.encode(message)
        if not self._unsent:
            try:
                data = data[os.write(self._requests, data) :]
            except BlockingIOError:
                pass
            except BrokenPipeError:
                return False
            if data:
                self._loop.add_writer(self._requests, self._send_rest)
        self._unsent += data
        return True

    def _send_rest(self) -> None:
        try:
            del self._unsent[: os.write(self._requests, self._unsent)]
        except BlockingIOError:
            return
        except BrokenPipeError:
            self._unsent.clear()
        if not self._unsent:
            self._loop.remove_writer(self._requests)

    def control(self, command: bytes) -> None:
        with suppress(BrokenPipeError):
            os.write(self._control, command)

    def terminate_if_blocked(self) -> None:
        """Sends SIGTERM to the subprocesses of a child that cannot read CANCEL, because its handler holds the GIL."""
        if self._child.poll() is None and os.read(self._ticket, 1):
            self.signal_group(signal.SIGTERM)

    def signal_group(self, number: int) -> None:
        with suppress(ProcessLookupError, PermissionError):
            os.killpg(self.pid, number)

    def _read(self, pipe: int) -> bytes:
        """Returns all that the pipe contains."""
        data = b""
        for _ in range(_READS_MAX):
            try:
                piece = os.read(pipe, _READ_BYTES)
            except BlockingIOError:
                break
            if not piece:
                self._loop.remove_reader(pipe)
            data += piece
            if len(piece) < _READ_BYTES:
                break
        return data

    def _read_replies(self) -> None:
        self._received += self._read(self._replies)
        while message := wire.take(self._received):
            self._on_message(self, *message)

    def read_output(self) -> None:
        """Copies pending output to the attempt's log, or to stderr between attempts."""
        if not (data := self._read(self._output)):
            return
        if self.attempt is not None:
            self.attempt.write_bytes(data)
        else:
            _write_stderr(data)

    def replace_output(self) -> None:
        """Changes to the child's new output pipe. Subprocesses keep the old one, which now leads to stderr."""
        try:
            new = socket.recv_fds(self._outputs, 1, 1)[1][0]
        except (OSError, IndexError):
            # The worker has no descriptor left, so the child's output would be lost.
            self.retired = True
            return self.signal_group(signal.SIGKILL)
        old = os.dup(self._output)
        self._loop.remove_reader(self._output)
        os.set_blocking(new, False)
        os.dup2(new, self._output, inheritable=False)
        os.close(new)
        self._loop.add_reader(self._output, self.read_output)
        self._old_outputs.add(old)
        self._loop.add_reader(old, self._read_old_output, old)

    def _read_old_output(self, pipe: int) -> None:
        with suppress(BlockingIOError):
            if data := os.read(pipe, _READ_BYTES):
                _write_stderr(data)
            else:
                self._close_old_output(pipe)

    def _close_old_output(self, pipe: int) -> None:
        self._loop.remove_reader(pipe)
        self._old_outputs.remove(pipe)
        os.close(pipe)

    def has_exited(self) -> bool:
        """Whether the child itself has exited. If so, its last messages have been handled."""
        if self._child.poll() is None:
            return False
        self._read_replies()
        return True

    def has_leftovers(self) -> bool:
        """Whether a process that an attempt has started is still running."""
        return self.has_spawned and watchdog.has_subprocesses(self.pid, self.helpers)

    def is_cleaning_up(self) -> bool:
        """Whether a handler that stopped when asked has left subprocesses. They may run until its attempt is killed."""
        if self.ending is None or self.attempt is None or self.attempt.outcome is None:
            return False
        try:
            # This also works without /proc.
            os.killpg(self.pid, 0)
        except OSError:
            return False
        return watchdog.has_subprocesses(self.pid)

    def reap(self) -> bool:
        """Kills what is left of an exited child's group. Once all of it is dead, closes the pipes and returns True."""
        if not watchdog.kill_group(self.pid):
            return False
        self.read_output()
        self.close()
        return True

    def close(self) -> None:
        self._loop.remove_reader(self._replies)
        self._loop.remove_reader(self._output)
        self._loop.remove_writer(self._requests)
        self._pipes.close()
        for pipe in list(self._old_outputs):
            self._close_old_output(pipe)

    def describe_exit(self) -> str:
        """For example, "exited with status 3"."""
        status = self._child.returncode
        if status == wire.EXIT_OUT_OF_MEMORY:
            return "ran out of memory"
        if status >= 0:
            return f"exited with status {status}"
        name = next((it.name for it in signal.Signals if it == -status), f"signal {-status}")
        hint = ", possibly because it ran out of memory" if -status == signal.SIGKILL else ""
        return f"was killed by {name}{hint}"


def _write_stderr(data: bytes) -> None:
    with suppress(OSError):
        wire.write_all(2, data)
