"""Connects `dtask.call("type")` with the declaration of that type, if this process has one."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from dataclasses import replace
from typing import TYPE_CHECKING, Any
from weakref import WeakSet

from dtask import hooks, values
from dtask.notices import warn_once
from dtask.task_fields import StepOptions
from dtask.values.forms import is_json

if TYPE_CHECKING:
    from dtask.app import App, TaskFunction
    from dtask.spec import Call, R

_functions: dict[str, WeakSet[TaskFunction[..., Any, Any]]] = {}


def register(function: TaskFunction[..., Any, Any]) -> None:
    _functions.setdefault(function.type, WeakSet()).add(function)


def payload(type: str, positional: tuple[Any, ...], named: dict[str, Any], *, is_checked: bool = True) -> bytes:
    """A payload has its arguments by name, so positional ones need the function's signature."""
    with suppress(RecursionError):
        if not positional and is_json(named):
            return values.to_json(named) if named else b""
    signatures = [it.signature if is_checked else it.signature.unchecked for it in _functions.get(type, ())]
    found = {it.payload(positional, named) if positional else it.encode(dict(named)) for it in signatures}
    if len(found) != 1 and not positional:
        return values.to_unknown_reader(named) if is_checked else values.to_json(named)
    if len(found) != 1:
        problem = "has several declarations of it" if found else "does not declare it"
        raise TypeError(
            f"the parameter names of {type!r} are unknown, because this process {problem}; pass keyword arguments"
        )
    return found.pop()


def resolve(call: Call[R], app: App | None, given: Mapping[str, Any], *, is_submit: bool = False) -> Call[R]:
    """Adds the options that `app` declares, and warns about declared options that still do not apply.

    Another app may belong to another cluster, so its options are never used. A schedule or a child gets only the step
    options, because it would be refused with some of the others.
    """
    if not call._is_by_name or call.type not in _functions:
        return call
    own = call.merged(given).keys()
    function = app.tasks.get(call.type) if app else None
    added: Any = {}
    if function:
        added = {name: it for name, it in function._options.items() if name in StepOptions.__optional_keys__}
    if function and is_submit:
        # A program that submits only by name may not have imported the hook.
        with suppress(TypeError):
            added = hooks.resolve(app, call.type, {**function._options, **dict.fromkeys(own & hooks.OPTIONS, False)})
    for declaration in [function] if function else _functions[call.type]:
        if lost := ", ".join(sorted(declaration._options.keys() - own - added.keys())):
            problem = f"this call by name gets the default instead of the declared value for {lost}"
            warn_once("by name", call.type, f"{problem}; use function.call(arguments), or pass those options")
    if function is None:
        return call
    return replace(call, options=added | call.options, durable=call.durable or function.signature.is_durable)
