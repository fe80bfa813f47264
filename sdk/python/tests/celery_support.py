"""Starts Celery workers on DTask, and loads their application in the test's process."""

import importlib.util
import json
import os
import signal
import subprocess
import sys
import time
from contextlib import contextmanager, suppress
from pathlib import Path
from unittest import mock

HERE = Path(__file__).parent
COMMAND = [sys.executable, "-m", "dtask", "celery", "-A", "celery_tasks"]
PATIENCE = 60


def environment(folder, server, **settings):
    settings = {"broker_url": f"dtask://{server}", **settings}
    return {"CELERY_TEST_FOLDER": str(folder), "CELERY_TEST_SETTINGS": json.dumps(settings), "C_FORCE_ROOT": "1"}


def load(variables):
    """A new instance of the application's module."""
    spec = importlib.util.spec_from_file_location("celery_tasks", HERE / "celery_tasks.py")
    module = importlib.util.module_from_spec(spec)
    with mock.patch.dict(os.environ, variables):
        spec.loader.exec_module(module)
    # Several processes would race to create the backend's tables.
    module.app.backend.get_state("none")
    return module


def run(variables, *arguments, command=COMMAND):
    env = {**os.environ, **variables}
    return subprocess.run([*command, *arguments], cwd=HERE, env=env, capture_output=True, text=True, timeout=PATIENCE)


@contextmanager
def worker(variables, *arguments):
    line = [*COMMAND, "worker", *arguments]
    process = subprocess.Popen(line, cwd=HERE, env={**os.environ, **variables}, start_new_session=True)
    try:
        yield process
    finally:
        with suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        process.wait()


def until(condition):
    deadline = time.monotonic() + PATIENCE
    while not (value := condition()):
        assert time.monotonic() < deadline
        time.sleep(0.03)
    return value


def get(result):
    return result.get(PATIENCE, interval=0.03)
