"""Compares a value that is sent with the value that would arrive."""

from __future__ import annotations

import collections.abc
import dataclasses
import datetime
import decimal
import enum
import re
import uuid
from collections.abc import Iterable, Iterator
from functools import cached_property
from typing import Any, NamedTuple

from dtask.values.forms import in_order, is_pydantic, moving_zone, plain, shown, step_to

Seen = set[tuple[int, int]]
"""The ids of the pairs of models that have been compared. A private attribute may refer to an enclosing model."""

_SEQUENCES = (list, tuple, collections.deque, collections.abc.ValuesView)
_SETS = (set, frozenset, collections.abc.KeysView)
_BELOW_MICROSECONDS = re.compile(r"[.,]\d{6}0*[1-9]")


class Change(NamedTuple):
    path: str
    problem: str
    pair: tuple[Any, Any] | None = None
    """The part that was sent and the one that would arrive, if their classes differ."""


def changes(sent: Any, got: Any, seen: Seen, path: str = "") -> Iterator[Change]:
    """Each difference in value or type, at any depth. `seen` starts empty."""
    if sent is got:
        return
    same_class = _class(sent) is _class(got)
    if not same_class:
        yield from _conversion(sent, got, path)
    if isinstance(sent, dict) and isinstance(got, dict):
        for key, other in _pairs(sent, got):
            # A lookup with the original key must still work.
            for change in changes(key, other, seen, f"{path} (key {shown(key)})"):
                yield change if key == other else change._replace(pair=None)
            yield from changes(sent[key], got[other], seen, path + step_to(key))
    elif isinstance(sent, _SEQUENCES) and isinstance(got, _SEQUENCES):
        steps = [step_to(name) for name in getattr(sent, "_fields", ())]
        for place, (item, other) in enumerate(zip(sent, got, strict=False)):
            yield from changes(item, other, seen, path + (steps[place] if steps else f"[{place}]"))
    elif isinstance(sent, (*_SETS, *_SEQUENCES)) and isinstance(got, (*_SETS, *_SEQUENCES)):
        for item, other in _pairs(in_order(sent), in_order(got)):
            yield from changes(item, other, seen, f"{path} (item {shown(item)})")
    else:
        yield from _of_one_class(sent, got, seen, path) if same_class else _of_records(sent, got, seen, path)
        return
    if len(sent) != len(got):
        yield Change(path, f"{len(sent)} items would arrive as {len(got)}")


def is_lossless(sent: Any, got: Any) -> bool:
    """Whether `got`, which has another class, says all that `sent` does. `changes` compares their parts."""
    if isinstance(sent, enum.Enum):
        return bool(sent.value == got)
    if isinstance(sent, (dict, *_SETS, *_SEQUENCES)) or _is_own_class(sent):
        # A program's own collection may hold more than its items.
        is_known = _is_own_class(sent) or type(sent).__module__ in ("builtins", "collections")
        if isinstance(sent, (*_SETS, *_SEQUENCES)):
            return is_known and isinstance(got, (*_SETS, *_SEQUENCES))
        return is_known and (isinstance(got, dict) or bool(_field_names(got)))
    # Only an annotation gives a meaning to the forms of these types.
    if any(isinstance(it, (bytes, bytearray, datetime.timedelta)) for it in (sent, got)):
        return isinstance(sent, (bytes, bytearray)) and sent == got
    if isinstance(sent, (datetime.datetime, datetime.time)) and moving_zone(sent) is not None:
        return isinstance(got, datetime.datetime) and _zone_name(sent) == _zone_name(got) and _is_equal(sent, got)
    if isinstance(sent, (str, int, float)):
        if getattr(sent, "__dict__", None):
            return False
        # These have several spellings.
        if isinstance(got, (uuid.UUID, decimal.Decimal, datetime.date, datetime.time)):
            return isinstance(got, decimal.Decimal) or not _BELOW_MICROSECONDS.search(str(sent))
    return bool(plain(sent) == plain(got))


def _class(value: Any) -> Any:
    """The class of a value. Only Pydantic makes a subclass for type arguments."""
    kind = type(value)
    return getattr(kind, "__pydantic_generic_metadata__", {}).get("origin") or kind


def _is_model(value: Any) -> bool:
    return is_pydantic(type(value)) and hasattr(type(value), "model_fields")


def _field_names(value: Any) -> list[str]:
    """The fields that are written for a model, dataclass or NamedTuple."""
    if _is_model(value):
        fields = [name for name, field in type(value).model_fields.items() if not field.exclude]
        return [*fields, *(value.__pydantic_extra__ or ())]
    if dataclasses.is_dataclass(value):
        return [field.name for field in dataclasses.fields(value)]
    return [*getattr(type(value), "_fields", ())]


def _is_own_class(value: Any) -> bool:
    is_named_tuple = isinstance(value, tuple) and hasattr(value, "_fields")
    return is_named_tuple or isinstance(value, enum.Enum) or dataclasses.is_dataclass(value) or _is_model(value)


def _conversion(sent: Any, got: Any, path: str) -> Iterator[Change]:
    problem = f"{_class(sent).__name__} would arrive as {_class(got).__name__}"
    if isinstance(sent, int) and type(got) is float and sent != got:
        yield Change(path, f"{shown(sent)} would arrive as {got!r}; annotate it as int")
    elif _is_own_class(sent) and _is_own_class(got):
        fix = "annotate it with its own class, and give each class of a union a Literal field that tells them apart"
        yield Change(path, f"{problem}; {fix}")
    elif got is None and isinstance(sent, float):
        yield Change(path, f"{sent} would arrive as None, because JSON cannot carry it")
    # To a type checker an int is a float, and the annotation asks for one.
    elif not (type(sent) is int and type(got) is float):
        fix = f"annotate it as {_class(sent).__name__}, or convert it to {_class(got).__name__} yourself"
        yield Change(path, f"{problem}; {fix}", (sent, got))


def _of_records(sent: Any, got: Any, seen: Seen, path: str) -> Iterator[Change]:
    """Compares the fields of a dict, a dataclass or a model with those of another of these."""
    arrived = dict(got) if isinstance(got, dict) else {name: getattr(got, name, None) for name in _field_names(got)}
    for name, field in type(got).model_fields.items() if _is_model(got) else ():
        if field.alias and name in arrived:
            arrived[field.alias] = arrived[name]
    parts = sent if isinstance(sent, dict) else {name: getattr(sent, name, None) for name in _field_names(sent)}
    for name, part in parts.items():
        if name in arrived:
            yield from changes(part, arrived[name], seen, path + step_to(name))
        else:
            yield Change(path + step_to(name), f"this field would not arrive in a {_class(got).__name__}")


def _pairs(sent: Iterable[Any], got: Iterable[Any]) -> Iterator[tuple[Any, Any]]:
    """Pairs the keys or set items that are equal, and then the others in their order."""
    others = list(got)
    places = {item: place for place, item in enumerate(others) if _is_hashable(item)}
    paired, left = set(), []
    for item in sent:
        if item in places:
            paired.add(places[item])
            yield item, others[places[item]]
        else:
            left.append(item)
    yield from zip(left, (item for place, item in enumerate(others) if place not in paired), strict=False)


def _is_hashable(value: Any) -> bool:
    try:
        hash(value)
    except TypeError:
        return False
    return True


def _of_one_class(sent: Any, got: Any, seen: Seen, path: str) -> Iterator[Change]:
    if isinstance(sent, enum.Enum):
        yield Change(path, f"{sent!r} would arrive as {got!r}")
    elif _is_model(sent) or dataclasses.is_dataclass(sent):
        if (id(sent), id(got)) not in seen:
            seen.add((id(sent), id(got)))
            yield from _attributes(sent, got, seen, path)
    elif isinstance(sent, (datetime.datetime, datetime.time)) and _zone_name(sent) != _zone_name(got):
        fix = "convert it to UTC (only the ZoneInfo of a datetime outside a Pydantic model is kept)"
        yield Change(path, f"it would arrive without its time zone {_zone_name(sent)}; {fix}")
    elif not _is_equal(sent, got):
        yield Change(path, f"{shown(sent)} would arrive as {shown(got)}")


def _attributes(sent: Any, got: Any, seen: Seen, path: str) -> Iterator[Change]:
    """Compares two instances of one model or dataclass."""
    is_model, fields = _is_model(sent), _field_names(sent)
    for name in [*fields, *(sent.__pydantic_private__ or ())] if is_model else fields:
        yield from changes(getattr(sent, name, None), getattr(got, name, None), seen, path + step_to(name))
    for name, held in () if is_model else getattr(sent, "__dict__", {}).items():
        is_derived = name.startswith("__") or isinstance(getattr(type(sent), name, None), cached_property)
        if name not in fields and not is_derived and any(changes(held, getattr(got, name, ...), seen)):
            yield Change(path + step_to(name), "this attribute would not arrive; make it a field")


def _zone_name(value: datetime.datetime | datetime.time) -> str | None:
    return None if (zone := moving_zone(value)) is None else str(zone)


def _is_equal(sent: Any, got: Any) -> bool:
    if isinstance(sent, (datetime.datetime, decimal.Decimal)):
        # `==` is false for NaN and for a repeated local time, and true for two offsets of one instant.
        return str(sent) == str(got)
    if not any("__eq__" in vars(base) for base in type(sent).__mro__[:-1]):
        return True
    # The `==` of an array is not a bool.
    return equal if isinstance(equal := sent == got, bool) else repr(sent) == repr(got)
