"""A real scheduler for one test run: `dtask dev` without workers, in a folder that is thrown away."""

from __future__ import annotations

import asyncio
import http.client
import json
import math
import os
import re
import shutil
import signal
import subprocess
import tempfile
import threading
import time
import uuid
import weakref
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, closing, contextmanager, suppress
from datetime import datetime
from pathlib import Path
from types import TracebackType
from typing import Any
from urllib.parse import quote

from dtask import interception
from dtask.access import Access
from dtask.app import App
from dtask.client import AsyncClient, Client
from dtask.clock import monotonic
from dtask.errors import DTaskError
from dtask.testing.ports import reserve
from dtask.times import Duration, milliseconds
from dtask.worker import Worker

START_SECONDS = 30.0


class Scheduler:
    """`with Scheduler() as scheduler:` and then `scheduler.address`. The program is `binary`, DTASK_BIN, or on the PATH.

    With `clock`, its clock stands still at that time, and `skip` moves it.
    """

    def __init__(self, binary: str | os.PathLike[str] | None = None, *, clock: datetime | None = None) -> None:
        self._clock = clock and clock.isoformat()
        found = binary or os.environ.get("DTASK_BIN") or shutil.which("dtask")
        if not found:
            raise FileNotFoundError("cannot find the `dtask` binary; add it to PATH or set DTASK_BIN")
        self._binary = os.path.abspath(found)
        self._folder = tempfile.mkdtemp(prefix="dtask-test-")
        self._process: subprocess.Popen[bytes] | None = None
        self._is_stuck = False
        """A skip was given up, because an attempt did not end."""
        reservations = ExitStack()
        self.address, self.http = reserve(reservations), reserve(reservations)
        self._release_ports = weakref.finalize(self, reservations.close)
        interception.test_servers.add(self.address)

    def start(self) -> Scheduler:
        """Starts or restarts it. What it has accepted is still there."""
        self.stop()
        is_restart = self.log.exists()
        line = [self._binary, "dev", "--dir", f"{self._folder}/data", "--workers", "0"]
        line += ["--grpc", self.address, "--http", self.http, *(["--clock", self._clock] if self._clock else [])]
        with open(self.log, "ab") as log:
            self._process = subprocess.Popen(line, stdin=subprocess.PIPE, stdout=log, stderr=log, cwd=self._folder)
        until = monotonic() + START_SECONDS
        patience = 0.2
        while True:
            with Client(access=Access((self.address,)), patience=patience) as client:
                try:
                    next(client.list(page_size=1), None)
                    return self
                except DTaskError as error:
                    if self._process.poll() is not None or monotonic() > until:
                        said = self.log.read_text()
                        # A failed restart keeps the data, so that it can be tried again.
                        self.stop()
                        if not is_restart:
                            self.close()
                        raise RuntimeError(f"the scheduler did not start: {error}\n{said}") from None
                    # On a busy machine, a scheduler that has started may need longer to answer.
                    patience = min(1.5 * patience, START_SECONDS / 3)
                    time.sleep(0.05)

    @contextmanager
    def working(self, app: App) -> Iterator[None]:
        """A worker in a thread of this process, so that handlers see what the test has patched.

        Meanwhile, the app's clients use this scheduler, and so does any other client of a real cluster.
        """
        access = Access((self.address,))
        client, asynchronous = Client(access=access), AsyncClient(access=access)
        block = interception.Working(app, client.words._nodes, asynchronous._nodes)
        with interception.added(interception.working, block), self._worker(app, access):
            yield

    @contextmanager
    def _worker(self, app: App, access: Any) -> Iterator[None]:
        name = f"test-{uuid.uuid4().hex[:8]}"
        worker = Worker(app, access=access, name=name, drain_timeout=1, processes=0)
        loop = asyncio.new_event_loop()
        serving = loop.create_task(worker.serve())

        def serve() -> None:
            with suppress(asyncio.CancelledError):
                loop.run_until_complete(serving)

        thread = threading.Thread(target=serve, daemon=True)
        thread.start()
        try:
            until = monotonic() + START_SECONDS
            while name not in self._workers():
                if not thread.is_alive() or monotonic() > until:
                    raise RuntimeError("the test worker did not connect to the scheduler; check the worker's log")
                time.sleep(0.02)
            yield
        finally:
            # A drain would wait forever for a handler that cannot be stopped.
            loop.call_soon_threadsafe(serving.cancel if self._is_stuck else worker.drain)
            thread.join(START_SECONDS if self._is_stuck else None)
            if not thread.is_alive():
                loop.close()

    def _workers(self) -> list[str]:
        with closing(http.client.HTTPConnection(self.http, timeout=START_SECONDS)) as node:
            node.request("GET", "/v1/workers")
            return [it["name"] for it in json.load(node.getresponse()).get("workers", []) if it["connected"]]

    def set_calendar(self, name: str, calendar: Mapping[str, object]) -> None:
        """Creates or replaces a business calendar, given as in the HTTP API: `{"dates": [{"date": "12-25"}]}`."""
        path, body = f"/v1/calendars/{quote(name, safe='')}", json.dumps(dict(calendar))
        with closing(http.client.HTTPConnection(self.http, timeout=START_SECONDS)) as node:
            node.request("PUT", path, body, {"content-type": "application/json"})
            if (response := node.getresponse()).status >= 300:
                raise ValueError(f"calendar {name}: {json.load(response)['detail']}")

    def skip(self, to: Duration | datetime) -> None:
        """Moves the clock by a duration or to a time. What falls due on the way has run when this returns."""
        self._skip(to, math.inf)

    def _skip(self, to: Duration | datetime, until: float) -> bool:
        """Returns False if the monotonic time `until` passes first. The scheduler can then only be closed."""
        process = self._process
        if not (self._clock and process and process.stdin):
            raise RuntimeError("skip() requires a running scheduler that was created with Scheduler(clock=...)")
        with open(self.log, "rb") as log:
            log.seek(0, os.SEEK_END)
            word = to.isoformat() if isinstance(to, datetime) else f"{milliseconds(to)}ms"
            process.stdin.write(f"{word}\n".encode())
            process.stdin.flush()
            said = b""
            while not (answer := re.search(rb"^clock (.*)\n", said := said + log.read(), re.M)):
                if process.poll() is not None:
                    raise RuntimeError(f"the scheduler exited:\n{self.log.read_text()}")
                if monotonic() > until:
                    self._is_stuck = True
                    return False
                time.sleep(0.005)
        if answer[1].startswith(b"error"):
            raise ValueError(answer[0].decode().strip())
        self._clock = answer[1].decode()
        return True

    @property
    def log(self) -> Path:
        """What it has printed."""
        return Path(self._folder) / "scheduler.log"

    def signal(self, number: int) -> None:
        """SIGSTOP freezes it, SIGCONT lets it go on."""
        if self._process is not None:
            self._process.send_signal(number)

    def stop(self) -> None:
        """Kills it, as a power cut would."""
        process, self._process = self._process, None
        if process is not None:
            process.send_signal(signal.SIGKILL)
            process.communicate()

    def close(self) -> None:
        """Ends it and removes its folder."""
        self.stop()
        self._release_ports()
        shutil.rmtree(self._folder, ignore_errors=True)

    def __enter__(self) -> Scheduler:
        return self.start()

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, _: TracebackType | None) -> None:
        self.close()
