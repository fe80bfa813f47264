"""Measures how many no-op tasks one worker process runs per second. Set DTASK_BIN to the `dtask` binary.

Tasks are submitted first, so that the worker alone is measured; CPU is that of its process. `--server` names a fresh
cluster, such as `dtask dev --fresh --nodes 3 --workers 0`, in place of one scheduler of its own.
"""

from __future__ import annotations

import argparse
import os
import signal
import subprocess
import sys
import time
from contextlib import ExitStack

import dtask
from dtask.testing import Scheduler

app = dtask.App()


@app.task()
async def coroutine() -> None:
    pass


@app.task()
def thread() -> None:
    pass


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--tasks", type=int, default=50_000)
    parser.add_argument("--slots", type=int, default=1_000)
    parser.add_argument("--threads", action="store_true", help="Use regular functions instead of coroutines")
    parser.add_argument("--work", metavar="SERVER", help="Run as the worker under test")
    parser.add_argument("--server", help="gRPC addresses of a fresh cluster")
    asked = parser.parse_args()
    if asked.work:
        return dtask.Worker(app, server=asked.work, slots=asked.slots, name="bench").run()
    task = thread if asked.threads else coroutine
    with ExitStack() as stack:
        server = asked.server or stack.enter_context(Scheduler()).address
        client = dtask.Client(server)
        begun = time.monotonic()
        last = client.submit_many(task.call() for _ in range(asked.tasks))[-1]
        print(f"submitted {asked.tasks / (time.monotonic() - begun):,.0f} tasks per second", flush=True)
        worker = subprocess.Popen([sys.executable, __file__, "--work", server, "--slots", str(asked.slots)])
        while not next(client.list(status="succeeded", page_size=1), None):
            time.sleep(0.01)
        begun = time.monotonic()
        last.result(timeout=300)
        took = time.monotonic() - begun
        worker.send_signal(signal.SIGTERM)
        _, _, usage = os.wait4(worker.pid, 0)
        cpu = (usage.ru_utime + usage.ru_stime) / asked.tasks
        print(f"ran {asked.tasks / took:,.0f} tasks per second, using {cpu * 1e6:.0f} µs of CPU per task")


if __name__ == "__main__":
    main()
