"""Codecs of the types that have no parts: numbers, strings, times, enums and literals."""

from __future__ import annotations

import base64
import datetime
import decimal
import enum
import pathlib
import uuid
import zoneinfo
from collections.abc import Callable, Sequence
from functools import lru_cache
from typing import Any, NamedTuple

from dtask.values.forms import Reader, WrongValue, moving_zone, plain, shown, text


class Codec(NamedTuple):
    """What the SDK knows about one annotation."""

    read: Reader
    """Turns a JSON value into the annotated type, or raises WrongValue."""
    fits: Callable[[Any], bool]
    """A quick test that is true only if the value arrives unchanged. If it is false, the guard tries the value."""
    kinds: frozenset[type] = frozenset()
    """Types of which every value fits. Looking one up costs less than a call of `fits`."""


def wrong(expected: str, value: Any) -> WrongValue:
    return WrongValue(f"expected {expected}, found {shown(value)}")


def _moment(kind: type[datetime.datetime], written: str) -> datetime.datetime:
    written, _, name = written.partition("[")
    # Before Python 3.11 fromisoformat does not know the Z.
    moment = kind.fromisoformat(written[:-1] + "+00:00" if written.endswith("Z") else written)
    if not name:
        return moment
    zone = zoneinfo.ZoneInfo(name.removesuffix("]"))
    for fold in (0, 1):
        # Unlike `astimezone`, this keeps a local time that a clock change skips.
        local = moment.replace(tzinfo=zone, fold=fold)
        if moment.tzinfo is None or local.utcoffset() == moment.utcoffset():
            return local
    return moment.astimezone(zone)


def _binary(kind: type, written: Any) -> Any:
    return kind(base64.b64decode(written["base64"], validate=True))


class _Scalar(NamedTuple):
    expected: str
    accepts: tuple[type, ...]
    """The JSON types that it is read from."""
    make: Callable[[Any, Any], Any] = lambda kind, written: kind(written)
    """Called with the annotated class, which may be a subclass, and the JSON value."""


# A subclass comes before its base.
_SCALARS: dict[type, _Scalar] = {
    type(None): _Scalar("null", (type(None),)),
    bool: _Scalar("bool", (bool,)),
    int: _Scalar("int", (int,)),
    float: _Scalar("float", (float, int)),
    str: _Scalar("str", (str,)),
    bytes: _Scalar('{"base64": "…"}', (dict,), _binary),
    bytearray: _Scalar('{"base64": "…"}', (dict,), _binary),
    datetime.datetime: _Scalar("a time such as 2026-03-01T09:00:00+01:00", (str,), _moment),
    datetime.date: _Scalar("a date such as 2026-03-01", (str,), lambda kind, it: kind.fromisoformat(it)),
    datetime.time: _Scalar("a time of day such as 09:00", (str,), lambda kind, it: kind.fromisoformat(it)),
    datetime.timedelta: _Scalar("seconds", (float, int), lambda kind, it: kind(seconds=it)),
    uuid.UUID: _Scalar("a UUID", (str,)),
    decimal.Decimal: _Scalar("a decimal number", (str, int, float), lambda kind, it: kind(str(it))),
    pathlib.PurePath: _Scalar("a path", (str,)),
}
_LOCAL_PATH = type(pathlib.Path())
# Beyond about 130 years, seconds as a float no longer hold every microsecond.
_EXACT_DAYS = 40_000
_FITS: dict[type, Callable[[Any], bool]] = {
    float: lambda it: type(it) is float or (type(it) is int and abs(it) <= 2**53),
    datetime.datetime: lambda it: type(it) is datetime.datetime and moving_zone(it) is None,
    datetime.time: lambda it: type(it) is datetime.time and moving_zone(it) is None,
    datetime.timedelta: lambda it: type(it) is datetime.timedelta and abs(it.days) < _EXACT_DAYS,
    pathlib.Path: lambda it: type(it) is _LOCAL_PATH,
}


@lru_cache(maxsize=1024)
def scalar(kind: type, exact: bool) -> Codec | None:
    """The codec of a scalar type or of a subclass of one. With `exact`, an int for a float stays an int."""
    if issubclass(kind, enum.Enum):
        return _enum(kind)
    base = next((base for base in _SCALARS if issubclass(kind, base)), None)
    if base is None:
        return None
    expected, accepts, make = _SCALARS[base]
    unchanged = () if kind not in accepts else accepts if exact else (kind,)

    def read(value: Any) -> Any:
        if type(value) in unchanged:
            return value
        if type(value) not in accepts:
            raise wrong(expected, value)
        try:
            return make(kind, value)
        except zoneinfo.ZoneInfoNotFoundError:
            raise WrongValue(f"the time zone of {shown(value)} is unknown here; install tzdata") from None
        except (ValueError, TypeError, KeyError, ArithmeticError, OSError):
            raise wrong(expected, value) from None

    # The constructor of a subclass may change a value.
    kinds = frozenset({kind} if kind is float or (kind is base and kind not in _FITS) else ())
    return Codec(read, _FITS.get(kind) or (lambda value: type(value) in kinds), kinds)


def _enum(kind: type[enum.Enum]) -> Codec:
    def read(value: Any) -> Any:
        try:
            return kind(value)
        except (ValueError, TypeError, KeyError):
            # The member's value may be a tuple, a date or another type that JSON lacks.
            return _choice([*kind], value)

    # A member that is a str or a number is written as that, and a custom `__new__` can make it differ from its value.
    is_plain = all(one == one._value_ for one in kind if isinstance(one, (str, int, float)))
    return Codec(read, lambda value: is_plain and type(value) is kind and type(value._value_) in (str, int))


def literal(choices: Sequence[Any]) -> Codec:
    """The codec of `Literal[...]`, whose choices may be enum members and bytes."""
    # If two choices have the same form, the one that is of a JSON type arrives.
    own = {(type(choice), choice) for choice in choices if type(choice) in (str, int, bool, type(None))}

    def fits(value: Any) -> bool:
        return value.__hash__ is not None and (type(value), value) in own

    return Codec(lambda value: value if fits(value) else _choice(choices, value), fits)


def _choice(choices: Sequence[Any], value: Any) -> Any:
    forms = [plain(choice) for choice in choices]
    for choice, form in zip(choices, forms, strict=True):
        if form == value and text(form) == text(value):
            return choice
    raise wrong(f"one of {', '.join(map(repr, forms))}", value)
