"""Tracks the work that a handler or a step starts elsewhere, so that it ends before the next try begins.

That is each `subprocess.Popen`, which asyncio's subprocesses also use, each subprocess of uvloop, each
`multiprocessing.Process`, each call in an executor of `concurrent.futures`, as by `asyncio.to_thread`, and each thread
and asyncio task that the app's own code starts. It is also each function that is handed to a `ThreadPool` or to AnyIO's
threads. These classes have no hooks, so `install` wraps their methods. The work belongs to the attempt that has started
it, except under `shared`.

The threads and tasks of libraries and the members of process pools are never stopped, because they start on first use
and then serve all attempts. They count as an attempt's work only if it has waited for their end: a thread that it has
started and joined, as a timeout decorator does, and the coroutines that a failed `asyncio.gather` leaves running.
"""

from __future__ import annotations

import asyncio
import importlib
import inspect
import logging
import subprocess
import sys
import threading
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import Future, ProcessPoolExecutor, ThreadPoolExecutor
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from enum import IntEnum
from functools import cache, partial, wraps
from multiprocessing.pool import ThreadPool
from multiprocessing.process import BaseProcess
from types import MethodType
from typing import Any
from weakref import WeakSet

from dtask.errors import Cancelled
from dtask.worker import forks, lease, own_code, subprocesses
from dtask.worker.attempts import KILL_AGAIN, NEVER
from dtask.worker.subprocesses import Subprocess
from dtask.worker.threads import is_unwinding, raise_in_thread

log = logging.getLogger("dtask.worker")

# Work that is still running this long after it was asked to stop can only be ended with the worker's process.
STUCK_AFTER = 30.0
POLL = 0.02
_POOL_PACKAGES = ("multiprocessing", "concurrent", "joblib", "loky")
# Their threads run nothing but tracked calls, or only wait for a server.
_PASSIVE_PACKAGES = ("concurrent", "grpc", "dtask")
_ADVICE = "if tasks share it, start it in on_load or under `with dtask.shared():`"

current: ContextVar[Spawned | None] = ContextVar("dtask_spawned", default=None)
_worker_loops: WeakSet[asyncio.AbstractEventLoop] = WeakSet()


@contextmanager
def shared() -> Iterator[None]:
    """Subprocesses, executor calls, threads and asyncio tasks that start in this block do not end with an attempt.

    Use it for a helper that tasks start on first use and then share.
    """
    token = current.set(SHARED)
    try:
        yield
    finally:
        current.reset(token)


class Phase(IntEnum):
    """How far an attempt's stop has come. Work that starts after RUNNING is taken for cleanup."""

    RUNNING = 0
    ASKED = 1
    KILLED = 2


class Spawned:
    """The work that one attempt has started, or one try of a step. A step's work is also its attempt's."""

    name = "an attempt"
    """Names the attempt or step in log lines."""
    has_returned = False
    """Whether the handler has ended, other than by SystemExit or the like."""
    stuck_at = NEVER
    """If the attempt is still running at this time, the worker's process must be replaced."""
    _phase = Phase.RUNNING
    _expired: int = Phase.RUNNING
    """Work that started in this phase or before has no grace period left."""
    _cleanup_until = NEVER
    """The end of the grace period of the cleanup that follows the kill. A blocked thread may reach that much later."""
    _kill_at = NEVER
    """When `stop` kills the work. For a stopped attempt, the worker calls `kill` instead."""
    _is_closed = False

    library_threads: WeakSet[threading.Thread] | None = None
    """The threads that libraries have started. Only the process pool can end them, along with their library."""

    def __init__(self, attempt: Spawned | None = None) -> None:
        self.attempt = attempt
        self._processes: dict[Subprocess, Phase] = {}
        self._calls: dict[Future[Any] | asyncio.Task[Any], tuple[_Call | None, Phase]] = {}
        """An asyncio task or a call in another process has no `_Call`."""

    def add_process(self, process: Subprocess) -> None:
        for it in self._processes.copy():
            if it.returncode() is not None:
                self._processes.pop(it, None)
        self._note_cleanup()
        self._processes[process] = self._phase
        if self.attempt:
            self.attempt.add_process(process)

    def add_call(self, future: Future[Any] | asyncio.Task[Any], call: _Call | None) -> None:
        self._note_cleanup()
        self._calls[future] = call, self._phase
        if self.attempt:
            self.attempt.add_call(future, call)
        future.add_done_callback(lambda it: self._calls.pop(it, None))

    def bind(self, function: Callable[..., Any]) -> Callable[..., Any]:
        """Wraps a function that a queue will run later. It is tracked while it runs, and never starts after a stop."""
        # A library's task keeps the context of the attempt that has started it, also after that has failed.
        if self._is_closed or (self.attempt and self.attempt._is_closed):
            return function
        phase = self._phase
        # Like a queued executor call, it gets the grace period, because it may be cleanup.
        self.add_call(queued := Future[None](), None)

        def run(*arguments: Any, **named: Any) -> Any:
            call = _Call(self, partial(function, *arguments, **named))
            (ended := Future[None]()).set_running_or_notify_cancel()
            try:
                # This comes before the check, so that either `close` sees the call or the call sees `close`.
                self.add_call(ended, call)
                queued.cancel()
                if not self._refuses(phase):
                    return call()
            except Cancelled:
                # It is not an Exception, so it would end the thread of a pool.
                if not call.is_killed:
                    raise
            finally:
                ended.set_result(None)
            raise RuntimeError(f"cancelled {function!r}, which a failed attempt or step had left; {_ADVICE}")

        return run

    def _refuses(self, phase: Phase) -> bool:
        is_due = self._is_closed or (self._phase is Phase.KILLED and phase <= self._expired)
        return is_due or bool(self.attempt and self.attempt._refuses(phase))

    def close(self) -> bool:
        """Call this after a failure. Returns whether all work has ended, and if so, lets no queued function start."""
        if self.is_running:
            return False
        self._is_closed = True
        return not self.is_running

    @property
    def is_running(self) -> bool:
        return not all(map(_has_ended, self._calls.copy())) or bool(self.pids())

    def pids(self) -> set[int]:
        return {it.pid for it in self._processes.copy() if it.is_alive}

    def ask(self, name: str) -> None:
        """Call this before the handler or step learns of the stop request."""
        self.name, self._phase = name, max(self._phase, Phase.ASKED)
        self.stuck_at = min(self.stuck_at, lease.now() + STUCK_AFTER)

    def fail(self, name: str) -> None:
        """Call this when a handler or step has failed. All its work gets a grace period, because some is cleanup."""
        if self._phase is Phase.RUNNING:
            self.ask(name)
            self._expired, self._kill_at = -1, lease.now() + lease.STOP_GRACE

    def kill(self, thread: int, kill_handler: Callable[[], None], is_urgent: bool) -> None:
        """Kills the handler, which runs in `thread` or 0, and its work.

        Unless it is urgent, a repeated kill spares the first one's cleanup.
        """
        calls = self._calls.copy()
        threads = {thread, *(call.thread for call, _ in calls.values() if call)} - {0}
        expired = Phase.KILLED if is_urgent or lease.now() >= self._cleanup_until else Phase.ASKED
        has_grace = self._phase is Phase.KILLED and expired is Phase.ASKED
        if cleaning := {it for it in threads if has_grace and is_unwinding(it)}:
            self._note_cleanup()
        if calls and self._phase is not Phase.KILLED:
            log.warning("stopping a thread, asyncio task or executor call of %s; %s", self.name, _ADVICE)
        self._phase, self._expired = Phase.KILLED, expired
        self._kill_at = max(self._kill_at, lease.now() + KILL_AGAIN)
        if thread not in cleaning:
            kill_handler()
        self._cancel_queued()
        for future, (call, phase) in calls.items():
            if phase <= expired and call and call.thread not in cleaning:
                call.kill()
            elif phase <= expired and not isinstance(future, Future):
                with suppress(RuntimeError):
                    future.get_loop().call_soon_threadsafe(future.cancel)
        # A thread may be blocked until its subprocess ends. A coroutine is closed first, and then `stop` follows.
        if thread:
            self._kill_processes()

    def stop(self) -> bool:
        """Ends the work that a handler or step has left, as far as it is due. Returns whether all of it has ended."""
        if lease.now() >= self._kill_at:
            self.kill(0, lambda: None, is_urgent=False)
        self._cancel_queued()
        self._kill_processes()
        return self.close()

    async def end_step(self, name: str) -> None:
        """Returns once the work of a step that has failed or timed out has ended."""
        self.fail(name)
        attempt = self.attempt or self
        attempt.stuck_at = min(attempt.stuck_at, self.stuck_at)
        self._kill_at = min(self._kill_at, lease.now() + lease.STOP_GRACE)
        while not self.stop():
            await asyncio.sleep(POLL)
        if attempt._phase is Phase.RUNNING:
            attempt.stuck_at = NEVER

    def _note_cleanup(self) -> None:
        if self._phase is Phase.KILLED:
            self._cleanup_until = min(self._cleanup_until, lease.now() + lease.STOP_GRACE)

    def _cancel_queued(self) -> None:
        due = [it for it, (_, phase) in self._calls.copy().items() if phase <= self._expired and not it.done()]
        if count := sum(it.cancel() for it in due if isinstance(it, Future)):
            log.warning("cancelled %d queued executor call(s) that %s had left", count, self.name)

    def _kill_processes(self) -> None:
        due = [it for it, phase in self._processes.copy().items() if phase <= self._expired and it.is_alive]
        subprocesses.kill(due)
        for it in due:
            if self._processes.pop(it, Phase.RUNNING) is Phase.RUNNING:
                log.warning("killed subprocess %d of %s; %s", it.pid, self.name, _ADVICE)
            else:
                log.warning("killed subprocess %d of %s, because the grace period is over", it.pid, self.name)


SHARED = Spawned()
"""The work that was started under `shared`. Nothing stops it."""
SHARED.has_returned = True


def _has_ended(work: Future[Any] | asyncio.Task[Any]) -> bool:
    """Cancels an asyncio task whose loop has stopped, because a later attempt could resume that loop."""
    if isinstance(work, Future) or work.get_loop().is_running():
        return work.done()
    with suppress(RuntimeError):
        work.cancel()
    return True


class _Call:
    """A function in a thread. An executor's thread runs other functions later, which Cancelled must not reach."""

    def __init__(self, owner: Spawned, function: Callable[[], Any], wake: Callable[[], None] | None = None) -> None:
        self._owner, self._function, self._wake = owner, function, wake
        self._lock = threading.Lock()
        self.thread = 0
        self.is_killed = False

    def __call__(self) -> Any:
        token = current.set(self._owner)
        try:
            self.thread = threading.get_ident()
            return self._function()
        finally:
            try:
                with self._lock:
                    self.thread = 0
                if self.is_killed:
                    raise_in_thread(threading.get_ident(), None)
            finally:
                self.thread = 0
                current.reset(token)

    def kill(self) -> None:
        with self._lock:
            if self.thread:
                self.is_killed = True
                raise_in_thread(self.thread, Cancelled)
        if self._wake:
            self._wake()


class _ThreadEnd(Future[None]):
    """A library's thread, which is waited for but not interrupted."""

    def __init__(self, thread: threading.Thread) -> None:
        super().__init__()
        self._thread = thread
        self.set_running_or_notify_cancel()

    def done(self) -> bool:
        # Before Python 3.13, `is_alive` is false once a `join` has been interrupted.
        return self._thread not in threading.enumerate()


def install(handlers: Iterable[Callable[..., Any]]) -> None:
    """Starts the tracking, which lasts as long as the process."""
    own_code.task_packages.update(str(inspect.unwrap(it).__module__).partition(".")[0] for it in handlers)
    _track_standard_library()
    if loop := asyncio._get_running_loop():
        _worker_loops.add(loop)
    if uvloop := sys.modules.get("uvloop"):
        _track_tasks(uvloop.Loop)
        _track_loop_method(uvloop.Loop, "subprocess_exec")
        _track_loop_method(uvloop.Loop, "subprocess_shell")
    if "anyio" in sys.modules:
        # A program may have imported `run_sync` by name, so the function that it calls is wrapped.
        with suppress(ImportError, AttributeError):
            backend = importlib.import_module("anyio._backends._asyncio").AsyncIOBackend
            _track_handover(backend, "run_sync_in_worker_thread", 0)


@cache
def _track_handover(owner: type, name: str, place: int) -> None:
    """The method queues a function, which is its argument at `place` or its keyword argument `func`."""
    hand_over = getattr(owner, name)

    @wraps(hand_over)
    def tracked(*arguments: Any, **named: Any) -> Any:
        if spawned := current.get():
            if len(arguments) > place:
                arguments = (*arguments[:place], spawned.bind(arguments[place]), *arguments[place + 1 :])
            elif "func" in named:
                named["func"] = spawned.bind(named["func"])
        return hand_over(*arguments, **named)

    setattr(owner, name, tracked)


@cache
def _track_loop_method(loop_class: type, name: str) -> None:
    start = getattr(loop_class, name)

    @wraps(start)
    async def tracked(*arguments: Any, **named: Any) -> Any:
        transport, protocol = await start(*arguments, **named)
        if spawned := current.get():
            spawned.add_process(Subprocess(transport.get_pid(), transport.get_returncode))
        return transport, protocol

    setattr(loop_class, name, tracked)


@cache
def _track_standard_library() -> None:
    init, start = subprocess.Popen.__init__, BaseProcess.start

    @wraps(init)
    def tracked_init(process: subprocess.Popen[Any], *arguments: Any, **named: Any) -> None:
        forks.start_process(partial(init, process, *arguments, **named))
        if spawned := current.get():
            process.stdout, process.stderr = map(subprocesses.interruptible, (process.stdout, process.stderr))
            spawned.add_process(Subprocess(process.pid, lambda: process.returncode))

    @wraps(start)
    def tracked_start(process: BaseProcess) -> None:
        forks.start_process(partial(start, process))
        spawned = current.get()
        if spawned and (spawned is SHARED or own_code.package_of(sys._getframe(1)) not in _POOL_PACKAGES):
            child = process._popen  # type: ignore[attr-defined]
            spawned.add_process(Subprocess(child.pid, lambda: child.returncode))

    subprocess.Popen.__init__ = tracked_init  # type: ignore[method-assign, assignment]
    BaseProcess.start = tracked_start  # type: ignore[method-assign, assignment]
    _track_executor(ThreadPoolExecutor)
    _track_executor(ProcessPoolExecutor)
    _track_gather(vars(asyncio.tasks)["_GatheringFuture"])
    _track_tasks(asyncio.BaseEventLoop)
    _track_threads(threading.Thread)
    for name in ("apply_async", "map", "map_async", "starmap", "starmap_async", "imap", "imap_unordered"):
        _track_handover(ThreadPool, name, 1)


@cache
def _track_tasks(loop_class: Any) -> None:
    create = loop_class.create_task

    @wraps(create)
    def tracked(loop: object, coro: Any, **named: Any) -> Any:
        # `run_coroutine_threadsafe` creates its task in a callback, so only the coroutine shows whose it is.
        frames = (sys._getframe(1), getattr(coro, "cr_frame", None)) if (spawned := current.get()) else ()
        task = create(loop, coro, **named)
        if spawned and any(own_code.is_own(own_code.package_of(it)) for it in frames):
            spawned.add_call(task, None)
        return task

    loop_class.create_task = tracked


def _track_threads(thread_class: Any) -> None:
    start, join = thread_class.start, thread_class.join

    @wraps(start)
    def tracked(thread: Any) -> None:
        if (spawned := current.get()) is None or thread.ident:
            return start(thread)  # type: ignore[no-any-return]
        if not own_code.is_own(package := own_code.package_of(sys._getframe(1))):
            if package not in _PASSIVE_PACKAGES:
                # Unlike an assignment, this is safe if two threads of the attempt get here at once.
                vars(spawned).setdefault("library_threads", WeakSet()).add(thread)
            return start(thread)  # type: ignore[no-any-return]
        call = _Call(spawned, thread.run, thread.cancel if isinstance(thread, threading.Timer) else None)
        (ended := Future[None]()).set_running_or_notify_cancel()

        def run(thread: Any) -> None:
            try:
                del thread.run
                with suppress(Cancelled):
                    call()
            finally:
                ended.set_result(None)

        # Sentry calls the `__func__` of this attribute.
        thread.run = MethodType(run, thread)
        start(thread)
        spawned.add_call(ended, call)

    @wraps(join)
    def tracked_join(thread: Any, timeout: float | None = None) -> None:
        if not ((spawned := current.get()) and (threads := spawned.library_threads) and thread in threads):
            return join(thread, timeout)  # type: ignore[no-any-return]
        threads.discard(thread)
        spawned.add_call(ended := _ThreadEnd(thread), None)
        join(thread, timeout)
        if ended.done():
            ended.set_result(None)

    thread_class.start, thread_class.join = tracked, tracked_join


def _track_gather(future_class: Any) -> None:
    """When one coroutine of `asyncio.gather` fails, the others keep running although nothing awaits them."""

    def set_exception(future: Any, error: BaseException) -> None:
        if (spawned := current.get()) and future.get_loop() in _worker_loops:
            for child in future._children:
                if isinstance(child, asyncio.Task) and not child.done():
                    spawned.add_call(child, None)
        asyncio.Future.set_exception(future, error)

    future_class.set_exception = set_exception


def _track_executor(executor_class: Any) -> None:
    submit: Callable[..., Future[Any]] = executor_class.submit

    @wraps(submit)
    def tracked(executor: object, function: Any, /, *arguments: Any, **named: Any) -> Future[Any]:
        if (spawned := current.get()) is None:
            return submit(executor, function, *arguments, **named)
        # These pickle their calls. InterpreterPoolExecutor is a subclass of ThreadPoolExecutor.
        if executor_class is ProcessPoolExecutor or type(executor).__name__ == "InterpreterPoolExecutor":
            call, future = None, submit(executor, function, *arguments, **named)
        else:
            future = submit(executor, call := _Call(spawned, partial(function, *arguments, **named)))
        spawned.add_call(future, call)
        return future

    executor_class.submit = tracked
