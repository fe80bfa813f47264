"""Encodes and decodes the values in a durable function's journal by the annotations of its steps and loops."""

from __future__ import annotations

import inspect
import operator
import typing
import uuid
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from datetime import date, datetime
from functools import partial, reduce
from types import BuiltinMethodType, FunctionType, MethodType, UnionType
from typing import Any, Generic, TypeVar

from dtask.durable.outside import Outside
from dtask.durable.replay import ReplayError, diverged
from dtask.errors import Fail
from dtask.middleware import signature_of
from dtask.v1 import worker_pb2 as w
from dtask.values import from_json, from_stored
from dtask.values.codecs import Scope
from dtask.values.guard import Guard

R = TypeVar("R", covariant=True)
T = TypeVar("T")

# Calls in a `for` over a set would meet each other's results in a replay.
SET_REFUSED = "it contains a set, whose order can differ in a replay; use a sorted list"
# These have no annotations. Without exact values, programs rely on getting their results as strings.
_RESULT_TYPES = {datetime.now: datetime, datetime.utcnow: datetime, date.today: date, uuid.uuid4: uuid.UUID}


@dataclass(frozen=True)
class Done(Generic[R]):
    """The value of `flow.done(result)`. Annotate the body of a loop as returning `State | dtask.Done[Result]`."""

    result: R


class EventMismatch(Fail):
    """The value of an event does not fit the type that the function expects."""

    # The cluster stores the name of an error's class, so it must not depend on where this file is.
    __module__ = "dtask.flow_values"


class _BuiltInResult(Guard):
    """The guard of one of `_RESULT_TYPES` by default. Release 0.4.0 returned those as strings, and a replay must too.

    A newline after the JSON records that the step has returned its own type.
    """

    def encode(self, value: Any) -> bytes:
        return super().encode(value) + b"\n"


class FlowValues:
    """The guards of one durable function. Its steps can be local functions, so guards are kept by their code."""

    def __init__(self, function: Callable[..., Any], exact: bool | None) -> None:
        self.function, self._exact = function, exact
        self.outside = Outside(function)
        self._guards: dict[tuple[Any, ...], tuple[Any, Guard]] = {}
        kind, types = Guard if exact else _BuiltInResult, () if exact is False else _RESULT_TYPES.items()
        self._built_in: dict[object, Guard] = {it: kind(function, "result", result, exact) for it, result in types}

    def step(self, function: Callable[..., Any]) -> Guard:
        if type(function) in (FunctionType, BuiltinMethodType) and function in self._built_in:
            return self._built_in[function]
        plain = function.__func__ if type(function) is MethodType else function
        if type(plain) is FunctionType and not plain.__dict__:
            # A signature costs more than the rest of a replayed step. Only it can handle undefined names, though.
            try:
                annotation = plain.__annotations__.get("return", Any)
            except Exception:
                annotation = _annotations(function)[1]
            return self._guard(plain, "result", annotation)
        annotation = function if isinstance(function, type) else _annotations(function)[1]
        return self._guard(self._owner(function), "result", annotation)

    def loop(self, body: Callable[..., Any], *, is_result: bool) -> Guard:
        """The guard of a loop's result or state. Without a return annotation, the state has that of the parameter."""
        owner, (parameter, returned) = self._owner(body), _annotations(body)
        returned = Scope.of(owner).resolve(returned)
        members = typing.get_args(returned) if typing.get_origin(returned) in (typing.Union, UnionType) else [returned]
        ends = [it for it in members if (typing.get_origin(it) or it) is Done]
        if is_result:
            return self._guard(owner, "result", _union([(*typing.get_args(it), Any)[0] for it in ends], Any))
        return self._guard(owner, "state", _union([it for it in members if it not in (*ends, Any)], parameter))

    def event(self, annotation: Any) -> Guard:
        return self._guard(self.function, "event", annotation)

    def _owner(self, function: Callable[..., Any]) -> Callable[..., Any]:
        """The Python function in whose module the annotations of `function` are evaluated."""
        function = inspect.unwrap(function)
        if isinstance(function, partial):
            return self._owner(function.func)
        for candidate in (getattr(function, "__func__", function), type(function).__call__):
            if inspect.isfunction(candidate):
                return candidate
        return self.function

    def _guard(self, owner: Callable[..., Any], role: str, annotation: Any) -> Guard:
        key = owner.__module__, getattr(owner, "__code__", None), role
        if (kept := self._guards.get(key)) is None or kept[0] != annotation:
            kept = self._guards[key] = annotation, Guard(owner, role, annotation, self._exact)
        return kept[1]


def encode(name: str, guard: Guard, value: object) -> bytes:
    try:
        encoded = guard.encode(value)
    except Exception as error:
        raise ReplayError(f"cannot record `{name}`: {error}") from None
    if has_set(value):
        raise ReplayError(f"cannot record `{name}`: {SET_REFUSED}")
    return encoded


def without_sets(entry: w.JournalEntry, value: T) -> T:
    """Returns the decoded value of an entry. Only an annotation can make it a set, so a deploy can correct that."""
    if has_set(value):
        raise unreadable(entry, ValueError(SET_REFUSED))
    return value


def has_set(value: object) -> bool:
    """Searches a value at any depth. A validator or `__post_init__` may have given it a cycle."""
    unsearched: list[Any] = [value]
    seen: dict[int, object] = {}
    while unsearched:
        if (part := unsearched.pop()) is None or isinstance(part, (str, bytes, int, float)) or id(part) in seen:
            continue
        if isinstance(part, (set, frozenset)):
            return True
        seen[id(part)] = part
        if isinstance(part, (list, tuple, deque, dict)):
            unsearched += [*part, *part.values()] if isinstance(part, dict) else part
        else:
            names = getattr(part, "__dataclass_fields__", None) or getattr(type(part), "model_fields", ())
            unsearched += [getattr(part, name, None) for name in names]
    return False


def decode(entry: w.JournalEntry, guard: Callable[[], Guard]) -> Any:
    """The value was checked when it was recorded, so an error means that an annotation has changed since."""
    try:
        value, used = from_json(entry.value), guard()
        if type(used) is not _BuiltInResult or entry.value.endswith(b"\n"):
            value = used.read(value)
    except Exception as error:
        raise unreadable(entry, error) from None
    return without_sets(entry, value)


def unreadable(entry: w.JournalEntry, error: Exception) -> ReplayError:
    return diverged(f"cannot read the recorded value of `{entry.name}` ({error})")


def read_event(entry: w.JournalEntry, guard: Guard) -> Any:
    """A sender's mistake is the same in every replay, so this returns it as an error that the function may catch."""
    try:
        return without_sets(entry, guard.read(from_stored(entry.value)))
    except ValueError as error:
        return EventMismatch(f"the value of the event `{entry.name}` does not fit its type: {error}")


def _annotations(function: Callable[..., Any]) -> tuple[Any, Any]:
    """The annotations of the second parameter, which is the state of a loop's body, and of the result."""
    try:
        signature = signature_of(function)
    except (TypeError, ValueError):
        # Some built-in functions have no signature.
        return Any, Any
    state = [*(it.annotation for it in signature.parameters.values()), Any, Any][1]
    returned = signature.return_annotation
    return Any if state is signature.empty else state, Any if returned is signature.empty else returned


def _union(members: list[Any], default: Any) -> Any:
    return reduce(operator.or_, members) if members else default
