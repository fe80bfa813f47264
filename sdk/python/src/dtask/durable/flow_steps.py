"""Replays or runs the steps of a durable function, with the timers between their tries."""

from __future__ import annotations

import asyncio
import contextvars
import inspect
import operator
import time
import traceback
import uuid
from collections.abc import Awaitable, Callable
from concurrent.futures import Executor
from functools import cached_property, partial
from typing import Any, NamedTuple

from dtask.durable import step_keys
from dtask.durable.entry_identity import INPUT_MASK
from dtask.durable.flow_calls import Calls, Halted
from dtask.durable.flow_values import FlowValues, decode, encode
from dtask.durable.replay import Named, Replay, ReplayError, check_full_name, pending, succeeded, wait_ms
from dtask.durable.snapshots import is_immutable
from dtask.durable.step_inputs import StepInput, Surroundings
from dtask.errors import Fail, class_name
from dtask.option_values import flag, named
from dtask.retry_rules import Action, Decision, causes, error_text, matches
from dtask.times import Duration, milliseconds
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
            self.retries if retries is None else _amount("retries", operator.index, retries),
            self.delay_ms if delay is None else _amount("retry_delay", milliseconds, delay),
            self.timeout_ms if timeout is None else _amount("timeout", milliseconds, timeout),
            self.any_input if any_input is None else named("any_input", flag, any_input),
        )

    @property
    def is_for_steps(self) -> bool:
        return (self.retries, self.delay_ms, self.timeout_ms) != (None, None, None)

    def delay_after(self, failures: int) -> int:
        first = _DELAY_MS if self.delay_ms is None else self.delay_ms
        return min(first << (failures - 1), max(first, _DELAY_MS_MAX))


def _amount(option: str, convert: Callable[[Any], int], given: object) -> int:
    amount: int = named(option, convert, given)
    if amount < 0:
        raise ValueError(f"option {option}: {given!r} is negative; use 0 or more")
    return amount


class Steps:
    """As in children.py, an error that is raised ends the attempt, and one that may be caught is returned."""

    def __init__(self, replay: Replay, calls: Calls, values: FlowValues, threads: Executor) -> None:
        self._replay, self._context, self._calls, self._values = replay, replay.context, calls, values
        self.in_thread: Callable[[Callable[[], Any]], Awaitable[Any]] = partial(_in_executor, threads)
        self._replayed: dict[str, StepInput] = {}
        """For each name, the latest replayed input of which a part was skipped."""

    @cached_property
    def surroundings(self) -> Surroundings:
        return Surroundings(self._values.function, self._replay.site)

    async def step(
        self, name: str, function: Callable[..., Any], arguments: Any, keywords: Any, options: CallOptions
    ) -> Any:
        replay, failures = self._replay, 0
        call = replay.name(name, w.ENTRY_KIND_STEP)
        name = call.full
        if not callable(function):
            raise ReplayError(f"the step `{name}` needs a function; use flow.step(name, function, *arguments)")
        while timer := replay.take(f"{name}/retry-{failures + 1}", w.ENTRY_KIND_TIMER):
            self._pass(timer)
            failures += 1
        started = replay.take_started(name)
        if entry := replay.take(name, call.kind):
            if not options.any_input:
                self._compare(call, StepInput(self.surroundings, function, arguments, keywords, False), entry)
            return _failure(entry) or decode(entry, lambda: self._values.step(function))
        input = StepInput(self.surroundings, function, arguments, keywords, True)
        # The receiver may answer for the input that it first got with this key.
        earlier = (
            started.fingerprint if started and not options.any_input and self._compare(call, input, started) else 0
        )
        replay.check_may_start(name, call.kind)
        replay.abandon_started(name)
        try:
            guard = self._values.step(function)
        except TypeError as error:
            raise ReplayError(f"cannot record `{name}`: {error}") from None
        if options.retries is None and options.delay_ms is not None:
            replay.warn("delay", name, f"the retry_delay of the step `{call.given}` has no effect without retries=")
        # The fingerprint of the step's first start decides whether it has a kept key, so later ones must repeat it.
        has_kept_key, fingerprint = replay.has_kept_key(name), started.fingerprint if started else None
        # The package `dtask.worker` imports this module.
        from dtask.worker import spawned

        while True:
            if fingerprint is None or not has_kept_key:
                fingerprint = 0 if options.any_input else earlier or replay.recordable_body(input.of_step)
            key = step_keys.StepKey(replay, name, fingerprint)
            # A coroutine could have its effect before the event loop sends the write.
            if "idempotency_key" in getattr(getattr(function, "__code__", None), "co_names", ()) and (
                write := key.record()
            ):
                await write
            outer, work = step_keys.current.get(), spawned.Spawned(spawned.current.get())
            step_keys.current.set(key)
            spawned.current.set(work)
            try:
                result = await self._try(name, function, arguments, keywords, options.timeout_ms)
            except BaseException as error:
                if isinstance(error, Exception) and (write := key.close()) and not self._context.cancelled:
                    await write
                    # A replay must not compare an accumulator.
                    if input.find_change() and not (options.any_input or has_kept_key):
                        await replay.record_start(name, earlier or replay.recordable_body(input.of_step))
                failures += 1
                if (entry := self._after_error(name, error, failures, options)) is None:
                    raise
            else:
                # A body that was asked to stop may have returned a partial result.
                if self._context.cancelled:
                    raise asyncio.CancelledError
                if write := key.close():
                    await write
                entry = succeeded(name, call.kind, encode(name, guard, result))
            finally:
                # `reset` would raise if the garbage collector closes this coroutine in another context.
                step_keys.current.set(outer)
                spawned.current.set(work.attempt)
                if write := key.close():
                    write.cancel()
            if self._calls.halt is not None:
                raise Halted
            if entry.kind == call.kind:
                break
            timer = await replay.write(entry)
            await work.end_step(f"the step `{name}` of task {self._context.task_id}")
            self._pass(timer)
            replay.check_may_start(name, call.kind)
        changed = input.find_change()
        entry.fingerprint = 0 if options.any_input else earlier or replay.recordable_body(input.of_step)
        if changed:
            problem = f"the step `{call.given}` has changed {changed}, but a replay loses that change"
            replay.note_lost_change(name, f"{problem}; return the new value, because only a step's result is recorded")
        await replay.write(entry)
        if entry.state == w.ENTRY_STATE_FAILED:
            # The failure is recorded first, so that it counts even if only the end of the process ends the work.
            await work.end_step(f"the step `{name}` of task {self._context.task_id}")
        return _failure(entry) or decode(entry, lambda: guard)

    def _pass(self, timer: w.JournalEntry) -> None:
        if timer.state == w.ENTRY_STATE_PENDING:
            self._replay.suspend(timer.name)

    def _compare(self, call: Named, input: StepInput, entry: w.JournalEntry) -> bool:
        """Returns whether the input differs, unless that makes the run diverge."""
        recorded = entry.fingerprint & INPUT_MASK
        differs = bool(recorded) and not input.matches(recorded)
        if differs:
            self._replay.compare(call, input.fingerprint, entry)
        elif recorded != entry.fingerprint:
            self._replay.compare_surroundings(call, input.of_step, entry)
        if input.skipped:
            self._warn_if_matched_by_order(call, input)
        # The calls with one name mostly have one site, so only the first one pays for this.
        if not call.is_repeated and self._replay.site.hides_item():
            problem = f"the step `{call.given}` may get another call's result, because it does not take its loop's item"
            remedy = "pass the item as an argument, or use flow.options(any_input=True) if the order is fixed"
            self._replay.warn("item", call.full, f"{problem}; {remedy}")
        return differs

    def _warn_if_matched_by_order(self, call: Named, input: StepInput) -> None:
        previous, self._replayed[call.given] = self._replayed.get(call.given), input
        if previous is None:
            objects = (it for it in input.skipped if not (is_immutable(it) or self.surroundings.is_shared(it)))
            # Only a second call can show that the compared part of the input tells the calls apart.
            lacks_input = not input.telling or (input.has_closed_object and not self._replay.has_second(call))
            is_unclear = lacks_input and any(True for _ in objects) and self._replay.is_repeated(call)
        else:
            is_alike = call.is_repeated and previous.telling == input.telling
            is_unclear = is_alike and any(map(operator.is_not, previous.skipped, input.skipped))
        if is_unclear:
            problem = f"the step `{call.given}` is repeated, but has no comparable input, so only their order tells"
            remedy = (
                "pass an id as an argument or in the name, or use flow.options(any_input=True) if the order is fixed"
            )
            self._replay.warn("order", call.full, f"{problem} its calls apart; {remedy}")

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
        body = partial(function, *arguments, **keywords)
        is_async = inspect.iscoroutinefunction(function)
        result = body() if is_async else await self.in_thread(partial(_regular, body))
        return await result if inspect.isawaitable(result) else result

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
        context._rules.warn_about_causes(decision, context.type)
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
