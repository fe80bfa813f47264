"""Runs Django's tasks in a DTask worker."""

from __future__ import annotations

import json
import socket
import sys
from typing import Any

from django.utils import timezone

from dtask import values
from dtask.app import App
from dtask.context import Context
from dtask.django import api, messages
from dtask.errors import Again, Cancelled, ResultRefused
from dtask.worker import own_code
from dtask.worker.attempts import RESULT_BYTES_MAX

FAILURE_NOTE = "django.tasks error"
"""A failed attempt has no result, so its TaskError is stored as the data of a progress report with this note."""


def register(app: App) -> None:
    """Gives the app the types of all tasks in the installed apps' `tasks` modules, which must have been imported."""
    modules = [sys.modules[name] for name in messages.discovered_modules() if name in sys.modules]
    # `isinstance` would evaluate the lazy objects among a module's globals.
    tasks = [it for module in modules for it in vars(module).values() if issubclass(type(it), api.base.Task)]
    own_code.task_packages.update(it.__name__.partition(".")[0] for it in modules)
    for kind in {messages.SHARED_TYPE, *map(messages.type_of, tasks)}:
        app.task(kind)(_run)


def _run(context: Context) -> Any:
    # Unlike the id that `enqueue` has returned, the context's id includes the namespace.
    result = messages.decode(context.task_id.rpartition("/")[2], context.body)
    statuses, now = api.base.TaskResultStatus, timezone.now()
    task, sender = result.task, type(result.task.get_backend())
    # Django counts attempts by `worker_ids`. An attempt does not know where the earlier ones ran.
    workers = [""] * (context.attempt - 1) + [socket.gethostname()]
    messages.update(result, status=statuses.RUNNING, started_at=now, last_attempted_at=now, worker_ids=workers)
    try:
        api.signals.task_started.send(sender, task_result=result)
        first = [api.base.TaskContext(task_result=result)] if task.takes_context else []
        value = json.loads(messages.to_json(task.call(*first, *result.args, **result.kwargs)))
        # The cluster would fail the task only after the signal has reported its success.
        if context._store is None and len(values.to_json(value)) > RESULT_BYTES_MAX:
            raise ResultRefused("the result exceeds 1 MiB; set the option store in the TASKS setting", value)
    except (Again, Cancelled):
        raise  # The task may run again, so it has not finished.
    except BaseException as error:
        fields = messages.describe(error)
        context.progress(0, FAILURE_NOTE, fields)
        messages.update(result, status=statuses.FAILED, errors=[api.base.TaskError(**fields)])
        _finish(sender, result)
        raise
    messages.update(result, status=statuses.SUCCESSFUL, _return_value=value)
    _finish(sender, result)
    return value


def _finish(sender: type, result: Any) -> None:
    messages.update(result, finished_at=timezone.now())
    # Django logs the exception of a receiver. It must not change the outcome of work that is done.
    api.signals.task_finished.send_robust(sender, task_result=result)
