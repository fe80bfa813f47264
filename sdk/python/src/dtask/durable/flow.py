"""The calls of a durable function."""

from __future__ import annotations

import builtins
import copy
from collections.abc import Awaitable, Callable, Coroutine, Iterable, Mapping
from concurrent.futures import Executor
from datetime import datetime
from functools import partial
from typing import TYPE_CHECKING, Any, ParamSpec, TypeVar, overload
from uuid import UUID

from dtask.context import Context
from dtask.durable.call_site import run_iteration
from dtask.durable.children import Child, Children
from dtask.durable.entry_identity import of_input
from dtask.durable.flow_calls import Calls
from dtask.durable.flow_steps import CallOptions, Steps, now_ms, random_uuid
from dtask.durable.flow_values import Done, FlowValues, decode, encode, read_event
from dtask.durable.replay import Replay, ReplayError
from dtask.durable.step_inputs import StepInput
from dtask.durable.step_keys import idempotency_key as idempotency_key
from dtask.errors import Fail, TimedOut
from dtask.spec import Call
from dtask.times import Duration, moment
from dtask.v1 import worker_pb2 as w
from dtask.values import to_json

if TYPE_CHECKING:
    from dtask.app import App

P = ParamSpec("P")
R = TypeVar("R")
S = TypeVar("S")


class Flow:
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
        input differs in a replay.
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
    def step(self, name: str, function: Callable[..., Any], /, *arguments: Any, **named: Any) -> Any:
        """Calls the function, records its result and returns that, decoded by the function's return annotation.

        A regular function runs in a thread. `dtask.Fail` is recorded too, and is raised as a plain `Fail` with the same
        message. Any other exception ends the attempt without reaching the caller, and the retry runs this step again.
        `options` gives a step its own retries and timeout.

        Only the result survives a replay. A change to an argument or to a captured variable does not.
        """
        return self._calls.start(name, lambda: self._steps.step(name, function, arguments, named, self._options))

    def now(self, name: str = "now") -> Coroutine[Any, Any, datetime]:
        """A step that records the worker's current time, in UTC and to the millisecond."""
        return self._generate(name, now_ms, lambda it: moment(it * 1_000))

    def uuid(self, name: str = "uuid") -> Coroutine[Any, Any, UUID]:
        """A step that records a random UUID."""
        return self._generate(name, random_uuid, UUID)

    def _generate(self, name: str, body: Callable[[], Any], read: Callable[[Any], Any]) -> Coroutine[Any, Any, Any]:
        async def work() -> Any:
            value = await self._steps.step(name, body, (), {}, CallOptions(any_input=True))
            return value if isinstance(value, Fail) else read(value)

        return self._calls.start(name, work)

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
            return await self._children.join(await self._children.start(name, call, self._options.any_input))

        return self._call(name, work)

    def start(self, name: str, call: Call[R]) -> Coroutine[Any, Any, Child[R]]:
        """Starts a child task, and returns a handle for `join`. The run does not finish before the child."""
        return self._call(name, lambda: self._children.start(name, call, self._options.any_input))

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
            return self._children.first(name, tasks or {}, guards, timeout, self._options.any_input)

        return self._call(name, work)

    def undo(self, name: str, call: Call[Any]) -> Coroutine[Any, Any, None]:
        """Registers a task that the cluster runs if this run fails or is cancelled. The newest one runs first.

        Register it before the work that it undoes. It must therefore tolerate work that never happened.
        """
        return self._call(name, lambda: self._children.undo(name, call, self._options.any_input))

    def release(self, name: str) -> Coroutine[Any, Any, None]:
        """Removes the newest compensation that an `undo` with this name has registered. Without one, the run fails."""
        return self._call(name, lambda: self._replay.release(name))

    def changed(self, name: str) -> Coroutine[Any, Any, bool]:
        """Guards a change to the code. Returns False in a run that passed this point before the guard was added."""
        return self._call(name, lambda: self._replay.changed(name))

    def loop(self, name: str, initial: S, body: Callable[[S], Awaitable[S | Done[R]]]) -> Coroutine[Any, Any, R]:
        """Awaits `body(state)`, which returns the next state or `flow.done(result)`, and returns that result.

        Only the state survives an iteration: a replay skips the earlier ones, and loses their changes to any other
        variable. The journal keeps only the current iteration, so a loop can run for years.
        """
        guard = partial(self._values.loop, body)

        async def enter() -> Any:
            call = self._replay.name(name, w.ENTRY_KIND_LOOP)
            captured = StepInput(self._steps.surroundings, body, (), {}, will_run=False)
            fingerprint = 0 if self._options.any_input else captured.of_loop(_state_fingerprint(initial))
            if entry := self._replay.take_matching(call, fingerprint):
                return Done(decode(entry, lambda: guard(is_result=True)))
            entry = self._replay.enter_loop(call, fingerprint)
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
                captured = StepInput(self._steps.surroundings, body, (), {}, will_run=True)
                try:
                    returned = await run_iteration(body, state)
                except BaseException:
                    self._replay.leave_loop()
                    raise
                if captured.has_iterator():
                    problem = f"the body of the loop `{name}` captures an iterator, but a replay loses its position"
                    self._replay.warn("iterator", name, f"{problem}; keep the position in the loop's state")
                if changed := captured.find_change():
                    problem = f"the body of the loop `{name}` has changed {changed}, but a replay loses that change"
                    self._replay.note_lost_change(name, f"{problem}; keep the value in the loop's state")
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

    def _call(self, name: str, work: Callable[[], Awaitable[Any]]) -> Coroutine[Any, Any, Any]:
        """Starts a call that is not a step."""
        if self._options.is_for_steps:
            remedy = "use function.options(...) for a child, or the timeout= of flow.event or flow.first"
            self._calls.stop(ReplayError(f"`{name}` is not a step, so flow.options cannot limit or retry it; {remedy}"))
        return self._calls.start(name, work)


def _state_fingerprint(initial: object) -> int:
    try:
        return of_input(to_json(initial))
    except Exception:
        # An initial state is never recorded, so it need not have a JSON form.
        return 0
