"""A Celery application that knows nothing of DTask, except for its two broker settings."""

import builtins
import functools
import json
import os
import re
import signal
import sys
import time
from pathlib import Path

from celery import Celery, signals
from celery.exceptions import Reject, SoftTimeLimitExceeded
from celery.utils.log import get_task_logger
from celery.worker.request import Request

FOLDER = Path(os.environ["CELERY_TEST_FOLDER"])

app = Celery("shop", broker="dtask://", backend=f"db+sqlite:///{FOLDER}/results.db")
app.conf.broker_transport = "dtask.celery:Transport"
app.conf.update(accept_content=["json", "pickle"], result_chord_retry_interval=0.1, result_expires=None)
app.conf.update(json.loads(os.environ.get("CELERY_TEST_SETTINGS", "{}")))
# The tests load this module several times, each time with its own app.
task = functools.partial(app.task, shared=False)


@task
def note(name, text="ran"):
    """Appends a line to a file, and returns the number of its lines."""
    with open(FOLDER / name, "a") as file:
        print(text, file=file)
    return len(notes(name))


def notes(name):
    return (FOLDER / name).read_text().splitlines() if (FOLDER / name).exists() else []


@signals.worker_ready.connect
def on_ready(sender, **_):
    note("signals", f"ready {sender.hostname}")


@signals.celeryd_after_setup.connect
def on_setup(**_):
    if os.environ.get("CELERY_TEST_GREETS"):
        note.delay("greeting")


@signals.worker_process_init.connect
def on_process(**_):
    note("signals", "process")


@signals.worker_shutdown.connect
def on_shutdown(**_):
    note("signals", "shutdown")


@signals.task_revoked.connect
def on_revoked(request, terminated, expired, **_):
    note(f"revoked-{request.id}", f"terminated={terminated} expired={expired}")


@task
def add(a, b):
    return a + b


@task
def total(numbers):
    return sum(numbers)


@task(name="naïve echo")
def echo(value):
    print("printed by the task")
    get_task_logger(__name__).warning("logged by the task")
    return value


@task
def describe(value):
    return f"{type(value).__name__} of {len(value)}"


@task
def fail(kind="KeyError"):
    raise getattr(builtins, kind)("no such order")


@task
def errback(request, error, traceback):
    note(f"errback-{request.id}", type(error).__name__)


class FaultyRequest(Request):
    def on_failure(self, *arguments, **named):
        super().on_failure(*arguments, **named)
        raise RuntimeError("a bug in the application's failure handling")


@task(bind=True)
def replaced(self, depth):
    return self.replace(replaced.s(depth - 1)) if depth else self.request.id


@task(bind=True, max_retries=2)
def stumble(self, name, padding="", grow=0, countdown=0.1, queue=None):
    note(name, f"{self.request.retries} {len(padding)} {time.time()}")
    arguments = {"padding": padding + "x" * grow, "grow": grow, "countdown": countdown}
    raise self.retry(exc=OSError("the relay is down"), countdown=countdown, args=[name], kwargs=arguments, queue=queue)


@task(bind=True, acks_late=True)
def reject_once(self, name):
    if note(name) == 1:
        raise Reject(requeue=True)
    return self.request.delivery_info["redelivered"]


@task(Request=FaultyRequest)
def die(name, exit=False):
    note(name)
    sys.exit(3) if exit else os.kill(os.getpid(), signal.SIGKILL)


@task(acks_late=True, reject_on_worker_lost=True, ignore_result=True)
def die_after_success(name):
    return 20


@task
def die_after_result(name):
    return 20


@signals.task_postrun.connect
def on_postrun(sender, args, **_):
    # By now, Celery has sent the successor.
    if sender.name in (die_after_success.name, die_after_result.name) and note(args[0]) == 1:
        os.kill(os.getpid(), signal.SIGKILL)


@task
def note_value(value, name):
    note(name, value)
    return value


@task(soft_time_limit=0.2)
def soft():
    try:
        time.sleep(60)
    except SoftTimeLimitExceeded:
        return "cleaned up"


@task(time_limit=0.3)
def hold_the_gil():
    re.match(r"(a+)+$", "a" * 80 + "b")


@task(bind=True)
def block(self, name, then_retry=False):
    """Runs until the test creates the file NAME.go."""
    note(name)
    while not (FOLDER / f"{name}.go").exists():
        time.sleep(0.02)
    if then_retry:
        raise self.retry(countdown=0)
    return name


@task(acks_late=True)
def block_late(name):
    return block(name)


@task(rate_limit="5/s")
def limited():
    return time.time()
