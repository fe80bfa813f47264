"""Submits tasks inside the application's database transaction: the cluster gets a task only if that commits.

`submit` writes the task to the table `dtask_outbox`, and a relay in each worker moves it to the cluster.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from dtask import graph
from dtask.app import App
from dtask.client import AsyncClient, Client
from dtask.outbox.database import Database
from dtask.outbox.insert import insert
from dtask.outbox.relay import Relay
from dtask.outbox.table import Table
from dtask.spec import Call, Options, R
from dtask.times import Duration
from dtask.transport import finish
from dtask.words import Submitted

if TYPE_CHECKING:
    from datetime import datetime

    from typing_extensions import Unpack

__all__ = ["create_table", "install", "submit", "submit_async"]


def create_table(connection: Any) -> None:
    """Creates the table `dtask_outbox` unless it exists. It does not commit."""
    Table(Database(connection)).create()


def install(app: App, connect: Callable[[], Any]) -> None:
    """Makes the app's workers run a relay, which submits with the app's client.

    `connect` returns a new blocking connection each time. The SDK switches it to autocommit, and closes it after use.
    """
    if not callable(connect) or hasattr(connect, "commit"):
        raise TypeError(f"install needs a function that opens a new connection, not {type(connect).__name__}")
    app._services.append(Relay(app, connect))


def submit(
    connection: Any,
    call: Call[R],
    *,
    client: Client | None = None,
    id: str | None = None,
    at: datetime | None = None,
    delay: Duration | None = None,
    **options: Unpack[Options],
) -> Submitted[R]:
    """Writes a call or a workflow to the outbox, in the connection's transaction. It does not commit.

    `connection` belongs to psycopg, psycopg2, sqlite3, SQLAlchemy or Django. `client` provides the submit middleware
    and the store, and later reads the result. The default is the client of the call's app.

    Under `testing.inline` and `testing.capture`, the task is submitted immediately and no row is written.
    """
    table, app = Table(Database(connection)), _app_of(call)
    return finish(insert(table, (client or app.client).words, call, {"id": id, "at": at, "delay": delay, **options}))


async def submit_async(
    connection: Any,
    call: Call[R],
    *,
    client: AsyncClient | None = None,
    id: str | None = None,
    at: datetime | None = None,
    delay: Duration | None = None,
    **options: Unpack[Options],
) -> Submitted[R]:
    """Like `submit`, for an asynchronous connection of psycopg or SQLAlchemy. Await the job to get its result."""
    table, app = Table(Database(connection, is_async=True)), _app_of(call)
    words = client or app._shared_async_client()
    return await insert(table, words, call, {"id": id, "at": at, "delay": delay, **options})


def _app_of(call: Call[Any]) -> App:
    if not isinstance(call, Call):
        raise TypeError(f"the outbox needs a call, not {type(call).__name__}; pass function.call(arguments)")
    return graph.app_of(call)
