"""Turns calls into submit requests: ids, delays and submit middleware."""

from __future__ import annotations

import time
import uuid
from collections.abc import Awaitable, Callable, Mapping
from typing import TYPE_CHECKING, Any

from dtask import clock, interception, middleware, namespaces, values
from dtask.option_values import named, text
from dtask.spec import Call, R, check_start, fields
from dtask.times import milliseconds
from dtask.v1 import task_pb2 as w
from dtask.v1 import types_pb2 as t

if TYPE_CHECKING:
    from dtask.words import Submitted, Words

# The cluster accepts 4 MiB. Middleware can make a batch larger than it was when it was formed.
REQUEST_BYTES_MAX = 4_000_000
_STARTS = ("at", "delay")


class GeneratedId(str):
    """An id that no caller relies on to prevent a second run. A busy cluster forgets such ids before chosen ones."""

    __slots__ = ()


class Submission:
    """A task that is about to be submitted. Submit middleware can change its options, tags and trace context."""

    __slots__ = ("_call", "_id", "_is_id_generated", "_start", "options", "tags", "traceparent", "tracestate")

    def __init__(self, call: Call[Any], given: Mapping[str, Any]) -> None:
        self._call = call
        # Middleware may change a nested value, which the task's later submits must not see.
        self.options: dict[str, Any] = {
            name: value.copy() if isinstance(value, (dict, list, set)) else value
            for name, value in call.merged(given).items()
        }
        """The other options by name, such as `priority` or `delay`. Options that nobody set are absent."""
        given_id = pop_id(self.options)
        self._id: str = given_id or GeneratedId(uuid.uuid4())
        self._is_id_generated = not given_id
        check_start(self.options)
        self._start = next((name for name in _STARTS if self.options.get(name) is not None), "")
        self.tags: dict[str, str] = fields({"tags": self.options.pop("tags", None)}).get("tags", {})
        self.traceparent: str = self.options.pop("traceparent", None) or ""
        self.tracestate: str = self.options.pop("tracestate", None) or ""

    @property
    def id(self) -> str:
        """The id that the caller gave, or a generated one."""
        return str(self._id)

    @property
    def type(self) -> str:
        """The task type; "steps" for a workflow."""
        return self._call.type

    @property
    def arguments(self) -> Any:
        """A copy of the arguments by parameter name, as the handler will receive them. Empty for a workflow."""
        call = self._call
        function = call.app.tasks.get(call.type) if call.app else None
        return function.signature.decode(call.payload) if function else values.from_json(call.payload) or {}

    @property
    def queue(self) -> str:
        return text(self.options.get("queue") or "default")

    @queue.setter
    def queue(self, queue: str) -> None:
        self.options["queue"] = queue

    def _given(self) -> dict[str, Any]:
        given: dict[str, Any] = {"tags": self.tags, "traceparent": self.traceparent, "tracestate": self.tracestate}
        given = {**given, **self.options, "id": self._id}
        # A start time that middleware has set replaces the caller's.
        if all(given.get(name) is not None for name in _STARTS):
            given.pop(self._start, None)
        return given

    def __repr__(self) -> str:
        return f"<submission {self.id} of type {self.type}>"


async def one(words: Words, call: Call[R], given: Mapping[str, Any]) -> Submitted[R]:
    """Submits one task. `given` has its `id`, `at`, `delay` and options."""
    if not words._middleware:
        return await _send(words, call, call.merged(given))
    submission = Submission(call, given)

    async def send() -> list[Submitted[R]]:
        return [await _send(words, call, submission._given())]

    return (await _through_middleware(words, [submission], send))[0]


async def many(words: Words, calls: list[Call[R]]) -> list[Submitted[R]]:
    """Submits one batch."""
    if not words._middleware:
        return await words._send_batch(calls, await _offloaded(words, [build_spec(it, it.merged({})) for it in calls]))
    submissions = [Submission(call, {}) for call in calls]

    async def send() -> list[Submitted[R]]:
        specs = [build_spec(each._call, each._given()) for each in submissions]
        return await _send_in_parts(words, calls, await _offloaded(words, specs))

    return await _through_middleware(words, submissions, send)


async def _offloaded(words: Words, specs: list[t.TaskSpec]) -> list[t.TaskSpec]:
    for spec in specs:
        if "/" in spec.id:
            await namespaces.check(spec, words)
    for spec in specs if words._store is not None else ():
        await words._offload(spec)
    return specs


async def _through_middleware(
    words: Words, submissions: list[Submission], send: Callable[[], Awaitable[list[Submitted[R]]]]
) -> list[Submitted[R]]:
    accepted: list[Submitted[R]] = []

    async def action() -> list[Submitted[R]]:
        accepted[:] = await send()
        for submission, job in zip(submissions, accepted, strict=False):
            job.created |= submission._is_id_generated and job.id == submission.id
        return list(accepted)

    if not words._blocking:
        middleware.require_async(words._middleware, "a submit of an AsyncClient")
    await middleware.wrap(words._middleware, tuple(submissions), action, words._blocking)
    if not accepted:
        raise RuntimeError(
            f"a submit middleware returned, but task {submissions[0].id} was not confirmed; "
            "middleware must call `call_next` and let its exceptions pass, or raise its own"
        )
    return accepted


async def _send_in_parts(words: Words, calls: list[Call[R]], specs: list[t.TaskSpec]) -> list[Submitted[R]]:
    if len(specs) == 1 or sum(spec.ByteSize() for spec in specs) <= REQUEST_BYTES_MAX:
        return await words._send_batch(calls, specs)
    half = len(specs) // 2
    first = await _send_in_parts(words, calls[:half], specs[:half])
    return first + await _send_in_parts(words, calls[half:], specs[half:])


def pop_id(given: dict[str, Any]) -> str:
    """Removes the option `id` and returns it. The result is empty if there is none."""
    id = given.pop("id", None)
    if id is not None and not isinstance(id, str):
        raise TypeError(f"option id: expected a string, not {id!r}")
    if id == "":
        raise ValueError("option id: the value is empty; pass None to get a generated id")
    return id or ""


def build_spec(call: Call[Any], given: dict[str, Any]) -> t.TaskSpec:
    """Builds the spec, and consumes `given`."""
    check_start(given)
    id, delay = pop_id(given), given.pop("delay", None)
    spec = call.spec_with(id, given)
    spec.id_generated = not id or isinstance(id, GeneratedId)
    if delay is not None:
        # A test may have replaced the clock, which only a stand-in for the cluster follows.
        now = time.time_ns() // 1_000 if interception.cluster else clock.time_us()
        spec.at = now + named("delay", milliseconds, delay) * 1_000
    return spec


async def _send(words: Words, call: Call[R], given: dict[str, Any]) -> Submitted[R]:
    delay = given.get("delay")
    request = w.SubmitTaskRequest(task=build_spec(call, given))
    if "/" in request.task.id:
        await namespaces.check(request.task, words)
    await words._offload(request.task)
    is_id_generated = not request.task.id
    if is_id_generated:
        # An id makes a resend harmless. A `request_id` would too, but it costs the cluster a second commit.
        request.task.id = str(uuid.uuid4())
    if delay is not None:
        # With it, the cluster recognizes a repeat although `at` is later each time.
        request.delay = max(milliseconds(delay), 0)
    job = await words._send(call, request)
    # The cluster reports a resend as a repeat, but only this call can have used the id.
    job.created |= is_id_generated and job.id == request.task.id
    return job
