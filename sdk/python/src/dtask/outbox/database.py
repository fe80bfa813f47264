"""One way to run SQL on the connections of different drivers.

Statements are coroutines, so that blocking and asynchronous drivers share their callers. With a blocking driver they
never suspend, and `transport.finish` runs them.
"""

from __future__ import annotations

import inspect
import re
from collections.abc import Mapping
from typing import Any

VENDORS = ("postgresql", "sqlite")
_DRIVERS = {"psycopg": "postgresql", "psycopg2": "postgresql", "sqlite3": "sqlite"}


class Database:
    """A connection of psycopg, psycopg2, sqlite3, SQLAlchemy or Django."""

    def __init__(self, connection: Any, *, is_async: bool = False) -> None:
        # Asking for the base classes imports no driver, and recognizes subclasses.
        packages = [it.__module__.partition(".")[0] for it in type(connection).__mro__]
        self._library = next((it for it in packages if it in (*_DRIVERS, "sqlalchemy", "django")), "")
        self._connection = connection
        kind = f"{type(connection).__module__}.{type(connection).__qualname__}"
        is_raw = self._library == "sqlalchemy" and not (
            hasattr(connection, "get_bind") or hasattr(connection, "dialect")
        )
        if not self._library or is_raw or not hasattr(connection, "commit"):
            raise TypeError(
                f"the outbox cannot use a {kind}; pass a connection of psycopg, psycopg2, sqlite3 or Django, "
                "or a Connection or Session of SQLAlchemy"
            )
        if inspect.iscoroutinefunction(connection.commit) != is_async:
            remedy = "is blocking; use submit" if is_async else "is asynchronous, so only submit_async can use it"
            raise TypeError(f"the connection {kind} {remedy}")
        self.vendor: str
        if self._library == "sqlalchemy":
            self.vendor = (connection.get_bind() if hasattr(connection, "get_bind") else connection).dialect.name
        else:
            self.vendor = _DRIVERS.get(self._library) or connection.vendor
        if self.vendor not in VENDORS:
            raise TypeError(f"the outbox does not support {self.vendor} databases; use PostgreSQL or SQLite")

    async def run(self, sql: str, **values: object) -> list[tuple[Any, ...]]:
        """Runs a statement whose parameters are written as `:name`, and returns its rows."""
        if self._library == "sqlalchemy":
            from sqlalchemy import text

            result = await _value(self._connection.execute(text(sql), values))
            return [tuple(row) for row in result] if result.returns_rows else []
        cursor = self._connection.cursor()
        try:
            sql = sql if self._library == "sqlite3" else re.sub(r":(\w+)", r"%(\1)s", sql)
            await _value(cursor.execute(sql, values) if values else cursor.execute(sql))
            rows = await _value(cursor.fetchall()) if cursor.description else []
        finally:
            await _value(cursor.close())
        # The application may have configured rows as dictionaries.
        return [tuple(row.values() if isinstance(row, Mapping) else row) for row in rows]

    def use_autocommit(self) -> None:
        """Makes each statement a transaction, so that a process that freezes between two of them holds no lock."""
        connection = self._connection
        connection.commit()
        if self._library == "django":
            connection.set_autocommit(True)
        elif self._library == "sqlalchemy" and hasattr(connection, "get_bind"):
            connection.connection(execution_options={"isolation_level": "AUTOCOMMIT"})
        elif self._library == "sqlalchemy":
            connection.execution_options(isolation_level="AUTOCOMMIT")
        elif hasattr(connection, "autocommit"):
            connection.autocommit = True
        else:
            connection.isolation_level = None  # sqlite3 before Python 3.12


async def _value(result: Any) -> Any:
    return await result if inspect.isawaitable(result) else result
