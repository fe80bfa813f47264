"""The worker as a program has it."""

from __future__ import annotations

import asyncio
import importlib
import logging
import multiprocessing
import os
import signal
import socket
import sys
import threading
from collections.abc import Callable, Iterable, Mapping
from contextlib import AsyncExitStack
from functools import partial
from typing import Literal

from dtask.access import Access
from dtask.app import App
from dtask.errors import Denied, DTaskError
from dtask.times import Duration, seconds
from dtask.worker import forks, init, loop, mark, replacement, watchdog
from dtask.worker.config import Config
from dtask.worker.host import Host
from dtask.worker.log import captured
from dtask.worker.pool.settings import SLOTS, PoolError, Settings
from dtask.worker.pool.source import AppSource, refuse_nested_worker
from dtask.worker.session import Refused

log = logging.getLogger("dtask.worker")

# How long the command waits at its exit for threads and processes that handlers have left behind.
EXIT_WAIT = 10.0
# The limit of `WorkerHello.app`.
APP_NAME_MAX = 128


class Worker:
    """Runs the tasks of an app. What is not given comes from the environment, by the names that `dtask work` has.

    `slots` attempts run at once (DTASK_SLOTS, 16), of the given `queues` (DTASK_QUEUE, all). `lease` says how long its
    silence is borne before another worker may start what this one ran (DTASK_LEASE, 90 s).

    `app` is an App or its location as "MODULE:NAME". With `processes` (DTASK_PROCESSES), regular functions run in that
    many child processes instead of threads, and `slots` defaults to the same number. "auto" means one process for each
    slot, or for each CPU if `slots` is not set. Each child imports the app and the main script, so start the worker
    under `if __name__ == "__main__":`. A child is replaced after `max_tasks_per_process` attempts, or after an attempt
    that leaves it above `max_memory_per_process` (bytes, or a size such as "500MB").
    """

    _has_pool_by_default = False
    _replace: Callable[[], None] | None = None

    def __init__(
        self,
        app: App | str,
        *,
        slots: int | None = None,
        queues: Iterable[str] | None = None,
        name: str | None = None,
        labels: Mapping[str, str] | None = None,
        lease: Duration | None = None,
        drain_timeout: Duration | None = None,
        server: str | Iterable[str] | None = None,
        access: str | os.PathLike[str] | None = None,
        processes: int | Literal["auto"] | None = None,
        max_tasks_per_process: int | None = None,
        max_memory_per_process: int | str | None = None,
    ) -> None:
        told = os.environ.get
        listed = [f"{key}={value}" for key, value in (labels or {}).items()]
        slots = slots or int(told("DTASK_SLOTS") or 0) or None
        limits = max_tasks_per_process, max_memory_per_process
        self._pool = Settings.of(slots, processes, *limits, by_default=self._has_pool_by_default)
        self._app_path = app if isinstance(app, str) else None
        self._app = app = find(app) if isinstance(app, str) else app
        self._config = Config(
            access=app.access if server is None and access is None else Access.find(server, access),
            name=name or told("DTASK_NAME") or socket.gethostname(),
            slots=slots or (self._pool.processes if self._pool else SLOTS),
            queues=tuple(_words(told("DTASK_QUEUE")) if queues is None else queues),
            labels=tuple(_words(told("DTASK_LABEL")) if labels is None else listed),
            lease=seconds(lease or told("DTASK_LEASE") or 90),
            app=app.name[:APP_NAME_MAX],
        )
        self._drain_timeout = seconds(drain_timeout or told("DTASK_DRAIN_TIMEOUT") or 30)
        self._host: Host | None = None
        self._is_drain_pending = False
        self._has_stopped = self._is_signalled = False
        self._exit: SystemExit | None = None

    def run(self) -> None:
        """Works until SIGTERM or Ctrl-C, then finishes what runs: `drain_timeout` long, and the rest is handed back."""
        init.fork_if_pid_1(owns_children=True)
        forks.disable_grpc_fork_support()
        mark.apply()
        # Setup code such as django.setup() must not run inside an event loop.
        self._app.load()
        loop.run(self._app._loader.take_loop(), self._run(), self._on_exit)
        request, self._exit = self._exit, None
        if request is not None:
            raise request

    def _on_exit(self, request: SystemExit) -> None:
        log.warning("shutting down: a task or timer that a finished handler had left behind called sys.exit")
        self._exit = self._exit or request
        if self._host is not None:
            self._host.exit_if_stuck = True
        self.drain()

    async def _run(self) -> None:
        for number in (signal.SIGTERM, signal.SIGINT):
            asyncio.get_running_loop().add_signal_handler(number, self._signalled, number)
        await self.serve()

    def _signalled(self, number: int) -> None:
        if self._host is None or self._is_signalled:
            # Somebody is in a hurry: the watchdog sees to what handlers have started.
            os._exit(128 + number)
        log.info("shutting down: waiting for running attempts; send the signal again to exit immediately")
        self._host.exit_if_stuck = self._is_signalled = True
        self.drain()

    async def serve(self) -> None:
        """Works until `drain` is called, or somebody lets the worker go (`dtask worker drain`).

        Raises Denied when the cluster refuses it, and DTaskError when it did not take the last results. Raises
        RuntimeError when its child processes cannot start.
        """
        self._has_stopped = False
        try:
            await self._serve()
        finally:
            self._has_stopped, self._is_drain_pending, self._is_signalled = True, False, False

    async def _serve(self) -> None:
        refuse_nested_worker()
        forks.disable_grpc_fork_support()
        mark.apply()
        await self._app._loader.load_async()
        tasks = self._app.signatures()
        if not tasks:
            raise ValueError("the app has no tasks; register at least one function with @app.task")
        if self._app._declared:
            log.info(
                "the app declares schedules (%d); workers do not apply them, "
                "so run `python -m dtask schedules MODULE:NAME` with each deploy",
                len(self._app._declared),
            )
        pool = None
        if self._pool and not all(task.is_async for task in tasks.values()):
            self._pool.check_size()
            pool = self._pool, AppSource.of(self._app, self._app_path)
        new_host = partial(Host, self._config, sorted(tasks), tasks, pool=pool, replace=self._replace)
        self._host = host = new_host()
        if self._is_drain_pending:
            host.drain(0)
        try:
            with captured(), forks.separated():
                async with AsyncExitStack() as services:
                    for service in self._app._services:
                        await services.enter_async_context(service())
                    await host.run()
                    # Work that seemed stuck has ended after all.
                    while host.resumes:
                        self._host = host = new_host()
                        await host.run()
        except Refused as error:
            raise Denied("FORBIDDEN", f"the cluster rejected this worker: {error}") from None
        finally:
            self._host = None
        if host.unacknowledged:
            raise DTaskError(
                "NO_LEADER",
                f"the worker stopped before a leader acknowledged {host.unacknowledged} results; "
                "those tasks may run again",
            )

    def drain(self, within: Duration | None = None) -> None:
        """Takes nothing new, finishes what runs, and lets `serve` return, even if the worker is still starting."""
        self._is_drain_pending = not self._has_stopped
        if self._host is not None:
            self._host.drain(self._drain_timeout if within is None else seconds(within))


class CommandWorker(Worker):
    """The worker of `python -m dtask work` and `dtask_worker`. A child can import its app, which has no main script."""

    _has_pool_by_default = True


class AppNotFound(ValueError):
    """MODULE:NAME does not name an app."""


def find(path: str) -> App:
    """Imports the app that MODULE:NAME names."""
    module, _, name = path.partition(":")
    app = getattr(importlib.import_module(module), name or "app", None)
    if not isinstance(app, App):
        raise AppNotFound(f"{path} is not a dtask.App; pass MODULE:NAME, for example shop.tasks:app")
    return app


def _words(text: str | None) -> list[str]:
    return [word.strip() for word in (text or "").split(",") if word.strip()]


def run(worker: Worker, *, may_repeat: bool = False) -> int:
    """`Worker.run` for a command: its exit code. With `may_repeat`, it is safe to run the command line again."""
    if may_repeat:
        replacement.take_over()
        worker._replace = replacement.replace
    status = 0
    try:
        worker.run()
    except SystemExit as request:
        _limit_exit(request.code if isinstance(request.code, int) else int(request.code is not None))
        raise
    except (DTaskError, PoolError) as error:
        print(f"error: {error}", file=sys.stderr)
        status = 4 if isinstance(error, DTaskError) else 1
    _limit_exit(status)
    return status


def _limit_exit(status: int) -> None:
    deadline = threading.Timer(EXIT_WAIT, _exit_now, [status])
    deadline.daemon = True
    deadline.start()


def _exit_now(status: int) -> None:
    """Exits unless only `atexit` functions are running. Python would wait for these threads and processes forever."""
    threads = [it for it in threading.enumerate() if not it.daemon and it is not threading.main_thread()]
    if not threads and not multiprocessing.active_children():
        return
    watchdog.write_stderr(f"threads or processes are still running {EXIT_WAIT:.0f} s after the drain; exiting anyway")
    watchdog.kill_subprocesses(os.getpid())
    os._exit(status)
