"""The JSON form of each Python value. It has no type tags, so other languages can read it."""

from __future__ import annotations

import base64
import collections.abc
import dataclasses
import datetime
import decimal
import enum
import json
import operator
import pathlib
import uuid
import zoneinfo
from collections.abc import Callable, Iterable
from functools import lru_cache
from typing import Any

from dtask.errors import ValueRefused

Reader = Callable[[Any], Any]

JSON_SCALARS: frozenset[type] = frozenset({str, int, float, bool, type(None)})
TOO_DEEP = "the value contains itself or is nested too deeply"
_parse = json.JSONDecoder().raw_decode


class WrongValue(ValueError):
    """A value does not fit its annotation, or has no JSON form. `path` is its place, such as `.items[0].price`."""

    def __init__(self, problem: str, path: str = "") -> None:
        super().__init__(problem, path)
        self.problem, self.path = problem, path

    def within(self, step: str) -> WrongValue:
        """The same error, as seen from the enclosing value."""
        return WrongValue(self.problem, step + self.path)

    def __str__(self) -> str:
        return f"{self.path.removeprefix('.')}: {self.problem}" if self.path else self.problem


def step_to(key: object) -> str:
    """The part of a path that leads to a field or to the item of a dict."""
    return f".{key}" if type(key) is str and key.isidentifier() else f"[{shown(key)}]"


def shown(value: object) -> str:
    """A value, shortened for a message."""
    text = repr(value)
    return text if len(text) < 60 else text[:57] + "..."


def from_json(data: bytes) -> Any:
    """The value of a JSON text; None for an empty one."""
    if not data:
        return None
    try:
        # For a short text, `json.loads` spends most of its time on encodings and whitespace.
        value, end = _parse(decoded := data.decode())
        if not decoded[end:].strip("\n"):
            return value
    except ValueError:
        pass
    return json.loads(data)


def to_json(value: object, name: str = "") -> bytes:
    """Encodes a value whose reader is unknown. Raises ValueRefused, with `name` and the field, if it has no form."""
    try:
        return encode(value if has_text_keys(value) else plain(value))
    except WrongValue as error:
        raise ValueRefused(str(error.within(name))) from None
    except RecursionError:
        raise ValueRefused(str(WrongValue(TOO_DEEP, name))) from None


def encode(value: object) -> bytes:
    """Encodes a value whose keys cannot collide. Raises WrongValue if a part has no form."""
    try:
        return b"null" if value is None else text(value).encode()
    except (TypeError, ValueError):
        # The encoder's own errors name no field.
        return text(plain(value)).encode()


def is_json(value: Any) -> bool:
    """Whether a value consists of JSON's own types alone, so that it needs no annotation."""
    kind = type(value)
    if kind is dict:
        for key, item in value.items():
            if type(key) is not str or not (type(item) in JSON_SCALARS or is_json(item)):
                return False
        return True
    if kind is list:
        for item in value:
            if not (type(item) in JSON_SCALARS or is_json(item)):
                return False
        return True
    return kind in JSON_SCALARS


def has_text_keys(value: Any) -> bool:
    """Whether it is certain that no two keys of a dict in this value have the same form."""
    if isinstance(value, dict):
        for key, item in value.items():
            if type(key) is not str or not (type(item) in JSON_SCALARS or has_text_keys(item)):
                return False
    elif isinstance(value, (list, tuple, collections.deque)):
        for item in value:
            if not (type(item) in JSON_SCALARS or has_text_keys(item)):
                return False
    elif hasattr(type(value), "__dataclass_fields__"):
        return has_text_keys(_form(value))
    return True


def plain(value: Any, zones: bool = False) -> Any:
    """A value as JSON's own types. With `zones`, a datetime names its time zone as RFC 9557 describes."""
    if value is None or isinstance(value, (str, int, float)):
        try:
            return from_json(text(value).encode()) if type(value) not in JSON_SCALARS else _checked(value)
        except ValueError as error:
            raise WrongValue(f"JSON cannot carry this {type(value).__name__} ({error})") from None
    key: Any = None
    if isinstance(value, (list, tuple)):
        items: list[Any] = []
        try:
            for item in value:
                items.append(plain(item, zones))
        except WrongValue as error:
            raise error.within(f"[{len(items)}]") from None
        return items
    if isinstance(value, dict):
        fields: dict[str, Any] = {}
        try:
            for key, item in value.items():
                name = plain(key, zones)
                name = name if type(name) is str else text(name)
                if name in fields:
                    raise WrongValue(f"another key is also written as {shown(name)}; use keys of one type")
                fields[name] = plain(item, zones)
        except WrongValue as error:
            raise error.within(step_to(key)) from None
        return fields
    if zones and isinstance(value, datetime.datetime) and isinstance(zone := moving_zone(value), zoneinfo.ZoneInfo):
        return f"{value.isoformat()}[{zone.key}]" if zone.key else value.isoformat()
    try:
        form = _form(value)
    except (TypeError, ValueError, AttributeError) as error:
        raise WrongValue(str(error)) from None
    return plain(form, zones)


def _checked(scalar: Any) -> Any:
    """Raises ValueError for NaN, infinity, a lone surrogate or an integer of thousands of digits."""
    if type(scalar) is str:
        scalar.encode()
    elif scalar is not None and not -1e300 < scalar < 1e300:
        text(scalar)
    return scalar


def moving_zone(value: datetime.datetime | datetime.time) -> datetime.tzinfo | None:
    """The value's time zone, unless a fixed offset describes it fully."""
    return value.tzinfo if value.tzinfo is not None and value.tzinfo.utcoffset(None) is None else None


def in_order(items: Iterable[Any]) -> list[Any]:
    """The items of a set in an order that is the same in every process, so that equal calls have equal payloads."""
    items = list(items)
    kinds = set(map(type, items))
    return sorted(items) if kinds in ({int}, {str}) else sorted(items, key=lambda item: text(plain(item)))


def is_pydantic(kind: Any) -> bool:
    """Whether this is a model, or another class that Pydantic defines the JSON form of, such as `HttpUrl`."""
    return isinstance(kind, type) and hasattr(kind, "__get_pydantic_core_schema__")


_FORMS: list[tuple[Any, Callable[[Any], Any]]] = [
    ((datetime.date, datetime.time), operator.methodcaller("isoformat")),
    (datetime.timedelta, operator.methodcaller("total_seconds")),
    ((uuid.UUID, decimal.Decimal, pathlib.PurePath), str),
    (enum.Enum, operator.attrgetter("value")),
    ((set, frozenset), in_order),
    ((collections.deque, collections.abc.ValuesView, collections.abc.KeysView), list),
    ((bytes, bytearray), lambda value: {"base64": base64.b64encode(value).decode()}),
]


@lru_cache(maxsize=1024)
def _writer(kind: type) -> Callable[[Any], Any]:
    if dataclasses.is_dataclass(kind) and not issubclass(kind, enum.Enum):
        names = [field.name for field in dataclasses.fields(kind)]
        return lambda value: {name: getattr(value, name) for name in names}
    for bases, write in _FORMS:
        if issubclass(kind, bases):
            return write
    if is_pydantic(kind):
        from dtask import pydantic_values

        return pydantic_values.plain
    # That is the name of Django's lazy strings.
    fix = "pass str() of it" if kind.__name__ == "__proxy__" else "use built-in types, dataclasses or Pydantic 2 models"
    raise TypeError(f"{kind.__name__} is not JSON serializable; {fix}")


def _form(value: Any) -> Any:
    """Converts the outermost level of a value that is not of one of JSON's types."""
    kind: type = type(value)
    return _writer(kind)(value)


# A cycle ends in a RecursionError, which costs less than a check at every level.
text = json.JSONEncoder(
    default=_form, ensure_ascii=False, allow_nan=False, check_circular=False, separators=(",", ":")
).encode
