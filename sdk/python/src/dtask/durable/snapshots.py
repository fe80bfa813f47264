"""Copies a limited part of any value into lists of scalars, to compare it later or to hash it.

Journals hold hashes of these copies, so they must be the same in every process, version of Python and release of the
SDK. Taking one never consumes an iterator, calls a property or evaluates a lazy object such as a query.
"""

from __future__ import annotations

import dataclasses
import datetime
import decimal
import enum
import math
import pathlib
import sys
import uuid
import zlib
from collections import deque
from collections.abc import Callable, Collection, Mapping
from functools import lru_cache
from itertools import islice
from types import FunctionType, MemberDescriptorType, SimpleNamespace
from typing import Any

from dtask.durable.entry_identity import utf8

OPAQUE: Any = ...
"""The copy of an object that is not data, such as a connection."""
NUMBERS = frozenset({int, float, bool, type(None)})
SHORT_TEXT_MAX = 200
_SCALARS = (
    *(str, bytes, int, float, type(None), enum.Enum, uuid.UUID, decimal.Decimal, pathlib.PurePath),
    *(datetime.date, datetime.time, datetime.timedelta, range),
)
# Only the size of a larger dict or set counts, because choosing among its keys would mean sorting all of them.
_KEYS_MAX = 256
# A long list is sampled at its ends. A row costs about as much to copy as 16 scalars.
_LIST_END, _ROWS_END = 16, 1
_TEXT_END = 16 << 10
_DEPTH_MAX = 8


def is_immutable(value: Any) -> bool:
    if issubclass(type(value), tuple):
        return all(issubclass(type(it), _SCALARS) for it in value[:_KEYS_MAX])
    return issubclass(type(value), _SCALARS) or is_row(type(value))


def is_row(kind: type) -> bool:
    return kind.__name__ == "Row" and kind.__module__ in ("sqlite3", "sqlalchemy.engine.row")


def attributes(value: object) -> Mapping[str, Any]:
    """Like `vars`, but it runs no code of a proxy."""
    try:
        return vars(value) if issubclass(type(value), type) else object.__getattribute__(value, "__dict__")
    except Exception:
        return {}


def attribute(value: object, name: str) -> Any:
    if type(getattr(type(value), name, None)) is MemberDescriptorType:
        return getattr(value, name, OPAQUE)
    return attributes(value).get(name, OPAQUE)


def primary_key(value: object) -> Any:
    """The key of a row that Django or SQLAlchemy has stored, or None. Its other columns may be loaded lazily."""
    found = attributes(value)
    if "_sa_instance_state" in found and (key := attributes(found["_sa_instance_state"]).get("key")):
        return key[1]
    if "_state" in found and attributes(found["_state"]).get("adding") is False:
        return found.get(attribute(attribute(attribute(type(value), "_meta"), "pk"), "attname"))
    return None


@lru_cache(1_024)
def fields(kind: type) -> tuple[str, ...]:
    """The public fields of a dataclass or a Pydantic model."""
    if dataclasses.is_dataclass(kind):
        found = [it.name for it in dataclasses.fields(kind) if it.compare]
    else:
        declared = getattr(kind, "model_fields", None)
        found = list(declared) if isinstance(declared, dict) else []
    return tuple(sorted(it for it in found if not it.startswith("_")))


@lru_cache(1_024)
def is_resource(kind: type) -> bool:
    """Whether it is a context manager, as connections, sessions and most clients are."""
    return any(name in vars(base) for base in kind.__mro__ for name in ("__enter__", "__aenter__"))


@lru_cache(1_024)
def _record_slots(kind: type) -> tuple[str, ...] | None:
    """None for a class, a resource and most of the standard library's objects."""
    package = str(getattr(kind, "__module__", "")).partition(".")[0]
    is_standard = package in sys.stdlib_module_names and kind is not SimpleNamespace
    if is_standard or issubclass(kind, type) or is_resource(kind):  # type: ignore[arg-type]
        return None
    members = (name for base in kind.__mro__ for name, it in vars(base).items() if type(it) is MemberDescriptorType)
    return tuple(name for name in members if not name.startswith("__"))


def state_of(value: object) -> list[Any]:
    """The variables of a closure, or the attributes of an object that may be a record."""
    if type(value) is FunctionType:
        return [contents(it) for it in value.__closure__ or ()]
    if (slots := _record_slots(type(value))) is None:  # type: ignore[arg-type]
        return []
    found = {**attributes(value), **{name: attribute(value, name) for name in slots}}
    # Beside public attributes, the private ones are usually caches and counters.
    return [it for name, it in found.items() if not str(name).startswith("_")] or [*found.values()]


class Snapshot:
    """Copies about `budget` items. An object for which `is_shared` is true counts as opaque.

    With `package`, it also copies the variables of closures and the public attributes of that package's objects.
    """

    def __init__(self, budget: int, is_shared: Callable[[object], bool], package: str = "") -> None:
        self._budget, self._is_shared, self._package = budget, is_shared, package
        self.left_out: list[object] = []
        """The objects that were not copied because of their class."""

    def of(self, value: Any, depth: int = 0) -> Any:
        kind: type = type(value)
        if kind is not dict and kind is not list and issubclass(kind, _SCALARS):
            return self._scalar(value)
        if self._budget <= 0 or depth > _DEPTH_MAX:
            return OPAQUE
        if issubclass(kind, tuple) or is_row(kind):
            return self._sequence(value, depth)
        if self._is_shared(value):
            return OPAQUE
        if issubclass(kind, dict):
            keys, copies = self._sorted(dict.keys(value), depth)
            return [dict.__len__(value), copies, self._each([dict.get(value, it) for it in keys], depth)]
        if issubclass(kind, (list, deque)):
            return self._sequence(value, depth)
        if issubclass(kind, (set, frozenset)):
            return [len(value), self._sorted(value, depth)[1]]
        key = primary_key(value)
        if key is not None and not self._package:
            return [None, self.of(key, depth + 1)]
        if names := fields(kind):  # type: ignore[arg-type]
            # Adding an optional field must not change the copy.
            found = {name: it for name in names if (it := attribute(value, name)) is not None}
            return [None, list(found), self._each(found.values(), depth)]
        if kind is bytearray:
            return self._text(value)
        if kind is FunctionType and self._package:
            return self._each([contents(it) for it in value.__closure__ or () if not self._is_shared(it)], depth)
        if self._package and str(getattr(kind, "__module__", "")).partition(".")[0] == self._package:
            return self._each([it for name, it in attributes(value).items() if not name.startswith("_")], depth)
        if key is None:
            self.left_out.append(value)
        return OPAQUE if key is None else self.of(key, depth + 1)

    def of_each(self, items: Collection[Any]) -> list[Any]:
        """Copies every scalar among them, however little of the budget is left."""
        return [self.of(it) for it in items]

    def _each(self, items: Collection[Any], depth: int) -> list[Any]:
        self._budget -= len(items) + 1
        return [
            it if type(it) in NUMBERS or (type(it) is str and len(it) <= SHORT_TEXT_MAX) else self.of(it, depth + 1)
            for it in items
        ]

    def _sequence(self, items: Any, depth: int) -> list[Any]:
        # A subclass may load or consume its items in `__iter__`.
        if type(items) is not list and issubclass(type(items), list):
            items = list.copy(items)
        if (size := len(items)) > 2 * _LIST_END:
            end = _LIST_END if issubclass(type(items[0]), _SCALARS) else _ROWS_END
            items = [*islice(items, end), *islice(reversed(items), end)]
        return [size, self._each(items, depth)]

    def _sorted(self, keys: Collection[Any], depth: int) -> tuple[list[Any], list[Any]]:
        """The keys in an order that does not depend on their hashes, and their copies."""
        if len(keys) > _KEYS_MAX:
            return [], []
        if set(map(type, keys)) in ({str}, {int}):
            return (ordered := sorted(keys)), self._each(ordered, depth)
        self._budget -= len(keys)
        pairs = sorted(((it, Snapshot(1, self._is_shared).of(it)) for it in keys), key=lambda it: ascii(it[1]))
        return [key for key, copy in pairs if copy is not OPAQUE], [copy for _, copy in pairs]

    def _scalar(self, value: Any) -> Any:
        if type(value) in NUMBERS:
            return value
        if isinstance(value, enum.Enum):
            return self._scalar(value.value) if isinstance(value.value, _SCALARS) else value.name
        if isinstance(value, (str, bytes)):
            return str.__str__(value) if isinstance(value, str) and len(value) <= SHORT_TEXT_MAX else self._text(value)
        if isinstance(value, (int, float)):
            # Lists that contain NaN are equal only if it is the same object.
            return int(value) if isinstance(value, int) else math.nan if math.isnan(value) else float(value)
        return str(value)

    def _text(self, text: Any) -> list[int]:
        end = _TEXT_END if self._budget > 0 else SHORT_TEXT_MAX
        sample = text if len(text) <= 2 * end else text[:end] + text[:: len(text) // SHORT_TEXT_MAX] + text[-end:]
        self._budget -= len(sample) >> 9
        return [len(text), zlib.crc32(utf8(sample) if isinstance(sample, str) else sample)]


def contents(cell: Any) -> Any:
    """The value of a captured variable, which may be unassigned."""
    try:
        return cell.cell_contents
    except ValueError:
        return OPAQUE
