"""How a Django task travels: its DTask type, its payload and its errors, and the TaskResult that is made of them."""

from __future__ import annotations

import json
import traceback
from datetime import datetime
from typing import Any

from django.apps import apps
from django.conf import settings
from django.core.exceptions import SuspiciousOperation
from django.utils import timezone
from django.utils.module_loading import import_string

from dtask.context import PROGRESS_DATA_BYTES_MAX
from dtask.django import api

SHARED_TYPE = "django.tasks"
"""The type of the tasks that a worker cannot discover. Every worker accepts it, and imports the task by its path."""
_NAME_CHARS_MAX = 128


def discovered_modules() -> list[str]:
    """The modules that a worker imports at its start, if they exist."""
    return [f"{config.name}.tasks" for config in apps.get_app_configs()]


def type_of(task: Any) -> str:
    is_discovered = task.func.__module__ in discovered_modules() and len(task.module_path) <= _NAME_CHARS_MAX
    return task.module_path if is_discovered else SHARED_TYPE


def name_of(task: Any) -> str:
    return str(task.module_path[-_NAME_CHARS_MAX:])


def to_json(value: object) -> str:
    return json.dumps(api.normalize_json(value), allow_nan=False, separators=(",", ":"))


def encode(task: Any, alias: str, args: object, kwargs: object) -> bytes:
    message = {
        "task": task.module_path,
        "args": args,
        "kwargs": kwargs,
        "backend": alias,
        "queue_name": task.queue_name,
        "priority": task.priority,
        "run_after": task.run_after and aware(task.run_after).isoformat(),
        "enqueued_at": aware(timezone.now()).isoformat(),
    }
    return to_json(message).encode()


def decode(id: str, payload: bytes) -> Any:
    """The TaskResult of a task that has not started. Raises TaskResultDoesNotExist for another kind of payload."""
    try:
        message = json.loads(payload)
        path, enqueued_at = message["task"], datetime.fromisoformat(message["enqueued_at"])
    except (ValueError, TypeError, KeyError):
        raise api.exceptions.TaskResultDoesNotExist(f"task {id} was not enqueued through Django") from None
    if not isinstance(task := import_string(path), api.base.Task):
        raise SuspiciousOperation(f"Task {id} does not point to a Task ({path})")
    run_after = message["run_after"] and for_django(datetime.fromisoformat(message["run_after"]))
    return api.base.TaskResult(
        task=task.using(run_after=run_after, **{it: message[it] for it in ("backend", "queue_name", "priority")}),
        id=id,
        status=api.base.TaskResultStatus.READY,
        enqueued_at=for_django(enqueued_at),
        errors=[],
        worker_ids=[],
        **dict.fromkeys(("started_at", "finished_at", "last_attempted_at")),
        **{it: message[it] for it in ("args", "kwargs", "backend")},
    )


def update(result: Any, **fields: object) -> None:
    """TaskResult is frozen, and Django's own backends change it in this way."""
    for name, value in fields.items():
        object.__setattr__(result, name, value)


def describe(error: BaseException) -> dict[str, str]:
    """The fields of a TaskError, with as much of the traceback's end as an attempt's progress data can hold."""
    text = "".join(traceback.format_exception(error)).encode(errors="backslashreplace").decode()
    path = f"{type(error).__module__}.{type(error).__qualname__}"
    fields = {"exception_class_path": path, "traceback": text[-PROGRESS_DATA_BYTES_MAX:]}
    while fields["traceback"] and len(json.dumps(fields)) > PROGRESS_DATA_BYTES_MAX:
        fields["traceback"] = fields["traceback"][64:]
    return fields


def aware(time: datetime) -> datetime:
    """Without USE_TZ, Django's times are naive and in TIME_ZONE."""
    return time if timezone.is_aware(time) else time.replace(tzinfo=timezone.get_default_timezone())


def for_django(time: datetime) -> datetime:
    return time if settings.USE_TZ else time.astimezone(timezone.get_default_timezone()).replace(tzinfo=None)
