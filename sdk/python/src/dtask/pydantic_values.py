"""Pydantic 2 models as JSON, and back. `values` imports this module only when a task uses a Pydantic type."""

from __future__ import annotations

import copy
import inspect
import json
import operator
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import lru_cache
from typing import Any

import pydantic

from dtask.values.forms import JSON_SCALARS, Reader, WrongValue, in_order

# Pydantic 2.11 added `by_name`, with which a model accepts its field names as well as their aliases.
_BY_NAME: dict[str, Any] = (
    {"by_alias": True, "by_name": True}
    if "by_name" in inspect.signature(pydantic.TypeAdapter.validate_json).parameters
    else {}
)
# Pydantic writes this in place of a secret.
_MASK = "**********"
_ERRORS_SHOWN = 3


def plain(value: Any) -> Any:
    """A model, or a value of another Pydantic type, as plain JSON values that `reader` turns into an equal value."""
    kind: type = type(value)
    adapter, by_alias = _writer(kind)
    if field := next(_lost_fields(value), None):
        raise TypeError(
            f"{field} has exclude=True, so its value would not arrive; remove exclude, or pass the value separately"
        )
    # A serializer of the model may leave out a cycle.
    with suppress(RecursionError):
        value = _with_ordered_sets(value)
    dumped = adapter.dump_python(value, mode="json", by_alias=by_alias, round_trip=True)
    if _MASK in repr(dumped) and _masked(adapter.dump_python(value, by_alias=by_alias, round_trip=True), dumped):
        raise TypeError(
            f"{kind.__name__} has a secret value, which would arrive as {_MASK!r}; payloads and results are "
            "stored in plain text, so pass the name of the secret instead"
        )
    return dumped


def reader(annotation: Any) -> Reader:
    """Validates a JSON value as `annotation`."""
    adapter: pydantic.TypeAdapter[Any] = pydantic.TypeAdapter(annotation)

    def read(value: Any) -> Any:
        try:
            # Strict models accept times, UUIDs and tuples in their JSON form only from JSON text.
            return adapter.validate_json(json.dumps(value), **_BY_NAME)
        except pydantic.ValidationError as error:
            raise WrongValue(_describe(error)) from None

    return read


def dataclass_builder(kind: type[Any]) -> Callable[..., Any]:
    """Builds a Pydantic dataclass from values by field name. Its constructor knows an aliased field only by alias."""
    aliases = {name: it.validation_alias or it.alias for name, it in kind.__pydantic_fields__.items()}
    names = {name: alias for name, alias in aliases.items() if isinstance(alias, str)}
    return lambda **fields: kind(**{names.get(name, name): value for name, value in fields.items()})


class _OrderedSet(set[Any]):
    """Pydantic and a model's own serializers write its items in an order that is the same in every process."""

    def __iter__(self) -> Iterator[Any]:
        return _ordered(set.__iter__(self))


class _OrderedFrozenSet(frozenset[Any]):
    def __iter__(self) -> Iterator[Any]:
        return _ordered(frozenset.__iter__(self))


def _ordered(items: Iterator[Any]) -> Iterator[Any]:
    found = list(items)
    try:
        return iter(in_order(found))
    except ValueError:
        # Only Pydantic knows the form of these items, such as IP addresses.
        return iter(sorted(found, key=repr))


def _with_ordered_sets(value: Any) -> Any:
    """Replaces each set at any depth, and copies only what contains one."""
    kind: Any = type(value)
    if kind in JSON_SCALARS:
        return value
    if kind in (set, frozenset):
        return (_OrderedSet if kind is set else _OrderedFrozenSet)(map(_with_ordered_sets, value))
    if kind in (list, tuple, deque) or (isinstance(value, tuple) and hasattr(kind, "_make")):
        items = [*map(_with_ordered_sets, value)]
        return value if all(map(operator.is_, items, value)) else getattr(kind, "_make", kind)(items)
    if isinstance(value, pydantic.BaseModel):
        names = [*(name for name, it in kind.model_fields.items() if not it.exclude), "__pydantic_extra__"]
    else:
        names = getattr(kind, "__dataclass_fields__", [])
    parts = value if isinstance(value, dict) else {name: getattr(value, name, None) for name in names}
    if changed := {key: new for key, old in parts.items() if (new := _with_ordered_sets(old)) is not old}:
        value = copy.copy(value)
        assign = kind.__setitem__ if isinstance(value, dict) else object.__setattr__
        for key, new in changed.items():
            assign(value, key, new)
    return value


def _lost_fields(value: Any) -> Iterator[str]:
    """The fields, at any depth, that Pydantic leaves out of JSON although they were set to another value."""
    if isinstance(value, pydantic.BaseModel):
        for name, field in type(value).model_fields.items():
            held = getattr(value, name, None)
            if not field.exclude:
                yield from _lost_fields(held)
            elif name in value.model_fields_set and held != field.default:
                yield f"{type(value).__name__}.{name}"
    elif isinstance(value, (dict, list, tuple, set, frozenset)):
        for each in value.values() if isinstance(value, dict) else value:
            yield from _lost_fields(each)


def _describe(error: pydantic.ValidationError) -> str:
    """Names the fields but not their values, so that equal failures have equal texts."""
    found = error.errors()
    shown = [f"{'.'.join(map(str, each['loc']))}: {each['msg']}".removeprefix(": ") for each in found[:_ERRORS_SHOWN]]
    more = f"; and {len(found) - len(shown)} more" if len(found) > len(shown) else ""
    return f"expected a valid {error.title} ({'; '.join(shown)}{more})"


@lru_cache(maxsize=1024)
def _writer(kind: type) -> tuple[pydantic.TypeAdapter[Any], bool]:
    """Returns the type's adapter, and whether to write aliases: only if the type can read all of them back."""
    adapter: pydantic.TypeAdapter[Any] = pydantic.TypeAdapter(kind)
    aliases = list(_aliases(adapter.core_schema))
    if not _BY_NAME and not all(written in read for written, read in aliases):
        raise TypeError(
            f"{kind.__name__} has a field whose validation and serialization aliases differ; "
            f"this requires Pydantic 2.11 or later, but {pydantic.VERSION} is installed"
        )
    return adapter, all(written is None or written in read for written, read in aliases)


def _aliases(schema: Any) -> Iterator[tuple[str | None, list[Any]]]:
    """For each aliased field in a core schema, the alias that it is written with and those that it is read by."""
    if isinstance(schema, dict):
        if schema.get("type") in ("model-field", "dataclass-field", "typed-dict-field"):
            written, read = schema.get("serialization_alias"), schema.get("validation_alias")
            choices = read if isinstance(read, list) and isinstance(read[0], list) else [read]
            if written or read:
                yield written, [each[0] if isinstance(each, list) and len(each) == 1 else each for each in choices]
        schema = list(schema.values())
    if isinstance(schema, (list, tuple)):
        for each in schema:
            yield from _aliases(each)


def _masked(original: Any, dumped: Any) -> bool:
    """Whether a secret in `original` became the mask in `dumped`. A field serializer may have revealed it instead."""
    if hasattr(original, "get_secret_value"):
        return bool(dumped == _MASK)
    if isinstance(original, dict) and isinstance(dumped, dict):
        return any(map(_masked, original.values(), dumped.values()))
    if isinstance(original, (list, tuple, set, frozenset)) and isinstance(dumped, list):
        return any(map(_masked, original, dumped))
    return False
