"""A task and a client for the Python SDK of an earlier release: see tests/src/releases/load.rs."""

import itertools
import time
from pathlib import Path

import dtask

app = dtask.App()


def append(file: str, task_id: str) -> None:
    """Append a task id to a file in the working directory."""
    with Path(file).open("a", encoding="utf-8") as lines:
        lines.write(f"{task_id}\n")


@app.task(queue="python")
def record(task_id: str) -> str:
    """Record that the task ran, and return its id."""
    append("executed", task_id)
    return task_id


def result_of(submitted: dtask.Submitted[str]) -> str:
    """Wait for a result. A stopping node of e756e8d6 can report history as unavailable."""
    try:
        return submitted.result(timeout=120)
    except dtask.Unreachable as error:
        if error.reason != "HISTORY_UNAVAILABLE":
            raise
    time.sleep(2)
    return submitted.result(timeout=120)


def submit_until_stopped() -> None:
    """Submit tasks one after another and check each result."""
    for number in itertools.count(1):
        if Path("stop").exists():
            return
        task_id = f"python-{number}"
        submitted = record.options(id=task_id).submit(task_id)
        append("accepted", task_id)
        result = result_of(submitted)
        if result != task_id:
            raise SystemExit(f"{task_id} returned {result!r}")
        time.sleep(0.02)
