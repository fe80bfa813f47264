"""Compares the cost of a durable function's step on DTask, Restate, DBOS and Temporal's dev server.

Each system has one node with fsync on and one Python worker, and each step adds 1. The CPU time covers the client, the
worker, the server and the database. Run it as root: each measurement gets a network namespace with only loopback.

    pip install psutil temporalio dbos restate-sdk hypercorn 'httpx[http2]' ./sdk/python
    python sdk/bench/durable.py --dtask FILE --restate FILE --dbos POSTGRESQL_BIN_DIRECTORY --temporal FILE
"""

from __future__ import annotations

import argparse
import asyncio
import json
import os
import shutil
import statistics
import subprocess
import sys
import tempfile
import time
import uuid
from collections.abc import Awaitable, Callable
from contextlib import ExitStack
from datetime import timedelta
from pathlib import Path
from typing import Any

from processes import cpu_seconds, started, wait_for_port

# The number of concurrent functions, and the steps of each.
LOADS = ((1, 200), (200, 10))
SERVER, ADMIN, WORKER = 7301, 7302, 7303
Function = Callable[[int], Awaitable[int]]


async def increment(number: int) -> int:
    return number + 1


class System:
    """Runs the function of one system. The same class serves it in the worker's process."""

    def __init__(self, path: str, stack: ExitStack) -> None:
        self.path, self.stack = path, stack

    def spawn(self, *command: str, port: int | None = None) -> None:
        process = self.stack.enter_context(started(command, os.environ, Path(f"{uuid.uuid4()}.log")))
        if port:
            wait_for_port(port, process)

    def spawn_worker(self, name: str, port: int | None = None) -> None:
        self.spawn(sys.executable, __file__, "--serve", name, port=port)

    async def dtask(self, serve: bool) -> Function:
        import dtask

        app = dtask.App()

        async def count(flow: dtask.Flow, steps: int) -> int:
            number = 0
            for _ in range(steps):
                number = await flow.step("add", increment, number)
            return number

        count.__annotations__ = {"flow": dtask.Flow, "steps": int, "return": int}
        function = app.durable("count")(count)
        os.environ["DTASK_SERVER"] = address = f"127.0.0.1:{SERVER}"
        if serve:
            await dtask.Worker(app, slots=200).serve()
        self.spawn(self.path, "dev", "--workers=0", f"--grpc={address}", f"--http=127.0.0.1:{ADMIN}", port=SERVER)
        self.spawn_worker("dtask")
        await asyncio.sleep(2)
        client = dtask.AsyncClient(address)

        async def run(steps: int) -> int:
            return await (await client.submit(function.call(steps)))

        return run

    async def restate(self, serve: bool) -> Function:
        import httpx
        import hypercorn.asyncio
        import restate

        async def count(context: Any, steps: int) -> int:
            number = 0
            for _ in range(steps):
                number = await context.run_typed("add", increment, number=number)
            return number

        if serve:
            service = restate.Service("Bench")
            service.handler()(count)
            config = hypercorn.Config()
            config.bind = [f"127.0.0.1:{WORKER}"]
            config.h2_max_concurrent_streams = config.keep_alive_max_requests = 1 << 30
            await hypercorn.asyncio.serve(restate.app([service]), config)
        Path("restate.toml").write_text(
            'disable-telemetry = true\nlog-filter = "warn"\nlisten-mode = "tcp"\nadvertised-host = "127.0.0.1"\n'
            f'default-num-partitions = 1\nadmin.bind-address = "127.0.0.1:{ADMIN}"\n'
            f'ingress.bind-address = "127.0.0.1:{SERVER}"\n'
        )
        self.spawn(self.path, "--config-file=restate.toml", port=SERVER)
        self.spawn_worker("restate", WORKER)
        await asyncio.sleep(3)
        http = httpx.AsyncClient(http1=False, http2=True, timeout=None, trust_env=False)
        deployment = {"uri": f"http://127.0.0.1:{WORKER}"}
        (await http.post(f"http://127.0.0.1:{ADMIN}/deployments", json=deployment)).raise_for_status()

        async def run(steps: int) -> int:
            return int((await http.post(f"http://127.0.0.1:{SERVER}/Bench/count", json=steps)).json())

        return run

    async def dbos(self, _serve: bool) -> Function:
        """DBOS is a library, so the client is also the worker."""
        from dbos import DBOS

        shutil.chown(".", "postgres")
        user = ["setpriv", "--reuid=postgres", "--regid=postgres", "--clear-groups"]
        subprocess.run([*user, f"{self.path}/initdb", "--auth=trust", "data"], check=True, capture_output=True)
        self.spawn(*user, f"{self.path}/postgres", "-D", "data", "-p", str(SERVER), "-k", "", port=SERVER)
        await asyncio.sleep(2)
        url = f"postgresql://postgres@127.0.0.1:{SERVER}/bench"
        DBOS(config={"name": "bench", "system_database_url": url, "enable_otlp": False, "log_level": "ERROR"})
        step = DBOS.step()(increment)

        async def count(steps: int) -> int:
            number = 0
            for _ in range(steps):
                number = await step(number)
            return number

        run: Function = DBOS.workflow()(count)
        DBOS.launch()
        return run

    async def temporal(self, serve: bool) -> Function:
        """Its steps are activities."""
        from temporalio import activity, client, worker, workflow

        step, limit = activity.defn(increment), timedelta(minutes=2)

        class Count:
            async def run(self, steps: int) -> int:
                number = 0
                for _ in range(steps):
                    number = await workflow.execute_activity(step, number, start_to_close_timeout=limit)
                return number

        if not serve:
            pragmas = ["--sqlite-pragma=journal_mode=WAL", "--sqlite-pragma=synchronous=FULL"]
            options = ["--headless", "--ip=127.0.0.1", f"--port={SERVER}", "--db-filename=data", *pragmas]
            self.spawn(self.path, "server", "start-dev", *options, port=SERVER)
            await asyncio.sleep(3)
            self.spawn_worker("temporal")
        connection = await client.Client.connect(f"127.0.0.1:{SERVER}")
        if serve:
            Count.run.__qualname__ = "Count.run"  # Temporal refuses local classes.
            workflow.run(Count.run)
            workflows = [workflow.defn(sandboxed=False)(Count)]
            await worker.Worker(connection, task_queue="q", workflows=workflows, activities=[step]).run()

        async def run(steps: int) -> int:
            options = {"id": str(uuid.uuid4()), "task_queue": "q", "task_timeout": limit, "rpc_timeout": limit}
            return int(await connection.execute_workflow("Count", steps, **options))

        return run


async def measure(run: Function) -> list[tuple[float, float]]:
    """Returns the CPU milliseconds per step and the steps per second of each load."""
    await asyncio.gather(*(run(5) for _ in range(5)))
    figures = []
    for functions, steps in LOADS:
        await asyncio.sleep(1)
        cpu, begun, done = cpu_seconds(os.getpid()), time.monotonic(), 0
        # A fast system repeats the load, because CPU times have a resolution of 10 ms.
        while time.monotonic() < begun + 2:
            if await asyncio.gather(*(run(steps) for _ in range(functions))) != [steps] * functions:
                raise SystemExit("a function returned a wrong result")
            done += functions * steps
        rate = done / (time.monotonic() - begun)
        await asyncio.sleep(1)  # Includes deferred writes.
        figures.append(((cpu_seconds(os.getpid()) - cpu) * 1000 / done, rate))
    return figures


def run_isolated(name: str, path: str) -> list[list[float]]:
    with tempfile.TemporaryDirectory() as folder:
        namespace = ["unshare", "--net", "sh", "-c", 'ip link set lo up && exec "$@"', "sh"]
        command = [*namespace, sys.executable, __file__, "--measure", name, f"--{name}={path}"]
        environment = {"PATH": os.environ["PATH"], "HOME": folder, "DO_NOT_TRACK": "1"}
        done = subprocess.run(command, cwd=folder, env=environment, stdout=subprocess.PIPE, check=True)
    figures: list[list[float]] = json.loads(done.stdout.splitlines()[-1])
    return figures


def spread(values: tuple[float, ...]) -> str:
    return f"{statistics.median(values):.2f} ({min(values):.2f} to {max(values):.2f})"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    names = ("dtask", "restate", "dbos", "temporal")
    for name in names:
        parser.add_argument(f"--{name}", type=os.path.abspath)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--measure", help=argparse.SUPPRESS)
    parser.add_argument("--serve", help=argparse.SUPPRESS)
    options = parser.parse_args()
    if name := options.measure or options.serve:
        loop = asyncio.new_event_loop()
        with ExitStack() as stack:
            start = getattr(System(getattr(options, name), stack), name)
            run = loop.run_until_complete(start(bool(options.serve)))
            print(json.dumps(loop.run_until_complete(measure(run))), flush=True)
        os._exit(0)  # The clients' threads would keep the process alive.
    paths = {name: path for name in names if (path := getattr(options, name))}
    rounds = [{name: run_isolated(name, path) for name, path in paths.items()} for _ in range(options.rounds)]
    for index, (functions, steps) in enumerate(LOADS):
        for name in paths:
            cpu, rate = zip(*(it[name][index] for it in rounds), strict=True)
            print(f"{functions} x {steps} steps, {name}: {spread(cpu)} ms of CPU per step, {spread(rate)} steps/s")


if __name__ == "__main__":
    main()
