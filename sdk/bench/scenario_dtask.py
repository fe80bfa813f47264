"""DTask's side of celery_behavior.py, written as the migration guide says."""

import sys
import time
from contextlib import AbstractContextManager
from decimal import Decimal
from typing import Any

from scenario_actions import act, trace

import dtask
import dtask.testing

WORKER = [sys.executable, "-m", "dtask", "work", f"{__name__}:app", "--processes", "1", "--slots", "1"]
# The default lease would make the scenario `acks_late` wait for 90 s.
WORKER += ["--lease", "20s"]
CANCEL_HOOK = "on_finish"
OPTIONS = {"countdown": "delay", "expires": "queue_timeout", "task_id": "id", "priority": "priority"}
app = dtask.App()


@app.task
def failed(outcome: dtask.Outcome) -> None:
    trace(f"hook on_failure {outcome.arguments['action']}")


@app.task
def finished(outcome: dtask.Outcome) -> None:
    trace(f"hook on_finish {outcome.arguments['action']}")


@app.task
def report(_: str, context: dtask.Context) -> None:
    trace("report")
    for step in range(1, 11):
        context.progress(10 * step, data={"step": step})
        time.sleep(0.3)
    trace("reported")


@app.task(retries=2)
def retry(_: str) -> None:
    trace("retry")
    raise dtask.Retry(2) from KeyError()


@app.task
def echo(value: Decimal) -> Decimal:
    return value


app.task("early", delivery="at_most_once")(act)
app.task("late", retries=0, lost_retries=3)(act)
app.task("hooked", retries=0, timeout=1, on_failure=failed, on_finish=finished)(act)
app.task("limited", queue="limited")(act)
app.task("autoretry", retry_on=ConnectionError, retries=2, timeout=1)(act)


def submit(task: str, argument: object, **options: Any) -> dtask.Submitted[Any]:
    return app.tasks[task].options(**{OPTIONS[name]: value for name, value in options.items()}).submit(argument)


def result(job: dtask.Submitted[Any]) -> Any:
    return job.result(timeout=60)


def cancel(job: dtask.Submitted[Any]) -> None:
    app.client.cancel(job.id)


def progress(job: dtask.Submitted[Any]) -> Any:
    return (found := job.progress()) and found.data


def limit_rate() -> None:
    app.client.queue("limited").limit(rate="2/1s")


def eager() -> AbstractContextManager[object]:
    return dtask.testing.inline(app)
