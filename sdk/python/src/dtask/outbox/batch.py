"""Submits one batch of claimed rows, so that the cluster accepts each task exactly once.

A row on its first claim has never been sent. Any other row may have been accepted by a relay that then died. The
cluster recognizes such a repeat if it is marked as a resend, but only until 1 hour after the task has finished. History
knows the task for longer, so the relay asks it first.
"""

from __future__ import annotations

import logging
import re
from collections import defaultdict
from collections.abc import Iterator

from google.protobuf.message import DecodeError

from dtask import clock
from dtask.client import Client
from dtask.errors import Denied, DTaskError, Invalid, NotFound, Unreachable
from dtask.outbox.table import Row, Table
from dtask.statuses import refusal_of
from dtask.transport import finish
from dtask.v1 import task_pb2 as w
from dtask.v1 import types_pb2 as t

log = logging.getLogger("dtask.outbox")

# Lookups may start in the first third of a lease and requests in the first 2 thirds. A request takes up to 10 seconds.
LEASE_SECONDS = 30.0
RETRY_MS_MIN, RETRY_MS_MAX = 500, 30_000
# The cluster's deduplication window, less 10 minutes for a difference between the clocks.
_RESERVED_US = 50 * 60 * 1_000_000
# OUTCOME_UNKNOWN without `retry_after` is permanent: an hour later, the cluster would accept the task again.
_TEMPORARY = ("QUEUE_FULL", "NO_LEADER", "UNAVAILABLE", "HISTORY_UNAVAILABLE", "FEATURE_LEVEL_TOO_LOW", "INTERNAL")
_UUID = re.compile(r"(.*/)?[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}")


class Batch:
    """Claims the due rows after the `seq` given. `relay` then deletes, postpones or refuses each of them."""

    def __init__(self, table: Table, client: Client, after: int) -> None:
        self._table, self._words = table, client.words
        self._claimed_at = clock.monotonic(), clock.time_us()
        self.rows = table.claim(after, round(LEASE_SECONDS * 1000))
        self._open = {row.seq: row for row in self.rows}
        self._specs: dict[int, t.TaskSpec] = {}
        self._accepted: list[Row] = []

    def relay(self) -> None:
        """Raises DTaskError if the cluster could not answer. The rows without an answer are tried again later."""
        try:
            rows = [row for row in self.rows if self._parse(row)]
            self._send([row for row in rows if row.tries == 1], is_resend=False)
            self._send(list(self._to_resend([row for row in rows if row.tries != 1])), is_resend=True)
        finally:
            self._table.delete(self._accepted)
            by_delay = defaultdict(list)
            for row in self._open.values():
                by_delay[min(RETRY_MS_MIN << min(max(row.tries - 1, 0), 16), RETRY_MS_MAX)].append(row)
            for delay_ms, postponed in by_delay.items():
                self._table.postpone(postponed, delay_ms)

    def _lease_used(self) -> float:
        # The monotonic clock stops while the machine is suspended.
        monotonic, wall_us = self._claimed_at
        return max(clock.monotonic() - monotonic, (clock.time_us() - wall_us) / 1e6) / LEASE_SECONDS

    def _accept(self, row: Row) -> None:
        self._accepted.append(self._open.pop(row.seq))

    def _refuse(self, row: Row, error: object) -> None:
        self._table.refuse(self._open.pop(row.seq), str(error))
        log.error("task %r was refused, and stays in row %d of dtask_outbox: %s", row.task_id, row.seq, error)

    def _parse(self, row: Row) -> bool:
        try:
            self._specs[row.seq] = spec = t.TaskSpec.FromString(row.spec)
        except (DecodeError, UnicodeDecodeError):
            spec = t.TaskSpec()
        # Without an id, each try would create another task.
        if not spec.id:
            self._refuse(row, "FIELD_INVALID: the column spec is not a serialized dtask.v1.TaskSpec with an id")
        return bool(spec.id)

    def _to_resend(self, rows: list[Row]) -> Iterator[Row]:
        """Settles rows from history where it can, and yields those for which the cluster can decide a resend."""
        for row in rows:
            if self._lease_used() > 1 / 3:
                return
            spec = self._specs[row.seq]
            try:
                task = self._look_up(spec.id)
            except DTaskError as error:
                if error.reason == "HISTORY_UNAVAILABLE":
                    log.warning("postponed the rows that may have been sent before: %s", error)
                    return
                if error.reason != "HISTORY_GAP":
                    raise
                self._refuse(row, error)
                continue
            if task and _UUID.fullmatch(spec.id) and (task.revision > 1 or _content(task) == _content(spec)):
                self._accept(row)
            elif task and task.HasField("finished_at") and clock.time_us() - task.finished_at > _RESERVED_US:
                # The application may have reused an id of its own, which is free by now. Either guess could be wrong.
                self._refuse(
                    row,
                    "OUTCOME_UNKNOWN: a task with this id finished too long ago to tell whether it came from this row; "
                    "delete the row if it did, and otherwise requeue it with tries = 0",
                )
            else:
                yield row

    def _look_up(self, id: str) -> t.Task | None:
        for method in ("GetTask", "GetDeletedTask"):
            try:
                task = finish(self._words._call(method, w.GetTaskRequest(id=id), t.Task))
                if method == "GetDeletedTask":
                    task.finished_at = task.finished_at or task.updated_at
                return task
            except (NotFound, Invalid, Denied):
                pass  # If the id is invalid or forbidden, the resend is refused too.
            except Unreachable as error:
                # Without `retry_after`, this error means that the cluster has no history database.
                if error.reason != "HISTORY_UNAVAILABLE" or error.retry_after is not None:
                    raise
        return None

    def _send(self, rows: list[Row], is_resend: bool) -> None:
        # After a long pause of this process, another relay may have sent the rows too long ago to be recognized.
        if not rows or self._lease_used() > 2 / 3:
            return
        specs = [self._specs[row.seq] for row in rows]
        # Read before the request: an upstream task may be relayed between a refusal and a later read.
        first_pending = self._table.first_pending() if any(spec.after_task for spec in specs) else None
        request = w.SubmitTasksRequest(tasks=specs, retry=is_resend)
        try:
            results = finish(self._words._call("SubmitTasks", request, w.SubmitTasksResponse)).results
        except Invalid as error:
            # One row has made the whole request invalid, for example by its size.
            if len(rows) == 1:
                return self._refuse(rows[0], error)
            for row in rows:
                self._send([row], request.retry)
            return
        is_reported = False
        for row, result in zip(rows, results, strict=True):
            if not result.HasField("error") or result.error.reason == "DELETED":
                self._accept(row)
                continue
            refusal = refusal_of(result.error)
            may_await_row = refusal.reason == "UPSTREAM_UNKNOWN" and (first_pending or row.seq) < row.seq
            if not (may_await_row or refusal.retry_after is not None or refusal.reason in _TEMPORARY):
                self._refuse(row, refusal)
            elif not (may_await_row or is_reported):
                is_reported = True
                log.warning("postponed task %r: %s", row.task_id, refusal)


def _content(task: t.Task | t.TaskSpec) -> list[tuple[str, bytes]]:
    return [(it.type, it.payload) for it in task.steps] or [(task.type, task.payload)]
