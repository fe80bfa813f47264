"""Compares the cost of a durable function's steps and children on DTask, Restate, DBOS and Temporal's dev server.

Each system has one node with fsync on and one Python worker, and each step or child adds 1. The CPU time covers the
client, the worker, the server and the database. Run it as root: each measurement gets a network namespace with only
loopback.

    pip install psutil temporalio dbos restate-sdk hypercorn 'httpx[http2]' ./sdk/python
    python sdk/bench/durable.py --dtask FILE --restate FILE --dbos POSTGRESQL_BIN_DIRECTORY --temporal FILE

To compare the cost of a child in a small and in a large map:

    python sdk/bench/durable.py --dtask FILE --load children:1x1000 --load children:1x100000
"""

from __future__ import annotations

import argparse
import asyncio
import json
import os
import re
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
from typing import Any, NamedTuple

from processes import cpu_seconds, started, wait_for_port

SERVER, ADMIN, WORKER = 7301, 7302, 7303
# Takes the shape of a load and a number of steps or children, and returns that number.
Function = Callable[[str, int], Awaitable[int]]


class Load(NamedTuple):
    shape: str
    """Either "steps", which run in sequence, or "children", which run in parallel."""
    functions: int
    size: int

    def __str__(self) -> str:
        return f"{self.shape}:{self.functions}x{self.size}"


LOADS = (Load("steps", 1, 200), Load("steps", 200, 10), Load("children", 1, 1_000))


def load(text: str) -> Load:
    if not (found := re.fullmatch(r"(steps|children):([1-9]\d*)x([1-9]\d*)", text)):
        raise argparse.ArgumentTypeError(f"invalid load {text!r}; use a form such as steps:200x10 or children:1x1000")
    return Load(found[1], int(found[2]), int(found[3]))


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
        child = app.task(increment)

        async def count(flow: dtask.Flow, shape: str, size: int) -> int:
            if shape == "children":
                return sum(await flow.map("add", (child.call(0) for _ in range(size))))
            number = 0
            for _ in range(size):
                number = await flow.step("add", increment, number)
            return number

        count.__annotations__ = {"flow": dtask.Flow, "shape": str, "size": int, "return": int}
        function = app.durable("count")(count)
        os.environ["DTASK_SERVER"] = address = f"127.0.0.1:{SERVER}"
        if serve:
            await dtask.Worker(app, slots=200).serve()
        self.spawn(self.path, "dev", "--workers=0", f"--grpc={address}", f"--http=127.0.0.1:{ADMIN}", port=SERVER)
        self.spawn_worker("dtask")
        await asyncio.sleep(2)
        client = dtask.AsyncClient(address)

        async def run(shape: str, size: int) -> int:
            return await (await client.submit(function.call(shape, size)))

        return run

    async def restate(self, serve: bool) -> Function:
        import httpx
        import hypercorn.asyncio
        import restate

        async def steps(context: Any, size: int) -> int:
            number = 0
            for _ in range(size):
                number = await context.run_typed("add", increment, number=number)
            return number

        async def add(_context: Any, number: int) -> int:
            return number + 1

        async def children(context: Any, size: int) -> int:
            return sum([int(await call) for call in [context.service_call(child, 0) for _ in range(size)]])

        if serve:
            service = restate.Service("Bench")
            child = service.handler()(add)
            service.handler()(steps)
            service.handler()(children)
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

        async def run(shape: str, size: int) -> int:
            return int((await http.post(f"http://127.0.0.1:{SERVER}/Bench/{shape}", json=size)).json())

        return run

    async def dbos(self, _serve: bool) -> Function:
        """DBOS is a library, so the client is also the worker. Its children are workflows in a queue."""
        from dbos import DBOS

        shutil.chown(".", "postgres")
        user = ["setpriv", "--reuid=postgres", "--regid=postgres", "--clear-groups"]
        subprocess.run([*user, f"{self.path}/initdb", "--auth=trust", "data"], check=True, capture_output=True)
        self.spawn(*user, f"{self.path}/postgres", "-D", "data", "-p", str(SERVER), "-k", "", port=SERVER)
        await asyncio.sleep(2)
        url = f"postgresql://postgres@127.0.0.1:{SERVER}/bench"
        DBOS(config={"name": "bench", "system_database_url": url, "enable_otlp": False, "log_level": "ERROR"})
        step = DBOS.step()(increment)

        async def add(number: int) -> int:
            return number + 1

        async def count(shape: str, size: int) -> int:
            if shape == "children":
                handles = [await queue.enqueue_async(child, 0) for _ in range(size)]
                return sum([int(await it.get_result(polling_interval_sec=0.1)) for it in handles])
            number = 0
            for _ in range(size):
                number = await step(number)
            return number

        child = DBOS.workflow()(add)
        run: Function = DBOS.workflow()(count)
        DBOS.launch()
        queue = await DBOS.register_queue_async("children", polling_interval_sec=0.1)
        return run

    async def temporal(self, serve: bool) -> Function:
        """Its steps and children are activities."""
        from temporalio import activity, client, worker, workflow

        step, limit = activity.defn(increment), timedelta(minutes=2)

        class Count:
            async def run(self, shape: str, size: int) -> int:
                if shape == "children":
                    calls = (workflow.execute_activity(step, 0, start_to_close_timeout=limit) for _ in range(size))
                    return int(sum(await asyncio.gather(*calls)))
                number = 0
                for _ in range(size):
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
            # `debug_mode` turns off the deadlock detector, which starting 1,000 activities can trigger.
            await worker.Worker(
                connection, task_queue="q", workflows=workflows, activities=[step], debug_mode=True
            ).run()

        async def run(shape: str, size: int) -> int:
            options = {"id": str(uuid.uuid4()), "task_queue": "q", "task_timeout": limit, "rpc_timeout": limit}
            return int(await connection.execute_workflow("Count", args=[shape, size], **options))

        return run


async def measure(run: Function, loads: list[Load]) -> list[tuple[float, float]]:
    """Returns the CPU milliseconds per step or child of each load, and their number per second."""
    await asyncio.gather(*(run(shape, 5) for shape in {it.shape for it in loads} for _ in range(5)))
    figures = []
    for shape, functions, size in loads:
        await asyncio.sleep(1)
        cpu, begun, done = cpu_seconds(os.getpid()), time.monotonic(), 0
        # A fast system repeats the load, because CPU times have a resolution of 10 ms.
        while time.monotonic() < begun + 2:
            if await asyncio.gather(*(run(shape, size) for _ in range(functions))) != [size] * functions:
                raise SystemExit("a function returned a wrong result")
            done += functions * size
        rate = done / (time.monotonic() - begun)
        await asyncio.sleep(1)  # Includes deferred writes.
        figures.append(((cpu_seconds(os.getpid()) - cpu) * 1000 / done, rate))
    return figures


def run_isolated(name: str, path: str, loads: list[Load]) -> list[list[float]]:
    with tempfile.TemporaryDirectory() as folder:
        namespace = ["unshare", "--net", "sh", "-c", 'ip link set lo up && exec "$@"', "sh"]
        command = [*namespace, sys.executable, __file__, "--measure", name, f"--{name}={path}"]
        command += [f"--load={it}" for it in loads]
        environment = {"PATH": os.environ["PATH"], "HOME": folder, "DO_NOT_TRACK": "1"}
        done = subprocess.run(command, cwd=folder, env=environment, stdout=subprocess.PIPE, check=True)
    figures: list[list[float]] = json.loads(done.stdout.splitlines()[-1])
    return figures


def spread(values: tuple[float, ...]) -> str:
    return f"{statistics.median(values):.3f} ({min(values):.3f} to {max(values):.3f})"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    names = ("dtask", "restate", "dbos", "temporal")
    for name in names:
        parser.add_argument(f"--{name}", type=os.path.abspath)
    parser.add_argument("--rounds", type=int, default=3)
    default = ", ".join(map(str, LOADS))
    parser.add_argument("--load", action="append", type=load, help=f"SHAPE:FUNCTIONSxSIZE [default: {default}]")
    parser.add_argument("--measure", help=argparse.SUPPRESS)
    parser.add_argument("--serve", help=argparse.SUPPRESS)
    options = parser.parse_args()
    loads = options.load or list(LOADS)
    if name := options.measure or options.serve:
        loop = asyncio.new_event_loop()
        with ExitStack() as stack:
            start = getattr(System(getattr(options, name), stack), name)
            run = loop.run_until_complete(start(bool(options.serve)))
            print(json.dumps(loop.run_until_complete(measure(run, loads))), flush=True)
        os._exit(0)  # The clients' threads would keep the process alive.
    paths = {name: path for name in names if (path := getattr(options, name))}
    rounds = [{name: run_isolated(name, path, loads) for name, path in paths.items()} for _ in range(options.rounds)]
    for index, (shape, functions, size) in enumerate(loads):
        for name in paths:
            cpu, rate = zip(*(it[name][index] for it in rounds), strict=True)
            print(f"{functions} x {size} {shape}, {name}: {spread(cpu)} ms of CPU each, {spread(rate)} {shape}/s")


if __name__ == "__main__":
    main()
