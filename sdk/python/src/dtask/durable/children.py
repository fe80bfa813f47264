"""The calls of a durable function that create tasks: which entries they write, and what they return.

"Children" in docs/internals/durable-functions.md states the rules. As in replay.py, each error that is raised
here ends the attempt. An error that the function may catch is returned instead.
"""

from __future__ import annotations

import asyncio
import copy
import hashlib
import re
from collections.abc import AsyncIterator, Iterable, Mapping, MutableSequence, MutableSet, Sequence
from dataclasses import replace
from itertools import islice
from typing import TYPE_CHECKING, Any, Generic, TypeVar

from dtask import by_name, hooks
from dtask.durable.entry_identity import leading, of_task
from dtask.durable.flow_values import read_event, unreadable, without_sets
from dtask.durable.replay import (
    Replay,
    ReplayError,
    Scope,
    check_full_name,
    check_name,
    diverged,
    pending,
    succeeded,
    wait_ms,
)
from dtask.errors import STORE_ADVICE, ResultInexact, TaskFailed, TimedOut, task_failure
from dtask.roles import role_of
from dtask.spec import Call, fields
from dtask.times import Duration
from dtask.v1 import types_pb2 as t
from dtask.v1 import worker_pb2 as w
from dtask.values import Reader, from_result, from_stored
from dtask.values.guard import Guard
from dtask.values.results import exact

if TYPE_CHECKING:
    from dtask.app import App

R = TypeVar("R", covariant=True)
T = TypeVar("T")

MAP_ITEMS_MAX, CANDIDATES_MAX, PAYLOAD_BYTES_MAX = 100_000, 99, 1 << 20
_WRITE_ENTRIES_MAX, _WRITE_BYTES = 1_000, 1 << 20
# A map lets the worker's other coroutines, such as its heartbeat, run after this many items.
_ITEMS_PER_TURN = 1_000
_ZONE = re.compile(rb'(?<=[+-]\d\d:\d\d)\[[\w/+-]+\](?=")')
_REFUSED_OPTIONS = {
    *("id", "name", "at", "delay", "broadcast", "overlap", "postpone_max", "unique", "unique_for", "after_task"),
    *("notify", "traceparent", "tracestate", "hook_queue", "hook_retries", *hooks.OPTIONS),
}


class Child(Generic[R]):
    """A child task that `flow.start` has started. Pass it to `flow.join`."""

    __slots__ = ("name", "_entry", "_reader", "_scopes", "_parent")

    def __init__(self, entry: w.JournalEntry, reader: Reader, scopes: Sequence[Scope], parent: str = "") -> None:
        self.name: str = entry.name
        """The full name of its journal entry."""
        self._entry, self._reader, self._scopes, self._parent = entry, reader, scopes, parent

    @property
    def id(self) -> str:
        """The id of its task. Pass it to a step that sends the child an event, for example."""
        if not (number := self._entry.child_number):
            raise LookupError(
                f"the id of the child `{self.name}` is unknown, because it was started below feature level 4 or by a "
                "worker of version 0.3.0; find it with client.journal(id) in a step"
            )
        return f"{role_of(self._parent).root}~child.{number}"

    def __repr__(self) -> str:
        return f"<child {self.name}>"


class Children:
    def __init__(self, replay: Replay, app: App | None) -> None:
        self._replay, self._app = replay, app
        self._encoded = b""
        """The latest task that was encoded. The items of a map usually share it, which saves memory."""

    async def start(self, name: str, call: Call[T], any_input: bool) -> Child[T]:
        _check_call(name := self._replay.name(name), call)
        kind, fingerprint = w.ENTRY_KIND_CHILD, self._fingerprint(name, call, any_input)
        entry = self._replay.take_matching(name, kind, fingerprint)
        if entry is None or entry.state == w.ENTRY_STATE_RESET:
            self._replay.check_may_start(name, kind, is_new=entry is None)
            new = pending(name, kind, value=call.payload, fingerprint=fingerprint)
            answer = await self._replay.write_all([new], [self._task(name, call)], is_new=entry is None)
            entry = pending(name, kind, child_number=answer.child_number)
        self._replay.note_child(entry)
        return Child(entry, call.reader, tuple(self._replay.scopes), self._replay.context.task_id)

    async def join(self, child: Child[Any]) -> Any:
        if not isinstance(child, Child):
            raise ReplayError(f"join needs a handle, not {type(child).__name__}; pass `await flow.start(name, call)`")
        if child._scopes[0] is not self._replay.scopes[0] or any(it.has_ended for it in child._scopes):
            raise ReplayError(
                f"the handle of `{child.name}` is invalid; join it in the attempt and the iteration that started it"
            )
        if child._entry.state == w.ENTRY_STATE_PENDING:
            self._replay.suspend(child.name)
        return _failure(child._entry) or self._result(child._entry, child._reader)

    async def undo(self, name: str, call: Call[Any], any_input: bool) -> None:
        _check_call(name := self._replay.name(name), call)
        fingerprint = self._fingerprint(name, call, any_input)
        if self._replay.take_matching(name, w.ENTRY_KIND_UNDO, fingerprint) is None:
            entry = succeeded(name, w.ENTRY_KIND_UNDO, call.payload, fingerprint)
            await self._replay.write_all([entry], [self._task(name, call)])

    async def map(self, name: str, given: Iterable[Call[Any]]) -> Any:
        name = self._replay.name(name)
        calls, marker = await _collect(name, given)
        recorded = self._replay.take(name, w.ENTRY_KIND_MAP)
        if recorded is not None and not _is_same_map(recorded, marker):
            if not _is_same_map(recorded, (await _collect(name, map(_without_zones, calls)))[1]):
                self._replay.mismatched_input = marker.fingerprint
                raise diverged(f"reached the map `{name}` with other items than are recorded")
        entries: list[w.JournalEntry] = []
        unwritten: list[tuple[str, bytes, bytes]] = []
        is_new = recorded is None
        async for index, call in _in_turns(enumerate(calls)):
            entry = self._replay.take(item := f"{name}/{index}", w.ENTRY_KIND_CHILD)
            if entry is None or entry.state == w.ENTRY_STATE_RESET:
                is_new |= entry is None
                unwritten.append((item, call.payload, self._task(item, call)))
            else:
                entries.append(entry)
        head = [marker] if recorded is None else []
        if head or unwritten:
            self._replay.check_may_start(name, w.ENTRY_KIND_MAP, is_new=is_new)
        await self._write_items(head, unwritten, is_new=is_new)
        if unwritten or any(it.state == w.ENTRY_STATE_PENDING for it in entries):
            self._replay.suspend(name)
        unsuccessful = next((it for it in entries if it.state != w.ENTRY_STATE_SUCCEEDED), None)
        if unsuccessful is not None and (failure := _failure(unsuccessful)):
            return failure
        found = [self._result(it, call.reader) async for it, call in _in_turns(zip(entries, calls, strict=True))]
        return next((it for it in found if type(it) is ResultInexact), found)

    async def _write_items(
        self, entries: list[w.JournalEntry], items: Iterable[tuple[str, bytes, bytes]], *, is_new: bool
    ) -> None:
        """Writes `entries`, and then a child for each name, payload and task."""
        tasks: dict[bytes, int] = {}
        size = 0
        for name, payload, task in items:
            size += len(payload) + (0 if task in tasks else len(task))
            entries.append(pending(name, w.ENTRY_KIND_CHILD, value=payload, task=tasks.setdefault(task, len(tasks))))
            if len(entries) + len(self._replay.writer.guards) >= _WRITE_ENTRIES_MAX or size >= _WRITE_BYTES:
                await self._replay.write_all(entries, tasks, is_new=is_new)
                entries, tasks, size = [], {}, 0
        if entries:
            await self._replay.write_all(entries, tasks, is_new=is_new)

    async def first(
        self,
        name: str,
        tasks: Mapping[str, Call[Any]],
        events: Sequence[tuple[str, Guard]],
        timeout: Duration | None,
        any_input: bool,
    ) -> Any:
        candidates = _candidates(name := self._replay.name(name), tasks, events)
        if (race := self._replay.take(name, w.ENTRY_KIND_FIRST)) is None:
            self._replay.check_may_start(name, w.ENTRY_KIND_FIRST)
            race, *entries = await self._write_race(name, candidates, timeout, any_input)
        else:
            entries = []
            for key, candidate in candidates.items():
                kind = w.ENTRY_KIND_CHILD if isinstance(candidate, Call) else w.ENTRY_KIND_EVENT
                task = self._fingerprint(f"{name}/{key}", candidate, any_input) if isinstance(candidate, Call) else 0
                if (entry := self._replay.take_matching(f"{name}/{key}", kind, task)) is None:
                    raise diverged(f"reached the race `{name}` with the new candidate `{key}`")
                entries.append(entry)
            if other := self._replay.unread_candidate(name):
                raise diverged(f"reached the race `{name}` without its recorded candidate `{other}`")
        for entry in entries:
            self._replay.note_child(entry)
        if race.state == w.ENTRY_STATE_TIMED_OUT:
            return TimedOut(f"timed out waiting for the first candidate of `{name}`")
        key = race.value.decode()
        winner = dict(zip(candidates, entries, strict=True)).get(key)
        if winner is None or winner.state == w.ENTRY_STATE_PENDING:
            self._replay.suspend(name)
        given = next(str.__str__(it) for it in (*tasks, *dict(events)) if check_name(it) == key)
        if isinstance(candidate := candidates[key], Call):
            value = _failure(winner) or self._result(winner, candidate.reader)
        else:
            value = read_event(winner, candidate)
        return value if isinstance(value, Exception) else (given, value)

    async def _write_race(
        self, name: str, candidates: Mapping[str, Call[Any] | Guard], timeout: Duration | None, any_input: bool
    ) -> list[w.JournalEntry]:
        """Returns the entry of the race, and then those of its candidates."""
        entries = [pending(name, w.ENTRY_KIND_FIRST, after_ms=None if timeout is None else wait_ms(name, timeout))]
        tasks: dict[bytes, int] = {}
        for key, candidate in candidates.items():
            if isinstance(candidate, Call):
                task = tasks.setdefault(self._task(f"{name}/{key}", candidate), len(tasks))
                entries.append(pending(f"{name}/{key}", w.ENTRY_KIND_CHILD, value=candidate.payload, task=task))
                entries[-1].fingerprint = _fingerprint(candidate, any_input)
            else:
                entries.append(pending(f"{name}/{key}", w.ENTRY_KIND_EVENT))
        answered = {it.name: it for it in (await self._replay.write_all(entries, tasks)).waits}
        return [answered.get(it.name, it) for it in entries]

    def _fingerprint(self, name: str, call: Call[Any], any_input: bool) -> int:
        """The fingerprint of a call, in the form that its entry has."""
        if (recorded := self._replay._unread.get(name)) and (other := _without_zones(call)) is not call:
            call = other if recorded.fingerprint == _fingerprint(other, any_input) else call
        return _fingerprint(call, any_input)

    def _result(self, entry: w.JournalEntry, reader: Reader) -> Any:
        if entry.state == w.ENTRY_STATE_OVERSIZED:
            raise ReplayError(
                f"JOURNAL_FULL: the child `{entry.name}` succeeded, but the journal has no room for its result; "
                "store results elsewhere and return references to them"
            )
        root = role_of(self._replay.context.task_id).root
        id = f"{root}~child.{entry.child_number}" if entry.child_number else f"`{entry.name}`"
        try:
            exact(entry.value, id)
        except ResultInexact as error:
            return error
        try:
            # A run that has continued with a command's output must get the same value again.
            stored = from_stored(entry.value) if self._replay.is_replaying else from_result(entry.value, id)
            value = reader(stored.decode(errors="replace") if type(stored) is bytes else stored)
        except Exception as error:
            raise unreadable(entry, error) from None
        return without_sets(entry, value)

    def _task(self, name: str, call: Call[Any]) -> bytes:
        """The encoded TaskSpec of a call, without its payload."""
        if (size := len(call.payload)) > PAYLOAD_BYTES_MAX and self._replay.context._store is None:
            raise ReplayError(
                f"PAYLOAD_TOO_LARGE: the arguments of `{name}` have {size} bytes, but the limit is "
                f"{PAYLOAD_BYTES_MAX}; {STORE_ADVICE}"
            )
        try:
            (call := by_name.for_app(call, self._app))._check_values()
            encoded = _spec(call, self._app).SerializeToString(deterministic=True)
        except (TypeError, ValueError) as error:
            raise ReplayError(f"the task of `{name}` is invalid: {error}") from None
        if encoded != self._encoded:
            self._encoded = encoded
        return self._encoded


def _spec(call: Call[Any], app: App | None) -> t.TaskSpec:
    """As for a workflow's step, the app's hooks and the function's declared `name` do not apply."""
    function = call.app.tasks.get(call.type) if call.app else None
    if call._is_by_name and (function := by_name.declaration(call.type, app, app.access.servers if app else ())):
        call = by_name.declared(call, function, function._options)
    given = call.merged({})
    if function and given.get("name") == function._options.get("name"):
        given.pop("name", None)
    if refused := {option for option in given.keys() & _REFUSED_OPTIONS if given.pop(option)}:
        option = min(refused)
        off = False if option in hooks.OPTIONS else None
        remedy = f"call it with options({option}={off})" + ("" if call.app else ", or pass dtask.Call(type, payload)")
        raise TypeError(f"a child or compensation cannot have `{option}`; {remedy}")
    return t.TaskSpec(type=call.type, durable=call.durable, **fields(given))


def _fingerprint(call: Call[Any], any_input: bool) -> int:
    return of_task(call.type, None if any_input else call.payload)


def _without_zones(call: Call[T]) -> Call[T]:
    """The call as it was recorded without exact values, which leaves out the time zones of its arguments."""
    return replace(call, payload=_ZONE.sub(b"", call.payload)) if b']"' in call.payload else call


def _is_same_map(recorded: w.JournalEntry, marker: w.JournalEntry) -> bool:
    return recorded.value == marker.value or recorded.fingerprint == marker.fingerprint


def _check_call(name: str, call: object) -> None:
    if not isinstance(call, Call):
        raise ReplayError(f"`{name}` needs a call, not {type(call).__name__}; pass function.call(arguments)")
    if call.steps:
        raise ReplayError(f"`{name}` is a workflow, which cannot be a child; make each of its steps a child")


async def _in_turns(items: Iterable[T]) -> AsyncIterator[T]:
    for number, item in enumerate(items, 1):
        yield item
        if number % _ITEMS_PER_TURN == 0:
            await asyncio.sleep(0)


async def _collect(name: str, given: Iterable[Call[Any]]) -> tuple[list[Call[Any]], w.JournalEntry]:
    """The items of a map, and its own entry. An entry that release 0.3.0 has recorded has only the value."""
    if not isinstance(given, Iterable):
        raise ReplayError(f"the map `{name}` needs a list of calls, not {type(given).__name__}")
    calls: list[Call[Any]] = []
    digest, fingerprint = hashlib.sha256(), hashlib.sha256()
    async for call in _in_turns(islice(given, MAP_ITEMS_MAX + 1)):
        _check_call(f"{name}/{len(calls)}", call)
        for part in (call.type.encode(errors="replace"), call.payload):
            digest.update(len(part).to_bytes(8, "big") + part)
            fingerprint.update(len(part).to_bytes(4, "big") + part)
        calls.append(_snapshot(call))
    if len(calls) > MAP_ITEMS_MAX:
        raise ReplayError(f"the map `{name}` has more than {MAP_ITEMS_MAX} items; give each child several of them")
    check_full_name(f"{name}/{max(len(calls) - 1, 0)}")
    value = f"{len(calls)}:{digest.hexdigest()[:16]}".encode()
    return calls, succeeded(name, w.ENTRY_KIND_MAP, value, leading(fingerprint.digest()))


def _snapshot(call: Call[T]) -> Call[T]:
    """A generator may change the dict or list of an option before it yields its next call."""
    copies: Any = {
        name: dict(it) if isinstance(it, Mapping) else copy.copy(it)
        for name, it in call.options.items()
        if isinstance(it, (Mapping, MutableSequence, MutableSet))
    }
    return replace(call, options=call.options | copies) if copies else call


def _candidates(
    name: str, tasks: Mapping[str, Call[Any]], events: Sequence[tuple[str, Guard]]
) -> dict[str, Call[Any] | Guard]:
    if not isinstance(tasks, Mapping):
        raise ReplayError(f"the race `{name}` needs a dict of calls by key as its tasks, not {type(tasks).__name__}")
    if not 0 < (count := len(tasks) + len(events)) <= CANDIDATES_MAX:
        raise ReplayError(f"the race `{name}` has {count} candidates; give it 1 to {CANDIDATES_MAX} tasks and events")
    for key, call in tasks.items():
        _check_call(f"{name}/{key}", call)
    candidates: dict[str, Call[Any] | Guard] = {}
    given: list[tuple[str, Call[Any] | Guard]] = [*tasks.items(), *events]
    for key, candidate in given:
        if (key := check_name(key)) in candidates:
            raise ReplayError(f"the race `{name}` has two candidates with the key `{key}`; use distinct keys")
        check_full_name(f"{name}/{key}")
        candidates[key] = candidate
    return candidates


def _failure(entry: w.JournalEntry) -> TaskFailed | None:
    if entry.state not in (w.ENTRY_STATE_FAILED, w.ENTRY_STATE_CANCELLED):
        return None
    id, _, error = entry.value.decode(errors="replace").partition("\n")
    failure = task_failure(id or entry.name, "failed" if entry.state == w.ENTRY_STATE_FAILED else "cancelled", error)
    failure.error_class, failure._is_recorded = entry.error_class, True
    return failure
