"""Runs the scenarios of docs/guides/celery-to-sdk.md on Celery and on DTask, and prints what each one did.

It takes about 6 minutes. Start it with `sdk/bench/run celery_behavior.py [SCENARIO...]`.
"""

from __future__ import annotations

import importlib
import os
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, redirect_stdout
from decimal import Decimal
from pathlib import Path
from typing import Any

import systems
from processes import started, wait_for_port

# How long a scenario waits to see that something does not happen.
QUIET_SECONDS = 3


class Trial:
    """One system, with its module of tasks. Handlers and hooks append their events to a trace file."""

    def __init__(self, tasks: Any, directory: Path) -> None:
        self.tasks, self.directory = tasks, directory
        Path(os.environ["TRACE"]).write_text("")

    @contextmanager
    def worker(self) -> Iterator[None]:
        """A worker with one child process. It is killed at the end, together with its process group."""
        log = self.directory / "worker.log"
        with started(self.tasks.WORKER, os.environ, log) as process:
            yield
            if process.poll() is not None:
                sys.exit(f"the worker has exited:\n{log.read_text()}")

    def times(self, event: str) -> list[float]:
        return [when for when, name in self._trace() if name == event]

    def events(self, prefix: str) -> list[str]:
        return [name.removeprefix(prefix) for _, name in self._trace() if name.startswith(prefix)]

    def wait(self, event: str, count: int = 1, seconds: float = 60) -> bool:
        deadline = time.monotonic() + seconds
        while len(self.times(event)) < count and time.monotonic() < deadline:
            time.sleep(0.05)
        return len(self.times(event)) >= count

    def finish(self, job: Any) -> str:
        """The result, or the class of the exception that waiting for it raises."""
        try:
            return repr(self.tasks.result(job))
        except Exception as error:
            return " of ".join(filter(None, (type(error).__name__, getattr(error, "exception", None))))

    def _trace(self) -> list[tuple[float, str]]:
        lines = (line.split(" ", 1) for line in Path(os.environ["TRACE"]).read_text().splitlines())
        return [(float(when), name) for when, name in lines]


def task_failure(it: Trial) -> object:
    """The hooks that follow each kind of end."""
    jobs = [it.tasks.submit("hooked", action) for action in ("return", "KeyError", "hang", "crash")]
    jobs.append(it.tasks.submit("hooked", "expired", expires=1))
    cancelled = it.tasks.submit("hooked", "cancelled", countdown=40)
    time.sleep(2)
    with it.worker():
        for job in jobs:
            it.finish(job)
        it.tasks.cancel(cancelled)
        it.wait(f"hook {it.tasks.CANCEL_HOOK} cancelled")
        time.sleep(QUIET_SECONDS)
    return sorted(it.events("hook "))


def task_always_eager(it: Trial) -> object:
    """Encoding, delays, retries and errors in a test."""
    with it.tasks.eager(), redirect_stdout(None):
        began = time.monotonic()
        values = [it.finish(it.tasks.submit("echo", Decimal("1.5"), countdown=60))]
        values.append(it.finish(it.tasks.submit("autoretry", "ConnectionError")))
        try:
            it.tasks.submit("echo", object())
        except Exception as error:
            values.append(f"submit raises {type(error).__name__}")
    return *values, f"{len(it.times('ConnectionError'))} attempts", f"{time.monotonic() - began:.0f} s"


def update_state(it: Trial) -> object:
    """The progress that a client reads during and after the task."""
    with it.worker():
        job, seen = it.tasks.submit("report", ""), set()
        it.wait("report")
        while not it.times("reported"):
            seen.add(str(it.tasks.progress(job)))
            time.sleep(0.02)
        it.finish(job)
    return f"{len(seen - {'None'})} of 10 values in 3 s", f"afterwards {it.tasks.progress(job)}"


def rate_limit(it: Trial) -> object:
    """Starts per second with a limit of 2 per second and 2 workers."""
    with it.worker(), it.worker():
        time.sleep(15)
        it.tasks.limit_rate()
        for _ in range(16):
            it.tasks.submit("limited", "return")
        it.wait("return", 16)
    starts = it.times("return")
    return round(15 / (starts[-1] - starts[0]))


def autoretry_for(it: Trial) -> object:
    """Attempts with 2 retries, for a listed exception, another one, a timeout and a crash."""
    actions = ("ConnectionError", "KeyError", "hang", "crash")
    with it.worker():
        ends = {action: it.finish(it.tasks.submit("autoretry", action)) for action in actions}
    return {action: (len(it.times(action)), end) for action, end in ends.items()}


def retry_countdown(it: Trial) -> object:
    """The delays and the final error of a task that always asks for a retry in 2 s, with 2 retries."""
    with it.worker():
        end = it.finish(it.tasks.submit("retry", ""))
    starts = it.times("retry")
    return [round(later - earlier) for earlier, later in zip(starts, starts[1:], strict=False)], end


def acks_late(it: Trial) -> object:
    """Whether a task starts again within 30 s after its whole worker was killed."""
    again = {}
    for task in ("early", "late"):
        with it.worker():
            it.tasks.submit(task, f"hang {task}")
            it.wait(f"hang {task}")
            time.sleep(1)
        with it.worker():
            again[task] = it.wait(f"hang {task}", 2, seconds=30)
    return again


def expires(it: Trial) -> object:
    """A limit of 1 s on a task that has no worker, on one with a delay of 2 s, and on one that runs for 2 s."""
    waiting = it.tasks.submit("early", "return", expires=1)
    time.sleep(2)
    with it.worker():
        ends = {"waiting": it.finish(waiting)}
        it.finish(it.tasks.submit("early", "return"))
        ends["delayed"] = it.finish(it.tasks.submit("early", "return", expires=1, countdown=2))
        ends["running"] = it.finish(it.tasks.submit("early", "slow", expires=1))
    return ends


def priorities(it: Trial) -> object:
    """The order in which a backlog of 4 tasks for each of the priorities 0, 1, 5 and 9 starts."""
    jobs = [it.tasks.submit("early", f"priority {number}", priority=number) for number in (5, 1, 0, 9) * 4]
    with it.worker():
        for job in jobs:
            it.finish(job)
    return "".join(it.events("priority "))


def task_id(it: Trial) -> object:
    """The number of runs after 2 submits with one id."""
    with it.worker():
        for _ in range(2):
            it.finish(it.tasks.submit("early", "return", task_id="order-17"))
        time.sleep(QUIET_SECONDS)
    return len(it.times("return"))


SCENARIOS: list[Callable[[Trial], object]] = [
    *(task_failure, task_always_eager, update_state, rate_limit, autoretry_for),
    *(retry_countdown, expires, priorities, task_id, acks_late),
]


def main(names: list[str]) -> None:
    if unknown := set(names) - {it.__name__ for it in SCENARIOS}:
        sys.exit(f"unknown scenario {min(unknown)}; use one of {', '.join(it.__name__ for it in SCENARIOS)}")
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        os.environ["TRACE"] = str(directory / "trace")
        for server in (systems.redis(directory), systems.dtask(directory)):
            process = stack.enter_context(started(server.command, os.environ, directory / f"{server.port}.log"))
            wait_for_port(server.port, process)
            os.environ.update(server.env)
        for scenario in (it for it in SCENARIOS if not names or it.__name__ in names):
            print(f"{scenario.__name__}: {scenario.__doc__}")
            for system in ("celery", "dtask"):
                tasks = importlib.import_module(f"scenario_{system}")
                print(f"  {system:6} {scenario(Trial(tasks, directory))}", flush=True)


if __name__ == "__main__":
    main(sys.argv[1:])
