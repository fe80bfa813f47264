"""A worker for a Celery application. Celery's own class sets up logging, queues and signals, and DTask's runs tasks.

The pool's processes are not forks, so each of them builds this object again.
"""

from __future__ import annotations

import asyncio
import atexit
import fcntl
import itertools
import logging
import multiprocessing
import os
import threading
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from dataclasses import replace
from pathlib import Path
from typing import Any

import billiard
from celery import _state, signals
from celery.app import trace
from celery.apps import worker as celery_worker
from celery.exceptions import ImproperlyConfigured
from celery.platforms import create_pidlock
from celery.utils.log import LoggingProxy, get_logger

import dtask
from dtask.celery import beat, broker, revokes, sending, settings
from dtask.celery.attempt import NOT_STARTED_CLASSES, Attempt
from dtask.celery.message import valid_name
from dtask.times import Duration
from dtask.worker.log import _Logged

log = logging.getLogger("dtask.celery")

_HEARTBEAT_PERIOD, _READY_POLL = 2.0, 0.05
_FEW_TASKS_PER_CHILD = 20


class Worker(celery_worker.Worker):  # type: ignore[misc]
    """`folder` is a directory that the worker's processes share."""

    class Blueprint:
        """DTask's worker replaces all bootsteps."""

        def __init__(self, **_: object) -> None: ...
        def apply(self, *_: object, **__: object) -> None: ...

    def __init__(self, app: Any, folder: Path, is_child: bool, **flags: Any) -> None:
        broker.is_worker = True
        self.folder, self.is_child = folder, is_child
        self.stdout: Any = None
        """Replaces stdout and stderr during an attempt."""
        if is_child:
            _name_process(folder)
        super().__init__(app=app, **flags)
        self.broker = broker.Broker.of(app.connection_for_write(), app)
        self.pool = self.pool_cls.__module__.rpartition(".")[2]
        self.consumer = _Consumer(self)
        signals.celeryd_after_setup.send(sender=self.hostname, instance=self, conf=app.conf)

    def check(self, accepted: list[str]) -> None:
        """Raises ImproperlyConfigured for settings that would be ignored, unless their names are `accepted`."""
        self.broker.priorities()
        found = dict.fromkeys(it for it in settings.ignored(self) if it[0].lstrip("-") not in accepted)
        if found:
            lines = "".join(f"\n  {name}: {reason}" for name, reason in found)
            advice = "Remove them, or start the worker with --ignore-setting NAME"
            raise ImproperlyConfigured(f"these settings would be ignored:{lines}\n{advice}")
        if not self.app.conf.broker_transport:
            log.warning('producers need broker_transport = "dtask.celery:Transport", unless they import dtask.celery')
        if 0 < (self.max_tasks_per_child or 0) < _FEW_TASKS_PER_CHILD:
            log.warning("max_tasks_per_child is low, and each new process takes time to import the application")
        if needless := settings.needless(self):
            log.info("DTask does not need these settings: %s", ", ".join(needless))

    def build(self) -> dtask.App:
        """An app with one task type for each Celery task."""
        source, is_child = self.app, self.is_child
        access: Any = self.broker.access
        app = dtask.App(self.broker.name, access=access, store=self.broker.store)

        def run(context: dtask.Context) -> str | None:
            return Attempt(self, context).run()

        def announce(id: str, incarnation: int) -> str:
            return revokes.announce(self.broker, self.hostname, id, incarnation)

        if is_child:
            source.loader.init_worker_process()
        for name, task in source.tasks.items():
            task.__trace__ = trace.build_tracer(name, task, source.loader, self.hostname, app=source)
            app.task(valid_name(name))(run)
        app.task(revokes.NOTICE)(announce)
        app.task(revokes.RECORD)(lambda: None)
        beat.declare(self.broker, app)
        # The task loggers do not propagate to the root logger, which writes to the attempt's log.
        if not (tasks := get_logger("celery.task")).propagate:
            tasks.addHandler(handler := _Logged())
            handler.setFormatter(logging.Formatter("%(levelname)s %(name)s: %(message)s"))
        if self.redirect_stdouts and not self._custom_logging and is_child:
            self.stdout = LoggingProxy(get_logger("celery.redirected"), self.redirect_stdouts_level)
        if is_child:
            sending.origin.set(None)
            _state._set_task_join_will_block(True)
            signals.worker_process_init.send(sender=self.hostname)
            atexit.register(signals.worker_process_shutdown.send, sender=self.hostname, pid=os.getpid(), exitcode=0)
        return app

    def runner(self, app: dtask.App, location: str | None, access: str | None) -> dtask.Worker:
        """Applies the schedules, and returns the DTask worker. Its children import the app from `location`."""
        queues = [valid_name(name) for name in self.app.amqp.queues.consume_from]
        processes = {"thread": 0, "solo": 1}.get(self.pool, self.concurrency)
        if self.pidfile:
            self.pidlock = create_pidlock(self.pidfile)
        if self.purge:
            self.purge_messages()
        beat.sync(self.broker, app)
        app._declared.clear()
        if self.broker.outbox:
            from dtask.django import install_relay

            install_relay(app, self.broker.outbox)
        return _Runner(
            self,
            location or app,
            server=self.broker.access.servers if access else None,
            access=access,
            name=self.hostname,
            lease=self.options.get("lease"),
            queues=[*queues, broker.INTERNAL_QUEUE],
            slots=processes or self.concurrency,
            processes=processes,
            max_tasks_per_process=self.max_tasks_per_child if processes else None,
            max_memory_per_process=f"{self.max_memory_per_child}KiB"
            if processes and self.max_memory_per_child
            else None,
            # Celery's warm shutdown has no time limit.
            drain_timeout=os.environ.get("DTASK_DRAIN_TIMEOUT") or "3650d",
        )


class _Consumer:
    """Stands in for the sender of the signals that Celery's consumer sends."""

    def __init__(self, worker: Worker) -> None:
        self.app, self.hostname, self.controller = worker.app, worker.hostname, worker


class _Runner(dtask.Worker):
    """Adds the main process's signals, and its search for cancelled tasks."""

    def __init__(self, worker: Worker, app: dtask.App | str, **options: Any) -> None:
        super().__init__(app, **options)
        # All Celery applications serve the same built-in types on the internal queue, which is not a conflict.
        self._config = replace(self._config, app="")
        self._celery = worker
        self._types = {valid_name(name) for name in worker.app.tasks}
        self._app._services.append(self._serving)
        logging.getLogger("dtask.worker").addFilter(self._is_new)

    def _is_new(self, record: logging.LogRecord) -> bool:
        """Celery has already logged the failure of a task that has started, and a retry is not an error to it."""
        kind, error_class = getattr(record, "dtask_failure", ("", ""))
        return kind not in self._types or error_class in ("", "Error", "dtask.Fail", *NOT_STARTED_CLASSES)

    @asynccontextmanager
    async def _serving(self) -> AsyncIterator[None]:
        worker, stop = self._celery, threading.Event()
        queues = [it for it in self._config.queues if it != broker.INTERNAL_QUEUE]
        search = worker.broker.client, queues, self._types, stop
        threading.Thread(target=revokes.watch, args=search, daemon=True).start()
        threading.Thread(target=self._signal, args=(stop,), daemon=True).start()
        try:
            yield
        finally:
            stop.set()
            await asyncio.to_thread(signals.worker_shutdown.send, sender=worker)

    def _signal(self, stop: threading.Event) -> None:
        """Sends the signals that readiness and liveness probes use, while the worker is connected."""
        worker, is_ready = self._celery, False
        while not stop.wait(_HEARTBEAT_PERIOD if is_ready else _READY_POLL):
            if (host := self._host) and host._session:
                if not is_ready:
                    worker.on_consumer_ready(worker.consumer)
                signals.heartbeat_sent.send(sender=worker.consumer)
                is_ready = True

    def drain(self, within: Duration | None = None) -> None:
        super().drain(within)
        details = {"sender": self._celery.hostname, "sig": "SIGTERM", "how": "Warm", "exitcode": 0}
        threading.Thread(target=signals.worker_shutting_down.send, kwargs=details).start()


def _name_process(folder: Path) -> None:
    """Takes the lowest free index, which log formats, log files and applications read."""
    for index in itertools.count():
        descriptor = os.open(folder / f"process-{index}", os.O_CREAT | os.O_RDWR, 0o600)
        with suppress(BlockingIOError):
            # The lock lasts as long as the process.
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
            break
        os.close(descriptor)
    billiard.current_process().index = index
    billiard.current_process().name = multiprocessing.current_process().name = f"PoolWorker-{index + 1}"
