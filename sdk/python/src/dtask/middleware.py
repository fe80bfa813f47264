"""Middleware: functions that wrap each submit or each attempt, in blocking and in asynchronous code.

A chain is always a coroutine. In blocking code nothing in it suspends, so it runs to its end without an event loop.
That is how one `async def` middleware serves both kinds of handler and both clients.
"""

from __future__ import annotations

import inspect
import sys
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from typing import Any, TypeVar

T = TypeVar("T")

Middleware = Callable[[T, Callable[[], Any]], Any]
"""`def middleware(subject, call_next)`, or the same with `async def` and `await call_next()`."""


def signature_of(function: Callable[..., Any]) -> inspect.Signature:
    """A function's signature, even if its annotations name classes that are not defined yet."""
    if sys.version_info >= (3, 14):
        from annotationlib import Format

        return inspect.signature(function, annotation_format=Format.FORWARDREF)
    return inspect.signature(function)


def _is_async(middleware: Middleware[Any]) -> bool:
    return inspect.iscoroutinefunction(middleware) or inspect.iscoroutinefunction(type(middleware).__call__)


def _name(middleware: Middleware[Any]) -> str:
    return getattr(middleware, "__qualname__", type(middleware).__qualname__)


def check(middleware: Middleware[Any]) -> None:
    """Raises TypeError unless `middleware` can be called as one."""
    if inspect.isgeneratorfunction(middleware) or inspect.isasyncgenfunction(middleware):
        raise TypeError(f"middleware {_name(middleware)} is a generator; call `call_next` instead of yielding")
    try:
        signature_of(middleware).bind(None, None)
    except TypeError:
        raise TypeError(
            f"middleware {_name(middleware)} must be a function of 2 arguments: "
            "(context, call_next) for execution, or (submissions, call_next) for submits"
        ) from None


def require_async(chain: Sequence[Middleware[Any]], wrapped: str) -> None:
    """Raises TypeError if the chain has a regular function, which would return before `wrapped` had run."""
    for middleware in chain:
        if not _is_async(middleware):
            raise TypeError(
                f"middleware {_name(middleware)} is a regular function and cannot wrap {wrapped}; "
                "define it with `async def` and use `await call_next()`, which also works for blocking code"
            )


async def wrap(chain: Sequence[Middleware[T]], subject: T, action: Callable[[], Awaitable[Any]], blocking: bool) -> Any:
    """Runs `action` inside the chain, whose first middleware is the outermost."""
    if not chain:
        return await action()
    middleware = chain[0]
    created: list[Coroutine[Any, Any, Any]] = []

    def call_next() -> Coroutine[Any, Any, Any]:
        created.append(wrap(chain[1:], subject, action, blocking))
        return created[-1]

    if not _is_async(middleware):
        return middleware(subject, lambda: run_blocking(call_next()))
    running = middleware(subject, call_next)
    result = run_blocking(running, _name(middleware)) if blocking else await running
    if inspect.iscoroutine(result):
        result.close()
        raise TypeError(f"middleware {_name(middleware)} returned a coroutine; use `return await call_next()`")
    for coroutine in created:
        if inspect.getcoroutinestate(coroutine) == inspect.CORO_CREATED:
            coroutine.close()
            raise TypeError(f"middleware {_name(middleware)} did not await call_next(); use `await call_next()`")
    return result


def run_blocking(coroutine: Coroutine[Any, Any, T], name: str = "") -> T:
    """Runs a chain, or the middleware `name`, without an event loop."""
    try:
        coroutine.send(None)
    except StopIteration as end:
        return end.value  # type: ignore[no-any-return]
    coroutine.close()
    raise TypeError(
        f"middleware {name} awaited something other than call_next(), "
        "but there is no event loop around a regular handler or a blocking client"
    )
