"""Converts the value of an option to its form in the protocol, or raises an error if that would change its meaning."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from types import ModuleType
from typing import Any

from dtask.task_fields import Field
from dtask.times import Duration, microseconds, milliseconds
from dtask.v1 import types_pb2 as t

COUNT_MAX = 2**32 - 1


def text(value: Any) -> str:
    """Accepts a string, or a value that prints as one, such as a number, a UUID or a ZoneInfo."""
    if isinstance(value, str):
        # For a member of `class Queue(str, Enum)`, str() returns "Queue.MAIL" instead of its value.
        return str.__str__(value)
    if isinstance(value, (bool, bytes, list, tuple, dict)):
        raise TypeError(f"expected a string, not {value!r}")
    return key(value)


def key(value: Any) -> str:
    """Accepts any value that prints the same in every process."""
    prints_address = not isinstance(value, str) and " at 0x" in str(value)
    if prints_address or isinstance(value, (set, frozenset)):
        raise TypeError(f"expected a string, not {value!r}")
    return str(value)


def nonempty(value: Any) -> str:
    """For a text that the protocol would take for absent if it were empty."""
    if not (found := text(value)):
        raise ValueError("the value is empty; pass None to leave it unset")
    return found


def expression(value: Any) -> str:
    """The protocol cannot tell an empty cron expression from none, so the task would run once, immediately."""
    if not (found := text(value)):
        raise ValueError('the expression is empty; use one such as "0 2 * * *"')
    return found


def count(value: Any) -> int:
    return _integer(value, 0, COUNT_MAX)


def _integer(value: Any, least: int, most: int) -> int:
    """Accepts a whole number, also as a float or as digits."""
    try:
        number = int(value)
    except (OverflowError, TypeError, ValueError) as error:
        kind = TypeError if isinstance(error, TypeError) else ValueError
        raise kind(f"expected a whole number, not {value!r}") from None
    if value is True or not (isinstance(value, str) or number == value) or not least <= number <= most:
        raise ValueError(f"expected a whole number from {least} to {most}, not {value!r}")
    return number


def flag(value: Any) -> bool:
    if value not in (True, False):
        raise TypeError(f"expected True or False, not {value!r}")
    return bool(value)


def span(value: Duration) -> int:
    """Accepts a duration that is not negative."""
    if (found := milliseconds(value)) < 0:
        raise ValueError(f"the duration {value!r} is negative")
    return found


def texts(value: Any) -> list[str]:
    if isinstance(value, str):
        raise TypeError(f"expected a list of strings, not the string {value!r}; pass [{value!r}]")
    items = list(value) if isinstance(value, Iterable) else None
    if items is None or not all(isinstance(it, str) for it in items):
        raise TypeError(f"expected a list of strings, not {value!r}")
    return items


def numbers(value: Any) -> list[int]:
    items = list(value) if isinstance(value, Iterable) and not isinstance(value, (str, bytes, Mapping)) else None
    if items is None or not all(isinstance(it, int) and not isinstance(it, bool) and abs(it) < 2**31 for it in items):
        raise TypeError(f"expected a list of 32-bit integers, not {value!r}")
    return items


def choice(prefix: str, module: ModuleType = t) -> Callable[[Any], int]:
    """Returns the converter for the protocol's enum whose values start with `prefix`."""
    names = [name for name in vars(module) if name.startswith(f"{prefix}_") and getattr(module, name)]
    words = {name.removeprefix(f"{prefix}_").lower(): getattr(module, name) for name in names}

    def number(word: Any) -> int:
        found = words.get(word.lower().replace("-", "_")) if isinstance(word, str) else None
        if found is None:
            raise ValueError(f"invalid value {word!r} for {prefix.lower()}; expected one of {', '.join(words)}")
        return int(found)

    return number


def arguments_by_name(function: str, given: Any) -> dict[str, Any]:
    """Copies the arguments of a call that takes them as one value. It accepts all that `dict` does, such as pairs."""
    try:
        return dict(given)
    except (TypeError, ValueError) as error:
        # These run the caller's own code, which may be what has failed.
        cause = error if isinstance(given, (Mapping, Iterator)) else None
        problem = f"the arguments for {function} must be a dict by parameter name, not {type(given).__name__}"
        raise TypeError(f'{problem}; pass {{"parameter": value}}') from cause


def mapping(option: str, example: str) -> Callable[[Any], dict[str, str]]:
    """Returns the converter for an option that maps strings to strings."""

    def pairs(given: Any) -> dict[str, str]:
        if not isinstance(given, Mapping):
            raise TypeError(f"{option} must be a dict, not {type(given).__name__}; for example, {option}={example}")
        for name, value in given.items():
            if not (isinstance(name, str) and isinstance(value, str)):
                raise TypeError(f"names and values must be strings, not {name!r}: {value!r}")
        return dict(given)

    return pairs


_BY_KIND: dict[str, Callable[[Any], Any]] = {
    "text": text,
    "count": count,
    "number": lambda value: _integer(value, -(2**31), 2**31 - 1),
    "flag": flag,
    "duration": span,
    "retention": lambda retain: -1 if retain == "forever" else span(retain),
    "time": microseconds,
    "texts": texts,
    "numbers": numbers,
}
_BY_FIELD: dict[str, Callable[[Any], Any]] = {
    "key": key,
    "unique": nonempty,
    "cron_expr": expression,
    "after_task": lambda ids: [ids] if isinstance(ids, str) else texts(ids),
}


def converter(name: str, field: Field) -> Callable[[Any], Any]:
    """Returns the converter for the option that sets the field `name` of a TaskSpec."""
    if enum := t.TaskSpec.DESCRIPTOR.fields_by_name[name].enum_type:
        return choice(enum.values[0].name.removesuffix("_UNSPECIFIED"))
    if field.kind == "map":
        return mapping(field.option, field.example)
    return _BY_FIELD.get(name) or _BY_KIND[field.kind]


def named(option: str, convert: Callable[[Any], Any], value: Any) -> Any:
    """Converts a value, and names the option in any error."""
    try:
        return convert(value)
    except (TypeError, ValueError) as error:
        raise (TypeError if isinstance(error, TypeError) else ValueError)(f"option {option}: {error}") from None
