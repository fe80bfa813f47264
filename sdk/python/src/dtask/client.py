"""The two faces of `Words`: `Client` blocks, `AsyncClient` is awaited."""

from __future__ import annotations

import os
from collections.abc import AsyncIterator, Callable, Coroutine, Iterable, Iterator, Sequence
from functools import wraps
from typing import TYPE_CHECKING, Any, Concatenate, ParamSpec, TypeVar

from dtask import option_values
from dtask.access import Access
from dtask.blobs.references import Store, find_store
from dtask.events import Event, current_cursor
from dtask.middleware import Middleware, check
from dtask.nodes import Nodes
from dtask.queues import AsyncQueue, Queue
from dtask.submitting import Submission
from dtask.times import Duration, seconds
from dtask.transport import AsyncTransport, BlockingTransport, finish
from dtask.words import Words

if TYPE_CHECKING:
    from types import TracebackType

P = ParamSpec("P")
T = TypeVar("T")
SubmitMiddleware = Middleware[Sequence[Submission]]

# How long a call may look for a node that answers: an election takes two seconds.
PATIENCE = 10.0


def _blocking(word: Callable[Concatenate[Words, P], Coroutine[Any, Any, T]]) -> Callable[Concatenate[Client, P], T]:
    @wraps(word)
    def call(client: Client, /, *arguments: P.args, **named: P.kwargs) -> T:
        return finish(word(client.words, *arguments, **named))

    return call


def _each(word: Callable[Concatenate[Words, P], AsyncIterator[T]]) -> Callable[Concatenate[Client, P], Iterator[T]]:
    @wraps(word)
    def call(client: Client, /, *arguments: P.args, **named: P.kwargs) -> Iterator[T]:
        items = word(client.words, *arguments, **named)
        try:
            while True:
                yield finish(items.__anext__())  # type: ignore[arg-type]
        except StopAsyncIteration:
            return
        finally:
            finish(items.aclose())  # type: ignore[attr-defined]

    return call


def _checked(chain: Sequence[SubmitMiddleware]) -> Sequence[SubmitMiddleware]:
    """Returns the list itself, so that an app's clients also use middleware that is registered later."""
    for middleware in chain:
        check(middleware)
    return chain


class AsyncClient(Words):
    """Talks to a cluster, with asyncio. The nodes come from `server` or DTASK_SERVER, the way in from an access file."""

    def __init__(
        self,
        server: str | Iterable[str] | None = None,
        *,
        access: str | os.PathLike[str] | Access | None = None,
        patience: Duration = PATIENCE,
        middleware: Sequence[SubmitMiddleware] = (),
        store: Store | None = None,
    ) -> None:
        found = Access.find(server, access)
        self._nodes = Nodes(found, AsyncTransport(found), option_values.named("patience", seconds, patience))
        self._middleware, self._store = _checked(middleware), find_store(store)

    def queue(self, name: str) -> AsyncQueue:
        """The queue of that name, to count, pause, resume, limit or purge."""
        return AsyncQueue(self, name)

    async def close(self) -> None:
        await self._nodes.close()

    async def __aenter__(self) -> AsyncClient:
        return self

    async def __aexit__(self, kind: type[BaseException] | None, error: BaseException | None, _: TracebackType | None) -> None:
        await self.close()


class _BlockingWords(Words):
    _blocking = True

    def __init__(self, nodes: Nodes, middleware: Sequence[SubmitMiddleware]) -> None:
        self._nodes, self._middleware = nodes, middleware

    def block(self, coroutine: Coroutine[Any, Any, T]) -> T:
        return finish(coroutine)


class Client:
    """Talks to a cluster, blocking; threads may share it. The nodes come from `server` or DTASK_SERVER, the way in from
    an access file."""

    def __init__(
        self,
        server: str | Iterable[str] | None = None,
        *,
        access: str | os.PathLike[str] | Access | None = None,
        patience: Duration = PATIENCE,
        middleware: Sequence[SubmitMiddleware] = (),
        store: Store | None = None,
    ) -> None:
        found = Access.find(server, access)
        nodes = Nodes(found, BlockingTransport(found), option_values.named("patience", seconds, patience))
        self.words = _BlockingWords(nodes, _checked(middleware))
        self.words._store = find_store(store)

    submit = _blocking(Words.submit)
    submit_many = _blocking(Words.submit_many)
    schedule = _blocking(Words.schedule)
    result = _blocking(Words.result)
    result_text = _blocking(Words.result_text)
    wait = _blocking(Words.wait)
    get = _blocking(Words.get)
    list = _each(Words.list)
    runs = _each(Words.runs)
    steps = _blocking(Words.steps)
    output = _blocking(Words.output)
    logs = _each(Words.logs)
    cancel = _blocking(Words.cancel)
    trigger = _blocking(Words.trigger)
    send = _blocking(Words.send)
    journal = _each(Words.journal)
    retry = _blocking(Words.retry)
    pause = _blocking(Words.pause)
    resume = _blocking(Words.resume)
    delete = _blocking(Words.delete)
    update = _blocking(Words.update)
    bulk = _blocking(Words.bulk)
    count = _blocking(Words.count)
    progress = _blocking(Words.progress)
    workers = _blocking(Words.workers)

    def queue(self, name: str) -> Queue:
        """The queue of that name, to count, pause, resume, limit or purge."""
        return Queue(AsyncQueue(self.words, name))

    def events(self, *, queue: str | None = None, after: int | None = None) -> Iterator[Event]:
        """The status changes of all tasks or of one queue's, starting after a cursor or at this call.

        The iterator never ends. After an outage of any length, it continues after the last event.
        """
        name = "" if queue is None else option_values.named("queue", option_values.nonempty, queue)
        cursor = finish(current_cursor(self.words, name)) if after is None else after
        return _each(Words.events)(self, queue=queue, after=cursor)

    def close(self) -> None:
        finish(self.words._nodes.close())

    def __enter__(self) -> Client:
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, _: TracebackType | None) -> None:
        self.close()
