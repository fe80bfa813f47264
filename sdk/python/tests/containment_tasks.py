"""Handlers for test_containment.py. Each case is a task twice: as `NAME` a regular function, as `NAME_async` not."""

import asyncio
import builtins
import ctypes
import io
import multiprocessing
import os
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Callable
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from pathlib import Path
from typing import Any

import dtask

app = dtask.App()
FORK = multiprocessing.get_context("fork")
shared_thread, shared_process = ThreadPoolExecutor(1), ProcessPoolExecutor(1, FORK)
leaked: list[object] = []
loaded_on: list[asyncio.AbstractEventLoop] = []


def case(function: Callable[..., Any]) -> Callable[..., Any]:
    async def coroutine(**arguments: Any) -> Any:
        return function(**arguments)

    app.task(function)
    app.task(f"{function.__name__}_async")(coroutine)
    return function


@app.on_load
async def connect() -> None:
    await asyncio.sleep(0)
    loaded_on.append(asyncio.get_running_loop())


@app.task
def loaded() -> bool:
    return len(loaded_on) == 1


@app.task
async def loaded_async() -> bool:
    return loaded_on == [asyncio.get_running_loop()]


@app.task
async def bystander(until: str) -> str:
    while not os.path.exists(until):
        await asyncio.sleep(0.02)
    return "survived"


@case
def talk(seconds: float = 0) -> None:
    time.sleep(seconds)
    print("own output")
    sys.stderr.flush()


class Unprintable(Exception):
    def __str__(self) -> str:
        raise SystemExit


class Opaque(BaseException):
    def __getattribute__(self, name: str) -> Any:
        if name in ("__notes__", "__cause__"):
            raise RuntimeError("no attributes")
        return super().__getattribute__(name)


@case
def throw(name: str) -> None:
    errors: dict[str, Callable[[], BaseException]] = {
        "CancelledError": asyncio.CancelledError,
        "Unprintable": Unprintable,
        "Opaque": Opaque,
        "Fail": lambda: dtask.Fail(Unprintable()),
        "surrogate": lambda: ValueError("Łódź \udcff"),
        "group": lambda: vars(builtins)["BaseExceptionGroup"]("two", [KeyboardInterrupt(), ValueError("member")]),
    }
    raise (errors.get(name) or getattr(builtins, name))()


@case
def exits() -> None:
    sys.exit(0)


@app.task
async def exits_in_a_subtask_async() -> None:
    async def subtask() -> None:
        sys.exit(0)

    asyncio.get_running_loop().call_soon(sys.exit)
    await asyncio.gather(subtask())


@case
def crashes() -> None:
    os._exit(3)


def exit_code(process: Any) -> int | None:
    process.join()
    code: int | None = process.exitcode
    return code


def started(target: Callable[..., object], *arguments: object) -> Any:
    process = FORK.Process(target=target, args=arguments)
    process.start()
    return process


@case
def forks() -> list[int | None]:
    return list({exit_code(process) for process in [started(time.sleep, 0.3) for _ in range(8)]})


@case
def process_pool(method: str) -> list[int]:
    with ProcessPoolExecutor(1, multiprocessing.get_context(method)) as pool:
        return list(pool.map(abs, [-1, -2]))


@case
def child_leaves_the_handler(by: str) -> int:
    if child := os.fork():
        return os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
    if by == "exit":
        sys.exit(7)
    if by == "raise":
        raise ValueError("in the child")
    return 99


@app.task
async def child_leaves_a_subtask_async() -> list[int]:
    async def subtask(awaits: bool) -> int:
        if child := os.fork():
            return os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
        if awaits:
            await asyncio.sleep(0.01)
        return 99

    return list(await asyncio.gather(subtask(False), subtask(True)))


def use_clients(inherited: dtask.Client, id: str) -> None:
    async def read() -> str:
        async with app.async_client() as client:
            return (await client.get(id)).id

    app.client.submit(dtask.call("talk"), id=id, queue="unserved")
    assert inherited.get(id).id == asyncio.run(read()) == id
    assert "".join(inherited.logs(dtask.Context.current().task_id)) is not None
    try:
        inherited.get("missing")
    except dtask.NotFound:
        return
    sys.exit(9)


@case
def child_submits() -> int | None:
    task_id = dtask.Context.current().task_id
    app.client.get(task_id)
    code = exit_code(started(use_clients, app.client, f"{task_id}-child"))
    app.client.get(f"{task_id}-child")
    return code


@case
def terminates_children() -> list[int | None]:
    codes = set()
    for _ in range(5):
        process = started(time.sleep, 60)
        process.terminate()
        codes.add(exit_code(process))
    subprocess_ = subprocess.Popen(["sleep", "60"])
    subprocess_.terminate()
    return list(codes | {subprocess_.wait()})


@case
def breaks_streams(by: str) -> None:
    if by == "close":
        sys.stdout.close()
        sys.stderr.close()
    elif by == "rewrap":
        sys.stdout = io.TextIOWrapper(sys.stdout.detach())  # type: ignore[attr-defined]
    elif by == "file":
        with open(os.devnull, "w") as sys.stdout, open(os.devnull, "w") as sys.stderr:
            pass
    else:
        sys.stdout = io.StringIO()
    raise ValueError("logged by the worker")


def chatter(write: Callable[[str], object], until: str) -> None:
    while not os.path.exists(until):
        write("leaked output")
        time.sleep(0.01)


@case
def leaks_threads(until: str) -> None:
    for write in (print, dtask.Context.current().log):
        threading.Thread(target=chatter, args=(write, until)).start()


@case
def leaks_a_subprocess(until: str) -> None:
    script = 'until [ -e "$0" ]; do echo leaked output; sleep 0.01; done; touch "$0.seen"'
    leaked.append(subprocess.Popen(["sh", "-c", script, until]))


@app.task
async def leaks_forever_async() -> None:
    async def stubborn() -> None:
        while True:
            try:
                await asyncio.sleep(60)
            except asyncio.CancelledError:
                pass

    leaked.append(asyncio.create_task(stubborn()))
    threading.Thread(target=time.sleep, args=[600]).start()


@case
def leaves_an_orphan() -> bool:
    """Returns whether somebody reaps it."""
    orphan = Path("/proc", subprocess.check_output("sleep 0.05 >/dev/null & echo $!", shell=True, text=True).strip())
    deadline = time.monotonic() + 5
    while orphan.exists() and time.monotonic() < deadline:
        time.sleep(0.02)
    return not orphan.exists()


@app.task
def leaves_signal_state() -> None:
    signal.signal(signal.SIGTERM, signal.SIG_DFL)
    signal.setitimer(signal.ITIMER_REAL, 0.2)


def ticking(trace: str) -> list[str]:
    return ["sh", "-c", '(while :; do echo >> "$0"; sleep 0.02; done); true', trace]


@app.task
def waits_for_a_subprocess(trace: str) -> None:
    subprocess.run(ticking(trace))


@app.task
async def waits_for_a_subprocess_async(trace: str) -> None:
    await (await asyncio.create_subprocess_exec(*ticking(trace))).wait()


def tick(trace: str) -> None:
    with open(trace, "ab", buffering=0) as file:
        while True:
            file.write(b".")
            time.sleep(0.02)


@app.task
def waits_for_a_fork(trace: str) -> None:
    try:
        started(tick, trace).join()
    finally:
        raise ValueError("raised while the handler is being stopped")


@app.task
async def waits_for_a_thread_async(trace: str) -> None:
    await asyncio.get_running_loop().run_in_executor(shared_thread, tick, trace)


@app.task
def waits_for_a_shared_pool(trace: str, context: dtask.Context) -> None:
    shared_process.submit(abs, 1).result()
    Path(trace).touch()
    context.sleep(60)


@app.task
def uses_shared_pools() -> list[int]:
    return [pool.submit(abs, -1).result() for pool in (shared_thread, shared_process)]


@case
def passes_stdout_on() -> int:
    return subprocess.run(["echo"], stdout=sys.stdout, stderr=sys.stderr).returncode


@case
def blocks(trace: str, holds_gil: bool) -> None:
    leaked.append(subprocess.Popen(ticking(trace)))
    (ctypes.PyDLL if holds_gil else ctypes.CDLL)(None).system(b"trap '' TERM; sleep 100")


@app.task
def waits_for_a_task() -> None:
    app.client.submit(dtask.call("talk"), queue=dtask.Context.current().queue).result()


@app.task
async def waits_for_a_task_async() -> None:
    async with app.async_client() as client:
        await (await client.submit(dtask.call("talk"), queue=dtask.Context.current().queue))


if __name__ == "__main__":
    asyncio.run(dtask.Worker(app).serve())
