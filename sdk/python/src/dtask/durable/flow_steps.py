"""Replays or runs the steps of a durable function, with the timers between their tries."""

from __future__ import annotations

import asyncio
import contextvars
import inspect
import time
import traceback
import uuid
from collections.abc import Awaitable, Callable, Mapping
from concurrent.futures import Executor
from functools import partial
from typing import Any, NamedTuple

import dtask
from dtask.durable import step_keys
from dtask.durable.flow_calls import Calls, Halted
from dtask.durable.flow_values import FlowValues, decode, encode
from dtask.durable.replay import Replay, ReplayError, check_full_name, pending, succeeded, wait_ms
from dtask.durable.step_inputs import Refused, StepInput, check_keywords
from dtask.errors import Cancelled, Fail, class_name
from dtask.option_values import count, flag, named, span
from dtask.retry_rules import Action, Decision, causes, error_text, matches
from dtask.times import Duration
from dtask.v1 import worker_pb2 as w

_DELAY_MS, _DELAY_MS_MAX = 1_000, 300_000
_ERROR_BYTES_MAX = 4 << 10


async def now_ms() -> int:
    return time.time_ns() // 1_000_000


async def random_uuid() -> str:
    return str(uuid.uuid4())


class StepTimeout(ReplayError):
    """One try of a step has exceeded its timeout. No retry rule makes that permanent."""

    # The cluster stores the name of an error's class, so it must not depend on where this file is.
    __module__ = "dtask.flow_steps"

    def __init__(self, name: str, seconds: float) -> None:
        super().__init__(f"the step `{name}` timed out after {seconds:g} s", retryable=True)


class CallOptions(NamedTuple):
    """The arguments of `Flow.options`."""

    retries: int | None = None
    delay_ms: int | None = None
    timeout_ms: int | None = None
    any_input: bool = False

    def updated(
        self, retries: int | None, delay: Duration | None, timeout: Duration | None, any_input: bool | None
    ) -> CallOptions:
        return CallOptions(
            self.retries if retries is None else named("retries", count, retries),
            self.delay_ms if delay is None else named("retry_delay", span, delay),
            self.timeout_ms if timeout is None else named("timeout", span, timeout),
            self.any_input if any_input is None else named("any_input", flag, any_input),
        )

    @property
    def is_for_steps(self) -> bool:
        return (self.retries, self.delay_ms, self.timeout_ms) != (None, None, None)

    def delay_after(self, failures: int) -> int:
        first = _DELAY_MS if self.delay_ms is None else self.delay_ms
        return min(first << (failures - 1), max(first, _DELAY_MS_MAX))


class Steps:
    """As in children.py, an error that is raised ends the attempt, and one that may be caught is returned."""

    def __init__(self, replay: Replay, calls: Calls, values: FlowValues, threads: Executor) -> None:
        self._replay, self._context, self._calls, self._values = replay, replay.context, calls, values
        self.in_thread: Callable[[Callable[[], Any]], Awaitable[Any]] = partial(_in_executor, threads)

    async def step(
        self,
        given: str,
        function: Callable[..., Any],
        arguments: Any,
        keywords: Any,
        options: CallOptions,
        caller: Mapping[str, Any],
    ) -> Any:
        replay, kind, failures = self._replay, w.ENTRY_KIND_STEP, 0
        name = replay.name(given)
        if not callable(function):
            raise ReplayError(f"the step `{name}` needs a function; use flow.step(name, function, *arguments)")
        input = None
        try:
            if options.retries is None and options.delay_ms is not None:
                raise Refused("has a retry_delay but no retries; use flow.options(retries=3, retry_delay=...)")
            if keywords:
                check_keywords(function, keywords)
            if not options.any_input:
                input = StepInput(self._values.outside, caller, function, arguments, keywords)
        except Refused as error:
            replay.refuse(f"the step `{given}` {error}")
        fingerprint = input.fingerprint if input else 0
        replay.take_started(name, fingerprint)
        while timer := replay.take(f"{name}/retry-{failures + 1}", w.ENTRY_KIND_TIMER):
            self._pass(timer)
            failures += 1
        if entry := replay.take_matching(name, kind, fingerprint):
            return _failure(entry) or decode(entry, lambda: self._values.step(function))
        replay.check_may_start(name, kind)
        try:
            guard = self._values.step(function)
        except TypeError as error:
            raise ReplayError(f"cannot record `{name}`: {error}") from None
        # The package `dtask.worker` imports this module.
        spawned, writer = dtask.worker.spawned, replay.writer
        # A coroutine cannot wait for a write when it reads its key.
        may_read_key = inspect.iscoroutinefunction(function) and function not in (now_ms, random_uuid)
        while True:
            had_result = writer.has_result
            if is_recorded := may_read_key or bool(writer.guards):
                await replay.record_start(name, fingerprint)
            elif had_result:
                await writer.flush()
            # Without a result, an attempt that yielded here might never make progress.
            if had_result:
                replay.check_may_start(name, kind)
            key = step_keys.StepKey(replay, name, fingerprint, is_recorded)
            outer, work = step_keys.current.get(), spawned.Spawned(spawned.current.get())
            step_keys.current.set(key)
            spawned.current.set(work)
            try:
                result = await self._try(name, function, arguments, keywords, options.timeout_ms)
            except BaseException as error:
                if isinstance(error, (Exception, Cancelled)) and not self._context.cancelled:
                    if write := key.close():
                        await write
                    check_unchanged(f"the step `{name}`", input)
                failures += 1
                if (entry := self._after_error(name, error, failures, options)) is None:
                    raise
            else:
                # A body that was asked to stop may have returned a partial result.
                if self._context.cancelled:
                    raise asyncio.CancelledError
                if write := key.close():
                    await write
                check_unchanged(f"the step `{name}`", input)
                entry, key.is_recorded = succeeded(name, kind, encode(name, guard, result)), True
            finally:
                # `reset` would raise if the garbage collector closes this coroutine in another context.
                step_keys.current.set(outer)
                spawned.current.set(work.attempt)
                if write := key.close():
                    write.cancel()
            if self._calls.halt is not None:
                raise Halted
            if entry.kind == kind:
                break
            timer = await replay.write(entry)
            await work.end_step(f"the step `{name}` of task {self._context.task_id}")
            self._pass(timer)
            replay.check_may_start(name, kind)
        entry.fingerprint = fingerprint
        if entry.state == w.ENTRY_STATE_SUCCEEDED:
            if replay.should_yield or not writer.hold_result(entry):
                await writer.write([entry])
            return decode(entry, lambda: guard)
        # The failure is recorded first, so that it counts even if only the end of the process ends the work.
        await replay.write(entry)
        await work.end_step(f"the step `{name}` of task {self._context.task_id}")
        return _failure(entry)

    def _pass(self, timer: w.JournalEntry) -> None:
        if timer.state == w.ENTRY_STATE_PENDING:
            self._replay.check_may_wait(timer.name)
            self._replay.suspend(timer.name)

    def _try(
        self, name: str, function: Callable[..., Any], arguments: Any, keywords: Any, timeout_ms: int | None
    ) -> Awaitable[Any]:
        if not timeout_ms:
            return self._run_body(function, arguments, keywords)
        # The package `dtask.worker` imports this module.
        from dtask.worker import step_timeout

        body = partial(self._run_body, function, arguments, keywords)
        return step_timeout.run(name, body, timeout_ms / 1_000, self._context)

    async def _run_body(self, function: Callable[..., Any], arguments: Any, keywords: Any) -> Any:
        if inspect.iscoroutinefunction(function):
            return await function(*arguments, **keywords)
        result = await self.in_thread(partial(_regular, partial(function, *arguments, **keywords)))
        if not inspect.isawaitable(result):
            return result
        # A lambda or a decorator has returned a coroutine.
        if (key := step_keys.current.get()) and (write := key.record()):
            await asyncio.shield(write)
        return await result

    def _after_error(
        self, name: str, error: BaseException, failures: int, options: CallOptions
    ) -> w.JournalEntry | None:
        """The entry of the step's failure, or the timer before its next try. None if the error ends the attempt."""
        context, decision = self._context, self._context._rules.decide(error)
        if isinstance(error, StepTimeout):
            decision = Decision(Action.BACK_OFF, error := TimeoutError(str(error)))
        action, deciding, delay_ms = decision
        # A group that has a cancelled member is not an `Exception`.
        if not isinstance(deciding, Exception) or context.cancelled or action is Action.AGAIN:
            return None
        if action is not Action.FAIL and options.retries is None:
            return None
        if action is Action.RETRY:
            deciding = context._rules.decide(next(causes(deciding), deciding)).error
        if not matches(error, Fail):
            context.write("".join(traceback.format_exception(error)))
        text = error_text(deciding).encode(errors="replace")[:_ERROR_BYTES_MAX].decode(errors="ignore")
        if action is not Action.FAIL and options.retries is not None:
            context.log(f"try {failures} of the step `{name}` failed: {text}")
            if failures <= options.retries:
                check_full_name(timer := f"{name}/retry-{failures}")
                delay_ms = options.delay_after(failures) if delay_ms is None else delay_ms
                return pending(timer, w.ENTRY_KIND_TIMER, after_ms=wait_ms(timer, delay_ms / 1_000))
        entry = w.JournalEntry(name=name, kind=w.ENTRY_KIND_STEP, state=w.ENTRY_STATE_FAILED, value=text.encode())
        entry.error_class = class_name(deciding)
        return entry


def check_unchanged(call: str, input: StepInput | None) -> None:
    """This fails the run, because a divergence would repeat the effects of the body every minute."""
    if input is not None and input.has_changed():
        raise ReplayError(
            f"{call} has changed its input, and a replay would lose that change; change a copy and return it, or use a "
            "shared object in the body instead of passing it"
        )


def _failure(entry: w.JournalEntry) -> Fail | None:
    if entry.state != w.ENTRY_STATE_FAILED:
        return None
    failure = Fail(entry.value.decode(errors="replace"))
    failure._recorded_class = entry.error_class
    return failure


def _regular(body: Callable[[], Any]) -> Any:
    try:
        return body()
    except StopIteration as error:
        # A future cannot carry this exception, and would never finish.
        raise RuntimeError("the step raised StopIteration") from error
    except RuntimeError as error:
        if "no current event loop" in str(error) or "no running event loop" in str(error):
            advice = "a lambda or regular function runs in a thread, so define this step with `async def`"
            error.args = (f"{str(error).rstrip('.')}; {advice}",)
        raise


def _in_executor(threads: Executor, function: Callable[[], Any]) -> Awaitable[Any]:
    return asyncio.get_running_loop().run_in_executor(threads, contextvars.copy_context().run, function)
