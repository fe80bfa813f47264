"""A subprocess that a handler has started: whether it is alive, who waits for it, and how to kill it."""

from __future__ import annotations

import asyncio
import io
import os
import signal
import subprocess
import threading
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from multiprocessing.process import BaseProcess
from pathlib import Path
from types import FrameType
from typing import Any

from dtask.worker import watchdog
from dtask.worker.sharing import Tracked, frames_of


class Subprocess(Tracked):
    """`handle` is the object that represents the process in the library that started it."""

    def __init__(self, handle: object, pid: int, returncode: Callable[[], int | None], *pipes: Any) -> None:
        self.pid, self.returncode = pid, returncode
        self._pipes = [it for it in pipes if it is not None]
        self.handles = [handle, *self._pipes]
        self.is_joined = False
        """Whether a thread of its attempt was seen waiting for it."""
        self.waiters: list[asyncio.Task[Any]] = []

    @property
    def is_awaited(self) -> bool:
        """Whether its attempt waited for it. A task that outlives the handler supervises the process instead."""
        return self.is_joined or any(it.done() for it in self.waiters)

    @property
    def is_alive(self) -> bool:
        """Whether it runs in the worker's process group. Unlike `poll`, this leaves the exit status to its owner."""
        with suppress(OSError):
            if Path(f"/proc/{self.pid}/stat").read_bytes().rpartition(b") ")[2].startswith(b"Z"):
                return False
        with suppress(OSError):
            return self.returncode() is None and os.getpgid(self.pid) == os.getpgrp()
        return False

    def blocks(self, threads: set[int]) -> bool:
        """Whether one of the threads is in a system call on one of its pipes. Only Linux shows that."""
        for thread in (it for it in threading.enumerate() if it.ident in threads):
            with suppress(OSError, ValueError, IndexError):
                descriptor = int(Path(f"/proc/self/task/{thread.native_id}/syscall").read_text().split()[1], 16)
                if any(not it.closed and it.fileno() == descriptor for it in self._pipes):
                    return True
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


def note_waiters(processes: Iterable[Subprocess], threads: Iterable[int]) -> None:
    """Records which of the threads, and which asyncio tasks, wait for the end of each process."""
    if not (by_pid := {it.pid: it for it in processes if it.returncode() is None}):
        return
    for thread in threads:
        for pid in by_pid.keys() & _awaited_pids(frames_of(thread)):
            by_pid[pid].is_joined = True
    for task in asyncio.all_tasks():
        for pid in by_pid.keys() & _awaited_pids(_frames_of_task(task)):
            by_pid[pid].waiters.append(task)


def _frames_of_task(task: asyncio.Task[Any]) -> Iterator[FrameType]:
    step: Any = task.get_coro()
    while frame := getattr(step, "cr_frame", None) or getattr(step, "gi_frame", None):
        yield frame
        # `Killable` is a generator that drives its coroutine by hand.
        step = step.cr_await if hasattr(step, "cr_await") else frame.f_locals.get("coroutine")


def _awaited_pids(frames: Iterable[FrameType]) -> Iterator[int | None]:
    for frame in frames:
        if frame.f_code.co_name in ("wait", "communicate", "join"):
            process = frame.f_locals.get("self")
            if isinstance(process, (subprocess.Popen, asyncio.subprocess.Process, BaseProcess)):
                # Another thread may have closed a multiprocessing.Process by now.
                with suppress(ValueError):
                    yield process.pid


def kill(processes: Iterable[Subprocess]) -> None:
    """Kills the processes and their descendants."""
    if pids := [it.pid for it in processes]:
        watchdog.kill_subprocesses(os.getpid(), only=pids)
        # Without /proc, only the processes themselves can be found.
        for pid in pids:
            with suppress(OSError):
                os.kill(pid, signal.SIGKILL)
