"""What a handler knows of its attempt, and its way to say something while it runs."""

from __future__ import annotations

import builtins
import threading
from collections.abc import Callable, Coroutine, Iterable, Iterator, Mapping
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass, field
from datetime import datetime
from typing import TYPE_CHECKING, Any, TypeVar, overload

from dtask import graph, values
from dtask.blobs.references import PREFIX, Store, is_reference
from dtask.blobs.transfers import Lazy, Transfers
from dtask.errors import Cancelled, Fail, ValueRefused
from dtask.retry_rules import RetryRules
from dtask.times import moment
from dtask.values.guard import Guard

if TYPE_CHECKING:
    from dtask.client import AsyncClient, Client
    from dtask.durable.flow import Flow
    from dtask.v1.worker_pb2 import AttemptAssignment

current: ContextVar[Context | None] = ContextVar("dtask_context", default=None)

T = TypeVar("T")

SAVED_BYTES_MAX = 16 << 10
NOTE_BYTES_MAX = 1_000
PROGRESS_DATA_BYTES_MAX = 4 << 10
_DEFAULT_RULES = RetryRules()


@dataclass(frozen=True)
class Upstream:
    """How a step or a task ended that this one waited for."""

    status: str
    execution: int | None = None
    """Its last attempt; None if it never ran."""
    text: str | None = None
    """Its result as it came; None if there is none, or it was too large to be handed on."""
    name: str = field(default="", compare=False, repr=False)
    """The step name or task id."""
    error: str = ""
    """Why it did not succeed. For a skipped step, the error of the step whose failure caused the skip."""
    error_class: str = field(default="", compare=False)
    """The class of that error, as in `TaskFailed.error_class`."""

    @property
    def value(self) -> Any:
        """What it returned, as plain JSON values; None unless it succeeded. For a workflow, its table of steps."""
        if self.text is None and self.status == "succeeded":
            raise Fail(
                "the upstream result was not passed to this attempt, for example because it is too large; "
                f"read it with client.output({self.execution})"
            )
        if self.text is None:
            return None
        return values.from_result(self.text.encode(errors="surrogateescape"), self.name)

    @overload
    def result(self, client: Client) -> Any: ...
    @overload
    def result(self, client: AsyncClient) -> Coroutine[Any, Any, Any]: ...
    def result(self, client: Client | AsyncClient) -> Any:
        """The result as `client.result(id)` returns it; None unless it succeeded. With an AsyncClient, await it.

        The client is used only for a workflow, and for a result that was too large to be passed to this attempt.
        """
        words: Any = getattr(client, "words", client)
        reading = graph.upstream_result(words, self)
        return reading if words is client else words.block(reading)


def _unowned_guard(annotation: Any) -> Guard:
    """For a context that a test has made and passes to a function directly."""
    return Guard(Context.save, "saved", annotation, exact=None)


class Context:
    """One attempt, as its handler sees it. A handler gets it by a parameter that is annotated `Context`."""

    __slots__ = (
        "task_id", "task_name", "type", "run", "attempt", "token", "body", "cancelled", "step", "last_save", "last_progress",
        "timezone", "queue", "tags", "traceparent", "tracestate",
        "_scheduled_for_us", "_started_us", "_timeout_ms", "_write", "_waiter", "_upstreams", "_saved",
        "_saved_guard", "_error", "_progress", "_rules", "_flow", "_is_only_step_stopped",
        "_moved_from_us", "_store", "_stored", "_has_dropped_data",
    )  # fmt: skip

    def __init__(
        self,
        *,
        task_id: str,
        task_name: str,
        type: str,
        run: int,
        attempt: int,
        token: int,
        body: bytes,
        scheduled_for_us: int,
        started_us: int,
        timeout_ms: int,
        write: Callable[[str], None],
        step: str = "",
        upstreams: bytes = b"",
        saved: bytes = b"",
        timezone: str = "",
        queue: str = "",
        tags: Mapping[str, str] | None = None,
        traceparent: str = "",
        tracestate: str = "",
        moved_from_us: int = 0,
    ) -> None:
        self.task_id = task_id
        self.task_name = task_name
        self.type = type
        self.run = run
        """Which run of the task, from 1."""
        self.attempt = attempt
        """Which attempt of the run, from 1."""
        self.token = token
        """The fencing token: rises with every attempt. Let your stores refuse a smaller one than they have seen."""
        self.body = body
        """The payload's bytes, as they were submitted."""
        self.cancelled = False
        """True once the handler is to end. A coroutine gets an asyncio.CancelledError as well."""
        self.step = step
        """The step's name, in a task that is made of steps."""
        self.timezone = timezone
        """The IANA time zone of the task's schedule, such as "Europe/Paris"; empty if it has none."""
        self.queue = queue or "default"
        self.tags = dict(tags) if tags else {}
        """The task's tags. A workflow step has the tags of its workflow."""
        self.traceparent = traceparent
        """The W3C trace context that was given with the submit; empty if there was none."""
        self.tracestate = tracestate
        self.last_save: bytes | None = None
        self.last_progress: tuple[int, str] | None = None
        """The worker reads both, from its own thread: each is replaced as a whole."""
        self._upstreams = upstreams
        self._saved = saved
        self._scheduled_for_us = scheduled_for_us
        self._moved_from_us = moved_from_us
        self._started_us = started_us
        self._timeout_ms = timeout_ms
        self._write = write
        self._waiter: threading.Event | None = None
        self._saved_guard: Callable[[Any], Guard] = _unowned_guard
        self._error: BaseException | None = None
        self._progress: tuple[int, str, bytes] | None = None
        """`last_progress` and the JSON of its data."""
        self._has_dropped_data = False
        self._rules = _DEFAULT_RULES
        self._flow: Flow | None = None
        self._store: Store | None = None
        self._stored: dict[bytes, Lazy] = {}

    @classmethod
    def of(cls, assignment: AttemptAssignment, started_us: int, write: Callable[[str], None]) -> Context:
        """The context of an assigned attempt. `write` receives the text of its log."""
        return cls(
            task_id=assignment.task_id,
            task_name=assignment.task_name,
            type=assignment.kind,
            run=assignment.run,
            attempt=assignment.attempt,
            token=assignment.token,
            body=assignment.payload,
            scheduled_for_us=assignment.scheduled_for_us,
            started_us=started_us,
            timeout_ms=assignment.run_timeout_ms,
            write=write,
            step=assignment.step,
            upstreams=assignment.upstreams,
            saved=assignment.saved,
            timezone=assignment.timezone,
            queue=assignment.queue,
            tags=assignment.tags,
            traceparent=assignment.traceparent,
            tracestate=assignment.tracestate,
            moved_from_us=assignment.moved_from_us,
        )

    @staticmethod
    def current() -> Context:
        """The context of the attempt that runs this code. Raises LookupError outside an attempt."""
        if (context := current.get()) is None:
            raise LookupError("no attempt is running here; submit the task, or run it with dtask.testing.run")
        return context

    async def _load(self, store: Store | None, *, blocking: bool) -> None:
        """Replaces the references in the attempt's input by their values, before middleware and the handler run."""
        self._store = store
        if is_reference(self.body):
            self.body = await self._blobs(blocking=blocking).load(self.body)
        if not blocking and PREFIX in self._upstreams:
            await self._prefetch(it.get("output") or "" for it in values.from_json(self._upstreams).values())
        if self._flow is not None:
            await self._flow._replay.load()

    async def _prefetch(self, texts: Iterable[str]) -> None:
        """Loads the references among `texts`, because a coroutine cannot await the properties that read them."""
        for text in texts:
            if is_reference(reference := text.encode()):
                await self._lazy(reference).prefetch()

    def _lazy(self, reference: bytes) -> Lazy:
        return self._stored.setdefault(reference, Lazy(reference, self._store, self))

    def _blobs(self, *, blocking: bool) -> Transfers:
        return Transfers(self._store, blocking, self)

    @property
    def payload(self) -> Any:
        """The payload as plain JSON values."""
        return values.from_json(self.body)

    @property
    def scheduled_for(self) -> datetime:
        """The fire time, or when the run was asked for; retries keep it."""
        return moment(self._scheduled_for_us)

    @property
    def moved_from(self) -> datetime | None:
        """The run's original fire time, if calendars have moved it to `scheduled_for`."""
        return moment(self._moved_from_us) if self._moved_from_us else None

    @property
    def deadline(self) -> datetime | None:
        """When the attempt's timeout will have passed."""
        return moment(self._started_us + self._timeout_ms * 1_000) if self._timeout_ms else None

    @property
    def upstreams(self) -> dict[str, Upstream]:
        """What it waited for, by step name or task id."""
        ended = values.from_json(self._upstreams) or {}
        for it in ended.values() if PREFIX in self._upstreams else ():
            if is_reference(output := (it.get("output") or "").encode()):
                it["output"] = self._lazy(output).get().decode(errors="surrogateescape")
        return {
            name: Upstream(
                it["status"], it.get("execution"), it.get("output"), name, it.get("error", ""), it.get("error_class", "")
            )
            for name, it in ended.items()
        }

    @property
    def saved(self) -> Any:
        """What was saved last in this run, as plain JSON values; None at first."""
        return values.from_json(self._saved)

    @overload
    def saved_as(self, annotation: builtins.type[T]) -> T | None: ...
    @overload
    def saved_as(self, annotation: Any) -> Any: ...
    def saved_as(self, annotation: Any) -> Any:
        """The value that `save(value, annotation)` stored last in this run, as that type; None at first."""
        saved = self.saved
        return None if saved is None else self._saved_guard(annotation).read(saved)

    def save(self, value: object, annotation: Any = Any) -> None:
        """Stores a value for the next attempt of this run, which after a crash may get one about 10 s older.

        For a value that is not of JSON's own types, pass its `annotation` and read it with `saved_as`.
        """
        data = self._saved_guard(annotation).encode(value)
        if len(data) > SAVED_BYTES_MAX:
            raise Fail(
                f"SAVED_TOO_LARGE: the saved data exceeds {SAVED_BYTES_MAX} bytes; "
                "store it elsewhere and save a reference to it"
            )
        self._saved = self.last_save = data

    def progress(self, percent: float, note: str = "", data: object = None) -> None:
        """Reports progress from 0 to 100, with up to 4 KiB of JSON `data`. It is cheap: only the latest is sent.

        Other data is dropped with a line in the attempt's log, because an error would make the task repeat its work.
        """
        try:
            body = b"" if data is None else values.to_json(data, "progress data")
            if (size := len(body)) > PROGRESS_DATA_BYTES_MAX:
                raise ValueRefused(f"the progress data is {size} bytes, but the limit is {PROGRESS_DATA_BYTES_MAX}")
        except ValueRefused as error:
            if not self._has_dropped_data:
                self.log(f"{error}; the progress is reported without its data")
            body, self._has_dropped_data = b"", True
        cut = note.encode(errors="replace")[:NOTE_BYTES_MAX].decode(errors="ignore")
        self.last_progress = (int(min(100, max(0, percent))), cut)
        self._progress = (*self.last_progress, body)

    def log(self, *words: object) -> None:
        """Writes a line into the log of the attempt, where `dtask task logs` finds it."""
        self._write(" ".join(map(str, words)) + "\n")

    def write(self, text: str) -> None:
        """Writes text into the log as it is."""
        self._write(text)

    def check(self) -> None:
        """Ends a handler that runs in a thread, if it is to end: to be called now and then in long work."""
        if self.cancelled:
            raise Cancelled("the attempt was asked to stop")

    def sleep(self, seconds: float) -> None:
        """time.sleep for handlers in threads; ends them at once when they are to end."""
        if self._waiter is None:
            self._waiter = threading.Event()
        if not self.cancelled:
            self._waiter.wait(seconds)
        self.check()

    def cancel(self) -> None:
        """Tells the handler to end. The worker does this; tests may."""
        self.cancelled, self._is_only_step_stopped = True, False
        if self._waiter is not None:
            self._waiter.set()

    @contextmanager
    def _stopping_step(self) -> Iterator[None]:
        """Tells the running step of a durable function to end. A `cancel` in the meantime stays in effect."""
        was_cancelled = self.cancelled
        self.cancel()
        self._is_only_step_stopped = not was_cancelled
        try:
            yield
        finally:
            if self._is_only_step_stopped:
                self.cancelled, self._waiter = False, None
