"""Python values as JSON, and back as their annotations say.

`forms` writes a value, whatever its annotation. `codecs` reads it by annotation. `guard` enforces the rule that a
value arrives equal and of the same type, and `changes` finds out how it would not. `results` reads what
any kind of worker has stored.
"""

from dtask.errors import ValueRefused
from dtask.values.changes import changes
from dtask.values.forms import Reader, WrongValue, from_json, is_json, to_json
from dtask.values.results import from_result, from_stored, text_of

__all__ = ["Reader", "WrongValue", "from_json", "from_result", "from_stored", "text_of", "to_json", "to_unknown_reader"]


def to_unknown_reader(value: object, name: str, advice: str) -> bytes:
    """Like `to_json`, but refuses a value that a reader without annotations would get changed."""
    data = to_json(value, name)
    for change in () if is_json(value) else changes(value, from_json(data), set()):
        raise ValueRefused(f"{WrongValue(change.problem, name + change.path)} ({advice})")
    return data
