"""Compares DTask with Celery and BullMQ: one client submits no-op tasks and reads each result.

Prints Markdown tables of medians and ranges. Start it with `sdk/bench/run`, which installs what it needs.
"""

from __future__ import annotations

import argparse
import os
import shutil
import signal
import sys
import tempfile
import time
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path
from statistics import median

from processes import cpu_seconds, started, wait_for_port
from systems import EVERYSEC, SYSTEMS, System

ROLES = ("client", "server", "worker")
# CPU time is counted for this long after the last result, to include deferred work such as writing history.
SETTLE_SECONDS = 0.3
# Each load, with its default number of tasks and the tasks that its worker runs at once. `workload.py` defines them.
LOADS = {"one-by-one": (2_000, 4), "concurrent": (6_400, 64), "round-trip": (2_000, 4), "bulk": (10_000, 64)}


@dataclass(frozen=True)
class Sample:
    """One run: tasks per second, and milliseconds of CPU time per task."""

    rate: float
    cpu: dict[str, float]

    @property
    def total_cpu(self) -> float:
        return sum(self.cpu.values())


def measure(system: System, load: str, tasks: int, concurrency: int, directory: Path) -> Sample:
    """Runs the workload once, with new processes and an empty data directory."""
    setup = system.server(directory)
    env = {name: value for name, value in os.environ.items() if not name.startswith(("DTASK_", "CELERY_"))}
    env |= setup.env
    with ExitStack() as stack:
        server = stack.enter_context(started(setup.command, env, directory / "server.log"))
        wait_for_port(setup.port, server)
        worker = stack.enter_context(started([*system.worker, str(concurrency)], env, directory / "worker.log"))
        client = stack.enter_context(
            started([*system.client, load, str(tasks)], env, directory / "client.log", piped=True)
        )
        assert client.stdin and client.stdout
        if not client.stdout.readline():
            raise RuntimeError("the client failed during warm-up")
        pids = dict(zip(ROLES, (client.pid, server.pid, worker.pid), strict=True))
        before = {role: cpu_seconds(pid) for role, pid in pids.items()}
        print(file=client.stdin, flush=True)
        if not (seconds := client.stdout.readline()):
            raise RuntimeError("the client failed")
        time.sleep(SETTLE_SECONDS)
        cpu = {role: (cpu_seconds(pid) - before[role]) * 1000 / tasks for role, pid in pids.items()}
    return Sample(tasks / float(seconds), cpu)


def spread(values: list[float], style: str) -> str:
    return f"{median(values):{style}} ({min(values):{style}}–{max(values):{style}})"


def report(samples: dict[str, list[Sample]]) -> None:
    print("| System | Tasks/s | Client CPU | Server CPU | Worker CPU | Total CPU, ms |")
    print("|---|" + "---:|" * 5)
    for key, runs in samples.items():
        times = [[run.cpu[role] for run in runs] for role in ROLES]
        cells = [SYSTEMS[key].title, spread([run.rate for run in runs], ",.0f")]
        cells += [f"{median(values):.2f}" for values in times]
        print("|", " | ".join([*cells, spread([run.total_cpu for run in runs], ".2f")]), "|")
    compared = [(key, peer) for key in samples for peer in samples if peer.removesuffix(EVERYSEC) == SYSTEMS[key].peer]
    if compared:
        print("\n| System | Compared with | Rate ratio | CPU ratio |\n|---|---|---:|---:|")
    for key, peer in compared:
        pairs = list(zip(samples[key], samples[peer], strict=True))
        rate = spread([ours.rate / theirs.rate for ours, theirs in pairs], ".2f")
        cpu = spread([ours.total_cpu / theirs.total_cpu for ours, theirs in pairs], ".2f")
        print(f"| {SYSTEMS[key].title} | {SYSTEMS[peer].title} | {rate} | {cpu} |")


def main() -> None:
    parser = argparse.ArgumentParser(prog="sdk/bench/run", description=__doc__)
    parser.add_argument(
        "--load", choices=LOADS, default="one-by-one", help="How the client submits [default: one-by-one]"
    )
    parser.add_argument("--tasks", type=int, help="Tasks per run, at least 100 [default: depends on the load]")
    parser.add_argument("--runs", type=int, default=5, help="Runs per system [default: 5]")
    parser.add_argument(
        "--concurrency", type=int, help="Tasks that a worker runs at once [default: depends on the load]"
    )
    parser.add_argument("--only", nargs="+", choices=SYSTEMS, default=list(SYSTEMS), help="Run only these systems")
    options = parser.parse_args()
    tasks, concurrency = LOADS[options.load]
    tasks = tasks if options.tasks is None else options.tasks
    concurrency = concurrency if options.concurrency is None else options.concurrency
    if tasks < 100:
        parser.error("--tasks must be at least 100, because CPU time has a resolution of 10 ms")
    if options.runs < 1 or concurrency < 1:
        parser.error("--runs and --concurrency must be at least 1")
    if not shutil.which("redis-server"):
        parser.error("cannot find redis-server; install it, for example with `apt-get install redis-server`")

    # The default action would leave the servers and workers running.
    for stop in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(stop, signal.default_int_handler)
    samples: dict[str, list[Sample]] = {key: [] for key in options.only}
    for number in range(1, options.runs + 1):
        # Neither system of a pair always runs first.
        for key in samples if number % 2 else reversed(samples):
            # Not in the system's temporary directory, which may be in memory and make fsync free.
            directory = Path(tempfile.mkdtemp(prefix="run-", dir=".")).resolve()
            try:
                sample = measure(SYSTEMS[key], options.load, tasks, concurrency, directory)
            except RuntimeError as error:
                raise SystemExit(f"{SYSTEMS[key].title}: {error}; see the logs in {directory}") from None
            shutil.rmtree(directory)
            samples[key].append(sample)
            print(f"run {number} of {options.runs}: {SYSTEMS[key].title}: {sample.rate:,.0f} tasks/s", file=sys.stderr)
    report(samples)


if __name__ == "__main__":
    main()
