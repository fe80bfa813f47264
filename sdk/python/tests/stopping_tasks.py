"""Handlers for test_stopping.py. A case writes a file named after its task once it is ready to be stopped."""

import asyncio
import contextvars
import functools
import multiprocessing
import os
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path

import dtask

app = dtask.App()
executor, single_thread = ThreadPoolExecutor(8), ThreadPoolExecutor(1)
registry = {}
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


@app.on_load
def load():
    # It ends with the process that has started it.
    registry["loaded"] = subprocess.Popen(["cat"], stdin=subprocess.PIPE)


@app.task
def helper_pid():
    return registry["loaded"].pid


@app.task
def shared_on_load():
    idle(registry["loaded"].pid)


@app.task
def shared_by_stubborn_handler():
    with dtask.shared():
        process = subprocess.Popen(SLEEP)
    ready(process.pid)
    while True:
        time.sleep(0.1)


@app.task
async def shared_async():
    with dtask.shared():
        process = await asyncio.create_subprocess_exec(*SLEEP)
    await idle_async(process.pid)


@app.task
async def shared_in_executor():
    with dtask.shared():
        process = await asyncio.to_thread(subprocess.Popen, SLEEP)
    await idle_async(process.pid)


@app.task
def own_in_cache():
    idle(helper().pid)


@app.task
def own_after_shared():
    with dtask.shared():
        pass
    idle(subprocess.Popen(SLEEP).pid)


@app.task
async def own_and_supervised():
    process = await asyncio.create_subprocess_exec(*SLEEP)
    registry[name()] = asyncio.create_task(process.wait())
    await idle_async(process.pid)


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


def block():
    os.system(f"echo $$ > {name()}; until [ -e unblock-{name()} ]; do sleep 0.2; done")


@app.task
async def blocked_thread():
    await asyncio.to_thread(block)


@app.task
async def own_in_executor():
    await asyncio.to_thread(subprocess.run, ["sh", "-c", 'echo $$ > "$0"; exec sleep 200', name()])


@app.durable
async def blocked_step(flow: dtask.Flow):
    await flow.step("wait", block)


def load_model():
    while not Path("loaded").exists():
        time.sleep(0.05)
    return "model"


@app.task
async def cached_future():
    if "model" not in registry:
        with dtask.shared():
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


if __name__ == "__main__":
    import uvloop

    uvloop.run(dtask.Worker(app).serve())
