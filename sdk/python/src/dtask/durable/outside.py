"""Finds the objects that a program holds outside its runs, such as a module's client or an app factory's variables.

A step may use these freely, because they are the same for all of its calls. Collections are not searched, because their
items may be the rows that a run works through.
"""

from __future__ import annotations

import inspect
import sys
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from functools import partial
from types import FunctionType, MethodType, ModuleType
from typing import Any

# Enough for `services.model.chat.completions`.
_DEPTH_MAX = 4
# These limit the time for a search that fails, and the memory for those that have succeeded.
_HOLDERS_MAX, _PLACES_MAX = 20_000, 1_000


class Outside:
    """The surroundings of one durable function. `caller` is always the globals of the code that makes a call."""

    def __init__(self, function: Callable[..., Any]) -> None:
        self._function, self._unwrapped = function, inspect.unwrap(function)
        self._places: dict[int, tuple[object, str, str]] = {}
        """For each object that a search has found, by its id: its holder, the attribute, and the whole path."""

    def variable_of(self, value: object, caller: Mapping[str, Any]) -> str | None:
        """The name of a global that has this value, or of a variable that the durable function captures."""
        for variables in self._roots(value, caller):
            # Another thread may add a variable.
            for name, it in list(variables.items()):
                if it is value:
                    return name
        return None

    def path_of(self, value: object, caller: Mapping[str, Any], *, is_quick: bool = False) -> str | None:
        """Like `variable_of`, but it also finds an attribute, such as `services.bank`. That is slow if there is none.

        With `is_quick`, it searches only instances and the modules that a variable names.
        """
        if (name := self.variable_of(value, caller)) is not None:
            return name
        if (place := self._places.get(id(value))) and _variables(place[0]).get(place[1]) is value:
            return place[2]
        level = [("", self._function), *(it for root in self._roots(value, caller) for it in list(root.items()))]
        if is_quick:
            level = [(path, it) for path, it in level if not (callable(it) or _is_leaf(it))]
        seen: dict[int, object] = {}
        for _ in range(_DEPTH_MAX):
            holders, level = level, []
            for path, holder in holders:
                if id(holder) not in seen and len(seen) < _HOLDERS_MAX:
                    seen[id(holder)] = holder
                    for name, it in list(_variables(holder).items()):
                        if it is value:
                            if len(self._places) >= _PLACES_MAX:
                                self._places.clear()
                            self._places[id(value)] = holder, name, f"{path}.{name}"
                            return f"{path}.{name}"
                        # This line runs for each variable of each module, in every step that is a record's method.
                        if not ((callable(it) or type(it).__module__ == "builtins") if is_quick else _is_leaf(it)):
                            level.append((f"{path}.{name}", it))
        return None

    def _roots(self, value: object, caller: Mapping[str, Any]) -> Iterable[Mapping[str, Any]]:
        own = getattr(self._unwrapped, "__globals__", caller)
        yield own
        if caller is not own:
            yield caller
        yield _variables(self._unwrapped)
        # A decorator gives its wrapper the module of the wrapped function.
        name = value.__module__ if type(value) is FunctionType else _variables(value).get("__module__")
        if (module := _variables(sys.modules.get(name or type(value).__module__))) is not own:
            yield module


def _is_leaf(value: object) -> bool:
    if type(value) is ModuleType:
        package = str(vars(value).get("__name__")).partition(".")[0]
        return package == "dtask" or package in sys.stdlib_module_names
    return type(value).__module__ == "builtins" and type(value) not in (FunctionType, MethodType, type)


def _variables(holder: Any) -> Mapping[str, Any]:
    """The attributes of an object, or the variables that a function captures and their cells. It runs no proxy's code."""
    if type(holder) is FunctionType:
        found = dict(vars(holder))
        for name, cell in zip(holder.__code__.co_freevars, holder.__closure__ or (), strict=True):
            found[f"<{name}>"] = cell
            with suppress(ValueError):
                found[name] = cell.cell_contents
        return found
    if type(holder) is MethodType:
        return {"self": holder.__self__, **_variables(holder.__func__)}
    if type(holder) is partial:
        arguments = {str(place): it for place, it in enumerate(holder.args)}
        return {**_variables(holder.func), **arguments, **holder.keywords}
    try:
        attributes: Mapping[str, Any] = (
            vars(holder) if issubclass(type(holder), type) else object.__getattribute__(holder, "__dict__")
        )
    except Exception:
        return {}
    return attributes
