"""The worker that the conformance suite tests: its task types as functions of this SDK.

Without an argument they are coroutines. With `threads`, those that wait are plain functions. With `processes`, all but
`block` are plain functions, and run in the process pool. With `embedded`, the program awaits `serve` on its own loop.
"""

import asyncio
import logging
import os
import signal
import subprocess
import sys
import time
from typing import Any

from conformance_flow import Interpreter

import dtask
from dtask.worker.worker import run

app = dtask.App()
trace_flags = os.O_WRONLY | os.O_CREAT | os.O_APPEND


@app.task()
async def echo(context: dtask.Context) -> Any:
    return context.payload


@app.task(delivery="at_most_once")
async def once(context: dtask.Context) -> Any:
    return context.payload


@app.task()
async def fail(error: str) -> None:
    raise RuntimeError(error)


@app.task()
async def fail_for_good(error: str) -> None:
    raise dtask.Fail(error)


@app.task()
async def given(context: dtask.Context) -> Any:
    statuses = {name: it.status for name, it in context.upstreams.items()}
    return {"step": context.step, "saved": context.saved, "upstreams": statuses}


@app.task()
async def tell(progress: int, note: str, saves: list[Any], seconds: float, again_ms: int, context: dtask.Context) -> None:
    context.progress(progress, note)
    for value in saves:
        context.save(value)
        await asyncio.sleep(seconds)
    raise dtask.Again(again_ms / 1000)


@app.task("print")
async def print_lines(lines: list[str], seconds: float) -> None:
    for line in lines:
        print(line)
    await asyncio.sleep(seconds)


@app.task()
async def block(file: str, seconds: float) -> str:
    return in_thread(file, seconds, None)


@app.task()
def hang(file: str, seconds: float) -> None:
    os.write(os.open(file, trace_flags), b"s.")
    time.sleep(seconds)


@app.task()
async def zone(context: dtask.Context) -> str:
    return context.timezone


@app.task()
async def moved(context: dtask.Context) -> int | None:
    return int(context.moved_from.timestamp()) if context.moved_from else None


@app.durable("flow")
async def interpret(file: str, program: list[Any], flow: dtask.Flow) -> list[Any]:
    return await Interpreter(flow, file, in_threads=bool(sys.argv[1:])).each(program)


class Unprintable(Exception):
    def __str__(self) -> str:
        raise RuntimeError("no text")


def throw(index: int) -> None:
    errors = [SystemExit(0), KeyboardInterrupt(), GeneratorExit(), asyncio.CancelledError(), BaseException()]
    errors += [StopIteration(), Unprintable(), dtask.Fail(Unprintable()), ValueError("\udcff\0")]
    raise errors[index % len(errors)]


def retry(delay_ms: int) -> None:
    raise dtask.Retry(delay_ms / 1000)


def spawn() -> bool:
    child = subprocess.Popen(["sleep", "60"])
    child.terminate()
    return child.wait() == -signal.SIGTERM


def in_thread(file: str, seconds: float, context: dtask.Context | None) -> str:
    trace = os.open(file, trace_flags)
    os.write(trace, b"s")
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        os.write(trace, b".")
        try:
            context.sleep(0.05) if context else time.sleep(0.05)
        except dtask.Cancelled:
            os.write(trace, b"c")
            raise
    return "slept"


in_processes = sys.argv[1:] == ["processes"]

if in_processes:
    # The pool can kill a handler that hangs, so this worker does not offer `hang`.
    for kind in ("echo", "once", "fail", "fail_for_good", "given", "tell", "print", "hang", "zone", "moved"):
        del app.tasks[kind]

    @app.task("echo")
    def echo_(context: dtask.Context) -> Any:
        return context.payload

    @app.task("once", delivery="at_most_once")
    def once_(context: dtask.Context) -> Any:
        return context.payload

    @app.task("fail")
    def fail_(error: str) -> None:
        raise RuntimeError(error)

    @app.task("fail_for_good")
    def fail_for_good_(error: str) -> None:
        raise dtask.Fail(error)

    @app.task("given")
    def given_(context: dtask.Context) -> Any:
        statuses = {name: it.status for name, it in context.upstreams.items()}
        return {"step": context.step, "saved": context.saved, "upstreams": statuses}

    @app.task("tell")
    def tell_(progress: int, note: str, saves: list[Any], seconds: float, again_ms: int, context: dtask.Context) -> None:
        context.progress(progress, note)
        for value in saves:
            context.save(value)
            context.sleep(seconds)
        raise dtask.Again(again_ms / 1000)

    @app.task("print")
    def print_lines_(lines: list[str], seconds: float) -> None:
        for line in lines:
            print(line)
        time.sleep(seconds)

    @app.task("zone")
    def zone_(context: dtask.Context) -> str:
        return context.timezone

    @app.task("moved")
    def moved_(context: dtask.Context) -> int | None:
        return int(context.moved_from.timestamp()) if context.moved_from else None


if in_processes or sys.argv[1:] == ["threads"]:
    app.task(throw)
    app.task(spawn)
    app.task(retry)

    @app.task()
    def advance(steps: list[Any], seconds: float, wait: float, fail: bool, context: dtask.Context) -> None:
        for step in steps:
            context.progress(step["progress"], step["note"], step["data"])
            context.sleep(seconds)
        context.sleep(wait)
        if fail:
            raise RuntimeError("asked to fail")

    @app.task()
    def sleep(file: str, seconds: float, context: dtask.Context) -> str:
        return in_thread(file, seconds, context)

    @app.task()
    def stubborn(file: str, seconds: float) -> str:
        return in_thread(file, seconds, None)

else:

    @app.task("throw")
    async def throw_(index: int) -> None:
        throw(index)

    @app.task("retry")
    async def retry_(delay_ms: int) -> None:
        retry(delay_ms)

    @app.task("advance")
    async def advance_(steps: list[Any], seconds: float, wait: float, fail: bool, context: dtask.Context) -> None:
        for step in steps:
            context.progress(step["progress"], step["note"], step["data"])
            await asyncio.sleep(seconds)
        await asyncio.sleep(wait)
        if fail:
            raise RuntimeError("asked to fail")

    @app.task("spawn")
    async def spawn_() -> bool:
        return spawn()

    async def in_loop(file: str, seconds: float, stubborn: bool) -> str:
        trace = os.open(file, trace_flags)
        os.write(trace, b"s")
        end = time.monotonic() + seconds
        while time.monotonic() < end:
            os.write(trace, b".")
            try:
                await asyncio.sleep(0.05)
            except asyncio.CancelledError:
                if not stubborn:
                    os.write(trace, b"c")
                    raise
        return "slept"

    @app.task("sleep")
    async def sleep_(file: str, seconds: float) -> str:
        return await in_loop(file, seconds, False)

    @app.task("stubborn")
    async def stubborn_(file: str, seconds: float) -> str:
        return await in_loop(file, seconds, True)


if __name__ == "__main__":
    logging.basicConfig(level="INFO")
    logging.getLogger("dtask").setLevel("DEBUG")
    if sys.argv[1:] == ["embedded"]:
        sys.exit(asyncio.run(dtask.Worker(app).serve()))
    sys.exit(run(dtask.Worker(app, processes="auto" if in_processes else 0)))
