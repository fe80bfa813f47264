"""Handlers for test_stopping.py. A case writes a file named after its task once it is ready to be stopped."""

import asyncio
import contextvars
import functools
import gc
import multiprocessing
import os
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path

import dtask

app = dtask.App()
executor, single_thread = ThreadPoolExecutor(8), ThreadPoolExecutor(1)
# A dictionary that holds a list is tracked by the garbage collector, and so can be frozen.
registry = {"idle": []}
local = threading.local()
tenant = contextvars.ContextVar("tenant", default=None)
SLEEP = ["sleep", "200"]


def name():
    return dtask.Context.current().task_id


def ready(pid=0):
    Path(name()).write_text(f"{pid}\n")


def idle(pid=0):
    ready(pid)
    dtask.Context.current().sleep(200)


async def idle_async(pid=0):
    ready(pid)
    await asyncio.sleep(200)


@functools.cache
def helper():
    return subprocess.Popen(SLEEP)


class Driver:
    def __init__(self):
        self.process, self.cycle = subprocess.Popen(SLEEP), self


@app.task
def shared_in_cache():
    idle(helper().pid)


@app.task
def shared_in_class():
    Driver.instance = Driver()
    idle(Driver.instance.process.pid)


@app.task
def shared_in_thread():
    local.driver = Driver()
    idle(local.driver.process.pid)


@app.task
def shared_pipe():
    process = subprocess.Popen(SLEEP, stdin=subprocess.PIPE)
    registry[name()] = process.stdin
    idle(process.pid)


@app.task
def shared_by_stubborn_handler():
    registry[name()] = process = subprocess.Popen(SLEEP)
    ready(process.pid)
    while True:
        time.sleep(0.1)


@app.task
def shared_with_borrower():
    registry["idle"].append(driver := Driver())
    while registry["idle"]:
        time.sleep(0.05)
    idle(driver.process.pid)


@app.task
def borrower():
    while not registry["idle"]:
        time.sleep(0.05)
    driver = registry["idle"].pop()
    idle(driver.process.pid)


@app.task
async def shared_and_supervised():
    process = await asyncio.create_subprocess_exec(*SLEEP)
    registry[name()] = asyncio.create_task(process.wait())
    await idle_async(process.pid)


@app.task
def own_in_cycle():
    driver = Driver()
    try:
        idle(driver.process.pid)
    except BaseException as error:
        registry[name()] = error
        raise


@app.task
def own_listed_and_joined():
    registry[name()] = process = subprocess.Popen(SLEEP)
    ready(process.pid)
    process.wait()


@app.task
def own_listed_and_read():
    registry[name()] = process = subprocess.Popen(SLEEP, stdout=subprocess.PIPE)
    ready(process.pid)
    process.stdout.read()


@app.task
async def own_listed_and_awaited():
    registry[name()] = process = await asyncio.create_subprocess_exec(*SLEEP)
    ready(process.pid)
    await process.communicate()


@app.task
async def own_read_async():
    process = await asyncio.create_subprocess_shell("sleep 200 & echo $!; wait", stdout=subprocess.PIPE)
    ready(int(await process.stdout.readline()))
    await process.stdout.read()


@app.task
def own_from_fork_server():
    line = ["sh", "-c", 'echo $$ > "$0"; exec sleep 200', name()]
    multiprocessing.get_context("forkserver").Process(target=subprocess.run, args=[line]).start()
    dtask.Context.current().sleep(200)


@app.task
async def own_endless_cleanup():
    try:
        await idle_async()
    finally:
        ready(subprocess.Popen(SLEEP).pid)


@app.task
async def blocked_thread():
    await asyncio.to_thread(lambda: (ready(), time.sleep(200)))


@app.task
async def own_in_executor():
    await asyncio.to_thread(subprocess.run, ["sh", "-c", 'echo $$ > "$0"; exec sleep 200', name()])


@app.durable
async def blocked_step(flow: dtask.Flow):
    await flow.step("wait", lambda: os.system(f"echo $$ > {name()}; until [ -e unblock ]; do sleep 0.2; done"))


def load_model():
    while not Path("loaded").exists():
        time.sleep(0.05)
    return "model"


@app.task
async def cached_future():
    if "model" not in registry:
        registry["model"] = executor.submit(load_model)
    ready()
    return await asyncio.wrap_future(registry["model"])


def clean_up():
    single_thread.submit(time.sleep, 0.3)
    single_thread.submit(Path(f"{name()}.executor").touch)
    subprocess.Popen(["sh", "-c", 'sleep 1.2; touch "$0"', f"{name()}.subprocess"])


@app.task
def cleans_up():
    try:
        idle()
    finally:
        clean_up()


@app.task
async def cleans_up_async():
    try:
        await idle_async()
    finally:
        clean_up()


@app.task
def cleans_up_when_killed():
    try:
        ready()
        while True:
            time.sleep(0.1)
    finally:
        clean_up()


def read_lines(**options):
    process = subprocess.Popen(SLEEP, stdout=subprocess.PIPE, **options)
    has_continued = False
    try:
        ready()
        for _ in process.stdout:
            pass
        has_continued = True
    finally:
        if not has_continued:
            clean_up()


@app.task
def cleans_up_after_lines():
    read_lines()


@app.task
def cleans_up_after_text():
    read_lines(text=True)


@app.task
def cleans_up_slowly():
    try:
        ready()
        subprocess.run(SLEEP)
    finally:
        time.sleep(1.5)
        clean_up()


@app.task
def cleans_up_late():
    try:
        with suppress(dtask.Cancelled):
            idle()
        time.sleep(11)
    finally:
        clean_up()


@app.task
def own_endless_cleanup_when_killed():
    try:
        ready()
        subprocess.run(SLEEP)
    finally:
        ready(subprocess.Popen(SLEEP).pid)
        while True:
            time.sleep(0.1)


@app.task
async def is_frozen():
    return all(it is not registry for it in gc.get_objects())


@app.task
def sets_tenant():
    found = tenant.get()
    tenant.set("acme")
    return found


@app.task
async def sets_tenant_async():
    return sets_tenant()


@app.task
async def recycles():
    asyncio.get_running_loop().call_later(0.1, sys.exit, 9)


@app.task
async def bystander():
    ready()
    while not Path("finish").exists():
        await asyncio.sleep(0.05)


gc.freeze()

if __name__ == "__main__":
    import uvloop

    uvloop.run(dtask.Worker(app).serve())
