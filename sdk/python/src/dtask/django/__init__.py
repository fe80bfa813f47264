"""Django support: setup and task discovery in workers, database connections around attempts, and submit on commit.

The package is also a Django app, and has a backend for `django.tasks` and a store on Django's storages.
"""

from __future__ import annotations

import contextvars
import uuid
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Any

import django
from asgiref.sync import ThreadSensitiveContext, sync_to_async
from django.apps import apps as registry
from django.db import close_old_connections, connections, reset_queries, transaction
from django.utils.module_loading import autodiscover_modules

from dtask import by_name, graph, interception, namespaces, outbox
from dtask.app import App
from dtask.context import Context
from dtask.django.storage import StorageStore
from dtask.spec import Call, Options
from dtask.submitting import GeneratedId, build_spec, pop_id
from dtask.times import Duration
from dtask.transport import finish

if TYPE_CHECKING:
    from datetime import datetime

    from typing_extensions import Unpack

    from dtask.django.backend import Backend as Backend

# `Backend` is left out, so that `import *` works without django.tasks.
__all__ = ["StorageStore", "install", "install_relay", "submit_on_commit"]


def __getattr__(name: str) -> Any:
    if name != "Backend":
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    from dtask.django.backend import Backend

    return Backend


def install(app: App) -> None:
    """Makes the app's workers set up Django, import each installed app's `tasks` module and manage connections."""
    app.on_load(_set_up)

    @app.execution_middleware
    async def database_connections(context: Context, call_next: Callable[[], Awaitable[Any]]) -> Any:
        if interception.cluster is not None and interception.cluster.runs:
            # Under `testing.inline`, the attempt shares the connection of the test, which may be in a transaction.
            return await call_next()
        if app.tasks[context.type].signature.is_async:
            if context._flow is not None:
                context._flow._steps.in_thread = lambda step: sync_to_async(step)()
            # As in an ASGI request, the attempt's queries run in a thread of its own, which ends with the attempt.
            async with ThreadSensitiveContext():
                try:
                    return await call_next()
                finally:
                    await sync_to_async(connections.close_all)()
        # Django does the same around each request.
        reset_queries()
        close_old_connections()
        try:
            return await call_next()
        finally:
            close_old_connections()


def install_relay(app: App, using: str = "default") -> None:
    """Makes the app's workers relay the outbox of the database `using`. Each relay has a connection of its own."""
    outbox.install(app, lambda: connections.create_connection(using))


def _set_up() -> None:
    if not registry.ready:
        django.setup()
    autodiscover_modules("tasks")


def submit_on_commit(
    call: Call[Any],
    *,
    using: str | None = None,
    id: str | None = None,
    at: datetime | None = None,
    delay: Duration | None = None,
    **options: Unpack[Options],
) -> str:
    """Submits a call or a workflow after the transaction of the database `using` commits, and returns the task's id.

    Nothing is submitted after a rollback. Outside a transaction, the task is submitted immediately. If the process
    dies or the cluster is unreachable after the commit, the task is not submitted. If another task then holds the
    `unique` key, no task gets the returned id.
    """
    if not isinstance(call, Call):
        raise TypeError(f"submit_on_commit needs a call, not {type(call).__name__}; pass function.call(arguments)")
    given = call.merged({"id": id, "at": at, "delay": delay, **options})
    task_id = pop_id(given) or GeneratedId(uuid.uuid4())
    # Raise for a wrong option now, while the transaction can still roll back.
    app = graph.app_of(call)
    resolved = by_name.resolve(call, app.client.words, given)
    finish(namespaces.check(build_spec(resolved, resolved.merged({**given, "id": task_id})), app.client.words))
    # Submit middleware sees the caller's context variables, such as the current span.
    variables = contextvars.copy_context()

    def submit() -> None:
        app.client.submit(call, id=task_id, **given)

    transaction.on_commit(lambda: variables.run(submit), using=using)
    return str(task_id)
