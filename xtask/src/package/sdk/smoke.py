"""Runs one task with the installed Python SDK, on the scheduler in DTASK_BIN."""

import sys
from importlib.metadata import files
from pathlib import Path

import dtask
from dtask.testing import Scheduler

app = dtask.App()


@app.task()
def double(number: int) -> int:
    return 2 * number


assert Path(dtask.__file__).is_relative_to(sys.prefix), f"dtask was imported from {dtask.__file__}"
assert {"LICENSE", "py.typed"} <= {file.name for file in files("dtask") or ()}
with Scheduler() as scheduler, scheduler.working(app), dtask.Client(scheduler.address) as client:
    assert client.submit(double.call(21)).result(30) == 42
print("the installed Python SDK ran a task")
