"""The backend for django.tasks, and the store on Django's storages."""

import os
import subprocess
import sys
from pathlib import Path

from outbox_support import postgres

HERE = Path(__file__).resolve().parent


def test_project(tmp_path: Path) -> None:
    """Django can be configured only once in a process, so the cases run in another one."""
    path = [str(HERE), str(HERE / "django_project"), *filter(None, [os.environ.get("PYTHONPATH")])]
    environment = {name: it for name, it in os.environ.items() if name not in ("DTASK_SERVER", "DTASK_STORE")}
    environment |= {"PYTHONPATH": os.pathsep.join(path), "DJANGO_SETTINGS_MODULE": "project_settings"}
    with postgres() as url:
        environment |= {"PROJECT_FOLDER": str(tmp_path), "PROJECT_POSTGRES": url.partition("host=")[2]}
        line = [sys.executable, "-m", "pytest", "-p", "no:cacheprovider", "--tb=short", "django_project/cases.py"]
        assert subprocess.run(line, cwd=HERE, env=environment).returncode == 0


def test_package_needs_no_task_framework() -> None:
    script = "import sys; from dtask.django import *; assert not {'django_tasks', 'django.tasks'} & sys.modules.keys()"
    subprocess.run([sys.executable, "-c", script], check=True)
