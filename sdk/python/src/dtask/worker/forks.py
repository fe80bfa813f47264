"""Separates a process that a handler forks from the worker: from its signals, its event loop and its use of gRPC."""

from __future__ import annotations

import asyncio
import logging
import os
import signal
import sys
import threading
import traceback
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import cache
from pathlib import Path
from typing import Any

import grpc

from dtask import relay
from dtask.task import Ending
from dtask.worker import init

log = logging.getLogger("dtask.worker")

_SIGNALS = (signal.SIGTERM, signal.SIGINT, signal.SIGHUP)
_GRPC_VARIABLE = "GRPC_ENABLE_FORK_SUPPORT"
# A process starts within milliseconds. One that takes longer must not block the other attempts.
_START_WAIT = 1.0

is_child = False
"""Whether this process was forked from one that runs handlers."""
_signal_handlers: list[dict[int, Any]] = []
"""For each active `separated` block, the signal handlers that were installed at its start."""
_forking = threading.local()
_start_lock = threading.RLock()


@cache
def disable_grpc_fork_support() -> None:
    """Keeps gRPC from restarting its threads in a forked child, where they crash. Call this before gRPC's first use.

    gRPC supports a fork only while no call is in progress, and a worker always has one.
    """
    if _GRPC_VARIABLE in os.environ:
        return
    if _is_grpc_running():
        os.register_at_fork(after_in_parent=_warn_about_grpc)
    else:
        os.environ[_GRPC_VARIABLE] = "0"
        # Creating a channel makes gRPC read its settings, and opens no connection. Subprocesses keep gRPC's default.
        grpc.insecure_channel("unix:unused").close()
        del os.environ[_GRPC_VARIABLE]


def _is_grpc_running() -> bool:
    for name in Path("/proc/self/task").glob("*/comm"):
        with suppress(OSError):
            if name.read_bytes() in (b"event_engine\n", b"grpc_global_tim\n"):
                return True
    return False


@cache
def _warn_about_grpc() -> None:
    log.warning(
        "this process has forked, and the child may crash because gRPC was in use before the worker started; "
        "set the environment variable %s=0, or use the process pool",
        _GRPC_VARIABLE,
    )


@contextmanager
def separated() -> Iterator[None]:
    """Applies to every fork of this process until the block ends."""
    global is_child
    is_child = False
    handlers: dict[int, Any] = {number: signal.getsignal(number) for number in _SIGNALS}
    _signal_handlers.append(handlers)
    try:
        yield
    finally:
        _signal_handlers.remove(handlers)


def start_process(start: Callable[[], None]) -> None:
    """Delays forks by other threads during `start`. Their children would inherit a pipe whose closing it waits for."""
    try:
        _start_lock.acquire(timeout=_START_WAIT)
        start()
    finally:
        # Cancelled can arrive as `acquire` returns, so only the lock knows whether this thread holds it.
        try:  # noqa: SIM105
            _start_lock.release()
        except RuntimeError:
            pass


def exit_if_child(outcome: Ending | BaseException | None) -> None:
    """Ends a forked child that has left its handler, with the status that a script would have."""
    if not is_child:
        return
    status = 1
    try:
        if isinstance(outcome, SystemExit):
            if outcome.code is None or isinstance(outcome.code, int):
                status = (outcome.code or 0) & 0xFF
            else:
                print(outcome.code, file=sys.stderr)
        elif isinstance(outcome, BaseException):
            traceback.print_exception(outcome)
        elif outcome is None or outcome.succeeded:
            status = 0
        else:
            sys.stderr.write(outcome.traceback)
        sys.stdout.flush()
        sys.stderr.flush()
    finally:
        os._exit(status)


def _before_fork() -> None:
    _forking.may_hold_lock = bool(_signal_handlers)
    if _forking.may_hold_lock:
        _start_lock.acquire(timeout=_START_WAIT)
    # Until the child has reset its handlers, a signal for it would reach the worker through asyncio's wakeup socket.
    _forking.mask = signal.pthread_sigmask(signal.SIG_BLOCK, _SIGNALS) if _signal_handlers else None
    _forking.loop = asyncio._get_running_loop() if _signal_handlers else None
    _forking.task = _forking.loop and asyncio.current_task(_forking.loop)


def _after_fork() -> None:
    mask = getattr(_forking, "mask", None)
    if getattr(_forking, "may_hold_lock", False):
        with suppress(RuntimeError):
            _start_lock.release()
    vars(_forking).clear()
    if mask is not None:
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)


def _after_fork_in_child() -> None:
    global is_child, _start_lock
    _start_lock = threading.RLock()
    try:
        if not _signal_handlers:
            return
        is_child = True
        signal.set_wakeup_fd(-1)
        for handlers in _signal_handlers:
            for number, handler in handlers.items():
                if callable(handler) and signal.getsignal(number) == handler:
                    signal.signal(number, signal.default_int_handler if number == signal.SIGINT else signal.SIG_DFL)
        _signal_handlers.clear()
        while init.keep_alive:
            os.close(init.keep_alive.pop())
        relay.enable()
        if hasattr(loop := _forking.loop, "_ready"):
            # The copy of the loop must not run copies of the other attempts.
            loop._ready.appendleft(asyncio.Handle(_exit_from_loop, (_forking.task,), loop))
    finally:
        _after_fork()


def _exit_from_loop(task: asyncio.Task[Any] | None) -> None:
    if task is None:
        exit_if_child(None)
    elif task.done():
        exit_if_child(asyncio.CancelledError() if task.cancelled() else task.exception())
    exit_if_child(SystemExit("dtask: a forked child cannot await on the worker's event loop; use multiprocessing"))


os.register_at_fork(before=_before_fork, after_in_parent=_after_fork, after_in_child=_after_fork_in_child)
