"""Runs the calls of a durable function one at a time, and keeps the halt that decides how its attempt ends."""

from __future__ import annotations

import asyncio
import traceback
from collections.abc import Awaitable, Callable, Coroutine
from typing import TYPE_CHECKING, Any

from dtask.durable.replay import Replay, ReplayError
from dtask.errors import Fail, ResultInexact, Suspended, TaskFailed

if TYPE_CHECKING:
    from dtask.worker.coroutine import Killable

# Recorded calls never wait, so a long replay lets the worker's other coroutines run this often.
_CALLS_PER_TURN = 200
# A function that catches this many halts is taken for an endless loop, and is closed.
_IGNORED_HALTS_MAX = 100


class Halted(BaseException):
    """Unwinds a durable function whose attempt has failed. `except Exception` does not catch it."""


class Calls:
    def __init__(self, replay: Replay) -> None:
        self._replay, self._context = replay, replay.context
        self.halt: BaseException | None = None
        """The error that ends the attempt. The first one counts."""
        self._active: str | None = None
        """The name of the call in progress."""
        self._task: asyncio.Task[Any] | None = None
        """The task that awaits that call."""
        self._function: Killable[Any] | None = None
        self._calls = self._ignored_halts = 0
        self._has_ended = False

    def start(self, name: str, work: Callable[[], Awaitable[Any]]) -> Coroutine[Any, Any, Any]:
        """Starts a call before it is awaited, so that a missing `await` is an error instead of a skipped step."""
        if self._has_ended:
            self.stop(ReplayError(f"the call `{name}` was made after the function had ended; await each call"))
        elif self._active is not None:
            rule = "calls must not overlap or occur inside a step, so await each one"
            detail = f"{rule}, and use children (flow.start or flow.map) for parallel work"
            self.stop(ReplayError(f"`{name}` was called while `{self._active}` was in progress; {detail}"))
        self._active = name
        return self._perform(name, work)

    async def _perform(self, name: str, work: Callable[[], Awaitable[Any]]) -> Any:
        """`work` returns the call's result, or the error that the call raises. Any error that it raises is a halt."""
        try:
            self._calls += 1
            if self.halt is not None:
                await self._refuse()
            elif self._calls % _CALLS_PER_TURN == 0:
                await asyncio.sleep(0)
            if self._context.cancelled:
                raise asyncio.CancelledError
            if self.halt is None:
                self._task = asyncio.current_task()
                try:
                    result = await work()
                finally:
                    self._task = self._active = None
        except (asyncio.CancelledError, GeneratorExit) as error:
            remedy = "instead of a timeout around it, use flow.options(timeout=...).step or the timeout= of a wait"
            by_function = ReplayError(f"the call `{name}` was cancelled; {remedy}", retryable=True)
            self.stop(error if self._context.cancelled else by_function)
            raise
        except BaseException as error:
            self.stop(error)
        if self.halt is not None:
            raise self.halt if isinstance(self.halt, Suspended) else Halted()
        if isinstance(result, (Fail, TaskFailed, ResultInexact)):
            raise result
        return result

    async def _refuse(self) -> None:
        self._ignored_halts += 1
        if self._ignored_halts > _IGNORED_HALTS_MAX and self._function is not None:
            self._function.killed = True
            await asyncio.sleep(0)
            # Only another task of the function gets here.
            await asyncio.Future()

    def stop(self, error: BaseException) -> None:
        if self.halt is None:
            self.halt = error

    async def run(self, function: Killable[Any]) -> Any:
        """Awaits the durable function. After a halt, this raises the halt's cause, which middleware then sees."""
        if self._function is not None:
            self.stop(ReplayError("middleware called `call_next` twice, but an attempt replays a function only once"))
        else:
            self._function, result, failure = function, None, None
            self._replay.timers.watch()
            try:
                result = await function
            except BaseException as error:
                failure = error
            try:
                self._end(failure)
                # No step may outlive its attempt.
                if self._task is not None and self._task.cancel():
                    await asyncio.wait([self._task])
                if not isinstance(failure, GeneratorExit):
                    await self._replay.writer.flush()
            except Exception as error:
                # The function has acted on a result that is not recorded.
                self.halt = error
            finally:
                self._replay.writer.close()
        if self.halt is not None:
            raise self.halt
        return result

    def _end(self, failure: BaseException | None) -> None:
        self._has_ended = True
        if failure is None and self._active is not None:
            self.stop(ReplayError(f"the function returned while `{self._active}` was in progress; await each call"))
        # A replay that is cut short has unread entries, although its code may match.
        if self.halt is None and not self._context.cancelled:
            summary = "" if failure is None else traceback.format_exception_only(failure)[0].partition("\n")[0]
            try:
                self._replay.check_all_read(f"failed ({summary})" if summary else "returned")
            except ReplayError as error:
                error.__cause__, failure = failure, error
        if failure is not None:
            self.stop(failure)
