"""Reads a Celery application's broker settings, and keeps the process's client for them."""

from __future__ import annotations

import os
from dataclasses import dataclass, field
from typing import Any

from celery import _state, current_app
from celery.exceptions import ImproperlyConfigured

from dtask.access import Access
from dtask.blobs import Folder, Store
from dtask.celery.message import valid_name
from dtask.client import PATIENCE, Client
from dtask.errors import NotFound, Unreachable
from dtask.model import Task

SCHEME = "dtask://"
OPTIONS = frozenset({"access", "store", "outbox", "priorities", "beat", "name"})
"""DTask's entries of `broker_transport_options`."""
INTERNAL_QUEUE = "celery.internal"
"""Every Celery worker also serves this queue, which has the schedules and the records of revokes."""
PRIORITY_MAX = 9
# The default lease. A task whose successor cannot be sent fails, so a worker waits for as long as the task may live.
_WORKER_PATIENCE = 90.0

is_worker = False
"""Set in each process of a worker."""
_clients: dict[object, Client] = {}


@dataclass(frozen=True)
class Broker:
    """The cluster of one Celery application."""

    app: Any
    servers: tuple[str, ...]
    options: dict[str, Any] = field(repr=False)
    timeout: float

    @classmethod
    def of(cls, connection: Any, app: Any = None) -> Broker:
        """Raises ImproperlyConfigured if a Kombu connection does not describe a DTask cluster."""
        urls = dict.fromkeys([connection.hostname or "", *connection.alt])
        servers = tuple(server for url in urls for server in _servers(url))
        broker = cls(app or _app(), servers, connection.transport_options, connection.connect_timeout or PATIENCE)
        for name, allowed in (("priorities", (None, "redis", "amqp")), ("beat", (None, True, False))):
            if (value := broker.options.get(name)) not in allowed:
                raise ImproperlyConfigured(f"broker_transport_options: {name} is {value!r}; use one of {allowed[1:]}")
        if connection.ssl and not broker.access.authority:
            raise ImproperlyConfigured(
                "broker_use_ssl is set, but DTask takes TLS from an access file; set DTASK_ACCESS"
            )
        return broker

    @property
    def access(self) -> Access:
        return Access.find(self.servers, self.options.get("access"))

    @property
    def store(self) -> Store | None:
        store = self.options.get("store")
        return Folder(store) if isinstance(store, str | os.PathLike) else store

    @property
    def client(self) -> Client:
        """A client that was made before a fork is left to the parent."""
        patience = _WORKER_PATIENCE if is_worker else self.timeout
        key = os.getpid(), self.servers, patience, self.options.get("access"), id(self.options.get("store"))
        if key not in _clients:
            _clients.setdefault(key, Client(access=self.access, patience=patience, store=self.store))
        return _clients[key]

    @property
    def name(self) -> str:
        """Distinguishes the application's schedules from those of other applications."""
        default = f"{self.app.main or 'celery'}.{self.app.conf.task_default_queue}"
        return valid_name(self.options.get("name") or default, length_max=40)

    @property
    def outbox(self) -> str | None:
        """The alias of the Django database whose transactions take the tasks."""
        alias: str | bool | None = self.options.get("outbox")
        return "default" if alias is True else alias or None

    @property
    def replaces_beat(self) -> bool:
        """A custom scheduler, such as django-celery-beat, also sends the entries of `beat_schedule`."""
        is_standard = self.app.conf.beat_scheduler.replace(":", ".") == "celery.beat.PersistentScheduler"
        return is_standard if self.options.get("beat") is None else bool(self.options["beat"])

    def priorities(self) -> list[int]:
        """DTask's priority for each of Celery's. On Redis 0 is the most urgent, and on RabbitMQ it is the least."""
        queues = self.app.amqp.queues.values()
        limits = [(it.queue_arguments or {}).get("x-max-priority") or it.max_priority or 0 for it in queues]
        limit = max([self.app.conf.task_queue_max_priority or 0, *limits])
        if limit and not self.options.get("priorities"):
            raise ImproperlyConfigured(
                "a queue has a maximum priority, which only RabbitMQ uses, so the order of priorities is unclear; set "
                '"priorities" in broker_transport_options to "amqp" if 0 is the least urgent, or else to "redis"'
            )
        if self.options.get("priorities") != "amqp":
            return list(range(PRIORITY_MAX, -1, -1))
        limit = max(limit, PRIORITY_MAX)
        return [round(priority * PRIORITY_MAX / limit) for priority in range(limit + 1)]


def find(client: Client, id: str, *, needs_history: bool = False) -> Task | None:
    """The task with this id. Unless it `needs_history`, a finished one may be missed while that database is down."""
    try:
        return client.get(id)
    except (NotFound, Unreachable) as error:
        if isinstance(error, NotFound) or (error.reason == "HISTORY_UNAVAILABLE" and not needs_history):
            return None
        raise


def _servers(url: str) -> list[str]:
    addresses = url.removeprefix(SCHEME).rstrip("/")
    if not url.startswith(SCHEME) or any(it in addresses for it in "@/?"):
        # The URL may contain a password, so the message leaves it out.
        raise ImproperlyConfigured(
            "broker_url must have the form dtask://HOST:PORT, with commas between nodes and without a user or a path; "
            "for a secured cluster, set DTASK_ACCESS"
        )
    return [it.strip().removeprefix(SCHEME) for it in addresses.split(",") if it.strip()]


def _app() -> Any:
    """Kombu does not tell a transport which application it serves."""
    apps = [current_app._get_current_object(), *_state._get_active_apps()]
    return next((it for it in apps if SCHEME in str(it.conf.broker_write_url)), apps[0])
