"""The argument of a hook: how a run of a task has ended."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from functools import cached_property
from typing import TYPE_CHECKING, Any, Literal

from dtask import graph, values
from dtask.blobs.references import is_reference, load
from dtask.context import Upstream, current
from dtask.errors import Fail, ResultInexact, exception_name
from dtask.v1 import task_pb2 as w
from dtask.v1 import types_pb2 as t

if TYPE_CHECKING:
    from dtask.app import App
    from dtask.task import Signature
    from dtask.words import Words

_SAME_NAMES = ("task_id", "type", "status", "reason", "error", "queue", "run", "attempts", "tags")
_OPTIONAL_NAMES = ("namespace", "error_class")


class _ArgumentsMismatch(Fail):
    """The payload of the task that has ended does not fit the annotations of this process."""


@dataclass(frozen=True)
class Outcome:
    """How a run has ended. A task function with a parameter of this type can be an `on_finish` or `on_failure` hook."""

    task_id: str
    """The task's id within its namespace. A client outside that namespace must use `full_id`."""
    type: str
    status: Literal["succeeded", "failed", "cancelled", "skipped"]
    reason: str = ""
    """Why the run failed or was skipped, such as `error`, `timeout`, `lost`, `queue_timeout` or `upstream`."""
    error: str = ""
    """The error of the last attempt; empty if there is none."""
    queue: str = "default"
    run: int = 1
    attempts: int = 1
    execution: int | None = None
    """The id of the last attempt; None if the run never started."""
    tags: Mapping[str, str] = field(default_factory=dict)
    payload_text: str | None = field(default="", repr=False)
    """The JSON of the arguments; None if it was not passed to the hook, for example because it is too large."""
    result_text: str | None = field(default="", repr=False)
    """The JSON of the result; None in the same cases as `payload_text`."""
    app: App | None = field(default=None, compare=False, repr=False)
    """The app whose annotations decode the arguments and the result, and whose client fetches them."""
    namespace: str = ""
    """The task's namespace; empty if it has none."""
    _as_of_us: int | None = field(default=None, compare=False, repr=False)
    """When the task had the arguments that were not passed, in Unix microseconds; None if it had others."""
    error_class: str = field(default="", compare=False)
    """The class of `error`, as in `TaskFailed.error_class`."""
    _references: Mapping[str, str] = field(default_factory=dict, compare=False, repr=False)
    """The references that the hook was passed instead of the "payload" or the "result"."""

    @classmethod
    def of(cls, payload: Any, app: App | None) -> Outcome:
        """Reads the payload of a hook, or raises ValueError."""
        try:
            same = {name: payload[name] for name in _SAME_NAMES}
            execution, texts = payload["execution_id"], {name: payload[name] for name in ("payload", "result")}
        except (KeyError, TypeError):
            raise ValueError("expected the outcome of a run; the task is a hook, so do not submit it") from None
        same["_as_of_us"] = payload.get("payload_as_of")
        same |= {name: payload.get(name, "") for name in _OPTIONAL_NAMES}
        references = {name: it for name, it in texts.items() if isinstance(it, str) and is_reference(it.encode())}
        same |= {f"{name}_text": None if name in references else it for name, it in texts.items()}
        return cls(**same, execution=execution, app=app, _references=references)

    def _encode(self) -> bytes:
        renamed = {"execution_id": self.execution, "payload": self.payload_text, "result": self.result_text}
        renamed |= self._references
        return values.to_json({name: getattr(self, name) for name in _SAME_NAMES + _OPTIONAL_NAMES} | renamed)

    @property
    def full_id(self) -> str:
        """The id that also identifies the task for a client outside its namespace."""
        return f"{self.namespace}/{self.task_id}" if self.namespace else self.task_id

    @property
    def exception(self) -> str | None:
        """The class name of the exception that failed the run, as in `TaskFailed.exception`."""
        return exception_name(self.error, self.error_class) if self.reason == "error" else None

    @cached_property
    def arguments(self) -> Any:
        """The arguments by parameter name, including defaults, decoded by their annotations.

        They are plain JSON if the app lacks the task. Raises Fail if they do not fit its function.
        """
        body = self._fetch("payload", self._fetch_payload) if self.payload_text is None else self.payload_text.encode()
        if signature := self._signature():
            try:
                return signature.with_defaults(signature.decode(body))
            except Exception as error:
                problem = f"cannot decode the arguments of task {self.task_id}: {error}"
                raise _ArgumentsMismatch(f"{problem}; read them from outcome.payload_text") from None
        return values.from_stored(body) if body else {}

    @cached_property
    def result(self) -> Any:
        """The result, decoded like `arguments`; None unless the run succeeded. A workflow's is plain JSON."""
        if self.status != "succeeded":
            return None
        if self.type == "steps":
            words, upstream = self._words(), Upstream(self.status, self.execution, self.result_text, self.full_id)
            return words.block(graph.upstream_result(words, upstream))
        output = self._fetch("result", self._fetch_result) if self.result_text is None else self.result_text.encode()
        value = values.from_result(output, self.task_id, self.type)
        if graph.is_step_table(value, self.execution):
            raise Fail(
                f"task {self.task_id} is a broadcast and has one result per worker; "
                "use client.steps(id) and client.output(step.execution)"
            )
        signature = self._signature()
        return signature.result(value) if signature else value

    async def load(self) -> Outcome:
        """Fetches large values in a thread, so that reading `arguments` or `result` does not block the event loop."""
        for name in ("arguments", "result"):
            # A hook may need only one of them, so such an error is left to its reader.
            with suppress(_ArgumentsMismatch, ResultInexact):
                await asyncio.to_thread(getattr, self, name)
        return self

    def _signature(self) -> Signature | None:
        return self.app.tasks[self.type].signature if self.app and self.type in self.app.tasks else None

    def _words(self) -> Words:
        return (self.app or graph._default_app()).client.words

    def _fetch(self, name: str, from_cluster: Callable[[], bytes]) -> bytes:
        data = self._references[name].encode() if name in self._references else from_cluster()
        store, context = (self.app or graph._default_app())._store, current.get()
        # The hook's attempt waits for a store that fails briefly, and may already have the value.
        return context._lazy(data).get() if context and context._store is store else load(store, data)

    def _fetch_payload(self) -> bytes:
        if self._as_of_us is None:
            raise Fail(f"run {self.run} of task {self.task_id} had large arguments of its own, which are not stored")
        words = self._words()
        task = words.block(words.get(self.full_id)).message
        # The time of an edit can be unknown.
        is_edited = task.revision > 1 and not 0 < task.spec_changed_at < self._as_of_us
        if task.created_at > self._as_of_us or is_edited:
            raise Fail(f"task {self.task_id} was changed or replaced after run {self.run}; its arguments are lost")
        return task.payload

    def _fetch_result(self) -> bytes:
        words = self._words()
        found = words.block(words._call("GetExecution", w.GetExecutionRequest(id=self.execution), t.Execution))
        if found.task_id not in (self.task_id, self.full_id):
            raise Fail(f"execution {self.execution} is not of task {self.task_id}; check the app's server address")
        return found.output
