"""Tracks the work that a thread or coroutine handler starts elsewhere, so that it stops when the attempt is stopped.

That is each `subprocess.Popen`, which asyncio's subprocesses also use, each subprocess of uvloop, each
`multiprocessing.Process`, and each call in a `ThreadPoolExecutor`, as by `asyncio.to_thread`. These classes have no
hooks, so `install` wraps their methods.

Plain threads, asyncio tasks and the members of process pools are not tracked, because libraries start them on first use
and then share them between attempts.
"""

from __future__ import annotations

import logging
import subprocess
import sys
import threading
from collections.abc import Callable, Iterable
from concurrent.futures import Future, ThreadPoolExecutor
from contextvars import ContextVar
from enum import IntEnum
from functools import cache, partial, wraps
from multiprocessing.process import BaseProcess
from typing import Any

from dtask.durable.flow_steps import _regular
from dtask.errors import Cancelled
from dtask.worker import forks, lease, subprocesses
from dtask.worker.sharing import Tracked, frames_of, is_resting, shared
from dtask.worker.subprocesses import Subprocess
from dtask.worker.threads import is_unwinding, raise_in_thread

log = logging.getLogger("dtask.worker")

# How long a call has to end once Cancelled is raised in it.
_UNWIND_SECONDS = 0.5
_POOL_PACKAGES = ("multiprocessing", "concurrent", "joblib", "loky")

current: ContextVar[Spawned | None] = ContextVar("dtask_spawned", default=None)


class Phase(IntEnum):
    """How far an attempt's stop has come. Work that starts after RUNNING is taken for cleanup."""

    RUNNING = 0
    ASKED = 1
    KILLED = 2


class Spawned(Tracked):
    """The subprocesses and executor calls of one attempt."""

    name = "an attempt"
    """Names the attempt in log lines."""
    has_returned = False
    """Whether the handler has ended, other than by SystemExit or the like."""
    is_fenced = False
    """The lease is about to expire, which leaves no time to wait or to search for references."""
    _phase = Phase.RUNNING
    _expired = Phase.RUNNING
    """Work that started in this phase or before has no grace period left."""
    _cleanup_until = float("inf")
    """The end of the grace period of the cleanup that follows the kill. A blocked thread may reach that much later."""

    def __init__(self) -> None:
        self._processes: dict[Subprocess, Phase] = {}
        self._calls: dict[Future[Any], _Call] = {}
        self._shared: set[Tracked] = set()

    def add_process(self, process: Subprocess) -> None:
        for it in self._processes.copy():
            if it.returncode() is not None:
                self._processes.pop(it, None)
        self._note_cleanup()
        self._processes[process] = self._phase

    def submit(self, submit: Callable[[Callable[[], Any]], Future[Any]], function: Callable[[], Any]) -> Future[Any]:
        self._note_cleanup()
        call = _Call(self, function, self._phase)
        future = submit(call)
        call.handles = [future]
        self._calls[future] = call
        future.add_done_callback(self._calls.pop)
        return future

    def work(self) -> set[Tracked]:
        return {*self._processes.copy(), *self._calls.copy().values()}

    def without(self, earlier: set[Tracked], name: str) -> Spawned:
        """The work that was started after `work` returned `earlier`, so that it can be stopped by itself."""
        later = Spawned()
        later.name = name
        later._processes = {it: phase for it, phase in self._processes.copy().items() if it not in earlier}
        later._calls = {future: it for future, it in self._unfinished().items() if it not in earlier}
        return later

    def abandon_calls(self) -> bool:
        """Lets the attempt end although these calls are blocked. Returns whether there are any."""
        calls = [it for it in self._unfinished().values() if it not in self._shared]
        for it in calls:
            it.is_abandoned = True
        return bool(calls)

    @property
    def runs_step(self) -> bool:
        return any(it.is_step for it in self._unfinished().values())

    def ask(self, thread: int) -> None:
        """Call this before the handler learns of the stop request. It runs in `thread`, or 0."""
        self._phase = Phase.ASKED
        subprocesses.note_waiters(self._processes.copy(), self._threads(thread))

    def kill(self, thread: int, kill_handler: Callable[[], None], is_urgent: bool) -> None:
        """Kills the handler and its work. Unless it is urgent, a repeated kill spares the first one's cleanup."""
        threads = self._threads(thread)
        expired = Phase.KILLED if is_urgent or lease.now() >= self._cleanup_until else Phase.ASKED
        has_grace = self._phase is Phase.KILLED and expired is Phase.ASKED
        if cleaning := {it for it in threads if has_grace and is_unwinding(it)}:
            self._note_cleanup()
        self._phase, self._expired = Phase.KILLED, expired
        if self.is_fenced and (thread or self.runs_step):
            # Ending shared work is the last way to unblock a thread before the worker has to exit.
            self.forget_shared()
        subprocesses.note_waiters(self._processes.copy(), threads)
        for process in self._processes.copy():
            process.is_joined |= process.blocks(threads)
        if thread not in cleaning:
            kill_handler()
        self._cancel_queued(thread)
        calls = [it for it in self._unfinished().values() if it.phase <= expired]
        self._find_shared([it for it in calls if not it.is_step], thread)
        for call in calls:
            if call not in self._shared and call.thread not in cleaning:
                if call.phase is not Phase.RUNNING:
                    log.warning("interrupting an executor call of %s, because the grace period is over", self.name)
                call.kill()
        # A thread may be blocked until its subprocess ends. A coroutine is closed first, and then `stop` follows.
        if thread:
            self._kill_processes(thread)

    def stop(self) -> bool:
        """Ends the work that a handler has left, apart from cleanup. Returns whether the attempt may be reported."""
        if self._phase is Phase.RUNNING:
            subprocesses.note_waiters(self._processes.copy(), self._threads(0))
        if (self._processes or self._unfinished()) and not self.is_fenced and is_resting():
            return False
        self._cancel_queued(0)
        self._kill_processes(0)
        calls = [it for it in self._unfinished().values() if it not in self._shared]
        if any(it.is_step or not (self.is_fenced or lease.now() >= it.abandon_at) for it in calls):
            return False
        if self._expired is not Phase.KILLED and any(is_unwinding(it.thread) for it in calls):
            return False
        if any(it not in self._shared for it in self._processes.copy()):
            return False
        if calls:
            log.warning(
                "%s has left %d blocked thread(s) in asyncio.to_thread or an executor, which may overlap a retry; "
                "set a timeout on blocking calls, or use a regular function with --processes",
                self.name,
                len(calls),
            )
        for it in self._processes.copy():
            log.warning(
                "subprocess %d of %s keeps running, because other code refers to it; "
                "if tasks do not share it, kill it in a `finally` block",
                it.pid,
                self.name,
            )
        return True

    def forget_shared(self) -> None:
        """Discards the results of earlier searches. A handler's `finally` blocks may have removed references."""
        self._shared.clear()

    def _note_cleanup(self) -> None:
        if self._phase is Phase.KILLED:
            self._cleanup_until = min(self._cleanup_until, lease.now() + lease.STOP_GRACE)

    def _unfinished(self) -> dict[Future[Any], _Call]:
        # Cancelled may have kept `submit` from adding the callback that removes a call.
        return {future: call for future, call in self._calls.copy().items() if not (future.done() or call.is_abandoned)}

    def _threads(self, handler: int) -> set[int]:
        return {handler, *(it.thread for it in self._calls.copy().values())} - {0}

    def _find_shared(self, work: Iterable[Tracked], thread: int) -> None:
        if not self.is_fenced:
            self._shared.update(shared([it for it in work if it not in self._shared], thread))

    def _cancel_queued(self, thread: int) -> None:
        queued = {
            it: call for it, call in self._unfinished().items() if call.phase <= self._expired and not it.running()
        }
        self._find_shared(queued.values(), thread)
        if count := sum(future.cancel() for future, call in queued.items() if call not in self._shared):
            log.warning("cancelled %d call(s) that %s had queued in an executor", count, self.name)

    def _kill_processes(self, thread: int) -> None:
        due = []
        for it, phase in self._processes.copy().items():
            if not it.is_alive:
                self._processes.pop(it, None)
            elif phase <= self._expired:
                due.append(it)
        self._find_shared([it for it in due if not it.is_awaited], thread)
        doomed = [it for it in due if it.is_awaited or it not in self._shared]
        subprocesses.kill(doomed)
        for it in doomed:
            if self._processes.pop(it, Phase.RUNNING) is Phase.RUNNING:
                log.warning("killed subprocess %d of %s; if tasks share it, start it in on_load", it.pid, self.name)
            else:
                log.warning("killed subprocess %d of %s, because the grace period is over", it.pid, self.name)


class _Call(Tracked):
    """A function in an executor's thread. That thread runs other functions later, which Cancelled must not reach."""

    is_abandoned = False

    def __init__(self, owner: Spawned, function: Callable[[], Any], phase: Phase) -> None:
        self._owner, self._function = owner, function
        self.phase = phase
        self.abandon_at = float("inf")
        self._lock = threading.Lock()
        self.thread = 0
        self._killed = False

    @property
    def is_step(self) -> bool:
        """Whether it runs the regular function of a durable step. Like a handler, that never overlaps a retry."""
        return any(frame.f_code is _regular.__code__ for frame in frames_of(self.thread))

    def __call__(self) -> Any:
        token = current.set(self._owner)
        try:
            self.thread = threading.get_ident()
            return self._function()
        finally:
            try:
                with self._lock:
                    self.thread = 0
                if self._killed:
                    raise_in_thread(threading.get_ident(), None)
            finally:
                self.thread = 0
                current.reset(token)

    def kill(self) -> None:
        self.abandon_at = min(self.abandon_at, lease.now() + _UNWIND_SECONDS)
        with self._lock:
            if self.thread:
                self._killed = True
                raise_in_thread(self.thread, Cancelled)


def install() -> None:
    """Starts the tracking, which lasts as long as the process."""
    _track_standard_library()
    if uvloop := sys.modules.get("uvloop"):
        _track_loop_method(uvloop.Loop, "subprocess_exec")
        _track_loop_method(uvloop.Loop, "subprocess_shell")


@cache
def _track_loop_method(loop_class: type, name: str) -> None:
    start = getattr(loop_class, name)

    @wraps(start)
    async def tracked(*arguments: Any, **named: Any) -> Any:
        transport, protocol = await start(*arguments, **named)
        if spawned := current.get():
            spawned.add_process(Subprocess(transport, transport.get_pid(), transport.get_returncode))
        return transport, protocol

    setattr(loop_class, name, tracked)


@cache
def _track_standard_library() -> None:
    init, start = subprocess.Popen.__init__, BaseProcess.start
    submit: Callable[..., Future[Any]] = ThreadPoolExecutor.submit

    @wraps(init)
    def tracked_init(process: subprocess.Popen[Any], *arguments: Any, **named: Any) -> None:
        forks.start_process(partial(init, process, *arguments, **named))
        if spawned := current.get():
            process.stdout, process.stderr = map(subprocesses.interruptible, (process.stdout, process.stderr))
            pipes = process.stdin, process.stdout, process.stderr
            spawned.add_process(Subprocess(process, process.pid, lambda: process.returncode, *pipes))

    @wraps(start)
    def tracked_start(process: BaseProcess) -> None:
        forks.start_process(partial(start, process))
        caller = sys._getframe(1).f_globals.get("__name__", "")
        if (spawned := current.get()) and caller.partition(".")[0] not in _POOL_PACKAGES:
            child = process._popen  # type: ignore[attr-defined]
            spawned.add_process(Subprocess(process, child.pid, lambda: child.returncode))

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
