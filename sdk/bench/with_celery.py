"""Celery's task and client. `compare.py` starts the worker with `python -m celery`."""

import os

import workload
from celery import Celery, group

url = f"redis://127.0.0.1:{os.environ['REDIS_PORT']}"
app = Celery("with_celery", broker=url, backend=url)
# Celery's guide to optimizing recommends a large prefetch count for short tasks.
app.conf.worker_prefetch_multiplier = 64


def _echo(number: int) -> int:
    return number


echo = app.task(_echo, name="echo")

if __name__ == "__main__":
    workload.run(echo.delay, lambda numbers: group(map(echo.s, numbers))().results, lambda task: task.get(timeout=60))
