"""`manage.py dtask_worker`: runs the tasks of a backend, and relays its outbox."""

from __future__ import annotations

import logging
import os
import sys
from argparse import ArgumentParser
from typing import Any

import django
from django.apps import apps
from django.core.management.base import BaseCommand, CommandError

from dtask.app import App
from dtask.worker import forks, worker

_APP_PREFIX = "app_of_"
# The options that `Worker` takes under the same name, with their type and help.
_WORKER_OPTIONS = {
    "access": (str, "Access file with a worker token, for a secured cluster"),
    "server": (str, "Comma-separated gRPC addresses of scheduler nodes [default: those of the backend]"),
    "slots": (int, "Maximum concurrent attempts [default: 16, or one per process]"),
    "processes": (str, "Permanent child processes, or `auto` for one per slot or CPU [default: up to 16, on demand]"),
    "max_tasks_per_process": (int, "Replace a child process after this many attempts"),
    "max_memory_per_process": (str, "Replace a child process that exceeds this size, for example 500MB"),
    "name": (str, "Worker name, recorded with each attempt [default: host name]"),
    "lease": (str, "Time without a heartbeat after which the worker's attempts are lost [default: 90s]"),
    "drain_timeout": (str, "Time that running attempts have to finish after SIGTERM [default: 30s]"),
}


def __getattr__(name: str) -> App:
    """The app of the backend whose alias follows `_APP_PREFIX`. A worker's child process imports it by this name."""
    if not name.startswith(_APP_PREFIX):
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    if not apps.ready:
        django.setup()
    app: App = _backend(name.removeprefix(_APP_PREFIX)).app
    return app


def _backend(alias: str) -> Any:
    from dtask.django import api, backend

    if alias not in api.tasks.task_backends or not isinstance(api.tasks.task_backends[alias], backend.Backend):
        raise CommandError(f"TASKS[{alias!r}] does not use dtask.django.Backend; set it, or pass --backend ALIAS")
    return api.tasks.task_backends[alias]


class Command(BaseCommand):  # type: ignore[misc]
    help = "Start a DTask worker that runs the tasks of django.tasks"

    def add_arguments(self, parser: ArgumentParser) -> None:
        parser.add_argument("--backend", default="default", help="Alias in TASKS [default: default]")
        parser.add_argument("--queue", action="append", help="Queue to serve; repeatable [default: all of QUEUES]")
        for name, (kind, text) in _WORKER_OPTIONS.items():
            parser.add_argument(f"--{name.replace('_', '-')}", type=kind, help=text)
        parser.add_argument("--threads", action="store_true", help="Run tasks in threads, which cannot be killed")

    def handle(self, *_: object, **options: Any) -> None:
        level = logging.WARNING if options["verbosity"] < 1 else logging.INFO
        if not logging.getLogger("dtask").hasHandlers():
            # A handler on the root logger would repeat the lines of Django's own handlers.
            console = logging.StreamHandler()
            console.setFormatter(logging.Formatter("%(asctime)s %(levelname)s %(name)s: %(message)s"))
            logging.getLogger("dtask").addHandler(console)
            logging.getLogger("dtask").setLevel(level)
        forks.disable_grpc_fork_support()
        backend = _backend(options["backend"])
        queues = [it for given in options["queue"] or () for it in given.split(",")]
        if backend.queues and (unknown := set(queues) - backend.queues):
            raise CommandError(f"the backend has no queue {min(unknown)!r}; add it to QUEUES in TASKS")
        given = {name: options[name] for name in _WORKER_OPTIONS}
        if options["threads"]:
            if given["processes"] is not None:
                raise CommandError("--threads and --processes exclude each other; pass one of them")
            given["processes"] = 0
        # The other option of the pair would otherwise come from the environment.
        if given["access"] or given["server"]:
            given |= {name: given[name] or backend.options.get(name) for name in ("access", "server")}
        served = queues or (None if os.environ.get("DTASK_QUEUE") else sorted(backend.queues))
        try:
            configured = worker.CommandWorker(f"{__name__}:{_APP_PREFIX}{backend.alias}", queues=served, **given)
        except (OSError, ValueError) as error:
            raise CommandError(str(error)) from None
        if status := worker.run(configured, may_repeat=self._called_from_command_line):
            sys.exit(status)
