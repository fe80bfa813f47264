"""Handlers for test_overlaps.py, test_crashes.py and test_default_pool.py. Each writes to a file named after its task."""

import asyncio
import importlib
import os
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Callable
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from multiprocessing import get_context
from multiprocessing.pool import ThreadPool
from pathlib import Path

import anyio

import dtask
from dtask.worker import host, spawned
from dtask.worker.pool import pool

app = dtask.App(os.environ.get("APP_NAME", ""))
threads, processes = ThreadPoolExecutor(8), ProcessPoolExecutor(1, get_context("spawn"))
thread_pool, busy_pool = ThreadPool(2), ThreadPool(1)
spawned.STUCK_AFTER = float(os.environ.get("STUCK_AFTER", spawned.STUCK_AFTER))
host.EXIT_DELAY = 0
pool.IDLE_MAX = float(os.environ.get("IDLE_MAX", pool.IDLE_MAX))
# Longer than the grace period, so that the worker's attempt to interrupt the work fails.
SLOW = 7


def name() -> str:
    return dtask.Context.current().task_id


def note(file: str, word: object) -> None:
    with open(file, "a") as trace:
        print(word, file=trace)


def script(file: str, seconds: float) -> str:
    """Only the first try is slow."""
    return (
        f"echo start >> {file}; [ -e {file}.tried ] || {{ touch {file}.tried; sleep {seconds}; }}; echo end >> {file}"
    )


def write(file: str, seconds: float = SLOW) -> None:
    """Stands for a slow database call, whose effect comes from outside Python."""
    os.system(script(file, seconds))


def patience(file: str) -> float:
    return 60 if Path(f"{file}.tried").exists() else 1


@app.task
async def times_out_in_to_thread() -> None:
    await asyncio.to_thread(write, name())


@app.task
async def times_out_in_an_executor() -> None:
    await asyncio.get_running_loop().run_in_executor(threads, write, name())


@app.task
async def fails_beside_to_thread() -> None:
    seconds = patience(name())
    await asyncio.wait_for(asyncio.to_thread(write, name()), seconds)


@app.task
async def fails_beside_a_sibling_of_gather() -> None:
    async def check(is_first: bool) -> None:
        assert not is_first

    async def sibling() -> None:
        note(name(), "start")
        Path(f"{name()}.tried").touch()
        await asyncio.sleep(2)
        note(name(), "end")

    await asyncio.gather(check(patience(name()) == 1), sibling())


@app.task
async def fails_beside_a_process_pool() -> None:
    await asyncio.wrap_future(processes.submit(abs, 0))
    seconds = patience(name())
    await asyncio.wait_for(asyncio.wrap_future(processes.submit(write, name())), seconds)


@app.task
async def fails_beside_a_subprocess() -> None:
    seconds = patience(name())
    await asyncio.wait_for((await asyncio.create_subprocess_shell(script(name(), 3))).wait(), seconds)


@app.task
def function_fails_beside_an_executor() -> None:
    seconds = patience(name())
    threads.submit(write, name()).result(seconds)


@app.task
def function_fails_beside_a_subprocess() -> None:
    seconds = patience(name())
    subprocess.Popen(script(name(), 3), shell=True).wait(seconds)


def fail_beside_a_thread(is_daemon: bool = False) -> None:
    seconds = patience(name())
    (thread := threading.Thread(target=write, args=[name(), 3], daemon=is_daemon)).start()
    thread.join(seconds)
    assert not thread.is_alive()


app.task("function_fails_beside_a_thread")(fail_beside_a_thread)
app.task("function_fails_beside_a_daemon_thread")(lambda: fail_beside_a_thread(True))


async def write_async(file: str) -> None:
    """The first try lasts until it is cancelled, and then needs several iterations of the loop to clean up."""
    seconds = 200 if patience(file) == 1 else 0
    note(file, "start")
    Path(f"{file}.tried").touch()
    try:
        await asyncio.sleep(seconds)
    finally:
        await asyncio.sleep(0.2)
        note(file, "end")


@app.task
async def fails_beside_a_task() -> None:
    seconds = patience(name())
    assert (await asyncio.wait([asyncio.create_task(write_async(name()))], timeout=seconds))[0]


@app.task
async def times_out_in_a_shield() -> None:
    await asyncio.shield(write_async(name()))


@app.task
async def times_out_beside_a_thread() -> None:
    (thread := threading.Thread(target=write, args=[name()])).start()
    while thread.is_alive():
        await asyncio.sleep(0.05)


@app.task
def function_fails_beside_another_loop() -> None:
    seconds, loop = patience(name()), asyncio.new_event_loop()
    with dtask.shared():
        threading.Thread(target=loop.run_forever, daemon=True).start()
    asyncio.run_coroutine_threadsafe(write_async(name()), loop).result(seconds)


def start_in_a_library(function: Callable[[], object], wait: float | None) -> threading.Thread:
    thread = threading.Thread(target=function, daemon=True)
    exec("thread.start(); wait and thread.join(wait)", {"__name__": "sched", "thread": thread, "wait": wait})
    return thread


@app.task
def function_fails_beside_a_library_thread() -> None:
    """The effect comes from a daemon thread of a library, and not from a subprocess."""
    file, is_first = name(), patience(name()) == 1
    note(file, "start")
    Path(f"{file}.tried").touch()
    start_in_a_library(lambda: (time.sleep(2 if is_first else 3), note(file, "end")), None)
    time.sleep(1 if is_first else 4)
    assert not is_first


@app.task
async def times_out_in_anyio() -> None:
    await anyio.to_thread.run_sync(write, name(), SLOW + 2)


@app.durable
async def step_times_out_in_anyio(flow: dtask.Flow) -> None:
    await flow.options(timeout="1s", retries=1, retry_delay=0).step("pay", times_out_in_anyio)


@app.task
def function_fails_beside_a_thread_pool() -> None:
    seconds = patience(name())
    thread_pool.apply_async(func=write, args=[name(), 3]).get(seconds)


@app.task
async def fails_beside_a_timeout_decorator() -> None:
    """As in `func_timeout`, a library starts the thread and waits for it for a limited time."""
    thread = await asyncio.to_thread(start_in_a_library, partial(write, name(), 3), patience(name()))
    assert not thread.is_alive()


@app.task
async def cleans_up_in_a_thread_pool() -> None:
    thread_pool.apply_async(note, [name(), "cleanup"])
    raise dtask.Fail("declined")


@app.task
def function_leaves_a_queued_call(context: dtask.Context) -> None:
    with dtask.shared():
        busy_pool.apply_async(time.sleep, [8 if context.attempt == 1 else 0])
    busy_pool.map_async(partial(note, name()), [context.attempt] * 2)
    assert context.attempt == 2


@app.task
async def leaves_a_timer() -> None:
    threading.Timer(200, print).start()
    raise dtask.Fail("declined")


helpers: list[Callable[[], bool]] = []


@app.task
async def uses_helpers() -> list[bool]:
    """Starts a thread and a task through an installed library, and one of each under `shared`."""
    if helpers:
        return [it() for it in helpers]
    sys.path.append("site")
    source = Path("site/library.py").read_text()
    helpers.extend(importlib.import_module("library").start())
    exec(source, own := {"__name__": __name__})
    with dtask.shared():
        helpers.extend(own["start"]())
    raise dtask.Fail("declined")


@app.task
def function_uses_a_helper(fails: bool = False) -> int:
    if not helpers:
        with dtask.shared():
            helper = subprocess.Popen("cat; true", shell=True, stdin=subprocess.PIPE)
            threading.Thread(target=time.sleep, args=[200], daemon=True).start()
        helpers.append(lambda: helper.poll() is None)
    assert helpers[0]() and not fails
    return os.getpid()


@app.durable
async def step_fails_beside_a_task(flow: dtask.Flow) -> None:
    await flow.options(retries=1, retry_delay=0).step("pay", fails_beside_a_task)


@app.durable
async def step_times_out(flow: dtask.Flow) -> None:
    await flow.options(timeout="1s", retries=1, retry_delay=0).step("pay", write, name())


@app.durable
async def step_times_out_without_retries(flow: dtask.Flow) -> None:
    await flow.options(timeout="1s").step("pay", write, name())


@app.durable
async def step_times_out_before_the_next(flow: dtask.Flow) -> None:
    with suppress(dtask.Fail):
        await flow.options(timeout="1s", retries=0).step("pay", write, name())
    await flow.step("refund", write, name())


@app.durable
async def step_fails_before_the_next(flow: dtask.Flow) -> None:
    with suppress(dtask.Fail):
        await flow.options(retries=0).step("pay", fails_beside_to_thread)
    await flow.step("refund", write, name())


@app.task
async def fails_permanently() -> None:
    threads.submit(write, name())
    raise dtask.Fail("declined")


@app.task
def function_fails_permanently() -> None:
    threads.submit(write, name(), 3)
    raise dtask.Fail("declined")


@app.task
async def leaves_a_subprocess() -> None:
    note(name(), subprocess.Popen(["sleep", "200"]).pid)
    raise dtask.Fail("declined")


def hang_once(file: str) -> None:
    note(file, "start")
    if not Path(f"{file}.tried").exists():
        Path(f"{file}.tried").touch()
        ours, _theirs = socket.socketpair()
        ours.recv(1)


@app.task
async def hangs() -> None:
    await asyncio.to_thread(hang_once, name())


@app.task
def function_hangs() -> None:
    hang_once(name())


@app.durable
async def step_hangs(flow: dtask.Flow) -> str:
    try:
        await flow.options(timeout="1s", retries=0).step("pay", hang_once, name())
    except dtask.Fail as error:
        return str(error)
    return "repeated"


async def wait_for(file: str) -> int:
    note(name(), "start")
    while not Path(file).exists():
        await asyncio.sleep(0.05)
    return os.getpid()


app.task("function_hangs_once", delivery="at_most_once")(lambda: hang_once(name()))
app.task("waits")(wait_for)
app.task("waits_once", delivery="at_most_once")(wait_for)


def crash() -> None:
    note(name(), "start")
    os._exit(3)


app.task("crashes")(crash)
app.task("crashes_once", delivery="at_most_once")(crash)


@app.task
def function_waits(file: str, leaves_a_subprocess: bool = False) -> int:
    note(name(), subprocess.Popen(["sleep", "200"]).pid if leaves_a_subprocess else os.getpid())
    while not Path(file).exists():
        time.sleep(0.05)
    return os.getpid()


@app.task
async def starts_subprocesses() -> None:
    """One has an empty environment, one has lost its parent, and one is waited for by `os.system`."""
    note(name(), subprocess.Popen(["/bin/sleep", "200"], env={}).pid)
    run: Callable[[str], int] = os.system
    await asyncio.to_thread(run, f"(sleep 200 & echo $! >> {name()}); echo $$ >> {name()}; exec sleep 200")


if __name__ == "__main__":
    asyncio.run(dtask.Worker(app).serve())
