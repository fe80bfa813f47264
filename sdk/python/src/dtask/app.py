"""An app: tasks that belong together, and the cluster that runs them."""

from __future__ import annotations

import os
import threading
from collections.abc import Callable, Coroutine, Iterable, Mapping
from functools import cached_property, update_wrapper
from typing import TYPE_CHECKING, Any, Generic, ParamSpec, TypeVar, overload

from dtask.access import Access
from dtask.client import AsyncClient, Client
from dtask.model import Task
from dtask.spec import Call, Options, ScheduleOptions
from dtask.task import Signature
from dtask.times import Duration
from dtask.words import Submitted

if TYPE_CHECKING:
    from datetime import datetime

    from typing_extensions import Unpack

P = ParamSpec("P")
R = TypeVar("R")
Returned = TypeVar("Returned")


class App:
    """Holds tasks. `server` and `access` say where they are submitted; else DTASK_SERVER and DTASK_ACCESS do."""

    def __init__(
        self,
        *,
        server: str | Iterable[str] | None = None,
        access: str | os.PathLike[str] | None = None,
    ) -> None:
        self.tasks: dict[str, TaskFunction[..., Any, Any]] = {}
        self._given = (server, access)
        self._lock = threading.Lock()
        self._client: tuple[int, Client] | None = None

    @cached_property
    def access(self) -> Access:
        return Access.find(*self._given)

    @property
    def client(self) -> Client:
        """A client for this process: one that was made before a fork is left to the parent."""
        with self._lock:
            if self._client is None or self._client[0] != os.getpid():
                self._client = os.getpid(), Client(access=self.access)
            return self._client[1]

    def async_client(self) -> AsyncClient:
        """A new client for the running event loop."""
        return AsyncClient(access=self.access)

    def task(self, type: str = "", **options: Unpack[Options]) -> _Decorator:
        """Makes a function a task. Its type is the function's name unless one is given."""
        return _Decorator(self, type, options)

    def signatures(self) -> Mapping[str, Signature]:
        """What a worker needs; TypeError if some annotation cannot come out of JSON."""
        for task in self.tasks.values():
            task.signature.prepare()
        return {name: task.signature for name, task in self.tasks.items()}


class _Decorator:
    def __init__(self, app: App, type: str, options: Options) -> None:
        self._app, self._type, self._options = app, type, options

    @overload
    def __call__(self, function: Callable[P, Coroutine[Any, Any, R]]) -> TaskFunction[P, Coroutine[Any, Any, R], R]: ...
    @overload
    def __call__(self, function: Callable[P, R]) -> TaskFunction[P, R, R]: ...
    def __call__(self, function: Callable[..., Any]) -> TaskFunction[..., Any, Any]:
        name = self._type or function.__name__
        if name in self._app.tasks:
            raise ValueError(f"task type {name!r} is already registered; choose another with @app.task(type=...)")
        task: TaskFunction[..., Any, Any] = TaskFunction(self._app, name, function, Signature(function), self._options)
        self._app.tasks[name] = task
        return task


class TaskFunction(Generic[P, Returned, R]):
    """A function that is a task. To call it runs it here; `submit` has a worker run it."""

    def __init__(
        self,
        app: App,
        type: str,
        function: Callable[P, Returned],
        signature: Signature,
        options: Options,
        when: Mapping[str, Any] | None = None,
    ) -> None:
        self.app, self.type, self.signature = app, type, signature
        self._function, self._options, self._when = function, options, when or {}
        update_wrapper(self, function)

    def __call__(self, *arguments: P.args, **named: P.kwargs) -> Returned:
        return self._function(*arguments, **named)

    def call(self, *arguments: P.args, **named: P.kwargs) -> Call[R]:
        """A call that is not made yet: for `client.submit`, `client.submit_many` and `client.schedule`."""
        return Call(self.type, self.signature.payload(arguments, named), self._options, self.signature.result)

    def options(
        self,
        *,
        id: str | None = None,
        at: datetime | None = None,
        delay: Duration | None = None,
        **options: Unpack[Options],
    ) -> TaskFunction[P, Returned, R]:
        """The same task with other options: `resize.options(id="a", delay="5m").submit(path="a.png")`."""
        when = {"id": id, "at": at, "delay": delay}
        merged: Options = {**self._options, **options}
        return TaskFunction(self.app, self.type, self._function, self.signature, merged, when)

    def submit(self, *arguments: P.args, **named: P.kwargs) -> Submitted[R]:
        """Has a worker run it. `result()` of what this returns waits for the result."""
        return self.app.client.submit(self.call(*arguments, **named), **self._when)

    def schedule(
        self,
        id: str,
        arguments: Mapping[str, Any] | None = None,
        *,
        cron: str | None = None,
        every: Duration | None = None,
        **options: Unpack[ScheduleOptions],
    ) -> Task:
        """Runs it again and again, with the same arguments; changes the schedule of that id if there is one."""
        body = self.signature.payload((), arguments or {})
        call: Call[R] = Call(self.type, body, self._options, self.signature.result)
        return self.app.client.schedule(id, call, cron=cron, every=every, **options)
