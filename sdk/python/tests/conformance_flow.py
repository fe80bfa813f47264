"""Interprets the programs of the conformance suite's task type `flow`."""

import asyncio
import json
import time
from collections.abc import Awaitable
from contextlib import suppress
from contextvars import ContextVar
from pathlib import Path
from typing import Any

import dtask

# A body gets its operation in this way, because its arguments are compared.
step: ContextVar["Step"] = ContextVar("step")
loop: ContextVar[tuple["Interpreter", Any]] = ContextVar("loop")


class Interpreter:
    def __init__(self, flow: dtask.Flow, file: str, in_threads: bool) -> None:
        self._flow, self._file, self._in_threads = flow, Path(file), in_threads
        self._handles: dict[str, dtask.Child[Any]] = {}

    async def each(self, operations: list[Any]) -> list[Any]:
        return [await self.perform(it) for it in operations]

    async def perform(self, op: Any, seconds: float = 0) -> Any:
        flow = self._flow.options(any_input=op.get("any_input"))
        match op:
            case {"step": name}:
                step.set(Step(self, self._file, op, seconds))
                body = step_in_thread if self._in_threads and "inner" not in op else step_in_loop
                delay, timeout = duration(op, "retry_delay_ms"), duration(op, "timeout_ms")
                flow = flow.options(retries=op.get("retries"), retry_delay=delay, timeout=timeout)
                return await catching(op, flow.step(name, body, *([op["input"]] if "input" in op else [])))
            case {"sleep": name}:
                return await flow.sleep(name, op["ms"] / 1000)
            case {"event": name}:
                return await catching(op, flow.event(name, timeout=duration(op, "ms")))
            case {"call": name}:
                return await catching(op, flow.call(name, child(op["task"])))
            case {"start": name}:
                self._handles[name] = await flow.start(name, child(op["task"]))
            case {"join": name}:
                return await catching(op, flow.join(self._handles.get(name)))
            case {"id": name}:
                with suppress(LookupError):
                    return self._handles[name].id
            case {"map": name}:
                pad = {"pad": "x" * op["bytes"]} if "bytes" in op else {}
                calls = (dtask.call(op["type"], item=it + op.get("offset", 0), **pad) for it in range(op["count"]))
                return await catching(op, flow.map(name, calls))
            case {"first": name}:
                tasks = {key: child(task) for key, task in op.get("tasks", {}).items()}
                race = flow.first(name, tasks=tasks, events=op.get("events", []), timeout=duration(op, "ms"))
                won = await catching(op, race)
                return list(won) if isinstance(won, tuple) else won
            case {"undo": name}:
                return await flow.undo(name, child(op["task"]))
            case {"release": name}:
                return await flow.release(name)
            case {"changed": name}:
                is_new = await flow.changed(name)
                await self.each(op.get("then" if is_new else "else", []))
                return is_new
            case {"replaying": _}:
                return flow.is_replaying
            case {"has_earlier_hash": _}:
                return False
            case {"now": _}:
                return round((await flow.now()).timestamp() * 1000)
            case {"uuid": _}:
                return str(await flow.uuid())
            case {"loop": name}:
                outer = loop.set((self, op))
                try:
                    return await flow.loop(name, op.get("from", 0), iterate)
                finally:
                    with suppress(ValueError):
                        loop.reset(outer)
            case {"try": operations}:
                try:
                    await self.each(operations)
                except BaseException:
                    pass
                finally:
                    await self.each(op.get("finally", []))
            case {"overlap": [first, second]}:
                return await asyncio.gather(self.perform(first, 0.3), self.perform(second))
            case {"raise": message}:
                raise RuntimeError(message)


async def iterate(flow: dtask.Flow, state: int) -> int | dtask.Done[int]:
    interpreter, op = loop.get()
    await interpreter.each(op["body"])
    return flow.done(state + 1) if state + 1 == op["times"] else state + 1


def step_in_thread(*_input: object) -> Any:
    return step.get().in_thread()


async def step_in_loop(*_input: object) -> Any:
    return await step.get().in_loop()


class Step:
    def __init__(self, interpreter: Interpreter, file: Path, op: Any, seconds: float) -> None:
        self._interpreter, self._file, self._op, self._seconds = interpreter, file, op, seconds

    def in_thread(self) -> Any:
        time.sleep(self._seconds)
        self._trace()
        if wait := duration(self._op, "wait_ms"):
            dtask.Context.current().sleep(wait)
        return self._finish()

    async def in_loop(self) -> Any:
        if "inner" in self._op:
            await self._interpreter.perform(self._op["inner"])
        await asyncio.sleep(self._seconds)
        self._trace()
        if wait := duration(self._op, "wait_ms"):
            await asyncio.sleep(wait)
        return self._finish()

    def _trace(self) -> None:
        if self._op.get("reads_key"):
            dtask.idempotency_key()
        with self._file.open("a", encoding="utf-8") as trace:
            trace.write(self._op["step"] + "\n")

    def _finish(self) -> Any:
        op = self._op
        if op.get("fail") == "permanent":
            raise dtask.Fail("declined")
        if "fail" in op or ("fail_times" in op and self._tries() <= op["fail_times"]):
            raise dtask.Retry(duration(op, "fail_delay_ms")) if "fail_delay_ms" in op else RuntimeError("declined")
        return dtask.idempotency_key() if op.get("key") else "x" * op["bytes"] if "bytes" in op else op.get("value")

    def _tries(self) -> int:
        return self._file.read_text("utf-8").split("\n").count(self._op["step"])


def duration(op: Any, field: str) -> float | None:
    return op[field] / 1000 if field in op else None


def child(task: Any) -> dtask.Call[Any]:
    payload = json.dumps(task.get("payload"), separators=(",", ":")).encode()
    return dtask.Call(task["type"], payload, {"queue": task["queue"]} if "queue" in task else {})


async def catching(op: Any, call: Awaitable[Any]) -> Any:
    try:
        return await call
    except Exception as error:
        if not op.get("catch"):
            raise
        return "timed out" if isinstance(error, dtask.TimedOut) else "caught"
