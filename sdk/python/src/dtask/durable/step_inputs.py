"""Hashes the input of a step or a loop, and refuses a body that could get data from its run in another way.

The input consists of the arguments, those of a `partial`, and the object of a method. Journals hold its hash, which
must therefore be the same in every process, version of Python and release of the SDK.
"""

from __future__ import annotations

import json
import marshal
import re
from collections import defaultdict, deque
from collections.abc import Callable, KeysView, Mapping, Sequence, ValuesView
from contextlib import suppress
from datetime import date, time, timedelta
from decimal import Decimal
from enum import Enum
from functools import lru_cache, partial
from pathlib import PurePath
from types import (
    BuiltinMethodType,
    FunctionType,
    MemberDescriptorType,
    MethodDescriptorType,
    MethodType,
    MethodWrapperType,
    ModuleType,
)
from typing import Any
from uuid import UUID

from dtask.context import Context
from dtask.durable.children import Child
from dtask.durable.entry_identity import of_body
from dtask.durable.outside import Outside
from dtask.middleware import signature_of
from dtask.spec import Call
from dtask.values.forms import JSON_SCALARS, is_pydantic, plain

# JSON writes these as strings, numbers or objects, so they get a tag.
_TAGGED = (Decimal, UUID, date, time, timedelta, PurePath, bytes, bytearray)
_SCALARS = (str, int, float, type(None), Enum, *_TAGGED)
_SEQUENCES = (list, tuple, deque, KeysView, ValuesView)
_METHODS = (MethodType, BuiltinMethodType, MethodWrapperType)
_FUNCTIONS = (FunctionType, MethodDescriptorType, partial, type, *_METHODS)
# Pydantic keeps the rest of a model's data in these.
_MODEL_DATA = ("__pydantic_extra__", "__pydantic_private__")
# `_form` treats these specially, also if they are records.
_SPECIAL = (*_SCALARS, *_SEQUENCES, *_FUNCTIONS, dict, set, frozenset, Call, Context, Child)
# JSON turns other keys into strings. Sorting fails if a dict also has string keys, so its first key shows them.
_CONVERTED_KEY = re.compile(r'\{"(?:[-0-9][-+.0-9e]*|-?Infinity|NaN|true|false|null)":')
_text = json.JSONEncoder(sort_keys=True, check_circular=False, separators=(",", ":")).encode


class Refused(Exception):
    """The message continues "the step `name` …", and ends with the remedy."""


class RunHandle:
    """The base of `Flow`, whose module imports this one. A handle is the same for all calls, so it is no input."""


class StepInput:
    """The input of one call. `caller` has the globals of the code that makes it, and `state` a loop's initial state."""

    def __init__(
        self,
        outside: Outside,
        caller: Mapping[str, Any],
        function: Callable[..., Any],
        arguments: Sequence[Any],
        named: Mapping[str, Any],
        state: Sequence[Any] = (),
    ) -> None:
        self._outside, self._caller, self._is_loop = outside, caller, bool(state)
        self._paths: dict[int, tuple[object, str]] = {}
        """The objects among the arguments that are outside the run. The body may assign their variables."""
        try:
            _, self._arguments, self._named = self._opened(function, arguments, named)
            self._is_constant = not self._named and JSON_SCALARS.issuperset(map(type, self._arguments))
            self._copy: bytes | None = None
            self._encoded = _text([self._arguments, {}]) if self._is_constant else self._encode_and_copy()
            self.fingerprint = of_body(_text(self._form(state)) + self._encoded if state else self._encoded)
        except Refused:
            raise
        except Exception as error:
            problem = "it contains itself or is nested too deeply" if isinstance(error, RecursionError) else error
            raise Refused(
                f"has an input that cannot be compared ({problem}); pass the id instead of a row. For a client or a "
                "wrapper, use it inside a module-level function, and pass that function"
            ) from None

    def _encode_and_copy(self) -> str:
        """Arguments that have only JSON's own types are their own form, so the encoders in C can do all the work."""
        try:
            # This comes first, because `marshal` can take exponential time for a value that contains itself.
            direct = _text([self._arguments, self._named])
        except Exception:
            encoded, self._copy = self._encode(), self._marshalled()
            return encoded
        # Unlike JSON, `marshal` refuses subclasses, such as enums and named tuples.
        self._copy = self._marshalled()
        return self._encode() if self._copy is None or _CONVERTED_KEY.search(direct) else direct

    def _marshalled(self) -> bytes | None:
        """A copy of the arguments if they have only built-in types. It takes a tenth of the time of `_encode`."""
        try:
            # Later versions of the format depend on reference counts.
            return marshal.dumps((list(self._arguments), dict(self._named)), 2)
        except ValueError:
            return None

    def has_changed(self) -> bool:
        """Whether the arguments differ from when the call was made. A loop's body may change its state."""
        if self._is_constant or (self._copy is not None and self._copy == self._marshalled()):
            return False
        try:
            return self._encode() != self._encoded
        except Exception:
            return True

    def _encode(self) -> str:
        return _text([self._form(list(self._arguments)), self._form(self._named) if self._named else {}])

    def _opened(
        self, function: Any, arguments: Sequence[Any], named: Mapping[str, Any]
    ) -> tuple[Any, Sequence[Any], Mapping[str, Any]]:
        """Moves the data that a callable has from its run into the arguments."""
        while isinstance(function, partial):
            function, arguments, named = function.func, (*function.args, *arguments), {**function.keywords, **named}
        if type(function) is FunctionType:
            self._check_captures(function)
            return function, arguments, named
        owner = function.__self__ if type(function) in _METHODS else function
        if owner is None or type(owner) in (ModuleType, MethodDescriptorType):
            return function, arguments, named
        if isinstance(owner, type):
            self._check_class(owner)
            return function, arguments if owner is function else (owner, *arguments), named
        if isinstance(owner, (RunHandle, Context)) or (path := self._path_of_owner(owner)) is None:
            self._check_class(type(owner))
            return function, (owner, *arguments), named
        # A decorator can turn a function into an object, and a step's function is never compared.
        is_function = owner is function and hasattr(owner, "__wrapped__")
        return function, arguments if is_function else (_tagged("outside", path), *arguments), named

    def _path_of_owner(self, owner: object) -> str | None:
        """The place of a method's object outside the run. It is then a client, whose state other runs change."""
        if isinstance(owner, _SCALARS):
            return None
        # A record that can be encoded is usually the run's data, for which a full search would be slow and would fail.
        if _is_record(type(owner)) and self._outside.path_of(owner, self._caller, is_quick=True) is None:
            with suppress(Exception):
                self._form(owner)
                return None
        return self._outside.path_of(owner, self._caller)

    def _check_captures(self, function: FunctionType) -> None:
        cells, has_defaults = function.__closure__ or (), function.__defaults__ or function.__kwdefaults__
        if not cells and not (has_defaults and ("<" in function.__qualname__ or vars(function))):
            return
        outside, caller = self._outside, self._caller
        if outside.variable_of(function, caller) is not None:
            return
        names = function.__code__.co_freevars
        captured = [name for name, it in zip(names, cells, strict=True) if outside.variable_of(it, caller) is None]
        if not (captured or has_defaults) or outside.path_of(function, caller) is not None:
            return
        captured = [it for it in captured if outside.path_of(cells[names.index(it)], caller) is None]
        if captured or has_defaults:
            problem = f"captures `{'`, `'.join(captured)}`" if captured else "has default values"
            values = ", ".join(it for it in captured if it != "flow") or "value"
            form = f"flow.step(name, function, {values})"
            if self._is_loop:
                form = f"flow.loop(name, initial, body, {values}) with `async def body(flow, state, {values})`"
            raise Refused(
                f"has a local function that {problem}, which a replay cannot compare; pass data as arguments and "
                f"return the new values, as in {form}"
            )

    def _check_class(self, kind: type) -> None:
        if "<locals>" in kind.__qualname__ and self._outside.path_of(kind, self._caller) is None:
            raise Refused(f"runs the local class {kind.__name__}, which can capture variables; define it in a module")

    def _form(self, value: Any) -> Any:
        """The JSON form of a value, with tags on the types that JSON alone would not tell apart."""
        kind: type = type(value)
        if kind in JSON_SCALARS:
            return value
        if kind is list or kind is dict:
            return self._items(value)
        if _is_plain_record(kind):
            return self._data(value)
        if isinstance(value, Enum):
            return _tagged(kind.__name__, value.name or value.value)
        if isinstance(value, _TAGGED):
            return _tagged(next(it for it in _TAGGED if isinstance(value, it)).__name__, plain(value, zones=True))
        if isinstance(value, defaultdict):
            raise Refused("has a defaultdict in its input, which even a read changes; pass dict() of it")
        if isinstance(value, (str, int, float, dict, set, frozenset, *_SEQUENCES)):
            form = value if isinstance(value, _SCALARS) else self._items(value)
            is_own_type = (state := _state(value)) or hasattr(kind, "_fields")
            return _tagged(kind.__name__, [form, self._items(state)]) if is_own_type else form
        return self._object(value)

    def _items(self, value: Any) -> Any:
        if isinstance(value, dict):
            return {
                key if type(key) is str else f"\0{_text(self._form(key))}": (
                    it if type(it) in JSON_SCALARS else self._form(it)
                )
                for key, it in value.items()
            }
        if isinstance(value, (set, frozenset)):
            return _tagged("set", sorted(_text(self._form(it)) for it in value))
        return [it if type(it) in JSON_SCALARS else self._form(it) for it in value]

    def _object(self, value: Any) -> Any:
        kind: type = type(value)
        if isinstance(value, Call):
            return _tagged("call", [value.type, value.payload.hex()])
        if isinstance(value, (RunHandle, Context, Child)):
            return _tagged("handle", value.name if isinstance(value, Child) else "")
        if isinstance(value, _FUNCTIONS):
            function, arguments, named = self._opened(value, (), {})
            return _tagged("function", [getattr(function, "__name__", ""), self._form([arguments, named])])
        if kind.__module__ in ("ipaddress", "fractions"):
            # The fields of a Pydantic model can have these types.
            return _tagged(kind.__name__, str(value))
        return self._data(value)

    def _data(self, value: Any) -> Any:
        kind: type = type(value)
        if id(value) not in self._paths:
            try:
                if _is_record(kind):
                    return _tagged(kind.__name__, self._items(_state(value)))
                if is_pydantic(kind):
                    return _tagged(kind.__name__, plain(value))
                raise TypeError(f"{kind.__name__} is not JSON serializable")
            except (TypeError, ValueError):
                if (path := self._outside.path_of(value, self._caller)) is None:
                    raise
                self._paths[id(value)] = value, path
        return _tagged("outside", self._paths[id(value)][1])


def _tagged(tag: str, form: object) -> dict[str, object]:
    return {f"\1{tag}": form}


def _is_record(kind: type) -> bool:
    return hasattr(kind, "__dataclass_fields__") or hasattr(kind, "model_fields")


@lru_cache(1_024)
def _is_plain_record(kind: type) -> bool:
    return _is_record(kind) and not issubclass(kind, (*_SPECIAL, RunHandle))


def _state(value: object) -> dict[str, Any]:
    """All the data of an object, also that which is private or which its declared fields leave out."""
    kind: type = type(value)
    slots, caches = _layout(kind)
    found: dict[str, Any] = getattr(value, "__dict__", {})
    if slots:
        found = {**found, **{it: getattr(value, it) for it in slots if hasattr(value, it)}}
    elif not caches and "__" not in "".join(found):
        return {**found}
    return {
        name: it
        for name, it in found.items()
        if name not in caches and (not name.startswith("__") or (name in _MODEL_DATA and it))
    }


@lru_cache(1_024)
def _layout(kind: type) -> tuple[list[str], set[str]]:
    """The slots of a class, and its cached properties, which a body sets by reading them."""
    members = [(base, name, type(it)) for base in kind.__mro__ for name, it in vars(base).items()]
    slots = [name for base, name, it in members if it is MemberDescriptorType and "__slots__" in vars(base)]
    return slots, {name for _, name, it in members if it.__name__ == "cached_property"}


def check_keywords(function: Any, named: Mapping[str, Any]) -> None:
    """Refuses a keyword that a step's function does not take, which is usually meant as an option of the step."""
    unknown, layer = set(named), function
    # A signature costs more than the rest of a replayed step, and lacks the parameters that a decorator adds.
    while unknown and (code := getattr(layer, "__code__", None)) is not None:
        unknown.difference_update(code.co_varnames[: code.co_argcount + code.co_kwonlyargcount])
        layer = getattr(layer, "__wrapped__", None)
    try:
        parameters = signature_of(function).parameters if unknown else {}
    except (TypeError, ValueError):
        # Some built-in functions have no signature.
        return
    if (unknown := unknown - parameters.keys()) and all(it.kind is not it.VAR_KEYWORD for it in parameters.values()):
        raise Refused(
            f"has the keyword argument `{min(unknown)}`, which its function does not take; correct it, or give the "
            "step an option as in flow.options(retries=3).step(name, function)"
        )


def check_loop_body(body: Callable[..., Any], arguments: Sequence[Any]) -> None:
    try:
        signature_of(body).bind("flow", "state", *arguments)
    except TypeError as error:
        raise Refused(
            f"cannot call its body with the flow, the state and its arguments ({error}); define "
            "`async def body(flow, state, *arguments)`, and call flow.loop(name, initial, body, *arguments)"
        ) from None
