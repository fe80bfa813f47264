"""The calls of a durable function."""

from __future__ import annotations

import builtins
import copy
import sys
from collections.abc import Awaitable, Callable, Coroutine, Iterable, Mapping
from concurrent.futures import Executor
from datetime import datetime
from functools import partial, wraps
from typing import TYPE_CHECKING, Any, ParamSpec, TypeVar, overload
from uuid import UUID

from dtask.context import Context
from dtask.durable.children import Child, Children
from dtask.durable.entry_identity import of_input
from dtask.durable.flow_calls import Calls, Halted
from dtask.durable.flow_steps import CallOptions, Steps, check_unchanged, now_ms, random_uuid
from dtask.durable.flow_values import Done, FlowValues, decode, encode, read_event
from dtask.durable.replay import Replay, refused
from dtask.durable.step_inputs import Refused, RunHandle, StepInput, check_loop_body
from dtask.durable.step_keys import idempotency_key as idempotency_key
from dtask.errors import Fail, TimedOut
from dtask.spec import Call
from dtask.times import Duration, moment
from dtask.v1 import worker_pb2 as w
from dtask.values import to_json

if TYPE_CHECKING:
    from typing_extensions import TypeVarTuple, Unpack

    from dtask.app import App

    # With a ParamSpec, mypy cannot infer the result of a loop.
    A = TypeVarTuple("A")

P = ParamSpec("P")
R = TypeVar("R")
S = TypeVar("S")
F = TypeVar("F", bound=Callable[..., Any])


def _checked(method: F) -> F:
    """Makes an unknown or invalid option a divergence. As an exception, it would fail the run and undo its work."""

    @wraps(method)
    def checked(flow: Flow, /, *arguments: Any, **named: Any) -> Any:
        try:
            return method(flow, *arguments, **named)
        except (TypeError, ValueError) as error:
            flow._calls.stop(refused(f"the call flow.{method.__name__} is invalid: {error}"))
            raise Halted from None

    return checked  # type: ignore[return-value]


def _caller() -> Mapping[str, Any]:
    """In a method with `_checked`: the globals of the code that has called it."""
    return sys._getframe(3).f_globals


class Flow(RunHandle):
    """The calls of a durable function, which gets it by a parameter that is annotated `Flow`.

    Each attempt runs the function from its start, and a recorded call returns its result without running. Code outside
    steps must therefore make the same calls each time. Await each call before you make the next one.
    """

    _steps_class = Steps
    _options = CallOptions()

    def __init__(
        self, context: Context, replay: Replay, values: FlowValues, threads: Executor, app: App | None = None
    ) -> None:
        self.context = context
        self._replay, self._values = replay, values
        self._children = Children(replay, app)
        self._calls = Calls(replay)
        self._steps = self._steps_class(replay, self._calls, values, threads)

    @property
    def is_replaying(self) -> bool:
        """Whether the function has yet to reach a recorded call. Use it to skip log lines, but never calls."""
        return self._replay.is_replaying

    @_checked
    def options(
        self,
        *,
        retries: int | None = None,
        retry_delay: Duration | None = None,
        timeout: Duration | None = None,
        any_input: bool | None = None,
    ) -> Flow:
        """The same flow with options for its calls, as in `flow.options(retries=3).step("charge", charge)`.

        A step that fails runs up to `retries` more times, and then raises a `dtask.Fail` that you can catch. The delay
        starts at `retry_delay`, by default 1 second, and doubles. `timeout` limits each try. Only steps take these.

        With `any_input`, a `step`, `call`, `start`, `undo`, `first` or `loop` takes its recorded result even if its
        input differs in a replay. A step or a loop may then also capture variables and take any object.
        """
        flow = copy.copy(self)
        flow._options = self._options.updated(retries, retry_delay, timeout, any_input)
        return flow

    @overload
    def step(
        self, name: str, function: Callable[P, Awaitable[R]], /, *arguments: P.args, **named: P.kwargs
    ) -> Coroutine[Any, Any, R]: ...
    @overload
    def step(
        self, name: str, function: Callable[P, R], /, *arguments: P.args, **named: P.kwargs
    ) -> Coroutine[Any, Any, R]: ...
    @_checked
    def step(self, name: str, function: Callable[..., Any], /, *arguments: Any, **named: Any) -> Any:
        """Calls the function, records its result and returns that, decoded by the function's return annotation.

        A regular function runs in a thread. `dtask.Fail` is recorded too, and is raised as a plain `Fail` with the same
        message. Any other exception ends the attempt without reaching the caller, and the retry runs this step again.
        `options` gives a step its own retries and timeout.

        Pass the run's data as arguments, which a replay compares. The run diverges if they differ, if one cannot be
        encoded, or if a local function captures a variable or has a default value. It fails if the function changes an
        argument, because only the result survives a replay.
        """
        step = partial(self._steps.step, name, function, arguments, named, self._options, _caller())
        return self._calls.start(name, step)

    @_checked
    def now(self, name: str = "now") -> Coroutine[Any, Any, datetime]:
        """A step that records the worker's current time, in UTC and to the millisecond."""
        return self._generate(name, now_ms, lambda it: moment(it * 1_000))

    @_checked
    def uuid(self, name: str = "uuid") -> Coroutine[Any, Any, UUID]:
        """A step that records a random UUID."""
        return self._generate(name, random_uuid, UUID)

    def _generate(self, name: str, body: Callable[[], Any], read: Callable[[Any], Any]) -> Coroutine[Any, Any, Any]:
        async def work() -> Any:
            value = await self._steps.step(name, body, (), {}, CallOptions(any_input=True), {})
            return value if isinstance(value, Fail) else read(value)

        return self._calls.start(name, work)

    @_checked
    def sleep(self, name: str, duration: Duration) -> Coroutine[Any, Any, None]:
        """Waits for up to 10 years, without holding a slot."""

        async def work() -> None:
            await self._replay.wait(name, w.ENTRY_KIND_TIMER, duration)

        return self._wait(name, work)

    @overload
    def event(
        self, name: str, *, timeout: Duration | None = None, type: builtins.type[R]
    ) -> Coroutine[Any, Any, R]: ...
    @overload
    def event(self, name: str, *, timeout: Duration | None = None, type: Any = Any) -> Coroutine[Any, Any, Any]: ...
    @_checked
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

        return self._wait(name, work)

    @_checked
    def call(self, name: str, call: Call[R]) -> Coroutine[Any, Any, R]:
        """Runs `function.call(arguments)` as a child task, and waits for its result without holding a slot.

        Raises `dtask.TaskFailed` if the child fails after its own retries, and `dtask.TaskCancelled` if it is
        cancelled. If the function does not catch these, the run fails without a retry.
        """

        async def work() -> Any:
            return await self._children.join(await self._children.start(name, call, self._options.any_input))

        return self._wait(name, work)

    @_checked
    def start(self, name: str, call: Call[R]) -> Coroutine[Any, Any, Child[R]]:
        """Starts a child task, and returns a handle for `join`. The run does not finish before the child."""
        return self._call(name, lambda: self._children.start(name, call, self._options.any_input))

    @_checked
    def join(self, child: Child[R]) -> Coroutine[Any, Any, R]:
        """Waits for a child as `call` does. A handle from inside a loop is valid only until its iteration ends."""
        return self._wait(child.name if isinstance(child, Child) else "join", lambda: self._children.join(child))

    @_checked
    def map(self, name: str, calls: Iterable[Call[R]]) -> Coroutine[Any, Any, list[R]]:
        """Runs up to 100,000 children in parallel, and returns their results in order.

        It waits for all of them, and then raises the error of the first one that did not succeed. For many calls, pass
        a generator, so that the worker's other coroutines can run while the calls are made.
        """
        return self._wait(name, lambda: self._children.map(name, calls))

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
    @_checked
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
            return self._children.first(name, tasks or {}, guards, timeout, self._options.any_input)

        return self._wait(name, work)

    @_checked
    def undo(self, name: str, call: Call[Any]) -> Coroutine[Any, Any, None]:
        """Registers a task that the cluster runs if this run fails or is cancelled. The newest one runs first.

        Register it before the work that it undoes. It must therefore tolerate work that never happened.
        """
        return self._call(name, lambda: self._children.undo(name, call, self._options.any_input))

    @_checked
    def release(self, name: str) -> Coroutine[Any, Any, None]:
        """Removes the newest compensation that an `undo` with this name has registered. Without one, the run fails."""
        return self._call(name, lambda: self._replay.release(name))

    @_checked
    def changed(self, name: str) -> Coroutine[Any, Any, bool]:
        """Guards a change to the code. Returns False in a run that passed this point before the guard was added."""
        return self._call(name, lambda: self._replay.changed(name))

    @_checked
    def loop(
        self,
        name: str,
        initial: S,
        body: Callable[[Flow, S, Unpack[A]], Awaitable[S | Done[R]]],
        *arguments: Unpack[A],
    ) -> Coroutine[Any, Any, R]:
        """Awaits `body(flow, state, *arguments)` until it returns `flow.done(result)` instead of the next state.

        It returns that result. Only the state survives an iteration, so the body follows the same rules as a step's
        function. The journal keeps only the current iteration, so a loop can run for years.
        """
        replay, guard, caller = self._replay, partial(self._values.loop, body), _caller()
        input: StepInput | None = None
        inner = copy.copy(self)
        inner._options = CallOptions()

        async def enter() -> Any:
            nonlocal input
            full, refusal, is_callable = replay.name(name), "", False
            try:
                check_loop_body(body, arguments)
                is_callable = True
                if not self._options.any_input:
                    input = StepInput(self._values.outside, caller, body, arguments, {}, [initial])
            except Refused as error:
                replay.refuse(refusal := f"the loop `{name}` {error}")
            fingerprint, earlier = input.fingerprint if input else 0, _earlier_hash(initial)
            if entry := replay.take_matching(full, w.ENTRY_KIND_LOOP, fingerprint, earlier):
                return Done(decode(entry, lambda: guard(is_result=True)))
            if not is_callable:
                raise refused(refusal)
            if entry := replay.enter_loop(full, fingerprint, earlier):
                return decode(entry, lambda: guard(is_result=False))
            # The function must not see a change that the first iteration makes, because a replay skips that one.
            return copy.deepcopy(initial) if input else initial

        async def advance(returned: object) -> Any:
            check_unchanged(f"the body of the loop `{name}`", input)
            is_last = isinstance(returned, Done)
            used = guard(is_result=is_last)
            value = encode(name, used, returned.result if isinstance(returned, Done) else returned)
            recorded = decode(await replay.end_iteration(value, is_last=is_last), lambda: used)
            return Done(recorded) if is_last else recorded

        async def iterate(entering: Awaitable[Any]) -> Any:
            state = await entering
            while not isinstance(state, Done):
                try:
                    returned = await body(inner, state, *arguments)
                except BaseException:
                    replay.leave_loop()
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

    def _call(self, name: str, work: Callable[[], Awaitable[Any]], *, waits: bool = False) -> Coroutine[Any, Any, Any]:
        """Starts a call that is not a step. It first commits a held result."""

        async def checked() -> Any:
            if self._options.is_for_steps:
                remedy = "use function.options(...) for a child, or the timeout= of flow.event or flow.first"
                self._replay.refuse(f"`{name}` is not a step, so flow.options cannot limit or retry it; {remedy}")
            if waits:
                self._replay.check_may_wait(name)
            if self._replay.writer.has_result:
                await self._replay.writer.flush()
            return await work()

        return self._calls.start(name, checked)

    def _wait(self, name: str, work: Callable[[], Awaitable[Any]]) -> Coroutine[Any, Any, Any]:
        return self._call(name, work, waits=True)


def _earlier_hash(initial: object) -> int:
    """The hash that release 0.4.0 recorded for a loop, or 0 if its initial state has no JSON form."""
    try:
        return of_input(to_json(initial))
    except Exception:
        return 0
