"""The calls of a durable function, and the halt that ends its attempt whatever the function does afterwards."""

from __future__ import annotations

import asyncio
import builtins
import contextvars
import inspect
import traceback
from collections.abc import Awaitable, Callable, Coroutine, Iterable, Mapping
from concurrent.futures import Executor
from functools import partial
from typing import TYPE_CHECKING, Any, ParamSpec, TypeVar, overload

from dtask.children import Child, Children
from dtask.context import Context
from dtask.errors import Fail, Suspended, TaskFailed, TimedOut, class_name
from dtask.flow_values import Done, FlowValues, decode, encode, read_event
from dtask.replay import Replay, ReplayError, succeeded
from dtask.retry_rules import Action, error_text, matches
from dtask.spec import Call
from dtask.times import Duration
from dtask.v1 import worker_pb2 as w

if TYPE_CHECKING:
    from dtask.app import App
    from dtask.worker.coroutine import Killable

P = ParamSpec("P")
R = TypeVar("R")
S = TypeVar("S")

# Recorded calls never wait, so a long replay lets the worker's other coroutines run this often.
_CALLS_PER_TURN = 200
# A function that catches this many halts is taken for an endless loop, and is closed.
_IGNORED_HALTS_MAX = 100
_ERROR_BYTES_MAX = 4 << 10

_key: contextvars.ContextVar[str] = contextvars.ContextVar("dtask_idempotency_key")


def idempotency_key() -> str:
    """In the body of a durable function's step: a key that is the same each time that this step of this run starts."""
    if not (key := _key.get("")):
        raise LookupError("no step is running here; call dtask.idempotency_key() in the function given to flow.step")
    return key


class Halted(BaseException):
    """Unwinds a durable function whose attempt has failed. `except Exception` does not catch it."""


class Flow:
    """The calls of a durable function, which gets it by a parameter that is annotated `Flow`.

    Each attempt runs the function from its start, and a recorded call returns its result without running. Code outside
    steps must therefore make the same calls each time. Await each call before you make the next one.
    """

    def __init__(
        self, context: Context, replay: Replay, values: FlowValues, threads: Executor, app: App | None = None
    ) -> None:
        self.context = context
        self._replay, self._values = replay, values
        self._children = Children(replay, app)
        self._in_thread: Callable[[Callable[[], Any]], Awaitable[Any]] = partial(_in_executor, threads)
        self._halt: BaseException | None = None
        """The error that ends the attempt. The first one counts."""
        self._active: str | None = None
        """The name of the call in progress."""
        self._task: asyncio.Task[Any] | None = None
        """The task that awaits that call."""
        self._function: Killable[Any] | None = None
        self._calls = self._ignored_halts = 0
        self._has_ended = False
        self._has_abandoned_step = False
        """A step was cancelled, and its thread may still be running."""

    @overload
    def step(
        self, name: str, function: Callable[P, Awaitable[R]], /, *arguments: P.args, **named: P.kwargs
    ) -> Coroutine[Any, Any, R]: ...
    @overload
    def step(
        self, name: str, function: Callable[P, R], /, *arguments: P.args, **named: P.kwargs
    ) -> Coroutine[Any, Any, R]: ...
    def step(self, name: str, function: Callable[..., Any], /, *arguments: Any, **named: Any) -> Any:
        """Calls the function, records its result and returns that, decoded by the function's return annotation.

        A regular function runs in a thread. `dtask.Fail` is recorded too, and is raised as a plain `Fail` with the same
        message. Any other exception ends the attempt without reaching the caller, and the retry runs this step again.
        """
        return self._call(name, lambda: self._step(name, function, arguments, named))

    def sleep(self, name: str, duration: Duration) -> Coroutine[Any, Any, None]:
        """Waits for up to 10 years, without holding a slot."""

        async def work() -> None:
            await self._replay.wait(name, w.ENTRY_KIND_TIMER, duration)

        return self._call(name, work)

    @overload
    def event(
        self, name: str, *, timeout: Duration | None = None, type: builtins.type[R]
    ) -> Coroutine[Any, Any, R]: ...
    @overload
    def event(self, name: str, *, timeout: Duration | None = None, type: Any = Any) -> Coroutine[Any, Any, Any]: ...
    def event(self, name: str, *, timeout: Duration | None = None, type: Any = Any) -> Any:
        """Returns the value of the oldest event with this name, and waits for one without holding a slot.

        Raises `dtask.TimedOut` after the timeout, and `dtask.Fail` if the value does not fit `type`.
        """

        async def work() -> Any:
            guard = self._values.event(type)
            entry = await self._replay.wait(name, w.ENTRY_KIND_EVENT, timeout)
            if entry.state == w.ENTRY_STATE_TIMED_OUT:
                return TimedOut(f"timed out waiting for the event `{entry.name}`")
            return read_event(entry, guard)

        return self._call(name, work)

    def call(self, name: str, call: Call[R]) -> Coroutine[Any, Any, R]:
        """Runs `function.call(arguments)` as a child task, and waits for its result without holding a slot.

        Raises `dtask.TaskFailed` if the child fails after its own retries, and `dtask.TaskCancelled` if it is
        cancelled. If the function does not catch these, the run fails without a retry.
        """

        async def work() -> Any:
            return await self._children.join(await self._children.start(name, call))

        return self._call(name, work)

    def start(self, name: str, call: Call[R]) -> Coroutine[Any, Any, Child[R]]:
        """Starts a child task, and returns a handle for `join`. The run does not finish before the child."""
        return self._call(name, lambda: self._children.start(name, call))

    def join(self, child: Child[R]) -> Coroutine[Any, Any, R]:
        """Waits for a child as `call` does. A handle from inside a loop is valid only until its iteration ends."""
        return self._call(child.name if isinstance(child, Child) else "join", lambda: self._children.join(child))

    def map(self, name: str, calls: Iterable[Call[R]]) -> Coroutine[Any, Any, list[R]]:
        """Runs up to 100,000 children in parallel, and returns their results in order.

        It waits for all of them, and then raises the error of the first one that did not succeed. For many calls, pass
        a generator, so that the worker's other coroutines can run while the calls are made.
        """
        return self._call(name, lambda: self._children.map(name, calls))

    @overload
    def first(
        self, name: str, *, tasks: Mapping[str, Call[R]], timeout: Duration | None = None
    ) -> Coroutine[Any, Any, tuple[str, R]]: ...
    @overload
    def first(
        self,
        name: str,
        *,
        tasks: Mapping[str, Call[Any]] | None = None,
        events: Iterable[str] | Mapping[str, Any] = (),
        timeout: Duration | None = None,
    ) -> Coroutine[Any, Any, tuple[str, Any]]: ...
    def first(
        self,
        name: str,
        *,
        tasks: Mapping[str, Call[Any]] | None = None,
        events: Iterable[str] | Mapping[str, Any] = (),
        timeout: Duration | None = None,
    ) -> Any:
        """Waits for the earliest of up to 99 children and events. Returns its key and value, and cancels the others.

        `events` has their names, or their types by name. Raises what `call` or `event` would raise for the winner, and
        `dtask.TimedOut` after the timeout.
        """

        def work() -> Awaitable[Any]:
            names = [events] if isinstance(events, str) else events
            guards = [(it, self._values.event(events[it] if isinstance(events, Mapping) else Any)) for it in names]
            return self._children.first(name, tasks or {}, guards, timeout)

        return self._call(name, work)

    def undo(self, name: str, call: Call[Any]) -> Coroutine[Any, Any, None]:
        """Registers a task that the cluster runs if this run fails or is cancelled. The newest one runs first.

        Register it before the work that it undoes. It must therefore tolerate work that never happened.
        """
        return self._call(name, lambda: self._children.undo(name, call))

    def changed(self, name: str) -> Coroutine[Any, Any, bool]:
        """Guards a change to the code. Returns False in a run that passed this point before the guard was added."""
        return self._call(name, lambda: self._replay.changed(name))

    def loop(self, name: str, initial: S, body: Callable[[S], Awaitable[S | Done[R]]]) -> Coroutine[Any, Any, R]:
        """Awaits `body(state)`, which returns the next state or `flow.done(result)`, and returns that result.

        The journal keeps only the current iteration, so a loop can run for years.
        """
        guard = partial(self._values.loop, body)

        async def enter() -> Any:
            full = self._replay.full_name(name)
            if entry := self._replay.take(full, w.ENTRY_KIND_LOOP):
                return Done(decode(entry, lambda: guard(is_result=True)))
            entry = self._replay.enter_loop(full)
            return decode(entry, lambda: guard(is_result=False)) if entry else initial

        async def advance(returned: object) -> Any:
            is_last = isinstance(returned, Done)
            used = guard(is_result=is_last)
            value = encode(name, used, returned.result if isinstance(returned, Done) else returned)
            recorded = decode(await self._replay.end_iteration(value, is_last=is_last), lambda: used)
            return Done(recorded) if is_last else recorded

        async def iterate(entering: Awaitable[Any]) -> Any:
            state = await entering
            while not isinstance(state, Done):
                try:
                    returned = await body(state)
                except BaseException:
                    self._replay.leave_loop()
                    raise
                state = await self._call(name, partial(advance, returned))
            return state.result

        return iterate(self._call(name, enter))

    @overload
    def done(self) -> Done[None]: ...
    @overload
    def done(self, result: R) -> Done[R]: ...
    def done(self, result: Any = None) -> Done[Any]:
        """Return this from the body of a loop to end the loop."""
        return Done(result)

    async def _step(self, name: str, function: Callable[..., Any], arguments: Any, named: Any) -> Any:
        name = self._replay.full_name(name)
        if not callable(function):
            raise ReplayError(f"the step `{name}` needs a function; use flow.step(name, function, *arguments)")
        if entry := self._replay.take(name, w.ENTRY_KIND_STEP):
            return _failure(entry) or decode(entry, lambda: self._values.step(function))
        self._replay.check_all_read(f"reached the new step `{name}`")
        try:
            guard = self._values.step(function)
        except TypeError as error:
            raise ReplayError(f"cannot record `{name}`: {error}") from None
        try:
            result = await self._run_body(name, function, arguments, named)
        except BaseException as error:
            # A group that has a cancelled member is not an `Exception`.
            is_error = isinstance(self.context._rules.decide(error).error, Exception)
            if not is_error or self.context.cancelled or (entry := self._permanent(name, error)) is None:
                raise
        else:
            # A body that was asked to stop may have returned a partial result.
            if self.context.cancelled:
                raise asyncio.CancelledError
            entry = succeeded(name, w.ENTRY_KIND_STEP, encode(name, guard, result))
        if self._halt is not None:
            raise Halted
        await self._replay.write(entry)
        return _failure(entry) or decode(entry, lambda: guard)

    async def _run_body(self, name: str, function: Callable[..., Any], arguments: Any, named: Any) -> Any:
        context, body = self.context, partial(function, *arguments, **named)
        outer = _key.get("")
        _key.set(f"{context.task_id}:{context.run}:{name}@{context._scheduled_for_us}")
        try:
            is_async = inspect.iscoroutinefunction(function)
            result = body() if is_async else await self._in_thread(partial(_regular, body))
            return await result if inspect.isawaitable(result) else result
        except BaseException:
            # For example, a timeout inside the step leaves its thread running.
            self._has_abandoned_step = True
            raise
        finally:
            # `reset` would raise if the garbage collector closes this coroutine in another context.
            _key.set(outer)

    def _permanent(self, name: str, error: BaseException) -> w.JournalEntry | None:
        """The entry to record for the error of a step, or None if the step may be tried again."""
        context = self.context
        if (decision := context._rules.decide(error)).action is not Action.FAIL:
            return None
        context._rules.warn_about_causes(decision, context.type)
        if not matches(error, Fail):
            context.write("".join(traceback.format_exception(error)))
        text = error_text(decision.error).encode(errors="replace")[:_ERROR_BYTES_MAX].decode(errors="ignore")
        entry = w.JournalEntry(name=name, kind=w.ENTRY_KIND_STEP, state=w.ENTRY_STATE_FAILED, value=text.encode())
        # This attempt must not see a class that a replay would lack.
        if context._stores_error_class:
            entry.error_class = class_name(decision.error)
        return entry

    def _call(self, name: str, work: Callable[[], Awaitable[Any]]) -> Coroutine[Any, Any, Any]:
        """Starts a call before it is awaited, so that a missing `await` is an error instead of a skipped step."""
        if self._has_ended:
            self._stop(ReplayError(f"the call `{name}` was made after the function had ended; await each call"))
        elif self._active is not None:
            rule = "calls must not overlap or occur inside a step, so await each one"
            detail = f"{rule}, and use children (flow.start or flow.map) for parallel work"
            self._stop(ReplayError(f"`{name}` was called while `{self._active}` was in progress; {detail}"))
        self._active = name
        return self._perform(name, work)

    async def _perform(self, name: str, work: Callable[[], Awaitable[Any]]) -> Any:
        """`work` returns the call's result, or the error that the call raises. Any error that it raises is a halt."""
        try:
            self._calls += 1
            if self._halt is not None:
                await self._refuse()
            elif self._calls % _CALLS_PER_TURN == 0:
                await asyncio.sleep(0)
            if self.context.cancelled:
                raise asyncio.CancelledError
            if self._halt is None:
                self._task = asyncio.current_task()
                try:
                    result = await work()
                finally:
                    self._task = self._active = None
        except (asyncio.CancelledError, GeneratorExit) as error:
            remedy = "put a timeout inside the step's function, not around the call"
            by_function = ReplayError(f"the call `{name}` was cancelled; {remedy}", retryable=True)
            self._stop(error if self.context.cancelled else by_function)
            raise
        except BaseException as error:
            self._stop(error)
        if self._halt is not None:
            raise self._halt if isinstance(self._halt, Suspended) else Halted()
        if isinstance(result, (Fail, TaskFailed)):
            raise result
        return result

    async def _refuse(self) -> None:
        self._ignored_halts += 1
        if self._ignored_halts > _IGNORED_HALTS_MAX and self._function is not None:
            self._function.killed = True
            await asyncio.sleep(0)
            # Only another task of the function gets here.
            await asyncio.Future()

    def _stop(self, error: BaseException) -> None:
        if self._halt is None:
            self._halt = error

    async def _run(self, function: Killable[Any]) -> Any:
        """Awaits the durable function. After a halt, this raises the halt's cause, which middleware then sees."""
        if self._function is not None:
            self._stop(ReplayError("middleware called `call_next` twice, but an attempt replays a function only once"))
        else:
            self._function, result, failure = function, None, None
            try:
                result = await function
            except BaseException as error:
                failure = error
            self._end(failure)
            # No step may outlive its attempt.
            if self._task is not None and self._task.cancel():
                await asyncio.wait([self._task])
        if self._halt is not None:
            raise self._halt
        return result

    def _end(self, failure: BaseException | None) -> None:
        self._has_ended = True
        if failure is None and self._active is not None:
            self._stop(ReplayError(f"the function returned while `{self._active}` was in progress; await each call"))
        # A replay that is cut short has unread entries, although its code may match.
        if self._halt is None and not self.context.cancelled:
            summary = "" if failure is None else traceback.format_exception_only(failure)[0].partition("\n")[0]
            try:
                self._replay.check_all_read(f"failed ({summary})" if summary else "returned")
            except ReplayError as error:
                error.__cause__, failure = failure, error
        if failure is not None:
            self._stop(failure)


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


def _in_executor(threads: Executor, function: Callable[[], Any]) -> Awaitable[Any]:
    return asyncio.get_running_loop().run_in_executor(threads, contextvars.copy_context().run, function)
