"""Celery's side of celery_behavior.py."""

import os
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from celery import Celery, signals
from scenario_actions import act, trace

WORKER = [sys.executable, "-m", "celery", "--app", __name__, "worker", "--concurrency", "1", "--without-mingle"]
CANCEL_HOOK = "task_revoked"
url = f"redis://127.0.0.1:{os.environ['REDIS_PORT']}"
app = Celery(__name__, broker=url, backend=url)


def report(task: Any, _: str) -> None:
    trace("report")
    for step in range(1, 11):
        task.update_state(state="PROGRESS", meta={"step": step})
        time.sleep(0.3)
    trace("reported")


def echo(value: object) -> object:
    return value


def retry(task: Any, _: str) -> None:
    trace("retry")
    raise task.retry(countdown=2, exc=KeyError())


app.task(act, name="early")
app.task(act, name="late", acks_late=True)
app.task(act, name="hooked", time_limit=1)
app.task(act, name="limited", rate_limit="2/s")
app.task(act, name="autoretry", autoretry_for=(ConnectionError,), max_retries=2, retry_backoff=True, time_limit=1)
app.task(report, name="report", bind=True)
app.task(retry, name="retry", bind=True, max_retries=2)
app.task(echo, name="echo")
signals.task_failure.connect(lambda args, **_: trace(f"hook task_failure {args[0]}"), weak=False)
signals.task_postrun.connect(lambda args, **_: trace(f"hook task_postrun {args[0]}"), weak=False)
signals.task_revoked.connect(lambda request, **_: trace(f"hook task_revoked {request.args[0]}"), weak=False)


def submit(task: str, argument: object, **options: Any) -> Any:
    return app.tasks[task].apply_async([argument], **options)


def result(job: Any) -> Any:
    return job.get(timeout=60)


def cancel(job: Any) -> None:
    job.revoke()


def progress(job: Any) -> Any:
    return job.info


def limit_rate() -> None:
    """The task declares its limit."""


@contextmanager
def eager() -> Iterator[None]:
    app.conf.task_always_eager = True
    try:
        yield
    finally:
        app.conf.task_always_eager = False
