"""Schedules that an app declares: makes the cluster match them, and deletes those that are no longer declared.

Two tags mark a schedule as declared: the app's name and the schedule's own id. The id keeps a copy of the schedule,
which has the same tags under another id, from being taken for a declared one.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Literal

from dtask import clock, namespaces, schedules
from dtask.blobs.references import ReadOnly
from dtask.blobs.transfers import Transfers
from dtask.errors import Conflict, DTaskError, Invalid, NotFound
from dtask.option_values import converter
from dtask.task_fields import FIELDS
from dtask.v1 import task_pb2 as w
from dtask.v1 import types_pb2 as t

if TYPE_CHECKING:
    from dtask.words import Words

APP_TAG, ID_TAG = "dtask.app", "dtask.schedule"
# The note of a schedule that was paused because it could not be deleted yet. Later releases compare it.
REMOVED = "removed from the app's declared schedules"
# The start of a durable schedule that could not be deleted yet: an unusual time in 2099, which cron expressions still
# reach. The cluster would refuse an end in the past. Later releases compare it.
_NEVER = 4_071_111_111_000_000
# With these fields, a schedule could fire before that start, or have no fire time after it.
_RESET_BY_POSTPONING = ("ends_at", "every_from", "calendars", "on_closed", "business_day")
# The defaults that the cluster fills in. Only a dry run depends on them; a test compares them with the cluster's.
_DEFAULTS: dict[str, Any] = {
    name: converter(name, it)(it.default) if it.kind == "choice" else it.default
    for name, it in FIELDS.items()
    if it.default is not None
}
_DEFINITION = {name for name, it in FIELDS.items() if it.role != "context"}
_INHERITED = {name for name, it in FIELDS.items() if it.step == "inherits"}
_STEP_DEFAULTS = {name: value for name, value in _DEFAULTS.items() if FIELDS[name].step == "own"}


@dataclass(frozen=True)
class ScheduleChange:
    """The change that `App.sync_schedules` made to one schedule, or would make in a dry run."""

    id: str
    action: Literal["create", "update", "keep", "delete", "pause", "error"]
    detail: str = ""
    """The options that an update changes, or the reason for a pause or an error."""

    def __str__(self) -> str:
        return f"{self.action} {self.id}" + (f": {self.detail}" if self.detail else "")


class SyncFailed(DTaskError):
    """Some declared schedules could not be applied. `changes` lists them, together with the changes that were made."""

    remedy = "Correct the schedules whose entry in `changes` is an error, and sync again."
    changes: tuple[ScheduleChange, ...] = ()


async def sync(
    words: Words, app: str, specs: dict[str, t.TaskSpec], *, dry_run: bool, prune: bool, adopt: bool, allow_empty: bool
) -> list[ScheduleChange]:
    """Applies every spec, and then prunes. An error prevents pruning, because the spec may replace a schedule."""
    removed = [task for task in await _declared_by(words, app) if task.id not in specs] if prune else []
    if removed and not specs and not allow_empty:
        raise ValueError(
            f"app {app!r} declares no schedules, so its existing ones ({len(removed)}) would be deleted; "
            "check that their modules are imported, or pass --allow-empty (allow_empty=True)"
        )
    changes = []
    for id, spec in specs.items():
        try:
            changes.append(await _apply(words, app, spec, dry_run, adopt))
        except (Invalid, Conflict, NotFound) as error:
            changes.append(ScheduleChange(id, "error", str(error)))
    if errors := [change for change in changes if change.action == "error"]:
        failed = SyncFailed("SYNC_FAILED", f"nothing was pruned because of these errors: {'; '.join(map(str, errors))}")
        failed.changes = tuple(changes)
        raise failed
    return changes + [await _remove(words, task, dry_run) for task in removed]


def mark(spec: t.TaskSpec, app: str) -> t.TaskSpec:
    spec.tags[APP_TAG], spec.tags[ID_TAG] = app, spec.id
    return spec


def _declarer(task: t.Task) -> str | None:
    return task.tags.get(APP_TAG) if task.tags.get(ID_TAG) == task.id else None


async def _declared_by(words: Words, app: str) -> list[t.Task]:
    request = w.ListTasksRequest(recurring=True, tag=[f"{APP_TAG}={app}"], page_size=1_000, view=t.VIEW_BRIEF)
    found: dict[str, t.Task] = {}
    while True:
        page = await words._call("ListTasks", request, w.ListTasksResponse)
        found.update((task.id, task) for task in page.tasks if _declarer(task) == app)
        if not page.next_page_token:
            return [found[id] for id in sorted(found)]
        request.page_token = page.next_page_token


async def _apply(words: Words, app: str, spec: t.TaskSpec, dry_run: bool, adopt: bool) -> ScheduleChange:
    await namespaces.check(spec, words)
    before = None
    try:
        before = await words._get(spec.id)
    except DTaskError as error:
        if error.reason not in schedules.NOT_LIVE:
            raise
    if before is not None:
        _check_owner(before, app, adopt)
    if words._store is not None:
        await Transfers(ReadOnly(words._store) if dry_run else words._store, words._blocking).offload(spec)
    after: t.Task | t.TaskSpec = spec
    if not dry_run:
        after = await schedules.declare(words, spec)
    elif before is not None and before.status == t.TASK_STATUS_CANCELLED:
        raise schedules.cancelled(spec.id)
    if isinstance(after, t.Task):
        has_ended = after.status == t.TASK_STATUS_SKIPPED
    else:
        has_ended = spec.HasField("ends_at") and spec.ends_at <= clock.time_us()
    if before is None and has_ended:
        return ScheduleChange(spec.id, "keep", "it has no fire time left, so it is not created")
    if before is None or (isinstance(after, t.Task) and after.incarnation != before.incarnation):
        return ScheduleChange(spec.id, "create")
    old, new = _definition(before), _definition(after)
    was_postponed, was_paused = before.starts_at == _NEVER, before.paused.note == REMOVED
    names = (old.keys() | new.keys()) - ({"starts_at", *_RESET_BY_POSTPONING} if was_postponed else set())
    changed = sorted(FIELDS[name].option or name for name in names if old.get(name) != new.get(name))
    if was_postponed or was_paused:
        changed.append("resumed")
    if was_paused and not dry_run:
        await words.resume(spec.id)
    return ScheduleChange(spec.id, "update" if changed else "keep", ", ".join(changed))


def _check_owner(task: t.Task, app: str, adopt: bool) -> None:
    if not task.cron_expr and not task.every:
        raise Conflict("ID_CONFLICT", "a one-off task has this id; use another id")
    declarer = _declarer(task)
    if declarer != app and not adopt:
        origin = f"app {declarer!r} declares it" if declarer else "no app declares it"
        raise Conflict(
            "ID_CONFLICT",
            f"a schedule with this id exists, and {origin}; use another id, or take it over with --adopt (adopt=True)",
        )


def _definition(task: t.Task | t.TaskSpec) -> dict[str, Any]:
    """The fields that a spec can set, with their defaults filled in."""
    prefix = task.id[: task.id.find("/") + 1]
    found = _DEFAULTS | {name: value for name, value in _set_fields(task, prefix).items() if name in _DEFINITION}
    if isinstance(task, t.Task):
        # A stored task has these even if they are 0.
        found |= {name: getattr(task, name) for name in ("priority", "max_retries", "backoff_base", "backoff_max")}
    found["notify"] = dict(task.notify)
    found["calendars"] = schedules.calendar_names(task)
    if not task.jitter:
        found.pop("jitter", None)
    found.setdefault("name", task.id)
    found.setdefault("max_retries", 0 if task.delivery == t.DELIVERY_AT_MOST_ONCE else 10 if task.durable else 3)
    found.setdefault("backoff_max", max(600_000, found["backoff_base"]))
    found.setdefault("overlap", t.OVERLAP_BUFFER_ALL if task.misfire == t.MISFIRE_FIRE_ALL else t.OVERLAP_SKIP)
    if found["misfire"] != t.MISFIRE_FIRE_ONCE:
        found.setdefault("catch_up", 86_400_000)
    found["steps"] = {step.name: _step_definition(step, found, prefix) for step in task.steps}
    if not task.cron_expr:
        for name in _DEFAULTS:
            if FIELDS[name].applies == "cron":
                del found[name]
    return found


def _step_definition(step: t.Step, workflow: Mapping[str, Any], prefix: str) -> dict[str, Any]:
    """The fields of a step, with those that it inherits filled in."""
    own = _set_fields(step, prefix)
    inherited = {name: workflow[name] for name in _INHERITED if name in workflow}
    found = _STEP_DEFAULTS | inherited | own
    if "max_retries" not in own and step.delivery == t.DELIVERY_AT_MOST_ONCE != workflow["delivery"]:
        found["max_retries"] = 0
    if "backoff_max" not in own:
        found["backoff_max"] = max(workflow["backoff_max"], found["backoff_base"])
    return found


def _set_fields(message: t.Task | t.TaskSpec | t.Step, prefix: str) -> dict[str, Any]:
    found = {field.name: value for field, value in message.ListFields()}
    # The cluster adds the task's namespace, which is `prefix`, to its queues.
    found |= {name: found[name].removeprefix(prefix) for name in ("queue", "hook_queue") if name in found}
    # The cluster sorts these lists and removes their duplicates.
    return found | {name: set(found[name]) for name in ("after", "except", "no_retry_exit") if name in found}


async def _remove(words: Words, task: t.Task, dry_run: bool) -> ScheduleChange:
    """Deletes a schedule. If it is running, it stops firing instead, so that the run finishes."""
    if dry_run:
        running = task.status == t.TASK_STATUS_RUNNING or (task.durable and await _has_started_run(words, task))
    else:
        try:
            await words.delete(task.id)
            running = False
        except NotFound:
            running = False
        except Conflict as error:
            if error.reason != "RUNNING":
                raise
            running = True
            await _stop_firing(words, task.id)
    if running:
        return ScheduleChange(task.id, "pause", "it is running, so a later sync will delete it")
    return ScheduleChange(task.id, "delete")


async def _has_started_run(words: Words, task: t.Task) -> bool:
    request = w.ListRunsRequest(task_id=task.id, order_by="run desc", page_size=1_000)
    async for page in words._pages("ListRuns", request, w.ListRunsResponse):
        if any(run.attempts and not run.HasField("finished_at") for run in page.runs):
            return True
    return False


async def _stop_firing(words: Words, id: str) -> None:
    """A pause would hold a durable run at its next step, so the start of such a schedule is postponed instead."""
    task = await words._get(id)
    # A run that prevents a deletion without running is durable, even if its schedule no longer is.
    if not task.durable and task.status == t.TASK_STATUS_RUNNING:
        if not task.HasField("paused"):
            await words.pause(id, REMOVED)
        return
    # The cluster reports no next fire time during a pause, or while an interval waits for the end of a run.
    may_fire = task.HasField("next_run_at") or task.HasField("paused") or task.every_from == t.EVERY_FROM_FINISH
    has_ended = task.HasField("ends_at") and task.ends_at <= clock.time_us()
    try:
        if may_fire and not has_ended:
            await _postpone(words, id)
        # Version 0.3.0 paused durable schedules too.
        if task.paused.note == REMOVED and task.status != t.TASK_STATUS_CANCELLED:
            await words.resume(id)
    except Conflict as error:
        if error.reason != "TERMINAL":
            raise


async def _postpone(words: Words, id: str) -> None:
    request = w.UpdateTaskRequest(task=t.TaskSpec(id=id, starts_at=_NEVER), reset=_RESET_BY_POSTPONING)
    try:
        await words._call("UpdateTask", request, t.Task)
    except Invalid:
        # The cron expression has no fire time that late, for example because it names a year.
        request.task.cron_expr = "@daily"
        await words._call("UpdateTask", request, t.Task)
