"""A pytest plugin for `check-celery`: it starts Redis and a scheduler, and replaces the worker of Celery's tests."""

import asyncio
import os
import re
import subprocess
import sys
import tempfile
import threading
import time
from contextlib import ExitStack, contextmanager
from pathlib import Path

import celery.contrib.testing.worker
import pytest
from celery.contrib.testing.app import TestApp

from dtask.celery.worker import Worker
from dtask.testing import Scheduler
from dtask.testing.ports import reserve

POOL = os.environ["CELERY_SUITE_POOL"]
# The tests that cannot pass: the pools that it concerns, a pattern of their names, and the reason.
EXCEPTIONS = [
    ("threads prefork", "test_task_success|test_task_failed", "it fails on Redis too"),
    ("threads prefork", "rabbitmq_msg_duplication", "it needs RabbitMQ, and does not run on Redis"),
    ("threads prefork", "headers_simple_canvas", "it undoes a revoke in the worker's memory, but the cluster keeps it"),
    ("threads", "task_nesting_level_0", "it resets its flag after the send, so it fails if the worker is faster"),
    ("threads", "soft_timeout", "threads have no time limits, as in Celery"),
    (
        "prefork",
        "send_task_without_ignore|retry_preserves_ignore|task_nesting_(level|chain)|instance_(receives|connected)"
        "|task_received_has_access|linking_stamped_sig",
        "it watches the worker from inside the test's process",
    ),
]
_cleanup = ExitStack()


def _start_servers():
    scheduler = _cleanup.enter_context(Scheduler())
    folder = _cleanup.enter_context(tempfile.TemporaryDirectory())
    port = reserve(_cleanup).split(":")[1]
    line = ["redis-server", "--bind", "127.0.0.1", "--port", port, "--dir", folder, "--save", ""]
    redis = _cleanup.enter_context(subprocess.Popen(line, stdout=subprocess.DEVNULL))
    _cleanup.callback(redis.kill)
    url = f"redis://127.0.0.1:{port}"
    broker = url if POOL == "redis" else f"dtask://{scheduler.address}"
    os.environ.update(TEST_BROKER=broker, TEST_BACKEND=url, REDIS_HOST="127.0.0.1", REDIS_PORT=port, C_FORCE_ROOT="1")


@pytest.hookimpl(tryfirst=True)
def pytest_load_initial_conftests():
    _start_servers()
    if POOL != "redis":
        celery.contrib.testing.worker.start_worker = _threads if POOL == "threads" else _processes


def pytest_unconfigure():
    _cleanup.close()


def pytest_collection_modifyitems(items):
    for item in items:
        for pools, pattern, reason in EXCEPTIONS:
            if POOL in pools and re.search(pattern, item.name):
                item.add_marker(pytest.mark.xfail(reason=reason, run=False))


def _wait_for_worker(app):
    while not app.control.ping(timeout=0.1):
        time.sleep(0.1)


@contextmanager
def _threads(app, **_):
    with tempfile.TemporaryDirectory() as folder:
        worker = Worker(app, Path(folder), is_child=False, pool="threads", concurrency=1, loglevel="ERROR")
        runner = worker.runner(worker.build(), None, None)
        thread = threading.Thread(target=asyncio.run, args=[runner.serve()], daemon=True)
        thread.start()
        _wait_for_worker(app)
        yield worker


@contextmanager
def _processes(app, **_):
    line = [sys.executable, "-m", "dtask", "celery", "-A", "celery_suite:app", "worker", "-c", "1"]
    with subprocess.Popen(
        [*line, "-I", "t.integration.tasks"], env={**os.environ, "DTASK_DRAIN_TIMEOUT": "1s"}
    ) as process:
        try:
            _wait_for_worker(app)
            yield process
        finally:
            process.terminate()


def __getattr__(name):
    """The application of the worker's processes, configured like that of the tests."""
    if name != "app":
        raise AttributeError(name)
    from t.integration.tasks import ClassBasedAutoRetryTask

    settings = {"broker_url": os.environ["TEST_BROKER"], "result_backend": os.environ["TEST_BACKEND"]}
    app = TestApp(config={**settings, "result_extended": True}, enable_logging=True, set_as_current=True)
    app.register_task(ClassBasedAutoRetryTask)
    return app
