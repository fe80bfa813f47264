"""The handle of a task that may still be a row of the outbox."""

from __future__ import annotations

import asyncio
import math

from dtask import clock, waits
from dtask.errors import NotFound, refusal
from dtask.outbox.relay import Relay
from dtask.outbox.review import WINDOW_MS, cluster_field, content
from dtask.outbox.table import opened
from dtask.spec import Call, R
from dtask.times import Duration, seconds
from dtask.v1 import types_pb2 as t
from dtask.words import Submitted, Words

# How long `result` waits for a row that it cannot see, because another thread may be about to commit it.
COMMIT_SECONDS = 5.0
_POLL_SECONDS_MIN, _POLL_SECONDS_MAX = 0.05, 1.0
# `dtask.v1.Cluster.now`.
_NOW_FIELD = 28


class Job(Submitted[R]):
    """A task in the outbox. `created` is always True, because the cluster has not seen the task yet."""

    def __init__(self, words: Words, id: str, call: Call[R], spec: t.TaskSpec, seq: int, is_id_new: bool) -> None:
        super().__init__(words, id, True, call)
        self._row, self._content, self._inserted_at = (spec.id, seq), content(spec), clock.monotonic()
        self._is_id_new = is_id_new
        """It is known that the id names no earlier task."""

    async def _await_acceptance(self, words: Words, timeout: Duration | None) -> Duration | None:
        """Waits until the row is relayed.

        If this process has called `outbox.install` for the app, it raises the error of a refused row, and NotFound if
        the task will never exist. Otherwise it waits for those until the timeout.
        """
        seen_at, pause, app = clock.monotonic(), _POLL_SECONDS_MIN, self._words._app or self._call.app
        until = seen_at + (math.inf if timeout is None else seconds(timeout))
        relays = [it for it in app._services if isinstance(it, Relay)] if app else []
        while True:
            # The row comes first, because until it is relayed the id may belong to an earlier task.
            if self._is_pending(relays) if words._blocking else await asyncio.to_thread(self._is_pending, relays):
                seen_at = clock.monotonic()
            elif await self._exists(words, is_row_gone=bool(relays)):
                return None if timeout is None else max(until - clock.monotonic(), 0.0)
            elif relays and clock.monotonic() - seen_at > COMMIT_SECONDS:
                raise NotFound(
                    "NOT_FOUND",
                    f"task {self.id} is neither in the outbox nor in the cluster; its transaction has not committed, "
                    "or another task held its unique key",
                )
            if clock.monotonic() >= until:
                raise TimeoutError(
                    f"timed out waiting for task {self.id} to be relayed; check that its transaction has committed, "
                    "that a worker runs the relay, and that its row in dtask_outbox has no error"
                )
            with waits.waiting():
                await words._nodes._transport.sleep(max(min(pause, until - clock.monotonic()), 0.0))
            pause = min(pause * 1.5, _POLL_SECONDS_MAX)

    def _is_pending(self, relays: list[Relay]) -> bool:
        """Uses connections of its own, because the caller's may be closed, busy or in another transaction."""
        for relay in relays:
            with opened(relay.connect) as table:
                if found := table.find(*self._row):
                    if (error := found[1]) is None:
                        return True
                    reason, _, detail = error.partition(": ")
                    raise refusal(reason, f"task {self.id} was refused, and stays in dtask_outbox: {detail}")
        return False

    async def _exists(self, words: Words, *, is_row_gone: bool) -> bool:
        """Whether the id names the row's task, and not another one that has the same id."""
        try:
            task = await words._get(self.id)
        except NotFound:
            self._is_id_new = True
            return False
        is_same_call = content(task) == self._content
        if not (is_same_call or task.revision > 1):
            return False
        if self._is_id_new:
            return True
        # The clock of this machine may differ from the cluster's.
        elapsed_us = (clock.monotonic() - self._inserted_at) * 1e6
        now = await cluster_field(words, "GetCluster", _NOW_FIELD)
        # As in any submit, the same call is a repeat while its id is reserved. A row that still waits may outlast that.
        relayed_at = now - elapsed_us if is_row_gone else now
        is_reserved = not task.finished_at or task.finished_at > relayed_at - WINDOW_MS * 1_000
        self._is_id_new = task.created_at >= now - elapsed_us or (is_same_call and is_reserved)
        return self._is_id_new
