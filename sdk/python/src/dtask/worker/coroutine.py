"""A coroutine that can be killed: after that it is never gone on with, whatever it makes of its cancellation."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine, Generator
from contextlib import suppress
from typing import Any, Generic, TypeVar

T = TypeVar("T")


class Killable(Generic[T]):
    """`await Killable(begin)` is `await begin()`, until somebody kills it."""

    __slots__ = ("_begin", "killed")

    def __init__(self, begin: Callable[[], Coroutine[Any, Any, T]]) -> None:
        self._begin = begin
        self.killed = False

    def __await__(self) -> Generator[Any, Any, T]:
        coroutine = self._begin()
        thrown: BaseException | None = None
        value: Any = None
        while True:
            if self.killed:
                # The coroutine may resist even this. It is never resumed.
                with suppress(BaseException):
                    coroutine.close()
                raise asyncio.CancelledError("killed")
            try:
                waits_for = coroutine.send(value) if thrown is None else coroutine.throw(thrown)
            except StopIteration as end:
                return end.value  # type: ignore[no-any-return]
            value = thrown = None
            try:
                value = yield waits_for
            except BaseException as error:
                thrown = error
