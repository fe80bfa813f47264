"""Codecs of lists, sets, tuples, dicts and unions, made from the codecs of their parts."""

from __future__ import annotations

import collections.abc
import json
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from itertools import repeat
from typing import Any

from dtask.values.forms import JSON_SCALARS, Reader, WrongValue, plain, step_to
from dtask.values.scalars import Codec, scalar, wrong

_CONCRETE = (list, tuple, set, frozenset, dict, collections.OrderedDict, collections.Counter, collections.deque)


def _built_as(kind: type, fallback: type) -> type[Any]:
    """The class that arrives: `kind`, unless it is abstract or has a constructor of its own."""
    maker = next(base for base in kind.__mro__ if base is object or {"__init__", "__new__"} & vars(base).keys())
    return kind if maker in _CONCRETE else fallback


def read_each(readers: Iterable[Reader], value: Any) -> list[Any]:
    """Reads each item of a JSON array with its reader."""
    if type(value) is not list:
        raise wrong("list", value)
    found: list[Any] = []
    try:
        for read, item in zip(readers, value, strict=False):
            found.append(read(item))
    except WrongValue as error:
        raise error.within(f"[{len(found)}]") from None
    return found


def items(kind: type, item: Codec) -> Codec:
    """The codec of a collection of any length."""
    bases = {tuple: tuple, frozenset: frozenset, collections.abc.Set: set, object: list}
    build = _built_as(kind, next(built for base, built in bases.items() if issubclass(kind, base)))

    def read(value: Any) -> Any:
        found = read_each(repeat(item.read), value)
        try:
            return found if build is list else build(found)
        except TypeError:
            raise wrong("items that a set can hold; annotate their type", value) from None

    def fits(value: Any) -> bool:
        return type(value) is build and (item.kinds.issuperset(map(type, value)) or all(map(item.fits, value)))

    return Codec(read, fits)


def fixed_tuple(parts: Sequence[Codec]) -> Codec:
    """The codec of `tuple[A, B]`."""

    def read(value: Any) -> Any:
        if type(value) is not list or len(value) != len(parts):
            raise wrong(f"a list of {len(parts)} items", value)
        return tuple(read_each((part.read for part in parts), value))

    def fits(value: Any) -> bool:
        same_shape = type(value) is tuple and len(value) == len(parts)
        return same_shape and all(part.fits(item) for part, item in zip(parts, value, strict=True))

    return Codec(read, fits)


def mapping(kind: type, key: Codec, item: Codec) -> Codec:
    """The codec of a dict. A key whose form is not a string is written as its JSON text."""
    build = _built_as(kind, dict)

    key_type = int if key in (scalar(int, False), scalar(int, True)) else str
    keys_fit, kinds = key_type in key.kinds, item.kinds

    def read_key(name: str) -> Any:
        try:
            return key.read(key_type(name))
        except ValueError:
            with suppress(ValueError):
                return key.read(json.loads(name))
            return key.read(name)

    def read(value: Any) -> Any:
        if type(value) is not dict:
            raise wrong("dict", value)
        found = {}
        for name, one in value.items():
            try:
                found[read_key(name)] = item.read(one)
            except WrongValue as error:
                raise error.within(step_to(name)) from None
        return found if build is dict else build(found)

    def fits(value: Any) -> bool:
        if type(value) is not build:
            return False
        for name, one in value.items():
            if type(name) is not key_type or not (keys_fit or key.fits(name)):
                return False
            if type(one) not in kinds and not item.fits(one):
                return False
        return True

    return Codec(read, fits)


def optional(member: Codec) -> Codec:
    """The codec of `A | None`."""
    read, fits, kinds = member
    return Codec(lambda it: None if it is None else read(it), lambda it: it is None or fits(it), kinds | {type(None)})


def union(members: Sequence[Codec], name: str, keeps: Callable[[Any, Any], bool], exact: bool) -> Codec:
    """The codec of a union. The first member that writes the JSON exactly as it came is the one that was sent.

    Other languages write other forms. Then it is the first member for which `keeps(result, json)` says that no field
    was dropped, or else the first that can read the JSON at all. Unless `exact`, such a member also precedes a later
    `str` or `dict`, so that JavaScript's form of a time is a datetime for `datetime | str`.
    """

    def read(value: Any) -> Any:
        inexact: list[Any] = []
        for member in members:
            try:
                found = member.read(value)
            except WrongValue:
                continue
            is_last_resort = inexact and not exact and type(found) in (str, dict)
            if not is_last_resort and (found is value or _is_written_as(found, value)):
                return found
            inexact.append(found)
        if not inexact:
            raise wrong(name, value)
        return next((found for found in inexact if keeps(found, value)), inexact[0])

    def fits(value: Any) -> bool:
        with suppress(WrongValue):
            return type(value) in JSON_SCALARS and read(value) is value
        return False

    return Codec(read, fits)


def _is_written_as(found: Any, value: Any) -> bool:
    with suppress(ValueError):
        form = plain(found, zones=True)
        # The texts tell 1, 1.0 and true apart.
        return bool(form == value) and _SORTED(form) == _SORTED(value)
    return False


_SORTED = json.JSONEncoder(sort_keys=True).encode
