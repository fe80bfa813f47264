"""Finds the input of a step: the data that tells it from other calls with its name, and the data that it could change.

The input consists of the arguments, the data of a bound method's object, and the immutable values that a closure reads.
It leaves out objects that outlive an attempt, such as a module's cache, because other runs change them.

Its surroundings are the other objects that it takes or captures. They may hold its item or the state of a client, so a
difference in them only gets a warning.
"""

from __future__ import annotations

import inspect
import sys
from collections import deque
from collections.abc import AsyncIterator, Callable, Iterable, Iterator, Mapping
from datetime import datetime
from functools import lru_cache, partial
from types import BuiltinMethodType, CellType, CodeType, FunctionType, MethodType, ModuleType
from typing import Any, NamedTuple

from dtask.durable import bytecode
from dtask.durable.call_site import SDK_PACKAGES, CallSite
from dtask.durable.entry_identity import of_input, surrounded_by
from dtask.durable.snapshots import (
    NUMBERS,
    OPAQUE,
    SHORT_TEXT_MAX,
    Snapshot,
    attribute,
    attributes,
    contents,
    fields,
    is_immutable,
    is_resource,
    is_row,
    primary_key,
    state_of,
)

# These limit the time that a step spends on each large argument, and on each large variable that it captures.
_COMPARED_ITEMS, _WATCHED_ITEMS = 128, 32
_ARGUMENTS_MAX = 256
_OTHER_OBJECTS_MAX, _OPENED_OBJECTS_MAX = 8, 4
_SEARCHED_OBJECTS_MAX = 200
_HOLDERS = (list, deque, dict, set, FunctionType)
_TIMES = (float, datetime)
_CALLABLES = (FunctionType, MethodType, BuiltinMethodType, partial)
_constant_captures = lru_cache(1_024)(bytecode.constant_captures)


class Surroundings:
    """What the steps of one attempt know about their durable function."""

    def __init__(self, function: Callable[..., Any], site: CallSite) -> None:
        function = inspect.unwrap(function)
        code = getattr(function, "__code__", None)
        self.package = str(getattr(function, "__module__", "")).partition(".")[0]
        self.constant_captures = _constant_captures(code) if code else {}
        self.outer_cells = {id(it): it for it in getattr(function, "__closure__", None) or ()}
        self.has_moved = True
        """The call site may have changed since the last search for shared objects."""
        self._site, self._owner = site, getattr(function, "__self__", None)
        self._shared: dict[int, object] = dict(self.outer_cells)
        self._searched: set[int] = set()
        self._namespaces: list[Mapping[str, Any]] = []
        self._variables: list[tuple[Mapping[str, Any], str]] = []
        self._searched_state: list[int] = []

    def is_shared(self, value: object) -> bool:
        """Whether the calling code can name this object from outside the attempt, as in `clients.payments`."""
        if self.has_moved:
            self.has_moved = False
            # A client that is created on first use must count as shared in the attempt that creates it, too.
            if self._state() != self._searched_state:
                self._searched, self._namespaces, self._variables = set(), [], []
            for frame in self._site.frames():
                if id(frame.f_code) not in self._searched:
                    self._searched.add(id(frame.f_code))
                    if _is_application(frame.f_globals):
                        self._search(frame.f_code, frame.f_globals)
        return id(value) in self._shared

    def _search(self, code: CodeType, variables: Mapping[str, Any]) -> None:
        names = bytecode.names(code)
        found = [self._owner, *map(contents, self.outer_cells.values()), *self._named(variables, names)]
        seen: dict[int, object] = {}
        for it in found:
            if id(it) not in seen and len(seen) < _SEARCHED_OBJECTS_MAX:
                seen[id(it)] = it
                if type(it) is not FunctionType:
                    found += self._named(attributes(it), names)
                elif it.__code__.co_argcount == 0 and _is_application(it.__globals__):
                    # It may be a function such as `get_cache()`.
                    found += self._named(it.__globals__, bytecode.names(it.__code__))
        self._shared |= seen
        self._searched_state = self._state()

    def _named(self, variables: Mapping[str, Any], names: Iterable[str]) -> list[Any]:
        found = sorted(variables.keys() & names)
        self._namespaces.append(variables)
        self._variables += [(variables, it) for it in found]
        return [variables[it] for it in found]

    def _state(self) -> list[int]:
        """Changes when a variable that the search has read is assigned, or one is added beside it."""
        return [*map(len, self._namespaces), *[id(it.get(name)) for it, name in self._variables]]


def _is_application(variables: Mapping[str, Any]) -> bool:
    return (package := variables.get("__package__")) not in SDK_PACKAGES and package not in sys.stdlib_module_names


class _Watched(NamedTuple):
    label: str
    value: object
    """An object, or the cell of a variable."""
    is_compared: bool
    before: Any


class StepInput:
    """The input of one call. With `will_run`, it can tell afterwards what the function has changed."""

    def __init__(
        self,
        surroundings: Surroundings,
        function: Callable[..., Any],
        arguments: tuple[Any, ...],
        named: Mapping[str, Any],
        will_run: bool,
    ) -> None:
        self._surroundings, self._will_run = surroundings, will_run
        self._immutable: list[Any] = []
        self._mutable: list[Any] = []
        self._captured: list[Any] = []
        self._watched: list[_Watched] = []
        self.skipped: list[object] = []
        """The values that the step takes or captures, but that are not compared."""
        self.has_closed_object = False
        """It gets an object that could be an item, but shows none of its state."""
        self._is_partial = False
        self._others: list[object] = []
        self._constants: list[object] = []
        surroundings.has_moved = True
        self._add_call(function, arguments, named)
        self.fingerprint = _hash(self._immutable, self._mutable, self._captured)
        self._others_hash = self._hash_objects(self._others) if self._others else 0

    @property
    def of_step(self) -> int:
        """The whole fingerprint of a step's entry."""
        return surrounded_by(self.fingerprint, self._others_hash)

    @property
    def telling(self) -> int:
        """The part that tells calls apart. A partial copy of an object may lack the very attribute that does."""
        return self.fingerprint if self._is_partial else self.of_step

    def of_loop(self, state: int) -> int:
        """The whole fingerprint of a loop's entry. Its iterations may take their items from any value that it captures."""
        return surrounded_by(state, _hash([it for it in (self.of_step, self._hash_objects(self._constants)) if it]))

    def has_iterator(self) -> bool:
        """Whether it captures a generator or a built-in iterator, whose position no copy shows."""
        kinds = (it for it in map(type, self.skipped) if issubclass(it, (Iterator, AsyncIterator)))
        return any(getattr(it, "__module__", "") in ("builtins", "itertools") for it in kinds)

    def matches(self, recorded: int) -> bool:
        """Also true if an accumulator was left out of the entry, or if an edit has made the body read 1 more value."""
        if recorded == self.fingerprint or recorded == self._without_mutable():
            return True
        fewer = (self._captured[:it] + self._captured[it + 1 :] for it in range(len(self._captured)))
        return any(recorded == _hash(self._immutable, self._mutable, it) for it in fewer)

    def find_change(self) -> str:
        """Names an argument or variable that has changed since the call, or returns an empty string."""
        changed = ""
        for label, value, is_compared, before in self._watched:
            if (after := self._copy(value, is_compared)) != before:
                changed = changed or label
                # A collection that changes its size is an accumulator, which may be older than this attempt.
                if is_compared and (after is OPAQUE or after[0] != before[0]):
                    self.fingerprint = self._without_mutable() or self.fingerprint
        return changed

    def _hash_objects(self, objects: list[object]) -> int:
        """Opens each object, but none of those that it refers to."""
        found, is_shared = [], self._surroundings.is_shared
        try:
            for it in objects[:_OTHER_OBJECTS_MAX]:
                found.append((outer := Snapshot(_WATCHED_ITEMS, is_shared)).of(it))
                for inner in outer.left_out[:_OPENED_OBJECTS_MAX]:
                    kind: type = type(inner)
                    state, snapshot = state_of(inner), Snapshot(_WATCHED_ITEMS, is_shared)
                    found += snapshot.of_each(state[:_WATCHED_ITEMS])
                    self.has_closed_object |= not (state or callable(inner) or is_resource(kind))
                    self._is_partial |= not state or bool(snapshot.left_out) or len(state) < len(attributes(inner))
        except Exception:
            # For example, another thread is changing an object.
            return 0
        return _hash([it for it in found if it is not OPAQUE])

    def _without_mutable(self) -> int:
        return _hash(self._immutable, None, self._captured)

    def _add_call(self, function: Any, arguments: tuple[Any, ...], named: Mapping[str, Any]) -> None:
        while issubclass(type(function), partial):
            function, arguments, named = function.func, function.args + arguments, {**function.keywords, **named}
        kind = type(function)
        if kind is FunctionType:
            # The variables of a decorator are not the step's.
            function = inspect.unwrap(function) if function.__dict__ else function
            if type(function) is FunctionType and "<locals>" in function.__qualname__:
                self._add_closure(function)
        elif kind is MethodType:
            self._add_argument("its object", function.__self__)
        elif kind is not BuiltinMethodType:
            self._add_argument("its object", function)
        elif type(function.__self__) is not ModuleType:
            self._watch("its object", function.__self__)
        for it in arguments[:_ARGUMENTS_MAX]:
            if type(it) in NUMBERS or (type(it) is str and len(it) <= SHORT_TEXT_MAX):
                self._immutable.append(it)
            else:
                self._add_argument("an argument", it)
        for name in sorted(named)[:_ARGUMENTS_MAX] if named else ():
            self._add_argument(f"its argument `{name}`", named[name])

    def _add_argument(self, label: str, value: object) -> None:
        if type(value) in _CALLABLES:
            self._add_call(value, (), {})
        elif (copy := self._copy(value, True)) is OPAQUE:
            self._skip(value)
            self._watch(label, value)
        elif is_immutable(value):
            self._immutable.append(copy)
        else:
            self._mutable.append(copy)
            self._watched.append(_Watched(label, value, True, copy))
            if type(value) not in (dict, list) and primary_key(value) is not None:
                self._watch(label, value)

    def _add_closure(self, function: FunctionType) -> None:
        code, surroundings = function.__code__, self._surroundings
        constant = surroundings.constant_captures.get(code)
        if constant is None and surroundings.is_shared(function):
            return
        defaults = (*(function.__defaults__ or ()), *(function.__kwdefaults__ or {}).values())
        for it in defaults:
            self._add_argument("an argument", it)
        has_index, lists = int in map(type, defaults), {}
        for name, paths in bytecode.captured_reads(code).items():
            cell = (function.__closure__ or ())[code.co_freevars.index(name)]
            if id(cell) in surroundings.outer_cells:
                continue
            value = contents(cell)
            if not paths or not is_immutable(value):
                self._watch(f"the variable `{name}`", cell)
            if type(value) in (list, tuple) and () in paths:
                lists[name] = value
            # A variable with one value for all calls cannot tell them apart, and may be a timestamp or a password.
            if constant and name in constant:
                self._skip(value)
                self._constants += [value] if paths and not (type(value) in _TIMES or _is_sdk_handle(value)) else []
                # The loop around the call can change what it holds, as in `rows.pop(0)`.
                self._others += [value] if issubclass(type(value), _HOLDERS) else []
            elif is_immutable(value):
                self._captured += [self._copy(value, True)] if paths else []
                has_index |= type(value) is int
            elif not surroundings.is_shared(value):
                for read in dict(_follow(value, it) for it in paths).values():
                    if is_immutable(read):
                        self._captured.append(self._copy(read, True))
                    else:
                        self._skip(read)
                        self._others += [] if _is_sdk_handle(read) else [read]
                        if (key := _key_of(read)) is not None and is_immutable(key):
                            self._captured.append(self._copy(key, True))
        # In `rows[i]` or `rows[i : i + 100]`, the number does not identify the rows.
        for name, value in lists.items() if has_index else ():
            self._add_argument(f"the variable `{name}`", value)

    def _skip(self, value: object) -> None:
        if not (issubclass(type(value), (type, ModuleType, FunctionType)) or _is_sdk_handle(value)):
            self.skipped.append(value)

    def _watch(self, label: str, value: object) -> None:
        if self._will_run:
            self._watched.append(_Watched(label, value, False, self._copy(value, False)))

    def _copy(self, value: object, is_compared: bool) -> Any:
        value = contents(value) if type(value) is CellType else value
        if type(value) in NUMBERS or (type(value) is str and len(value) <= SHORT_TEXT_MAX):
            return value
        budget, package = (_COMPARED_ITEMS, "") if is_compared else (_WATCHED_ITEMS, self._surroundings.package)
        try:
            copy = (snapshot := Snapshot(budget, self._surroundings.is_shared, package)).of(value)
        except Exception:
            # For example, another thread is changing the value.
            return OPAQUE
        if is_compared and snapshot.left_out:
            self._others += [it for it in snapshot.left_out if not _is_sdk_handle(it)]
        return copy


def _is_sdk_handle(value: object) -> bool:
    """Whether it is the flow or the attempt's context, which are never an item. Their modules import this one."""
    return any(vars(it).get("__module__") in ("dtask.durable.flow", "dtask.context") for it in type(value).__mro__)


def _key_of(row: Any) -> Any:
    """Identifies a row that a closure uses as a whole, as in `lambda: pay(row)`."""
    kind: type = type(row)
    if issubclass(type(row), dict):
        return dict.get(row, "id")
    key = primary_key(row)
    return attribute(row, "id") if key is None and "id" in fields(kind) else key


def _follow(value: Any, path: bytecode.Path) -> tuple[bytecode.Path, Any]:
    """Follows a path as far as that runs no code of the application. Returns that part of it, and the value there."""
    for depth, (is_attribute, key) in enumerate(path):
        kind: type = type(value)
        found = OPAQUE
        if is_attribute:
            # The other attributes of an arbitrary object may be the state of a client.
            if (key == "id" or key in fields(kind)) and primary_key(value) is None:
                found = attribute(value, key)
        elif issubclass(kind, dict):
            found = dict.get(value, key, OPAQUE)
        elif (kind in (list, tuple) or is_row(kind)) and type(key) is int and 0 <= key < len(value):
            found = value[key]
        if found is OPAQUE:
            return path[:depth], value
        value = found
    return path, value


def _hash(*parts: list[Any] | None) -> int:
    try:
        return of_input(ascii(parts).encode()) if any(parts) else 0
    except ValueError:
        # Python refuses to print an integer with thousands of digits.
        return 0
