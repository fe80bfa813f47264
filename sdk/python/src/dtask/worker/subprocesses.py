"""A subprocess that a handler has started: whether it is alive, and how to kill it."""

from __future__ import annotations

import io
import os
import signal
from collections.abc import Callable, Iterable
from contextlib import suppress
from pathlib import Path
from typing import Any

from dtask.worker import watchdog


class Subprocess:
    """`returncode` asks the library that has started the process, without waiting for it."""

    def __init__(self, pid: int, returncode: Callable[[], int | None]) -> None:
        self.pid, self.returncode = pid, returncode

    @property
    def is_alive(self) -> bool:
        """Whether it runs in the worker's process group. Unlike `poll`, this leaves the exit status to its owner."""
        with suppress(OSError):
            if Path(f"/proc/{self.pid}/stat").read_bytes().rpartition(b") ")[2].startswith(b"Z"):
                return False
        with suppress(OSError):
            return self.returncode() is None and os.getpgid(self.pid) == os.getpgrp()
        return False


class _UnbufferedPipe(io.FileIO):
    def readline(self, size: int | None = -1, /) -> bytes:
        return super().readline(size)


def interruptible(pipe: Any) -> Any:
    """Returns the pipe in a form that raises a pending Cancelled from the read that the kill of a subprocess ends.

    Python raises it only in Python code. `for line in pipe` runs none at the end of the file, so the loop would end
    normally, and Cancelled would hit the `finally` block after it. A text pipe's decoder is Python code already.
    """
    if type(pipe) is io.BufferedReader and type(raw := pipe.raw) is io.FileIO:
        # The reference cycle does not keep the descriptor open, because `pipe` closes it.
        vars(raw)["readinto"] = lambda buffer: io.FileIO.readinto(raw, buffer)
    elif type(pipe) is io.FileIO:
        # Here such a cycle would keep the descriptor open.
        with suppress(OSError):
            original, pipe = pipe, _UnbufferedPipe(os.dup(pipe.fileno()))
            original.close()
    return pipe


def kill(processes: Iterable[Subprocess]) -> None:
    """Kills the processes and their descendants."""
    if pids := [it.pid for it in processes]:
        watchdog.kill_subprocesses(os.getpid(), only=pids)
        # Without /proc, only the processes themselves can be found.
        for pid in pids:
            with suppress(OSError):
                os.kill(pid, signal.SIGKILL)
