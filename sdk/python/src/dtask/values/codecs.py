"""Turns an annotation into its codec. This happens once, because workers read thousands of payloads a second."""

from __future__ import annotations

import builtins
import collections.abc
import dataclasses
import enum
import inspect
import sys
import types
import typing
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import cache, partial
from typing import Any, NamedTuple

from dtask.values import containers, records
from dtask.values.forms import JSON_SCALARS, is_json, is_pydantic
from dtask.values.scalars import Codec, literal, scalar

_UNIONS = (typing.Union, types.UnionType)
_MODEL_CONTAINERS = (typing.Annotated, *_UNIONS, list, tuple, set, frozenset, dict)
_QUALIFIERS = ("Required", "NotRequired", "ReadOnly", "Final")
_SELF = "<self>"
MARKS: dict[type, type] = {kind: type(kind.__name__, (kind,), {}) for kind in (str, int, float, list, dict)}


class Scope(NamedTuple):
    """The meaning of the names and type variables in an annotation."""

    names: Mapping[str, Any] = {}
    variables: Mapping[Any, Codec] = {}

    @classmethod
    def of(cls, owner: Any, arguments: Sequence[Codec] = ()) -> Scope:
        """The scope of a class, alias or function that has these type arguments."""
        module = getattr(owner, "__globals__", None) or vars(sys.modules.get(owner.__module__, builtins))
        parameters = {parameter.__name__: parameter for parameter in getattr(owner, "__type_params__", ())}
        # A class attribute comes late, because the default of a field may have the name of a type.
        own = {**getattr(owner, "__dict__", {}), getattr(owner, "__name__", ""): owner, _SELF: owner}
        names = collections.ChainMap(parameters, module, vars(builtins), own)
        return cls(names, dict(zip(getattr(owner, "__parameters__", ()), arguments, strict=False)))

    def resolve(self, annotation: Any) -> Any:
        """Evaluates an annotation that is a string or a forward reference."""
        while isinstance(annotation, (str, typing.ForwardRef)):
            module = sys.modules.get(getattr(annotation, "__forward_module__", None) or "")
            source: Any = getattr(annotation, "__forward_arg__", annotation)
            try:
                annotation = eval(source, {}, collections.ChainMap(vars(module) if module else {}, {**self.names}))
            except NameError as error:
                raise undefined(error) from None
        return annotation


def undefined(error: NameError) -> TypeError:
    return TypeError(
        f"cannot evaluate an annotation: {error}; define or import it at module level, outside `if TYPE_CHECKING:`"
    )


class Codecs:
    """Makes codecs.

    With `exact`, an int for a float stays an int. With `lenient`, a NamedTuple takes items that contradict its
    annotations. With `marking`, a value that is annotated as a key of `MARKS` is read as that subclass, which tells
    it from a value under `Any`.
    """

    def __init__(self, *, exact: bool = False, lenient: bool = False, marking: bool = False) -> None:
        self._exact, self._lenient, self._marking = exact, lenient, marking
        self._classes: set[Any] = set()
        self._has_union = False
        self._any = Codec(lambda value: value, is_json, JSON_SCALARS)
        self._named: dict[tuple[Any, ...], Codec] = {}

    def of(self, annotation: Any, scope: Scope) -> Codec:
        """Raises TypeError for a type that JSON cannot carry. Fields of a class are examined at its first use."""
        if isinstance(annotation, (str, typing.ForwardRef)):
            resolved = scope.resolve(annotation)
            if typing.get_origin(resolved) is None:
                return self.of(resolved, scope)
            # An alias such as `Tree = list["Tree"]` contains itself.
            return self._deferred((repr(annotation), id(scope)), lambda: self.of(resolved, scope))
        if annotation is Any or annotation is object:
            return self._any
        if isinstance(annotation, typing.NewType):
            return self.of(annotation.__supertype__, scope)
        if isinstance(annotation, typing.TypeVar):
            allowed = annotation.__constraints__ or (annotation.__bound__ or Any,)
            return scope.variables.get(annotation) or self._variable(allowed, scope)
        self._note(annotation)
        if _only_models(annotation):
            return _pydantic(annotation)
        origin, arguments = typing.get_origin(annotation), typing.get_args(annotation)
        kind: Any = type(None) if annotation is None else origin or annotation
        # By name: those of typing_extensions are other objects on older Pythons.
        special = None if isinstance(kind, type) else getattr(kind, "_name", None)
        if origin is typing.Annotated or special in _QUALIFIERS:
            return self.of(arguments[0] if arguments else Any, scope)
        if special == "LiteralString":
            return self.of(str, scope)
        if special == "Self" and isinstance(owner := scope.names.get(_SELF), type):
            return self.of(owner, scope)
        if special == "Literal":
            return self._marked(literal(arguments))
        if origin in _UNIONS:
            # A reference to an alias stays unresolved, because the alias may contain this union.
            return self._union([one if typing.get_origin(it := scope.resolve(one)) else it for one in arguments], scope)
        parts = [self.of(argument, scope) for argument in arguments if argument not in (Ellipsis, ())]
        if type(kind).__name__ == "TypeAliasType":
            return self._deferred((kind, *parts), lambda: self.of(kind.__value__, Scope.of(kind, parts)))
        if not isinstance(kind, type):
            raise TypeError(f"cannot decode JSON into {annotation!r}")
        if _is_record(kind):
            return self._deferred((kind, *parts), lambda: self._marked(self._record(kind, parts)))
        return self._marked(self._class(annotation, kind, parts))

    def _marked(self, codec: Codec) -> Codec:
        def read(value: Any) -> Any:
            found = codec.read(value)
            return MARKS[type(found)](found) if type(found) in MARKS else found

        return codec._replace(read=read) if self._marking else codec

    def is_other_member(self, sent: Any, got: Any) -> bool:
        """Whether the annotation has a union, and names a class that `sent` has and `got` lacks."""
        return self._has_union and any(it in self._classes and not isinstance(got, it) for it in type(sent).__mro__)

    def _note(self, annotation: Any) -> None:
        """Records the classes and unions of an annotation, including those that only Pydantic reads."""
        parts = [it for it in typing.get_args(annotation) if it is not type(None)]
        kind = typing.get_origin(annotation) or annotation
        self._has_union |= kind in _UNIONS and len(parts) > 1
        if type(kind).__name__ == "TypeAliasType" and kind not in self._classes:
            self._classes.add(kind)
            with suppress(NameError):
                parts.append(kind.__value__)
        elif isinstance(kind, type) and kind not in self._classes:
            self._classes.add(kind)
            if _only_models(kind):
                model: Any = kind
                parts += [it.annotation for it in model.model_fields.values()]
                parts.append(getattr(model, "__pydantic_generic_metadata__", {}).get("origin"))
        for part in parts:
            self._note(part)

    def _class(self, annotation: Any, kind: type, parts: list[Codec]) -> Codec:
        if is_pydantic(kind) and not issubclass(kind, enum.Enum):
            if kind.__module__.startswith("pydantic") or not issubclass(kind, (Mapping, list, tuple, set, frozenset)):
                return _pydantic(annotation)
        if codec := scalar(kind, self._exact):
            return codec
        if issubclass(kind, tuple) and parts and typing.get_args(annotation)[-1] is not Ellipsis:
            return containers.fixed_tuple(parts)
        first, second, *_ = *(parts or self._inherited_arguments(kind)), self._any, self._any
        if issubclass(kind, Mapping):
            return containers.mapping(kind, first, second)
        if issubclass(kind, collections.abc.Iterable):
            return containers.items(kind, first)
        raise TypeError(
            f"cannot decode JSON into {annotation!r}; "
            "use a dataclass, a TypedDict, a Pydantic 2 model or a built-in type"
        )

    def _inherited_arguments(self, kind: type) -> list[Codec]:
        """The codecs of `int` for `class Ids(list[int])`."""
        arguments = next(filter(None, map(typing.get_args, getattr(kind, "__orig_bases__", ()))), ())
        # An argument may refer to the class itself.
        makers = [partial(self.of, argument, Scope.of(kind)) for argument in arguments if argument is not Ellipsis]
        return [self._deferred((kind, place), make) for place, make in enumerate(makers)]

    def _variable(self, allowed: Sequence[Any], scope: Scope) -> Codec:
        return self._deferred(tuple(map(repr, allowed)) + tuple(allowed), lambda: self._union([*allowed], scope))

    def _union(self, members: list[Any], scope: Scope) -> Codec:
        if len(others := [one for one in members if one is not type(None)]) < len(members):
            return containers.optional(self._union(others, scope))
        if len(members) == 1:
            return self.of(members[0], scope)
        self._has_union = True
        name = " | ".join(one.__name__ if type(one) is type else str(one) for one in members)
        # Pydantic chooses among models, because it knows their discriminators and which one fits best.
        if len(models := tuple(filter(_only_models, members))) > 1:
            members = [typing.Union[models] if one is models[0] else one for one in members]  # noqa: UP007
        return containers.union([self.of(one, scope) for one in members], name, _keeps_fields, self._exact)

    def _deferred(self, key: tuple[Any, ...], make: Callable[[], Codec]) -> Codec:
        """A codec that is made at its first use and only once, because a type may contain itself."""
        if key not in self._named:
            made = cache(make)
            self._named[key] = Codec(lambda value: made().read(value), lambda value: made().fits(value))
        return self._named[key]

    def _record(self, kind: Any, arguments: Sequence[Codec]) -> Codec:
        hints = {name: (hint, scope) for name, hint, scope in self._hints(kind, arguments)}
        if hasattr(kind, "__required_keys__"):
            resolved = {name: scope.resolve(hint) for name, (hint, scope) in hints.items()}
            required = [name for name, hint in resolved.items() if _is_required(hint, name in kind.__required_keys__)]
            fields = {name: self.of(resolved[name], scope) for name, (_, scope) in hints.items()}
            return records.typed_dict(fields, frozenset(required))
        if is_tuple := issubclass(kind, tuple):
            defaults = {name: kind._field_defaults.get(name, ...) for name in kind._fields}
        else:
            defaults = {field.name: field.default for field in dataclasses.fields(kind)}
        hints = dict.fromkeys(defaults, (Any, Scope())) | hints
        fields = {name: self.field(hints[name][0], hints[name][1], default) for name, default in defaults.items()}
        return records.named_tuple(kind, fields, self._lenient) if is_tuple else records.dataclass(kind, fields)

    def field(self, annotation: Any, scope: Scope, default: object) -> Codec:
        """The codec of a field or parameter. One whose default is None accepts None, whatever its annotation."""
        codec = self.of(scope.resolve(annotation), scope)
        return containers.optional(codec) if default is None else codec

    def _hints(self, kind: Any, arguments: Sequence[Codec]) -> Iterator[tuple[str, Any, Scope]]:
        """Each field's annotation with the scope of the class that declares it. Later ones replace earlier ones."""
        scope, inherited = Scope.of(kind, arguments), {}
        for base in reversed(vars(kind).get("__orig_bases__", kind.__bases__)):
            if isinstance(origin := typing.get_origin(base) or base, type) and _is_record(origin):
                parts = [self.of(argument, scope) for argument in typing.get_args(base)]
                for name, hint, base_scope in self._hints(origin, parts):
                    inherited[name] = hint
                    yield name, hint, base_scope
        for name, hint in _annotations(kind).items():
            # A TypedDict repeats the annotations of its bases.
            if not (hasattr(kind, "__required_keys__") and inherited.get(name) == hint):
                yield name, hint, scope


def _annotations(kind: type) -> dict[str, Any]:
    if sys.version_info >= (3, 14):
        import annotationlib

        return annotationlib.get_annotations(kind, format=annotationlib.Format.FORWARDREF)
    return inspect.get_annotations(kind)


def _is_record(kind: type) -> bool:
    is_dataclass = dataclasses.is_dataclass(kind) and not issubclass(kind, enum.Enum)
    return is_dataclass or hasattr(kind, "__required_keys__") or (issubclass(kind, tuple) and hasattr(kind, "_make"))


def _is_required(hint: Any, default: bool) -> bool:
    """A TypedDict's own `__required_keys__` overlooks a qualifier in a postponed annotation."""
    origin = typing.get_origin(hint)
    if (name := getattr(origin, "_name", "")) in ("Required", "NotRequired"):
        return name == "Required"
    is_wrapper = origin is typing.Annotated or name == "ReadOnly"
    return _is_required(typing.get_args(hint)[0], default) if is_wrapper else default


def _only_models(annotation: Any) -> bool:
    """Whether the annotation consists of Pydantic models, perhaps with None, in unions and collections."""
    origin, arguments = typing.get_origin(annotation), typing.get_args(annotation)
    if origin is None:
        return is_pydantic(annotation) and hasattr(annotation, "model_fields")
    parts = arguments[:1] if origin is typing.Annotated else arguments[1:] if origin is dict else arguments
    parts = tuple(part for part in parts if part is not type(None) and part is not Ellipsis)
    return origin in _MODEL_CONTAINERS and bool(parts) and all(map(_only_models, parts))


def _pydantic(annotation: Any) -> Codec:
    from dtask import pydantic_values

    return Codec(pydantic_values.reader(annotation), lambda _: False)


def _keeps_fields(found: Any, value: Any) -> bool:
    """False for a Pydantic model that has ignored a field of the JSON object that it was read from."""
    if not (isinstance(value, dict) and is_pydantic(type(found)) and hasattr(found, "model_dump")):
        return True
    kept = found.model_dump(mode="json", by_alias=True)
    return not isinstance(kept, dict) or value.keys() <= kept.keys() | type(found).model_fields.keys()
