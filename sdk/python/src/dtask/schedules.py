"""Makes the cluster's schedule match the one that a program declares.

The update comes first, because a submit cannot tell whether anything differs: the cluster answers a submit of a task's
first spec as a repeat, even after later edits, and reuses the id of a task that ended more than an hour ago. An update
that changes nothing creates no revision, so any number of processes can declare the same schedule at once.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from dtask import clock
from dtask.errors import Conflict, DTaskError
from dtask.v1 import task_pb2 as w
from dtask.v1 import types_pb2 as t

if TYPE_CHECKING:
    from dtask.words import Words

# The cluster has no live task with this id.
NOT_LIVE = ("NOT_FOUND", "HISTORY_UNAVAILABLE", "HISTORY_GAP")
_COMPLETED = (t.TASK_STATUS_SUCCEEDED, t.TASK_STATUS_FAILED, t.TASK_STATUS_SKIPPED)
_MANUAL = (t.RUN_CAUSE_TRIGGER, t.RUN_CAUSE_RETRY)


async def declare(words: Words, spec: t.TaskSpec) -> t.Task:
    """Creates or updates the schedule, and returns it."""
    found = True
    try:
        if task := await _update(words, spec):
            return task
    except DTaskError as error:
        if error.reason not in NOT_LIVE:
            raise
        found = False
    try:
        accepted = await words._call("SubmitTask", w.SubmitTaskRequest(task=spec), w.SubmitTaskResponse)
    except Conflict as error:
        if error.reason == "TERMINAL" and not found:
            # Its fire times have passed. It may have run on another cluster, or have left this one's history.
            return _ended(spec, t.TASK_STATUS_SKIPPED)
        if error.reason != "ID_CONFLICT":
            raise
    else:
        if accepted.created:
            return await words._get(spec.id)
        # Without a history database, this status is all that the cluster remembers of an ended task.
        if not found and accepted.status == t.TASK_STATUS_CANCELLED:
            raise cancelled(spec.id)
        if not found and accepted.status in _COMPLETED:
            return _ended(spec, accepted.status)
    # Another process may have created it first, with another spec.
    task = await _update(words, spec)
    if task is None:
        raise Conflict(
            "TERMINAL",
            f"schedule {spec.id} has ended and cannot take new fire times; "
            f"run `dtask task delete {spec.id}` or use another id",
        )
    return task


def _ended(spec: t.TaskSpec, status: t.TaskStatus) -> t.Task:
    """Describes an ended schedule that the cluster does not store."""
    return t.Task(id=spec.id, type=spec.type, status=status, queue=spec.queue or "default")


async def _update(words: Words, spec: t.TaskSpec) -> t.Task | None:
    """Updates the task. Returns None if it has ended and `spec` asks for other fire times."""
    try:
        task = await words._call("UpdateTask", w.UpdateTaskRequest(task=spec, replace=True), t.Task)
        refused = False
    except Conflict as error:
        if error.reason != "TERMINAL":
            raise
        task = await words._get(spec.id)
        refused = True
    if not task.cron_expr and not task.every:
        return None
    if spec.HasField("ends_at") and spec.ends_at <= clock.time_us() and task.HasField("finished_at"):
        return task
    # A cancelled schedule refuses updates while its last run is still stopping.
    if task.status == t.TASK_STATUS_CANCELLED or (refused and not task.HasField("finished_at")):
        raise cancelled(spec.id)
    # After a manual run, a cancelled schedule has the status of that run. It still ended before its time.
    has_time_left = not task.HasField("ends_at") or task.ends_at > clock.time_us()
    is_open_ended = not task.HasField("max_runs") and has_time_left
    if is_open_ended and task.HasField("finished_at") and task.last_run.cause in _MANUAL:
        raise cancelled(spec.id)
    return None if refused and _fire_times(task) != _fire_times(spec) else task


def cancelled(task_id: str) -> Conflict:
    detail = f"schedule {task_id} was cancelled and will not fire; run `dtask task resume {task_id}` to restart it"
    return Conflict("TERMINAL", detail)


def calendar_names(schedule: t.Task | t.TaskSpec) -> set[str]:
    """The calendars in a form that can be compared. The cluster sorts them, and adds or removes their namespace."""
    return {name.rpartition("/")[2] for name in schedule.calendars}


def _fire_times(it: t.Task | t.TaskSpec) -> tuple[object, ...]:
    calendars = calendar_names(it), it.on_closed or t.ON_CLOSED_SKIP, it.business_day
    return it.cron_expr, it.every, it.starts_at, it.ends_at, it.max_runs, calendars
