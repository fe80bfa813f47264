"""Celery's messages as payloads, and a retry as saved data. Results are in Celery's own backend, not in DTask."""

import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import datetime
from decimal import Decimal
from pathlib import Path
from typing import Any

from celery import Celery
from outbox_support import until

import dtask.celery
from dtask.testing import Scheduler
from recorded import LARGE

app = Celery("recorded", broker="dtask://", set_as_current=False)
app.conf.update(accept_content=["json", "pickle"], broker_transport="dtask.celery:Transport")


@app.task(name="celery-note", shared=False)
def note(*values: Any, **named: Any) -> int:
    with open(os.environ["RECORDED_NOTES"], "a") as file:
        print(ascii([len(it) if it == LARGE else it for it in values]), ascii(named), file=file)
    return len(values)


@app.task(name="celery-retry", shared=False, bind=True)
def retry(self: Any, text: str) -> None:
    note(text, self.request.retries)
    if not self.request.retries:
        raise self.retry(args=["changed"], countdown=2)


@contextmanager
def worker(notes: Path) -> Iterator[None]:
    line = [sys.executable, "-m", "dtask", "celery", "-A", __name__, "worker", "--pool", "threads", "-c", "1"]
    environment = {**os.environ, "RECORDED_NOTES": str(notes), "C_FORCE_ROOT": "1"}
    notes.touch()
    with subprocess.Popen(line, cwd=Path(__file__).parents[1], env=environment) as process:
        try:
            yield
        finally:
            process.kill()


def record(scheduler: Scheduler, folder: Path) -> None:
    with worker(notes := folder / "celery.txt"), dtask.Client() as client:
        retry.apply_async(["first"], task_id="celery-retry")
        until(lambda: notes.read_text() and client.get("celery-retry").status == "waiting")
    note.delay(Decimal("1.10"), datetime(2026, 1, 2), b"\xff", key="Zoë")
    note.apply_async([{1}, (2,)], serializer="pickle")
    note.apply_async(["compressed"], compression="zlib")
    note.delay(LARGE)
    (note.s("chain", "head") | note.s("tail")).delay()
