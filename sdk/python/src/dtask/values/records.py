"""Codecs of the classes that have named fields: dataclasses, TypedDicts and NamedTuples."""

from __future__ import annotations

import dataclasses
import inspect
from collections.abc import Callable, Collection, Mapping
from functools import partial
from typing import Any

from dtask.values.containers import read_each
from dtask.values.forms import WrongValue, step_to
from dtask.values.scalars import Codec, wrong

Fields = Mapping[str, Codec]


def _read_fields(fields: Fields, required: Collection[str], value: Any) -> dict[str, Any]:
    if type(value) is not dict:
        raise wrong("object", value)
    # The names come first, so that a union does not descend into a member that cannot match.
    if not value.keys() <= fields.keys():
        raise WrongValue("unknown field", step_to(min(value.keys() - fields.keys())))
    for name in required:
        if name not in value:
            raise WrongValue("required field is missing", step_to(name))
    found = {}
    for name, item in value.items():
        try:
            found[name] = fields[name].read(item)
        except WrongValue as error:
            raise error.within(step_to(name)) from None
    return found


def typed_dict(fields: Fields, required: frozenset[str]) -> Codec:
    def fits(value: Any) -> bool:
        if type(value) is not dict or not required <= value.keys():
            return False
        for name, item in value.items():
            if type(name) is not str or name not in fields or not fields[name].fits(item):
                return False
        return True

    ordered = sorted(required)
    return Codec(lambda value: _read_fields(fields, ordered, value), fits)


def named_tuple(kind: Any, fields: Fields, lenient: bool) -> Codec:
    """A NamedTuple is written as a list, and may lack trailing fields that have defaults."""
    least = len(fields) - len(kind._field_defaults)
    readers = [partial(_read_or_keep, field) if lenient else field.read for field in fields.values()]

    def read(value: Any) -> Any:
        if type(value) is not list or not least <= len(value) <= len(fields):
            raise wrong(f"a list of the {len(fields)} fields of {kind.__name__}", value)
        found = read_each(readers, value)
        return kind._make(found + [kind._field_defaults[name] for name in kind._fields[len(found) :]])

    return Codec(read, _attributes_fit(kind, fields))


def _read_or_keep(field: Codec, value: Any) -> Any:
    try:
        return field.read(value)
    except WrongValue:
        return value


def dataclass(kind: Any, fields: Fields) -> Codec:
    """A dataclass is made by its constructor, unless that needs a value that is not stored, such as an InitVar."""
    declared = dataclasses.fields(kind)
    defaults = {field.name: make for field in declared if (make := _default(field))}
    required = [field.name for field in declared if field.init and field.name not in defaults]
    later = [field.name for field in declared if not field.init]
    construct: Callable[..., Any] | None = kind
    if hasattr(kind, "__pydantic_fields__"):
        from dtask.pydantic_values import dataclass_builder

        construct = dataclass_builder(kind)
    elif not _accepts(kind, [field.name for field in declared if field.init]):
        construct = None
        required += [name for name in later if name not in defaults]

    def read(value: Any) -> Any:
        found = _read_fields(fields, required, value)
        if construct is None:
            made, assigned = kind.__new__(kind), {name: make() for name, make in defaults.items()} | found
        else:
            assigned = {name: found.pop(name) for name in later if name in found} if later else {}
            try:
                made = construct(**found)
            except (ValueError, TypeError, AssertionError) as error:
                raise WrongValue(f"{kind.__name__} does not accept these fields: {error}") from None
        for name, item in assigned.items():
            object.__setattr__(made, name, item)
        return made

    is_plain = construct is kind and _only_stores(kind, fields)
    return Codec(read, _attributes_fit(kind, fields) if is_plain else lambda _: False)


def _only_stores(kind: Any, names: Collection[str]) -> bool:
    """Whether no code of the class runs when it is constructed. A method that `dataclasses` generated has no file."""
    methods = [getattr(method, "__code__", None) for method in (kind.__new__, kind.__init__, kind.__setattr__)]
    attributes = [inspect.getattr_static(kind, name, None) for name in names]
    has_setter = any(inspect.isdatadescriptor(it) and not inspect.ismemberdescriptor(it) for it in attributes)
    is_generated = all(code is None or code.co_filename == "<string>" for code in methods)
    return is_generated and not has_setter and not hasattr(kind, "__post_init__")


def _default(field: dataclasses.Field[Any]) -> Callable[[], Any] | None:
    if field.default_factory is not dataclasses.MISSING:
        return field.default_factory
    return None if field.default is dataclasses.MISSING else lambda: field.default


def _accepts(kind: type, names: list[str]) -> bool:
    try:
        inspect.signature(kind).bind(**dict.fromkeys(names))
    except (TypeError, ValueError):
        return False
    return True


def _attributes_fit(kind: type, fields: Fields) -> Callable[[Any], bool]:
    tests = [(name, field.kinds, field.fits) for name, field in fields.items()]

    def fits(value: Any) -> bool:
        if type(value) is not kind:
            return False
        for name, kinds, test in tests:
            if type(held := getattr(value, name)) not in kinds and not test(held):
                return False
        return True

    return fits
