"""The backend for `django.tasks`: its options, enqueuing, and reading results."""

from __future__ import annotations

import json
from bisect import bisect_right
from collections.abc import Iterator, Mapping
from contextlib import suppress
from typing import Any

from django.apps import apps
from django.core import checks
from django.core.exceptions import ImproperlyConfigured
from django.core.files.storage import storages
from django.db import DEFAULT_DB_ALIAS, connections
from django.utils.module_loading import import_string

from dtask import blobs, interception, outbox
from dtask.app import App
from dtask.client import PATIENCE
from dtask.django import api, handler, install, install_relay, messages
from dtask.django.storage import StorageStore
from dtask.errors import Invalid, NotFound, TaskFailed, incomplete
from dtask.model import ENDED, Task
from dtask.outbox.database import Database
from dtask.outbox.insert import qualified
from dtask.outbox.table import Table
from dtask.spec import Call, fields
from dtask.times import moment
from dtask.transport import finish
from dtask.v1 import task_pb2 as w
from dtask.v1 import types_pb2 as t

_OPTIONS = ("access", "outbox", "server", "store", "task_options")
# Django sets the first 3 for each task, and the others would merge different calls.
_NOT_TASK_OPTIONS = {"queue", "priority", "name", "unique", "unique_for", "broadcast"}
# The lowest Django priority of DTask's priorities 1 to 9. Most programs use values near 0, which becomes 5.
_PRIORITIES = (-99, -49, -9, -1, 0, 1, 2, 10, 50)
_FAILED_ATTEMPTS = (t.EXECUTION_STATUS_FAILED, t.EXECUTION_STATUS_TIMED_OUT, t.EXECUTION_STATUS_LOST)
_Status = api.base.TaskResultStatus
# Django creates a backend for each thread and coroutine. Those with the same settings share their connections.
_apps: dict[str, App] = {}


class Backend(api.BaseTaskBackend):  # type: ignore[misc]
    """Runs Django's tasks on DTask. docs/python/django-tasks.md describes its OPTIONS."""

    supports_defer = supports_async_task = supports_get_result = supports_priority = True

    def __init__(self, alias: str, params: Mapping[str, Any]) -> None:
        super().__init__(alias, params)
        try:
            if unknown := [it for it in self.options if it not in _OPTIONS]:
                raise ValueError(f"unknown option {unknown[0]!r}; expected one of {', '.join(_OPTIONS)}")
            given = self.options.get("task_options", {})
            if refused := _NOT_TASK_OPTIONS.intersection(given):
                raise ValueError(f"task_options cannot set {min(refused)!r} for all tasks; remove it")
            fields(given)
            # Django does not retry a task that fails. An at-most-once task must not be repeated at all.
            defaults = {} if given.get("delivery") == "at_most_once" else {"retries": 0, "lost_retries": 3}
            self._task_options = {**defaults, **given}
            using = self.options.get("outbox")
            self._outbox: str | None = DEFAULT_DB_ALIAS if using is True else using or None
            if self._outbox is not None and self._outbox not in connections:
                raise ValueError(f"outbox is {using!r}; expected True or an alias of DATABASES")
            key = repr((alias, self.options))
            self.app = _apps.get(key) or _apps.setdefault(key, self._new_app())
            """The DTask app behind this backend, for middleware, `dtask.testing` and its client."""
        except (TypeError, ValueError) as error:
            raise ImproperlyConfigured(f"TASKS[{alias!r}]['OPTIONS']: {error}") from None

    def _new_app(self) -> App:
        store = self.options.get("store") or None
        if store is True:
            raise ValueError(
                'store must name a private storage of STORAGES, as in "store": "tasks"; '
                'to keep the default storage, which is often public, write "store": "default"'
            )
        if isinstance(store, str):
            if store not in storages.backends:
                raise ValueError(f"store is {store!r}; expected an alias of STORAGES or a dtask.blobs.Store")
            store = StorageStore(store)
        app = App(server=self.options.get("server"), access=self.options.get("access"), store=store)
        install(app)
        app.on_load(lambda: handler.register(app))
        if self._outbox:
            Database(connections[self._outbox])  # Refuses an unsupported database.
            install_relay(app, self._outbox)
        return app

    def check(self, **kwargs: Any) -> Iterator[Any]:
        """Django's system checks for this backend."""
        yield from super().check(**kwargs)
        if self._outbox and not apps.is_installed("dtask.django"):
            yield checks.Error("The outbox has no table.", 'Add "dtask.django" to INSTALLED_APPS.', id="dtask.E001")
        if self._outbox and (database := connections[self._outbox]).vendor == "sqlite":
            if str(database.settings_dict["OPTIONS"].get("transaction_mode")).upper() not in ("IMMEDIATE", "EXCLUSIVE"):
                problem = 'The outbox\'s relay can make transactions fail with "database is locked".'
                hint = 'Set "transaction_mode": "IMMEDIATE" in the OPTIONS of the database.'
                yield checks.Warning(problem, hint, id="dtask.W001")
        if isinstance(alias := self.options.get("store"), str) and alias:
            if getattr(storages[alias], "base_location", None) == "":
                hint = "Set MEDIA_ROOT, or name another storage, that all processes can reach."
                yield checks.Error("The store would be each process's current directory.", hint, id="dtask.E002")

    def enqueue(self, task: Any, args: object, kwargs: object) -> Any:
        self.validate_task(task)
        found = None
        with suppress(ImportError):
            found = None if task.func.__module__ == "__main__" else import_string(task.module_path)
        if not isinstance(found, api.base.Task):
            raise api.InvalidTask(
                f"a worker could not import the task as {task.module_path}; decorate a function of a module with @task"
            )
        call: Call[Any] = Call(messages.type_of(task), messages.encode(task, self.alias, args, kwargs), app=self.app)
        options = {
            **self._task_options,
            "name": messages.name_of(task),
            "queue": task.queue_name,
            "priority": bisect_right(_PRIORITIES, task.priority),
            "at": task.run_after and messages.aware(task.run_after),
        }
        if self._outbox:
            job = outbox.submit(connections[self._outbox], call, **options)
        else:
            job = self.app.client.submit(call, **options)
        result = messages.decode(job.id, call.payload)
        api.signals.task_enqueued.send(type(self), task_result=result)
        return result

    def get_result(self, result_id: str) -> Any:
        id = str(result_id)
        # The relay may move the row to the cluster between the first 2 reads.
        result = self._from_cluster(id) or (self._outbox and (self._from_outbox(id) or self._from_cluster(id)))
        if not result:
            raise api.exceptions.TaskResultDoesNotExist(result_id)
        return result

    def _from_outbox(self, id: str) -> Any:
        if "\0" in id or interception.cluster is not None:
            return None
        if (row := Table(Database(connections[self._outbox])).find(qualified(id))) is None:
            return None
        result = messages.decode(id, blobs.load(self.app._store, t.TaskSpec.FromString(row[0]).payload))
        if row[1] is not None:
            messages.update(result, status=_Status.FAILED, errors=[api.base.TaskError(**_failure(row[1]))])
        return result

    def _from_cluster(self, id: str) -> Any:
        try:
            task = self.app.client.get(id)
        except (NotFound, Invalid):
            return None
        result = messages.decode(id, blobs.load(self.app._store, task.message.payload))
        attempts = list(self._attempts(task))
        errors = [_error_of(it) for it in attempts if it.status in _FAILED_ATTEMPTS]
        if starts := [messages.for_django(moment(it.started_at or it.opened_at)) for it in attempts]:
            messages.update(result, started_at=starts[0], last_attempted_at=starts[-1])
        if task.status == "running":
            messages.update(result, status=_Status.RUNNING)
        elif task.status in ENDED:
            messages.update(result, finished_at=messages.for_django(moment(task.message.finished_at)))
            try:
                messages.update(result, _return_value=self.app.client.result(id, PATIENCE), status=_Status.SUCCESSFUL)
            except TaskFailed as failure:
                messages.update(result, status=_Status.FAILED)
                # A task can also end without a failed attempt, for example by a cancellation.
                if task.status != "failed" or not errors:
                    errors.append(_failure(failure.error or task.status, failure.error_class))
                elif attempts[-1].progress.note != handler.FAILURE_NOTE:
                    errors[-1] = _failure(failure.error, failure.error_class)
        workers = [it.worker_id for it in attempts]
        messages.update(result, errors=[api.base.TaskError(**it) for it in errors], worker_ids=workers)
        return result

    def _attempts(self, task: Task) -> Iterator[t.Execution]:
        request = w.ListExecutionsRequest(task_id=task.id, page_size=1_000, view=t.VIEW_BRIEF)
        while True:
            page = finish(self.app.client.words._call("ListExecutions", request, w.ListExecutionsResponse))
            if page.partial and len(page.executions) < (task.last_run.attempts if task.last_run else 0):
                raise incomplete(f"cannot read all attempts of task {task.id}")
            yield from page.executions
            if not page.next_page_token:
                return
            request.page_token = page.next_page_token


def _error_of(attempt: t.Execution) -> dict[str, str]:
    if attempt.progress.note == handler.FAILURE_NOTE and attempt.status == t.EXECUTION_STATUS_FAILED:
        return dict(json.loads(attempt.progress.data))
    return _failure(attempt.error, attempt.error_class)


def _failure(text: str, error_class: str = "") -> dict[str, str]:
    """The fields of a TaskError for a failure outside the task's function, such as a timeout or a cancellation."""
    # Django imports the class, and that of a crash does not exist in Python.
    path = "dtask.Fail" if error_class == "Error" else error_class or "dtask.TaskFailed"
    return {"exception_class_path": path if "." in path else f"builtins.{path}", "traceback": text}
