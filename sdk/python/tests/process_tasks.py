"""Tasks for test_processes.py. Run as a script, this is a worker whose app is in the main script."""

import atexit
import ctypes
import logging
import multiprocessing
import os
import resource
import socket
import subprocess
import sys
import time
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

import dtask

app = dtask.App()
ballast: list[bytes] = []

if os.path.exists("broken") and __name__ != "__main__":
    raise ImportError("broken on purpose")
while os.path.exists("slow"):
    time.sleep(0.05)


@app.execution_middleware
async def note_process(context: dtask.Context, call_next: Callable[[], Awaitable[Any]]) -> Any:
    try:
        return await call_next()
    finally:
        context.log("middleware in", os.getpid())


@app.task()
def pid(megabytes: int = 0, flush_to: str = "") -> int:
    ballast.append(b"x" * (megabytes << 20))
    if flush_to:
        atexit.register(Path(flush_to).touch)
    return os.getpid()


@app.task()
async def worker_pid() -> int:
    return os.getpid()


@app.task()
def hang(pids: str) -> None:
    """Starts a subprocess that ignores SIGTERM, and blocks in a read."""
    process = subprocess.Popen(["sh", "-c", "trap '' TERM; exec sleep 600"])
    Path(pids).write_text(f"{os.getpid()} {process.pid}\n")
    reader, _writer = socket.socketpair()
    reader.recv(1)


@app.task()
def clean_up(context: dtask.Context) -> None:
    """Its cleanup is a subprocess that outlives this process."""
    try:
        Path("working").touch()
        context.sleep(600)
    finally:
        script = f"while kill -0 {os.getpid()}; do sleep 0.05; done; sleep 0.2; touch cleaned"
        subprocess.Popen(["sh", "-c", script])


@app.task()
def hold_the_gil(context: dtask.Context) -> None:
    """Holds the GIL until a SIGTERM ends one subprocess. Another counts the signals until the handler has ended."""
    counter = "trap 'echo >> signals' TERM; touch holding; until [ -e ended ]; do sleep 0.02; done"
    ctypes.PyDLL(None).system(f"({counter}) & trap 'sleep 0.2; exit' TERM; sleep 600 & wait".encode())
    try:
        context.sleep(600)
    finally:
        Path("ended").touch()


@app.task()
def wait_for(file: str, context: dtask.Context) -> str:
    while not os.path.exists(file):
        context.sleep(0.05)
    return "survived"


@app.task()
def crash(context: dtask.Context) -> Any:
    """Dies in two ways, and then returns what it saved just before."""
    if context.attempt == 3:
        return context.saved
    context.save([*(context.saved or []), context.attempt])
    if context.attempt == 1:
        os._exit(3)
    os.kill(os.getpid(), 9)


@app.task()
def abandon(context: dtask.Context) -> bool:
    """Fails while its subprocess runs. The retry returns whether that process is still alive."""
    if context.saved is None:
        context.save(int(subprocess.check_output("sleep 100 >/dev/null & echo $!", shell=True)))
        raise RuntimeError("failed")
    stat = Path(f"/proc/{context.saved}/stat")
    return stat.exists() and stat.read_text().split()[2] != "Z"


@app.task()
def leak() -> None:
    size = int(Path("/proc/self/statm").read_text().split()[0]) * resource.getpagesize()
    resource.setrlimit(resource.RLIMIT_AS, (size + 20_000_000, size + 20_000_000))
    while True:
        ballast.append(b"%d" % len(ballast) * 40)


@app.task()
def talk(context: dtask.Context) -> None:
    print("print")
    ctypes.CDLL(None).puts(b"C")
    logging.getLogger("shop").warning("logging")
    subprocess.run(["sh", "-c", "echo subprocess >&2"], check=True)
    context.log("context")
    print("stderr", file=sys.stderr)


@app.task()
def echo(text: str) -> str:
    return text


@app.task()
def fan_out(queue: str) -> list[int]:
    with multiprocessing.get_context("fork").Pool(1) as pool:
        numbers = pool.map(abs, [-1, -2])
    # Leaving the block terminates the pool with SIGTERM, which has to work although this process ignores that signal.
    with multiprocessing.get_context("fork").Pool(1) as pool:
        pool.apply_async(time.sleep, [600])
    return [*numbers, worker_pid.options(queue=queue).submit().result(30)]


@app.task
def save_output(style: str, context: dtask.Context) -> object:
    if context.attempt > 1:
        return context.saved
    context.save("before")
    if style == "finished subprocess":
        subprocess.run(["true"], check=True)
    if style.endswith("subprocess"):
        time.sleep(2)
    else:
        subprocess.run(["sleep", "60"], check=False)
    try:
        if style == "cleanup":
            context.sleep(60)
    finally:
        context.save("after")
    if style == "again":
        raise dtask.Again("1ms")
    return None


if __name__ == "__main__":
    if os.environ.get("LATE_MIDDLEWARE"):
        app.execution_middleware(note_process)
    sys.exit(dtask.worker.worker.run(dtask.Worker(app)))
