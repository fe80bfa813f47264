"""Python values as JSON, and back as their annotations say.

`forms` writes a value, whatever its annotation. `codecs` reads it by annotation. `guard` enforces the rule that a
value arrives equal and of the same type, and `changes` finds out how it would not.
"""

from typing import Any

from dtask.values.codecs import Codecs, Scope
from dtask.values.forms import Reader, WrongValue, from_json, from_result, text_of, to_json

__all__ = ["Reader", "WrongValue", "from_json", "from_result", "read", "reader", "text_of", "to_json"]


def reader(annotation: Any) -> Reader:
    """Returns a function that turns a JSON value into this type. Raises TypeError if JSON cannot carry the type."""
    return Codecs().of(annotation, Scope()).read


def read(annotation: Any, value: Any) -> Any:
    """Turns `value`, which came out of JSON, into the type that `annotation` names."""
    return reader(annotation)(value)
