"""The project that `django_app` runs. Its folder is the program's argument."""

import asyncio
import json
import sys
from importlib.util import find_spec
from pathlib import Path
from typing import Any

import django
from django.conf import settings
from django.core.management import call_command
from outbox_support import until

import dtask
from recorded import LARGE

FOLDER = Path(sys.argv[1])
IDS = FOLDER / "django.json"
settings.configure(
    INSTALLED_APPS=["dtask.django", *([] if find_spec("django.tasks") else ["django_tasks"])],
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": FOLDER / "django.db"}},
    MEDIA_ROOT=FOLDER / "media",
    TASKS={"default": {"BACKEND": "dtask.django.Backend", "OPTIONS": {"outbox": True, "store": "default"}}},
)
django.setup()
call_command("migrate", verbosity=0)

from dtask.django.api import tasks  # noqa: E402


@tasks.task
def echo(*args: Any, **kwargs: Any) -> Any:
    return args, kwargs


@tasks.task
def fail() -> None:
    raise KeyError("missing")


def finish(ids: list[str]) -> list[Any]:
    backend = echo.get_backend()

    async def work() -> None:
        worker = dtask.Worker(backend.app, processes=0)
        serving = asyncio.create_task(worker.serve())
        await asyncio.to_thread(until, lambda: all(backend.get_result(it).is_finished for it in ids))
        worker.drain()
        await serving

    asyncio.run(work())
    return [backend.get_result(it) for it in ids]


def enqueue() -> None:
    finished = [echo.enqueue(1, large=LARGE).id, fail.enqueue().id]
    finish(finished)
    IDS.write_text(json.dumps([*finished, echo.using(priority=10).enqueue("Zoë", large=LARGE).id]))


def report() -> None:
    """Finishes the tasks, and prints the priority, arguments and outcome of each one."""
    found = []
    for it in finish(json.loads(IDS.read_text())):
        errors = [error.exception_class_path for error in it.errors]
        found.append([it.task.priority, it.args, it.kwargs, errors or it.return_value])
    print(json.dumps(found))
