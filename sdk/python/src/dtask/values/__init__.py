"""Python values as JSON, and back as their annotations say.

`forms` writes a value, whatever its annotation. `codecs` reads it by annotation. `guard` enforces the rule that a
value arrives equal and of the same type, and `changes` finds out how it would not. `results` reads what
any kind of worker has stored.
"""

from typing import Any

from dtask.errors import ValueRefused
from dtask.values.changes import changes
from dtask.values.codecs import Codecs, Scope
from dtask.values.forms import Reader, WrongValue, from_json, is_json, to_json
from dtask.values.results import from_result, from_stored, text_of

__all__ = [
    "Reader", "WrongValue", "from_json", "from_result", "from_stored", "read", "reader", "text_of", "to_json",
    "to_unknown_reader",
]  # fmt: skip


def reader(annotation: Any) -> Reader:
    """Returns a function that turns a JSON value into this type. Raises TypeError if JSON cannot carry the type."""
    return Codecs().of(annotation, Scope()).read


def read(annotation: Any, value: Any) -> Any:
    """Turns `value`, which came out of JSON, into the type that `annotation` names."""
    return reader(annotation)(value)


def to_unknown_reader(value: object, name: str, advice: str) -> bytes:
    """Like `to_json`, but refuses a value that a reader without annotations would get changed."""
    data = to_json(value, name)
    for change in () if is_json(value) else changes(value, from_json(data), set()):
        raise ValueRefused(f"{WrongValue(change.problem, name + change.path)} ({advice})")
    return data
