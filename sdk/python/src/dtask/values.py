"""Python values as JSON, and back as their annotations say.

A reader is made once for each annotation and then only called: workers read thousands of payloads a second.
"""

from __future__ import annotations

import base64
import collections.abc
import dataclasses
import datetime
import decimal
import enum
import json
import pathlib
import types
import typing
import uuid
from collections.abc import Callable
from functools import lru_cache
from typing import Any

Reader = Callable[[Any], Any]


class WrongValue(ValueError):
    """A value is not what its annotation says; the text names the place."""


def to_json(value: object) -> bytes:
    """The JSON of a value; TypeError for what has none."""
    return b"null" if value is None else _encode(value).encode()


def from_result(data: bytes) -> Any:
    """JSON as its value, anything else as text: what a command prints need not be JSON."""
    try:
        return from_json(data)
    except ValueError:
        return data.decode(errors="replace")


def _plain(value: Any) -> Any:
    if dataclasses.is_dataclass(value) and not isinstance(value, type):
        return {field.name: getattr(value, field.name) for field in dataclasses.fields(value)}
    if isinstance(value, (datetime.datetime, datetime.date, datetime.time)):
        return value.isoformat()
    if isinstance(value, datetime.timedelta):
        return value.total_seconds()
    if isinstance(value, (uuid.UUID, decimal.Decimal, pathlib.PurePath)):
        return str(value)
    if isinstance(value, enum.Enum):
        return value.value
    if isinstance(value, (set, frozenset, collections.abc.ValuesView, collections.abc.KeysView)):
        return list(value)
    if isinstance(value, (bytes, bytearray)):
        return {"base64": base64.b64encode(value).decode()}
    if _is_pydantic(type(value)):
        from dtask import pydantic_values

        return pydantic_values.plain(value)
    raise TypeError(
        f"{type(value).__name__} is not JSON serializable; use built-in types, dataclasses or Pydantic 2 models"
    )


def _is_pydantic(kind: Any) -> bool:
    """Whether this is a model, or another class that Pydantic defines the JSON form of, such as `HttpUrl`."""
    return isinstance(kind, type) and hasattr(kind, "__get_pydantic_core_schema__")


def _only_models(annotation: Any) -> bool:
    """Whether the annotation consists of Pydantic models, perhaps with None, in unions and collections."""
    origin, arguments = typing.get_origin(annotation), typing.get_args(annotation)
    if origin is None:
        return _is_pydantic(annotation) and hasattr(annotation, "model_fields")
    parts = arguments[:1] if origin is typing.Annotated else arguments[1:] if origin is dict else arguments
    parts = tuple(part for part in parts if part is not type(None) and part is not Ellipsis)
    return origin in _MODEL_CONTAINERS and bool(parts) and all(map(_only_models, parts))


def _pydantic(annotation: Any) -> Reader:
    from dtask import pydantic_values

    return pydantic_values.reader(annotation)


_encode = json.JSONEncoder(default=_plain, ensure_ascii=False, allow_nan=False, separators=(",", ":")).encode


def from_json(data: bytes) -> Any:
    """The value of a JSON text; None for an empty one."""
    return json.loads(data) if data else None


def read(annotation: Any, value: Any) -> Any:
    """`value`, which came out of JSON, as `annotation` says."""
    return reader(annotation)(value)


def reader(annotation: Any) -> Reader:
    """What turns a JSON value into one of this type. TypeError for types that JSON cannot carry."""
    try:
        return _cached(annotation)
    except TypeError as error:
        if "unhashable" not in str(error):
            raise
        return _make(annotation)


@lru_cache(maxsize=4096)
def _cached(annotation: Any) -> Reader:
    return _make(annotation)


def _make(annotation: Any) -> Reader:
    while isinstance(annotation, typing.NewType):
        annotation = annotation.__supertype__
    if annotation in (Any, object):
        return lambda value: value
    if annotation is None or annotation is type(None):
        return _exactly(type(None))
    if _only_models(annotation):
        return _pydantic(annotation)
    origin, arguments = typing.get_origin(annotation), typing.get_args(annotation)
    # By name: those of typing_extensions are others on older Pythons.
    if origin is typing.Annotated or getattr(origin, "_name", "") in ("Required", "NotRequired", "ReadOnly"):
        return reader(arguments[0])
    if origin is typing.Literal:
        return _one_of(arguments)
    if origin in (typing.Union, types.UnionType):
        # Pydantic chooses the model that fits best. The first one that fits could drop fields of another.
        if len(models := tuple(filter(_only_models, arguments))) > 1:
            arguments = tuple(typing.Union[models] if one is models[0] else one for one in arguments)
        readers = [reader(argument) for argument in arguments]
        if models:
            from dtask.pydantic_values import without_loss

            # A model ignores unknown fields, so another member that keeps them comes first.
            exact = [without_loss(read) if _only_models(one) else read for one, read in zip(arguments, readers)]
            readers = exact + readers
        return _first_of(readers, annotation)
    kind = origin or annotation
    if not isinstance(kind, type):
        raise TypeError(f"cannot decode JSON into {annotation!r}")
    if kind in _SCALARS:
        return _SCALARS[kind]
    if hasattr(kind, "__required_keys__"):
        return _fields(dict, typing.get_type_hints(kind, include_extras=True), frozenset(kind.__required_keys__))
    if dataclasses.is_dataclass(kind):
        return _dataclass(kind)
    if issubclass(kind, enum.Enum):
        return _call(kind, f"one of {', '.join(repr(one.value) for one in kind)}")
    if _is_pydantic(kind) and kind.__module__.startswith("pydantic"):
        return _pydantic(annotation)
    if issubclass(kind, tuple) and arguments and arguments[-1] is not Ellipsis:
        return _tuple([reader(argument) for argument in arguments])
    if issubclass(kind, collections.abc.Mapping):
        return _mapping(*(arguments or (str, Any)))
    for base, build in _COLLECTIONS.items():
        if issubclass(kind, base):
            return _items(reader(arguments[0] if arguments else Any), build)
    if _is_pydantic(kind):
        return _pydantic(annotation)
    raise TypeError(
        f"cannot decode JSON into {annotation!r}; use a dataclass, a TypedDict, a Pydantic 2 model or a built-in type"
    )


def _wrong(expected: str, value: Any) -> WrongValue:
    shown = repr(value)
    return WrongValue(f"expected {expected}, found {shown if len(shown) < 60 else shown[:57] + '...'}")


def _within(place: object, error: WrongValue) -> WrongValue:
    inner = str(error)
    return WrongValue(f"{place}.{inner}" if not inner.startswith("expected") else f"{place}: {inner}")


def _exactly(kind: type) -> Reader:
    def read(value: Any) -> Any:
        if type(value) is not kind:
            raise _wrong("null" if kind is type(None) else kind.__name__, value)
        return value

    return read


def _float(value: Any) -> float:
    if type(value) not in (int, float):
        raise _wrong("float", value)
    return float(value)


def _call(make: Callable[[Any], Any], expected: str) -> Reader:
    def read(value: Any) -> Any:
        try:
            return make(value)
        except (ValueError, TypeError, KeyError, ArithmeticError):
            raise _wrong(expected, value) from None

    return read


def _moment(text: str) -> datetime.datetime:
    # Before Python 3.11 fromisoformat does not know the Z.
    return datetime.datetime.fromisoformat(text[:-1] + "+00:00" if text.endswith("Z") else text)


def _one_of(choices: tuple[Any, ...]) -> Reader:
    def read(value: Any) -> Any:
        for choice in choices:
            if type(choice) is type(value) and choice == value:
                return choice
        raise _wrong(f"one of {', '.join(map(repr, choices))}", value)

    return read


def _first_of(readers: list[Reader], annotation: Any) -> Reader:
    def read(value: Any) -> Any:
        for one in readers:
            try:
                return one(value)
            except WrongValue:
                continue
        raise _wrong(str(annotation), value)

    return read


def _items(item: Reader, build: Callable[[list[Any]], Any]) -> Reader:
    def read(value: Any) -> Any:
        if type(value) is not list:
            raise _wrong("list", value)
        found = []
        for place, one in enumerate(value):
            try:
                found.append(item(one))
            except WrongValue as error:
                raise _within(f"[{place}]", error) from None
        return build(found)

    return read


def _tuple(items: list[Reader]) -> Reader:
    def read(value: Any) -> Any:
        if type(value) is not list or len(value) != len(items):
            raise _wrong(f"a list of {len(items)} items", value)
        return tuple(item(one) for item, one in zip(items, value))

    return read


def _mapping(key: Any, item: Any) -> Reader:
    if typing.get_origin(key) is typing.Annotated:
        key = typing.get_args(key)[0]
    # JSON's keys are strings: whole numbers come back as such when the annotation says so.
    read_key: Reader = _call(int, "int") if key is int else reader(key)
    read_item = reader(item)

    def read(value: Any) -> Any:
        if type(value) is not dict:
            raise _wrong("dict", value)
        found = {}
        for name, one in value.items():
            try:
                found[read_key(name)] = read_item(one)
            except WrongValue as error:
                raise _within(name, error) from None
        return found

    return read


def _fields(build: Callable[..., Any], hints: dict[str, Any], required: frozenset[str]) -> Reader:
    readers: dict[str, Reader] = {}

    def read(value: Any) -> Any:
        if type(value) is not dict:
            raise _wrong("object", value)
        if not readers:
            # Made at the first use: a type may contain itself.
            readers.update({name: reader(hint) for name, hint in hints.items()})
        found = {}
        for name, one in value.items():
            if name not in readers:
                raise WrongValue(f"{name}: unknown field")
            try:
                found[name] = readers[name](one)
            except WrongValue as error:
                raise _within(name, error) from None
        if missing := required - found.keys():
            raise WrongValue(f"{min(missing)}: required field is missing")
        return build(**found)

    return read


def _dataclass(kind: type[Any]) -> Reader:
    fields = [field for field in dataclasses.fields(kind) if field.init]
    hints = typing.get_type_hints(kind, include_extras=True)
    no_default = dataclasses.MISSING
    required = [one.name for one in fields if one.default is no_default and one.default_factory is no_default]
    build: Callable[..., Any] = kind
    if hasattr(kind, "__pydantic_fields__"):
        from dtask.pydantic_values import dataclass_builder

        build = dataclass_builder(kind)
    return _fields(build, {field.name: hints[field.name] for field in fields}, frozenset(required))


_MODEL_CONTAINERS = (typing.Annotated, typing.Union, types.UnionType, list, tuple, set, frozenset, dict)
_COLLECTIONS: dict[type, Callable[[list[Any]], Any]] = {
    list: list,
    tuple: tuple,
    frozenset: frozenset,
    collections.abc.Set: set,
    collections.abc.Iterable: list,
}
_SCALARS: dict[type, Reader] = {
    bool: _exactly(bool),
    int: _exactly(int),
    str: _exactly(str),
    float: _float,
    bytes: _call(lambda value: base64.b64decode(value["base64"], validate=True), '{"base64": "…"}'),
    datetime.datetime: _call(_moment, "a time such as 2026-03-01T09:00:00+01:00"),
    datetime.date: _call(datetime.date.fromisoformat, "a date such as 2026-03-01"),
    datetime.time: _call(datetime.time.fromisoformat, "a time of day such as 09:00"),
    datetime.timedelta: _call(lambda value: datetime.timedelta(seconds=value), "seconds"),
    uuid.UUID: _call(uuid.UUID, "a UUID"),
    decimal.Decimal: _call(lambda value: decimal.Decimal(str(value)), "a decimal number"),
    pathlib.Path: _call(pathlib.Path, "a path"),
    pathlib.PurePath: _call(pathlib.PurePath, "a path"),
}
