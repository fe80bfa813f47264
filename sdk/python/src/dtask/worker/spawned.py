"""Tracks the work that a thread or coroutine handler starts elsewhere, so that it stops when the attempt is stopped.

That is each `subprocess.Popen`, which asyncio's subprocesses also use, each `multiprocessing.Process`, and each call in
a `ThreadPoolExecutor`, as by `asyncio.to_thread`. These classes have no hooks, so `install` wraps a method of each.
Plain threads, asyncio tasks and the members of process pools are not tracked, because libraries start them on first use
and then share them between attempts.
"""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import threading
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress
from contextvars import ContextVar
from functools import cache, partial, wraps
from multiprocessing.process import BaseProcess
from typing import Any

from dtask.errors import Cancelled
from dtask.worker import forks, watchdog
from dtask.worker.threads import raise_in_thread

_POOL_PACKAGES = ("multiprocessing", "concurrent", "joblib", "loky")

current: ContextVar[Spawned | None] = ContextVar("dtask_spawned", default=None)


class Spawned:
    """The subprocesses and executor calls of one attempt."""

    __slots__ = ("_processes", "_calls")

    def __init__(self) -> None:
        self._processes: set[subprocess.Popen[Any]] = set()
        self._calls: dict[Future[Any], _Call] = {}

    def add_process(self, process: subprocess.Popen[Any]) -> None:
        self._processes.difference_update([it for it in self._processes.copy() if it.returncode is not None])
        self._processes.add(process)

    def submit(self, submit: Callable[[Callable[[], Any]], Future[Any]], function: Callable[[], Any]) -> Future[Any]:
        call = _Call(self, function)
        future = submit(call)
        self._calls[future] = call
        future.add_done_callback(self._calls.pop)
        return future

    def stop(self) -> bool:
        """Kills the subprocesses, and cancels the calls that have not started. Returns whether no call is left."""
        for future in self._calls.copy():
            future.cancel()
        processes = self._processes.copy()
        self._processes -= processes
        if pids := [it.pid for it in processes if it.returncode is None]:
            watchdog.kill_subprocesses(os.getpid(), only=pids)
            # Without /proc, only the processes themselves can be found.
            for pid in pids:
                with suppress(OSError):
                    if os.getpgid(pid) == os.getpgrp():
                        os.kill(pid, signal.SIGKILL)
        # Cancelled may have kept `submit` from adding the callback that removes a call.
        return all(future.done() for future in self._calls.copy())

    def kill(self) -> None:
        """Like `stop`, and raises Cancelled in the calls that are running."""
        self.stop()
        for call in self._calls.copy().values():
            call.kill()


class _Call:
    """A function in an executor's thread. That thread runs other functions later, which Cancelled must not reach."""

    def __init__(self, owner: Spawned, function: Callable[[], Any]) -> None:
        self._owner, self._function = owner, function
        self._lock = threading.Lock()
        self._thread = 0
        self._killed = False

    def __call__(self) -> Any:
        token = current.set(self._owner)
        try:
            self._thread = threading.get_ident()
            return self._function()
        finally:
            try:
                with self._lock:
                    self._thread = 0
                if self._killed:
                    raise_in_thread(threading.get_ident(), None)
            finally:
                self._thread = 0
                current.reset(token)

    def kill(self) -> None:
        with self._lock:
            if self._thread:
                self._killed = True
                raise_in_thread(self._thread, Cancelled)


@cache
def install() -> None:
    """Starts the tracking, which lasts as long as the process."""
    init, start = subprocess.Popen.__init__, BaseProcess.start
    submit: Callable[..., Future[Any]] = ThreadPoolExecutor.submit

    @wraps(init)
    def tracked_init(process: subprocess.Popen[Any], *arguments: Any, **named: Any) -> None:
        forks.start_process(partial(init, process, *arguments, **named))
        if spawned := current.get():
            spawned.add_process(process)

    @wraps(start)
    def tracked_start(process: BaseProcess) -> None:
        forks.start_process(partial(start, process))
        caller = sys._getframe(1).f_globals.get("__name__", "")
        if (spawned := current.get()) and caller.partition(".")[0] not in _POOL_PACKAGES:
            # Like a subprocess.Popen, this object has `pid` and `returncode`.
            spawned.add_process(process._popen)  # type: ignore[attr-defined]

    @wraps(submit)
    def tracked_submit(executor: ThreadPoolExecutor, function: Any, /, *arguments: Any, **named: Any) -> Future[Any]:
        spawned = current.get()
        # InterpreterPoolExecutor is a subclass that pickles its calls.
        if spawned is None or type(executor).__name__ == "InterpreterPoolExecutor":
            return submit(executor, function, *arguments, **named)
        return spawned.submit(partial(submit, executor), lambda: function(*arguments, **named))

    subprocess.Popen.__init__ = tracked_init  # type: ignore[method-assign, assignment]
    BaseProcess.start = tracked_start  # type: ignore[method-assign, assignment]
    ThreadPoolExecutor.submit = tracked_submit  # type: ignore[method-assign, assignment]
