"""Tasks of django.tasks: finished ones in the cluster, and one in the outbox of a migrated database.

Django can be configured only once in a process, so `run` starts another one for `django_project`.
"""

import subprocess
import sys
from pathlib import Path

from dtask.testing import Scheduler


def run(function: str, folder: Path) -> str:
    script = f"from recorded.django_project import {function}; {function}()"
    line = [sys.executable, "-c", script, folder]
    return subprocess.check_output(line, cwd=Path(__file__).parents[1], text=True, timeout=80)


def record(_scheduler: Scheduler, folder: Path) -> None:
    run("enqueue", folder)
