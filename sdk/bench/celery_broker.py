"""Compares one Celery application on DTask and on Redis with `appendfsync always`. It is also that application.

Start it with `sdk/bench/run celery_broker.py`. It prints a Markdown table of medians and ranges.
"""

from __future__ import annotations

import argparse
import os
import shutil
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path

import systems
from celery import Celery, group
from compare import spread
from processes import started, wait_for_port

LOADS = {
    "send": "`delay` in a loop, without a worker",
    "group": "One group, without a worker",
    "run": "`delay` in a loop, until all have run",
    "results": "The same, and `get` each result from Redis",
}
WARM_UP_TASKS = 200

app = Celery("celery_broker")
# Celery's guide to optimizing recommends a large prefetch count for short tasks.
app.conf.worker_prefetch_multiplier = 64
if os.environ.get("CELERY_BROKER_URL", "").startswith("dtask"):
    app.conf.broker_transport = "dtask.celery:Transport"


def _count(_number: int) -> None:
    with open(os.environ["COUNTER"], "ab") as counter:
        counter.write(b".")


count = app.task(_count, name="count")


def perform(load: str, tasks: int) -> float:
    """Runs in the client's process, and returns the tasks per second."""
    counter, begun = Path(os.environ["COUNTER"]), time.perf_counter()
    target = counter.stat().st_size + tasks
    if load == "group":
        group([count.s(number) for number in range(tasks)]).delay()
    else:
        results = [count.delay(number) for number in range(tasks)]
        for result in results if load == "results" else ():
            result.get(60)
    while load == "run" and counter.stat().st_size < target:
        time.sleep(0.005)
    return tasks / (time.perf_counter() - begun)


def measure(broker: str, load: str, tasks: int, directory: Path) -> float:
    """One run, with new processes and empty data directories."""
    env = {name: value for name, value in os.environ.items() if not name.startswith(("DTASK_", "CELERY_"))}
    (counter := directory / "counter").touch()
    redis = systems.redis(directory)
    server = systems.dtask(directory) if broker == "dtask" else redis
    env |= {"COUNTER": str(counter), "CELERY_BROKER_URL": f"{broker}://127.0.0.1:{server.port}"}
    servers = {server.port: server}
    if load == "results":
        servers[redis.port], env["CELERY_RESULT_BACKEND"] = redis, f"redis://127.0.0.1:{redis.port}"
    with ExitStack() as stack:
        for port, it in servers.items():
            wait_for_port(port, stack.enter_context(started(it.command, env, directory / f"{port}.log")))
        if load in ("run", "results"):
            line = [sys.executable, "-m", *(["dtask"] if broker == "dtask" else []), "celery", "-A", "celery_broker"]
            line += ["worker", "-c", "4", "--without-gossip", "--without-mingle", "--without-heartbeat"]
            stack.enter_context(started(line, env, directory / "worker.log"))
        program = f"from celery_broker import *; perform({load!r}, WARM_UP_TASKS); print(perform({load!r}, {tasks}))"
        return float(subprocess.check_output([sys.executable, "-c", program], env=env))


def main() -> None:
    parser = argparse.ArgumentParser(prog="sdk/bench/run celery_broker.py", description=__doc__)
    parser.add_argument("--tasks", type=int, default=3_000, help="Tasks per run [default: 3000]")
    parser.add_argument("--runs", type=int, default=5, help="Pairs of runs [default: 5]")
    parser.add_argument("--only", nargs="+", choices=LOADS, default=list(LOADS), help="Run only these loads")
    options = parser.parse_args()
    print("| Load | DTask, tasks/s | Redis, tasks/s | Ratio |\n|---|---:|---:|---:|")
    for load in options.only:
        rates: dict[str, list[float]] = {"dtask": [], "redis": []}
        for number in range(options.runs):
            # Neither broker always runs first.
            for broker in sorted(rates, reverse=number % 2 == 1):
                # Not in the system's temporary directory, which may be in memory and make fsync free.
                directory = Path(tempfile.mkdtemp(prefix="run-", dir=".")).resolve()
                rates[broker].append(measure(broker, load, options.tasks, directory))
                shutil.rmtree(directory)
        ratios = [ours / theirs for ours, theirs in zip(rates["dtask"], rates["redis"], strict=True)]
        cells = [LOADS[load], *(spread(it, ",.0f") for it in rates.values()), spread(ratios, ".2f")]
        print("|", " | ".join(cells), "|", flush=True)


if __name__ == "__main__":
    main()
