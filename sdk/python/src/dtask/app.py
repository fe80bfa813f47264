"""An app: tasks that belong together, and the cluster that runs them."""

from __future__ import annotations

import builtins
import copy
import os
import threading
from collections.abc import Callable, Coroutine, Iterable, Mapping
from functools import cached_property, update_wrapper
from typing import TYPE_CHECKING, Any, Concatenate, Generic, ParamSpec, Protocol, TypeVar, overload

from dtask import by_name, declared, hooks, middleware
from dtask.access import Access
from dtask.blobs.references import Store, check_store, find_store
from dtask.client import AsyncClient, Client, SubmitMiddleware
from dtask.context import Context
from dtask.durable.flow import Flow
from dtask.durable.signature import DurableSignature
from dtask.errors import ValueRefused
from dtask.loading import Loader
from dtask.model import Task
from dtask.retry_rules import Exceptions
from dtask.spec import Call, Options, ScheduleOptions, deferred, field_name, fields, layered, override
from dtask.task import Signature
from dtask.times import Duration
from dtask.v1 import types_pb2 as t
from dtask.words import Submitted, Words

if TYPE_CHECKING:
    from contextlib import AbstractAsyncContextManager
    from datetime import datetime

    from typing_extensions import Unpack

    class _Declaration(Options, total=False):
        """The options of `App.task`."""

        retry_on: Exceptions | None
        """Only these exceptions are retried. Default: all. Timeouts, crashes and `dtask.Retry` are always retried."""
        no_retry_on: Exceptions | None
        """These exceptions are not retried, even if they match `retry_on`."""


P = ParamSpec("P")
R = TypeVar("R")
Returned = TypeVar("Returned")
_UNCHANGED: Any = object()
Submits = TypeVar("Submits", bound=SubmitMiddleware)
Executes = TypeVar("Executes", bound=middleware.Middleware[Context])
Loads = TypeVar("Loads", bound=Callable[[], object])


class App:
    """Holds tasks. `server` and `access` say where they are submitted; else DTASK_SERVER and DTASK_ACCESS do.

    An app that declares schedules needs a `name` that no other app in the cluster or namespace has.

    An argument or saved value that would arrive changed is refused, and reading such a result raises.
    `exact_values=False` sends plain JSON without that check. With `exact_values=True`, an int also stays an int if
    it is annotated as a float.

    `on_finish` and `on_failure` are the hooks of each task that sets no other one and is not itself a hook. Pass the
    type of one of the app's tasks, or assign its function to the attribute later.

    With a `store`, arguments and results above 60 KiB are kept there instead of in the cluster. The default is the
    folder that DTASK_STORE names, if it is set.
    """

    def __init__(
        self,
        name: str = "",
        *,
        server: str | Iterable[str] | None = None,
        access: str | os.PathLike[str] | None = None,
        exact_values: bool | None = None,
        on_finish: TaskFunction[..., Any, Any] | Call[Any] | str | None = None,
        on_failure: TaskFunction[..., Any, Any] | Call[Any] | str | None = None,
        store: Store | None = None,
    ) -> None:
        self.name = name
        self._given_store = check_store(store)
        self.on_finish, self.on_failure = on_finish, on_failure
        self._exact_values = exact_values
        self.tasks: dict[str, TaskFunction[..., Any, Any]] = {}
        self._given = (server, access)
        self._lock = threading.Lock()
        self._client: tuple[int, Client] | None = None
        self._async_client: tuple[int, AsyncClient] | None = None
        self._submit_middleware: list[SubmitMiddleware] = []
        self._execution_middleware: list[middleware.Middleware[Context]] = []
        self._loader = Loader(self._count_registered)
        self._declared: dict[str, Callable[[Words], t.TaskSpec]] = {}
        self._services: list[Callable[[], AbstractAsyncContextManager[object]]] = []
        """Work that goes on beside the handlers, such as a relay. A worker's main process enters each of them."""

    @cached_property
    def access(self) -> Access:
        return Access.find(*self._given)

    @cached_property
    def _store(self) -> Store | None:
        return find_store(self._given_store)

    @property
    def client(self) -> Client:
        """A client for this process: one that was made before a fork is left to the parent."""
        with self._lock:
            if self._client is None or self._client[0] != os.getpid():
                client = Client(access=self.access, middleware=self._submit_middleware, store=self._store)
                client.words._app = self
                self._client = os.getpid(), client
            return self._client[1]

    def async_client(self) -> AsyncClient:
        """A new client for the running event loop."""
        client = AsyncClient(access=self.access, middleware=self._submit_middleware, store=self._store)
        client._app = self
        return client

    def _shared_async_client(self) -> AsyncClient:
        with self._lock:
            if self._async_client is None or self._async_client[0] != os.getpid():
                self._async_client = os.getpid(), self.async_client()
            return self._async_client[1]

    @overload
    def task(self, type: str = "", **options: Unpack[_Declaration]) -> _Decorator: ...
    @overload
    def task(
        self, type: Callable[P, Coroutine[Any, Any, R]], **options: Unpack[_Declaration]
    ) -> TaskFunction[P, Coroutine[Any, Any, R], R]: ...
    @overload
    def task(self, type: Callable[P, R], **options: Unpack[_Declaration]) -> TaskFunction[P, R, R]: ...
    def task(
        self, type: str | Callable[..., Any] = "", **options: Unpack[_Declaration]
    ) -> _Decorator | TaskFunction[..., Any, Any]:
        """Makes a function a task, as `@app.task` or `@app.task(...)`. Its type is its name unless one is given."""
        return _Decorator(self, "", options)(type) if callable(type) else _Decorator(self, type, options)

    @overload
    def durable(self, type: str = "", **options: Unpack[_Declaration]) -> _DurableDecorator: ...
    @overload
    def durable(
        self, type: Callable[Concatenate[Flow, P], Coroutine[Any, Any, R]], **options: Unpack[_Declaration]
    ) -> TaskFunction[P, Coroutine[Any, Any, R], R]: ...
    @overload
    def durable(
        self, type: Callable[P, Coroutine[Any, Any, R]], **options: Unpack[_Declaration]
    ) -> TaskFunction[P, Coroutine[Any, Any, R], R]: ...
    def durable(self, type: str | Callable[..., Any] = "", **options: Unpack[_Declaration]) -> Any:
        """Like `task`, for an `async def` function that records its steps and waits through a `dtask.Flow`."""
        decorator = _Decorator(self, "" if callable(type) else type, options, DurableSignature)
        return decorator(type) if callable(type) else decorator

    def submit_middleware(self, function: Submits) -> Submits:
        """Registers `function(submissions, call_next)` to wrap each submit. The first one registered is outermost."""
        middleware.check(function)
        self._submit_middleware.append(function)
        return function

    def execution_middleware(self, function: Executes) -> Executes:
        """Registers `function(context, call_next)` to wrap each attempt. Its return value is the attempt's result."""
        middleware.check(function)
        self._execution_middleware.append(function)
        return function

    def on_load(self, function: Loads) -> Loads:
        """Registers a function that each worker process calls before its first task. It may register more tasks.

        An `async` function runs on the event loop of the worker's coroutines.
        """
        self._loader.add(function)
        return function

    def load(self) -> None:
        """Calls the `on_load` functions that have not run yet. Workers and `sync_schedules` do this."""
        self._loader.load()

    def _count_registered(self) -> int:
        return len(self.tasks) + len(self._declared) + len(self._submit_middleware) + len(self._execution_middleware)

    def declare_schedule(
        self,
        id: str,
        call: Call[Any],
        *,
        cron: str | None = None,
        every: Duration | None = None,
        **options: Unpack[ScheduleOptions],
    ) -> None:
        """Declares a schedule of a call or a workflow. Nothing is sent to the cluster until `sync_schedules`."""
        self._require_name()
        if not isinstance(call, Call):
            raise TypeError(f"schedule {id!r} needs a call, not {type(call).__name__}; pass function.call(arguments)")
        if call.when:
            raise TypeError(f"schedule {id!r} has a call with the option {min(call.when)!r}; remove that option")
        if not id or id in self._declared:
            raise ValueError(f"schedule id {id!r} is empty or already declared; give each schedule its own id")
        if (cron is None) == (every is None):
            raise ValueError(f"schedule {id!r} requires exactly one of cron= and every=")
        given = override(call.options, {"cron": cron, "every": every, **options})
        # Hooks and types may be registered later, so the sync resolves them. Any other wrong option raises now.
        call.spec_with(id, {**given, **dict.fromkeys(hooks.OPTIONS, False)})
        self._declared[id] = lambda it: declared.mark(by_name.resolve(call, it, given).spec(id, **given), self.name)

    def sync_schedules(
        self,
        *,
        dry_run: bool = False,
        prune: bool = True,
        adopt: bool = False,
        allow_empty: bool = False,
        client: Client | None = None,
    ) -> list[declared.ScheduleChange]:
        """Creates and updates the declared schedules, and deletes those that this app declared only earlier.

        Call it once for each deploy or rollback, not when a process starts: a restarted process of the previous
        release would undo the changes. Raises SyncFailed if the cluster refuses a schedule, or if the id belongs to
        a schedule that this app did not declare and `adopt` is not set.
        """
        self._require_name()
        self.load()
        words = copy.copy((client or self.client).words)
        words._app = self
        specs = {id: build(words) for id, build in self._declared.items()}
        return words.block(
            declared.sync(words, self.name, specs, dry_run=dry_run, prune=prune, adopt=adopt, allow_empty=allow_empty)
        )

    def __deepcopy__(self, _memo: object) -> App:
        """A copy of a call belongs to the same app."""
        return self

    def _require_name(self) -> None:
        if not self.name:
            raise ValueError('an app needs a name to declare schedules; create it with dtask.App("shop")')

    def signatures(self) -> Mapping[str, Signature]:
        """What a worker needs; TypeError if some annotation cannot come out of JSON."""
        self.load()
        for task in self.tasks.values():
            task.signature.prepare()
            hooks.resolve(self, task.type, task._options)
        return {name: task.signature for name, task in self.tasks.items()}


class _Decorator:
    def __init__(self, app: App, type: str, options: _Declaration, kind: builtins.type[Signature] = Signature) -> None:
        self._app, self._type, self._options, self._kind = app, type, options, kind

    @overload
    def __call__(self, function: Callable[P, Coroutine[Any, Any, R]]) -> TaskFunction[P, Coroutine[Any, Any, R], R]: ...
    @overload
    def __call__(self, function: Callable[P, R]) -> TaskFunction[P, R, R]: ...
    def __call__(self, function: Callable[..., Any]) -> TaskFunction[..., Any, Any]:
        name = self._type or function.__name__
        if name in self._app.tasks:
            raise ValueError(f"task type {name!r} is already registered; choose another with @app.task(type=...)")
        app, options = self._app, self._options.copy()
        retry_on, no_retry_on = options.pop("retry_on", None), options.pop("no_retry_on", None)
        # A process that only runs the function would never notice an unknown option.
        for option in options:
            field_name(option)
        signature = self._kind(
            function, app._execution_middleware, app._exact_values, app=app, retry_on=retry_on, no_retry_on=no_retry_on
        )
        if signature.is_durable and not signature.is_async:
            raise TypeError(f"the durable function {name} is a regular function; define it with `async def`")
        delivery = fields({"delivery": options.get("delivery")}).get("delivery")
        signature.is_at_most_once = delivery == t.DELIVERY_AT_MOST_ONCE
        task: TaskFunction[..., Any, Any] = TaskFunction(app, name, function, signature, options)
        self._app.tasks[name] = task
        by_name.register(task)
        return task


class _DurableDecorator(Protocol):
    """Type checkers can leave out the Flow only if it is the first parameter."""

    @overload
    def __call__(
        self, function: Callable[Concatenate[Flow, P], Coroutine[Any, Any, R]]
    ) -> TaskFunction[P, Coroutine[Any, Any, R], R]: ...
    @overload
    def __call__(self, function: Callable[P, Coroutine[Any, Any, R]]) -> TaskFunction[P, Coroutine[Any, Any, R], R]: ...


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
        signature, when = self.signature, self._when or None
        try:
            payload, refusal = signature.payload(arguments, named), None
        except ValueRefused as error:
            # With `exact_values=True`, every release has checked the calls that a journal has.
            if signature.exact:
                raise
            refusal = deferred(error)
            payload = signature.unchecked.payload(arguments, named)
        options, durable = self._options, signature.is_durable
        return Call(self.type, payload, options, signature.result, (), when, self.app, durable=durable, _refusal=refusal)

    def options(
        self,
        *,
        id: str | None = _UNCHANGED,
        at: datetime | None = _UNCHANGED,
        delay: Duration | None = _UNCHANGED,
        **options: Unpack[Options],
    ) -> TaskFunction[P, Returned, R]:
        """The same task with other options: `resize.options(id="a", delay="5m").submit(path="a.png")`."""
        given = {name: it for name, it in {"id": id, "at": at, "delay": delay}.items() if it is not _UNCHANGED}
        when = override({name: it for name, it in self._when.items() if name not in given}, given)
        return TaskFunction(self.app, self.type, self._function, self.signature, layered(self._options, options), when)

    def submit(self, *arguments: P.args, **named: P.kwargs) -> Submitted[R]:
        """Has a worker run it. `result()` of what this returns waits for the result."""
        return self.app.client.submit(self.call(*arguments, **named))

    async def submit_async(self, /, *arguments: P.args, **named: P.kwargs) -> Submitted[R]:
        """Like `submit`, without blocking the event loop. Await the returned job to get its result."""
        return await self.app._shared_async_client().submit(self.call(*arguments, **named))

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
        positional, named = self.signature.split(arguments or {})
        call = self.call(*positional, **named)
        return self.app.client.schedule(id, call, cron=cron, every=every, **options)
