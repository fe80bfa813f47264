"""Decides whether a row that may have been sent before can be sent again. The TypeScript SDK has the same rules.

A relay reviews a row before it claims it, and leaves the row untouched if the cluster cannot answer. So a submit that
no review has seen was made at about the row's `due_ms`, and the row's age shows whether history can have dropped it.
"""

from __future__ import annotations

import math
import re
from typing import Any, Literal

from google.protobuf.empty_pb2 import Empty
from google.protobuf.unknown_fields import UnknownFieldSet

from dtask import clock
from dtask.errors import DTaskError
from dtask.outbox.table import Row
from dtask.transport import finish
from dtask.v1 import task_pb2 as w
from dtask.v1 import types_pb2 as t
from dtask.words import Words

# The cluster's deduplication window, which is also its shortest retention.
WINDOW_MS = 3_600_000
# Covers a lease, a postponement and a difference between the clocks.
_MARGIN_MS = 600_000
_RESERVED_MS = WINDOW_MS - _MARGIN_MS
# `dtask.v1.Settings.retain`.
_RETAIN_FIELD = 5
_UUID = re.compile(r"(.*/)?[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}")


def needs_review(row: Row) -> bool:
    """An old row that was never claimed may come from a backup of the database."""
    return row.tries > 0 or row.age_ms > _RESERVED_MS


def review(words: Words, row: Row, spec: t.TaskSpec) -> Literal["send", "accepted", "unknown"]:
    """Raises DTaskError if the cluster or its history database cannot answer."""
    task, has_history = _look_up(words, spec.id)
    if task is None:
        # Without a search, the earlier reviews have ruled out nothing, so any try may have been accepted.
        age_ms = row.age_ms if has_history else max(row.age_ms, row.tried_ms)
        if row.tries == 0 or age_ms <= _RESERVED_MS:
            return "send"
        kept_ms = _retention_ms(words, spec) if has_history else WINDOW_MS
        return "unknown" if age_ms > kept_ms - _MARGIN_MS else "send"
    finished_ms = task.finished_at / 1000 if task.finished_at else math.inf
    # An application can use its own id again once that is free, even a UUID.
    is_earlier = finished_ms < row.due_ms - _MARGIN_MS
    if not is_earlier and _UUID.fullmatch(spec.id) and (task.revision > 1 or content(task) == content(spec)):
        return "accepted"
    is_reserved = clock.time_us() / 1000 - finished_ms <= _RESERVED_MS
    return "send" if is_reserved or (is_earlier and row.tries == 0) else "unknown"


def _look_up(words: Words, id: str) -> tuple[t.Task | None, bool]:
    """Returns the task, even a deleted one, and whether history was searched."""
    for method in ("GetTask", "GetDeletedTask"):
        try:
            task = finish(words._call(method, w.GetTaskRequest(id=id), t.Task))
        except DTaskError as error:
            if error.reason == "NOT_FOUND":
                continue
            has_no_history = error.reason == "HISTORY_UNAVAILABLE" and error.retry_after is None
            # If the id is invalid or forbidden, the submit is refused too.
            if has_no_history or error.reason in ("FIELD_INVALID", "FORBIDDEN"):
                return None, False
            raise
        if method == "GetDeletedTask":
            task.finished_at = task.finished_at or task.updated_at
        return task, True
    return None, True


def _retention_ms(words: Words, spec: t.TaskSpec) -> float:
    retain = spec.retain
    if not spec.HasField("retain"):
        try:
            retain = finish(cluster_field(words, "GetSettings", _RETAIN_FIELD))
        except DTaskError as error:
            if error.reason != "FORBIDDEN":
                raise
            return WINDOW_MS
    return math.inf if retain < 0 else retain


async def cluster_field(words: Words, method: str, number: int) -> int:
    """An integer field of a response of the cluster service, whose messages the SDK lacks; -1 if it is absent."""
    fields: Any = UnknownFieldSet(await words._call(f"ClusterService/{method}", Empty(), Empty))
    return next((it.data for it in fields if it.field_number == number), -1)


def content(task: t.Task | t.TaskSpec) -> list[tuple[str, bytes]]:
    """The types and payloads of a task or of its steps."""
    return [(it.type, it.payload) for it in task.steps] or [(task.type, task.payload)]
