"""Runs an app's `on_load` functions, and owns the event loop that the asynchronous ones share with its coroutines."""

from __future__ import annotations

import asyncio
import inspect
import os
from collections.abc import Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor


class Loader:
    """The `on_load` functions of one app. `count_registered` counts the app's tasks, middleware and schedules."""

    def __init__(self, count_registered: Callable[[], int]) -> None:
        self.has_async = False
        """Whether any function is known to be asynchronous."""
        self._count_registered = count_registered
        self._pending: list[Callable[[], object]] = []
        self._awaited: dict[Callable[[], object], asyncio.AbstractEventLoop] = {}
        """The asynchronous functions that must run again on a new loop, each with the loop on which it last ran."""
        self._loop: tuple[int, asyncio.AbstractEventLoop] | None = None

    def add(self, function: Callable[[], object]) -> None:
        if inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function):
            raise TypeError(f"the on_load function {function!r} is a generator, so it would not run; remove `yield`")
        self.has_async |= inspect.iscoroutinefunction(function)
        self._pending.append(function)

    def take_loop(self) -> asyncio.AbstractEventLoop:
        """Returns the loop on which `load` has run asynchronous functions, or a new one. The caller owns it."""
        kept, self._loop = self._loop, None
        return kept[1] if kept and kept[0] == os.getpid() else asyncio.new_event_loop()

    def load(self) -> None:
        """Calls the functions that have not run yet. Regular ones run outside of the loop, as django.setup() needs."""
        while self._pending:
            function = self._pending.pop(0)
            try:
                if inspect.isawaitable(result := function()):
                    self._block(function, result)
            except BaseException:
                # Another try must not succeed with some tasks or schedules missing.
                self._pending.insert(0, function)
                raise

    async def load_async(self) -> None:
        """Like `load`, on the running loop. Also repeats asynchronous functions that ran on another loop."""
        self._pending[:0] = [it for it, loop in self._awaited.items() if loop is not asyncio.get_running_loop()]
        self._awaited = {it: loop for it, loop in self._awaited.items() if it not in self._pending}
        while self._pending:
            function = self._pending.pop(0)
            try:
                if inspect.isawaitable(result := function()):
                    await self._await(function, result)
            except BaseException:
                self._pending.insert(0, function)
                raise

    def _block(self, function: Callable[[], object], result: Awaitable[object]) -> None:
        if asyncio._get_running_loop() is None:
            loop = self.take_loop()
            self._loop = os.getpid(), loop
            asyncio.set_event_loop(loop)
            loop.run_until_complete(self._await(function, result))
        else:
            # A thread cannot run a second loop.
            with ThreadPoolExecutor(1) as thread:
                thread.submit(self._block, function, result).result()

    async def _await(self, function: Callable[[], object], result: Awaitable[object]) -> None:
        self.has_async = True
        registered = self._count_registered()
        await result
        # Registering the same things again would fail or duplicate them.
        if self._count_registered() == registered:
            self._awaited[function] = asyncio.get_running_loop()
