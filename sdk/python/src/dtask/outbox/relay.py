"""The relay: a thread of a worker that moves the rows of an outbox to the cluster."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from typing import Any

from dtask.app import App
from dtask.client import Client
from dtask.outbox.batch import Batch, log
from dtask.outbox.table import BATCH_BYTES_MAX, BATCH_ROWS_MAX, Table, opened

POLL_SECONDS = 0.2
_PAUSE_SECONDS_MAX = 10.0
# A worker that stops waits this long for the current batch. After that, the batch's lease expires as in a crash.
_STOP_SECONDS = 3.0


class Relay:
    """One of an app's services. `connect` opens a new connection to the database."""

    def __init__(self, app: App, connect: Callable[[], Any]) -> None:
        self._app, self.connect = app, connect

    @asynccontextmanager
    async def __call__(self) -> AsyncIterator[None]:
        stop = threading.Event()
        thread = threading.Thread(target=self._run, args=[self._app.client, stop], name="dtask-outbox", daemon=True)
        thread.start()
        try:
            yield
        finally:
            stop.set()
            await asyncio.to_thread(thread.join, _STOP_SECONDS)

    def _run(self, client: Client, stop: threading.Event) -> None:
        pause = POLL_SECONDS
        while not stop.is_set():
            try:
                with opened(self.connect) as table:
                    while not stop.is_set():
                        # A test's stand-in for the cluster must not consume real rows.
                        if client.words._stand_in() is not None or not sweep(table, client, stop):
                            stop.wait(POLL_SECONDS)
                        pause = POLL_SECONDS
            except Exception as error:
                log.warning(
                    "cannot relay the outbox, trying again in %.1f s: %s: %s", pause, type(error).__name__, error
                )
                stop.wait(pause)
                pause = min(pause * 2, _PAUSE_SECONDS_MAX)


def sweep(table: Table, client: Client, stop: threading.Event) -> bool:
    """Goes through the table once, and returns whether it claimed any row.

    Each batch starts after the previous one, so that rows which stay due cannot starve later rows.
    """
    after, has_claimed, has_history = 0, False, True
    while not stop.is_set() and (batch := Batch(table, client, after, has_history)).rows:
        batch.relay()
        # A lookup takes seconds while history is unavailable, so a sweep tries only once.
        after, has_claimed, has_history = batch.rows[-1].seq, has_claimed or batch.has_claimed, batch.has_history
        if len(batch.rows) < BATCH_ROWS_MAX and sum(len(row.spec) for row in batch.rows) < BATCH_BYTES_MAX:
            break
    return has_claimed
