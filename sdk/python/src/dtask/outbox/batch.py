"""Submits one batch of rows, so that the cluster accepts each task exactly once.

A row that was claimed before may have been accepted by a relay that then died. The cluster recognizes such a repeat if
it is marked as a resend, but only until 1 hour after the task has finished. `review` therefore asks history first.
"""

from __future__ import annotations

import logging
import math
from collections import defaultdict

from google.protobuf.message import DecodeError

from dtask import clock
from dtask.client import Client
from dtask.errors import DTaskError, Invalid
from dtask.namespaces import STEP_KEY
from dtask.outbox.review import needs_review, review
from dtask.outbox.table import Row, Table
from dtask.statuses import refusal_of
from dtask.transport import finish
from dtask.v1 import task_pb2 as w
from dtask.v1 import types_pb2 as t

log = logging.getLogger("dtask.outbox")

# Reviews may start in the first third of a lease and requests in the first 2 thirds. A request takes up to 10 seconds.
LEASE_SECONDS = 30.0
RETRY_MS_MIN, RETRY_MS_MAX = 500, 30_000
_REPORT_SECONDS = 10.0
# OUTCOME_UNKNOWN without `retry_after` is permanent: an hour later, the cluster would accept the task again.
_TEMPORARY = ("QUEUE_FULL", "NO_LEADER", "UNAVAILABLE", "HISTORY_UNAVAILABLE", "FEATURE_LEVEL_TOO_LOW", "INTERNAL")
# The errors of a review that would also fail any submit.
_OUTAGES = ("UNAVAILABLE", "NO_LEADER", "OUTCOME_UNKNOWN", "UNAUTHENTICATED", "WRONG_PORT")
_UNKNOWN = (
    "OUTCOME_UNKNOWN: this row may have been submitted too long ago for the cluster to tell; "
    "delete the row if its task ran, and otherwise requeue it with tries = 0 and due_ms = 0"
)


class Batch:
    """Reads the due rows after the `seq` given. `relay` then deletes, postpones, refuses or skips each of them."""

    _reported_at = -math.inf

    def __init__(self, table: Table, client: Client, after: int, has_history: bool = True) -> None:
        self._table, self._words = table, client.words
        self._began_at = clock.monotonic(), clock.time_us()
        self.rows = table.due(after)
        self.has_claimed, self.has_history = False, has_history
        self._specs: dict[int, t.TaskSpec] = {}
        self._open: dict[int, Row] = {}
        """The claimed rows that are neither accepted nor refused."""
        self._accepted: list[Row] = []

    def relay(self) -> None:
        """Raises DTaskError if the cluster could not answer. The rows without an answer are tried again later."""
        try:
            rows = self._table.claim(self._rows_to_send(), round(LEASE_SECONDS * 1000))
            self._open, self.has_claimed = {row.seq: row for row in rows}, bool(rows)
            self._send([row for row in rows if row.tries == 0], is_resend=False)
            self._send([row for row in rows if row.tries != 0], is_resend=True)
        finally:
            self._table.delete(self._accepted)
            by_delay = defaultdict(list)
            for row in self._open.values():
                by_delay[min(RETRY_MS_MIN << min(max(row.tries, 0), 16), RETRY_MS_MAX)].append(row)
            for delay_ms, postponed in by_delay.items():
                self._table.postpone(postponed, delay_ms)

    def _lease_used(self) -> float:
        # The monotonic clock stops while the machine is suspended.
        monotonic, wall_us = self._began_at
        return max(clock.monotonic() - monotonic, (clock.time_us() - wall_us) / 1e6) / LEASE_SECONDS

    def _refuse(self, row: Row, error: object) -> None:
        self._table.refuse(row, str(error), is_claimed=self._open.pop(row.seq, None) is not None)
        log.error("task %r was refused, and stays in row %d of dtask_outbox: %s", row.task_id, row.seq, error)

    def _report(self, row: Row, error: DTaskError) -> None:
        if clock.monotonic() - Batch._reported_at > _REPORT_SECONDS:
            Batch._reported_at = clock.monotonic()
            log.warning("postponed task %r: %s", row.task_id, error)

    def _parse(self, row: Row) -> bool:
        try:
            self._specs[row.seq] = spec = t.TaskSpec.FromString(row.spec)
        except (DecodeError, UnicodeDecodeError):
            spec = t.TaskSpec()
        # Without an id, each try would create another task.
        if not spec.id:
            self._refuse(row, "FIELD_INVALID: the column spec is not a serialized dtask.v1.TaskSpec with an id")
        namespace, slash, _ = spec.id.partition("/")
        # The row counts as accepted, but the cluster refuses an id whose namespace the queue does not name.
        if slash and "/" not in spec.queue and not STEP_KEY.fullmatch(spec.id):
            spec.queue = f"{namespace}/{spec.queue or 'default'}"
        return bool(spec.id)

    def _rows_to_send(self) -> list[Row]:
        """Settles rows from history where it can. A row that cannot be reviewed now is left as it is."""
        rows: list[Row] = []
        for row in filter(self._parse, self.rows):
            if not needs_review(row):
                rows.append(row)
            elif self.has_history and self._lease_used() <= 1 / 3:
                try:
                    verdict = review(self._words, row, self._specs[row.seq])
                except DTaskError as error:
                    # While the cluster is unavailable, a claim would only make the outcome of more rows unknown.
                    if error.reason in _OUTAGES:
                        raise
                    self._refuse(row, error) if error.reason == "HISTORY_GAP" else self._report(row, error)
                    self.has_history = error.reason != "HISTORY_UNAVAILABLE"
                    continue
                if verdict == "unknown":
                    self._refuse(row, _UNKNOWN)
                else:
                    (rows if verdict == "send" else self._accepted).append(row)
        # A claim renews a row's age, so it must closely follow the review.
        return rows if self._lease_used() <= 2 / 3 else []

    def _awaits_row(self, row: Row) -> bool:
        """Whether one of the task's upstreams is an earlier row, whose id may have the task's namespace."""
        spec = self._specs[row.seq]
        namespace = spec.id[: spec.id.find("/") + 1]
        # The cluster refuses a longer list or a NUL, and so would the database.
        ids = [prefix + it for it in spec.after_task[:100] if "\0" not in it for prefix in ("", namespace)]
        return bool(ids) and self._table.has_earlier(row.seq, ids)

    def _send(self, rows: list[Row], is_resend: bool) -> None:
        # Read before the request: an upstream task may be relayed between a refusal and a later read.
        awaiting = {row.seq for row in rows if self._awaits_row(row)}
        # After a long pause of this process, another relay may have sent the rows too long ago to be recognized.
        if not rows or self._lease_used() > 2 / 3:
            return
        request = w.SubmitTasksRequest(tasks=[self._specs[row.seq] for row in rows], retry=is_resend)
        try:
            results = finish(self._words._call("SubmitTasks", request, w.SubmitTasksResponse)).results
        except Invalid as error:
            # One row has made the whole request invalid, for example by its size.
            if len(rows) == 1:
                return self._refuse(rows[0], error)
            for row in rows:
                self._send([row], request.retry)
            return
        for row, result in zip(rows, results, strict=True):
            if not result.HasField("error") or result.error.reason == "DELETED":
                self._accepted.append(self._open.pop(row.seq))
                continue
            refusal = refusal_of(result.error)
            if refusal.retry_after is not None or refusal.reason in _TEMPORARY:
                self._report(row, refusal)
            elif not (refusal.reason == "UPSTREAM_UNKNOWN" and row.seq in awaiting):
                self._refuse(row, refusal)
