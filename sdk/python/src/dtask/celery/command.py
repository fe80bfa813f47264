"""`python -m dtask celery ...`: Celery's own command line, in which `worker` starts DTask's worker."""

from __future__ import annotations

import json
import os
import sys
import tempfile
from pathlib import Path
from typing import Any

import click
from celery.bin.base import handle_preload_options
from celery.bin.celery import celery as celery_command
from celery.bin.worker import worker as worker_command
from celery.exceptions import ImproperlyConfigured, SecurityError
from celery.platforms import maybe_drop_privileges
from celery.utils.nodenames import node_format

import dtask
from dtask.celery import sending
from dtask.celery.worker import Worker
from dtask.worker import forks, init
from dtask.worker.worker import run

# Tells a child process the worker's arguments, its first directory and the shared folder.
_VARIABLE = "DTASK_CELERY_WORKER"
_OPTIONS = [
    click.Option(["--access"], help="Access file with a worker token. The broker settings have the submit token."),
    click.Option(["--lease"], help="How long the worker may be cut off from the cluster [default: 90s]"),
    click.Option(["--ignore-setting"], multiple=True, help="Start although this setting has no effect; repeatable."),
]


def main(arguments: list[str]) -> None:
    """Runs the command, and exits."""
    # Before the application is imported, because it may start threads.
    init.fork_if_pid_1(owns_children=False)
    forks.disable_grpc_fork_support()
    directory = os.getcwd()

    def start(app: Any, flags: dict[str, Any]) -> None:
        if flags["detach"]:
            raise ImproperlyConfigured("--detach is not available; use a service manager")
        maybe_drop_privileges(uid=flags["uid"], gid=flags["gid"])
        with tempfile.TemporaryDirectory(prefix="dtask-celery-") as folder:
            os.environ[_VARIABLE] = json.dumps([arguments, directory, folder])
            worker = Worker(app, Path(folder), is_child=False, **flags)
            worker.check([name.lstrip("-") for name in flags["ignore_setting"]])
            try:
                globals()["app"] = worker.build()
                runner = worker.runner(globals()["app"], f"{__name__}:app", flags["access"])
            except (ValueError, OSError) as error:
                sys.exit(f"error: {error}")
            sys.exit(run(runner))

    try:
        _parse(arguments, start, standalone_mode=True)
    except (ImproperlyConfigured, SecurityError, NotImplementedError, dtask.DTaskError) as error:
        sys.exit(f"error: {error}")


def __getattr__(name: str) -> dtask.App:
    """Builds `app` in a child process."""
    if name != "app":
        raise AttributeError(name)
    arguments, directory, folder = json.loads(os.environ[_VARIABLE])
    # Celery logs to these. The pool then sends each record to both the console and the attempt's log.
    sys.__stdout__, sys.__stderr__ = sys.stdout, sys.stderr  # type: ignore[misc, assignment]
    os.chdir(directory)

    def start(app: Any, flags: dict[str, Any]) -> None:
        globals()["app"] = Worker(app, Path(folder), is_child=True, **flags).build()

    # The main process has run the same imports and signal handlers, and has sent their tasks.
    sending.origin.set(sending.Origin(None, is_repeat=False, takes=lambda _: True))
    _parse(arguments, start, standalone_mode=False)
    return globals()["app"]  # type: ignore[no-any-return]


def _parse(arguments: list[str], start: Any, standalone_mode: bool) -> None:
    """Runs Celery's command line, and calls `start(app, flags)` if its command is `worker`."""

    @click.pass_context
    @handle_preload_options  # type: ignore[untyped-decorator]
    def callback(context: click.Context, /, **flags: Any) -> None:
        if context.args:
            context.obj.app.config_from_cmdline(context.args, namespace="worker")
        flags["pidfile"] = node_format(flags["pidfile"], flags["hostname"])
        start(context.obj.app, flags | {"no_color": context.obj.no_color, "quiet": context.obj.quiet})

    worker_command.params += _OPTIONS
    worker_command.callback = callback
    celery_command(arguments, "python -m dtask celery", auto_envvar_prefix="CELERY", standalone_mode=standalone_mode)
