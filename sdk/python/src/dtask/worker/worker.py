"""The worker as a program has it."""

from __future__ import annotations

import asyncio
import logging
import os
import signal
import socket
import sys
from collections.abc import Iterable, Mapping
from typing import TYPE_CHECKING

from dtask.access import Access
from dtask.errors import Denied, DTaskError
from dtask.times import Duration, seconds
from dtask.worker.config import Config
from dtask.worker.host import Host
from dtask.worker.log import captured
from dtask.worker.session import Refused

if TYPE_CHECKING:
    from dtask.app import App

log = logging.getLogger("dtask.worker")


class Worker:
    """Runs the tasks of an app. What is not given comes from the environment, by the names that `dtask work` has.

    `slots` attempts run at once (DTASK_SLOTS, 16), of the given `queues` (DTASK_QUEUE, all). `lease` says how long its
    silence is borne before another worker may start what this one ran (DTASK_LEASE, 90 s).
    """

    def __init__(
        self,
        app: App,
        *,
        slots: int | None = None,
        queues: Iterable[str] | None = None,
        name: str | None = None,
        labels: Mapping[str, str] | None = None,
        lease: Duration | None = None,
        drain_timeout: Duration | None = None,
        server: str | Iterable[str] | None = None,
        access: str | os.PathLike[str] | None = None,
    ) -> None:
        told = os.environ.get
        listed = [f"{key}={value}" for key, value in (labels or {}).items()]
        self._app = app
        self._config = Config(
            access=app.access if server is None and access is None else Access.find(server, access),
            name=name or told("DTASK_NAME") or socket.gethostname(),
            slots=slots or int(told("DTASK_SLOTS") or 16),
            queues=tuple(_words(told("DTASK_QUEUE")) if queues is None else queues),
            labels=tuple(_words(told("DTASK_LABEL")) if labels is None else listed),
            lease=seconds(lease or told("DTASK_LEASE") or 90),
        )
        self._drain_timeout = seconds(drain_timeout or told("DTASK_DRAIN_TIMEOUT") or 30)
        self._host: Host | None = None

    def run(self) -> None:
        """Works until SIGTERM or Ctrl-C, then finishes what runs: `drain_timeout` long, and the rest is handed back."""
        asyncio.run(self._run())

    async def _run(self) -> None:
        loop = asyncio.get_running_loop()
        for number in (signal.SIGTERM, signal.SIGINT):
            loop.add_signal_handler(number, self._signalled, number)
        await self.serve()

    def _signalled(self, number: int) -> None:
        if self._host is None or self._host.draining:
            # Somebody is in a hurry: the watchdog sees to what handlers have started.
            os._exit(128 + number)
        log.info("shutting down: waiting for running attempts; send the signal again to exit immediately")
        self._host.exit_if_stuck = True
        self.drain()

    async def serve(self) -> None:
        """Works until `drain` is called, or somebody lets the worker go (`dtask worker drain`).

        Raises Denied when the cluster refuses it, and DTaskError when it did not take the last results.
        """
        tasks = self._app.signatures()
        if not tasks:
            raise ValueError("the app has no tasks; register at least one function with @app.task()")
        self._host = host = Host(self._config, sorted(tasks), tasks)
        try:
            with captured():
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
        """Takes nothing new, finishes what runs, and lets `serve` return."""
        if self._host is not None:
            self._host.drain(self._drain_timeout if within is None else seconds(within))


def _words(text: str | None) -> list[str]:
    return [word.strip() for word in (text or "").split(",") if word.strip()]


def run(worker: Worker) -> int:
    """`Worker.run` for a command: its exit code."""
    try:
        worker.run()
    except DTaskError as error:
        print(f"error: {error}", file=sys.stderr)
        return 4
    return 0
