"""Connects `dtask.call("type")` with the declaration of that type, if this process has one."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import TYPE_CHECKING, Any
from weakref import WeakSet

from dtask import hooks, values

if TYPE_CHECKING:
    from dtask.app import App, TaskFunction
    from dtask.spec import Call, R
    from dtask.words import Words

_functions: dict[str, WeakSet[TaskFunction[..., Any, Any]]] = {}


def register(function: TaskFunction[..., Any, Any]) -> None:
    _functions.setdefault(function.type, WeakSet()).add(function)


def is_declared(type: str) -> bool:
    return bool(_functions.get(type))


def payload(type: str, positional: tuple[Any, ...], named: dict[str, Any], *, is_checked: bool = True) -> bytes:
    """A payload has its arguments by name, so positional ones need the function's signature."""
    signatures = [it.signature if is_checked else it.signature.unchecked for it in _functions.get(type, ())]
    found = {it.payload(positional, named) if positional else it.encode(dict(named)) for it in signatures}
    if len(found) != 1 and not positional:
        if not named:
            return b""
        advice = f"annotations count only if this process imports the function of {type!r}, and no other of that name"
        return values.to_unknown_reader(named, "", advice) if is_checked else values.to_json(named)
    if len(found) != 1:
        problem = "has several declarations of it" if found else "does not declare it"
        raise TypeError(
            f"the parameter names of {type!r} are unknown, because this process {problem}; pass keyword arguments"
        )
    return found.pop()


def resolve(call: Call[R], client: Words, given: Mapping[str, Any]) -> Call[R]:
    """A call by name, or a workflow with such calls, with the options and hooks that `function.call()` would have."""
    if not call._is_by_name:
        return call
    if call.steps:
        return call._with_declared_steps(client)
    call = for_app(call, client._app)
    if (function := declaration(call.type, client._app, client._nodes._servers)) is None:
        return call
    replaced = dict.fromkeys((it for it in hooks.OPTIONS if call.merged(given).get(it) is not None), False)
    return declared(call, function, hooks.resolve(function.app, call.type, {**function._options, **replaced}))


def for_app(call: Call[R], app: App | None) -> Call[R]:
    """An app without exact values accepts any call by name that has a JSON form."""
    return replace(call, _refusal=None) if call._refusal and app and app._exact_values is False else call


def declared(call: Call[R], function: TaskFunction[..., Any, Any], options: Any) -> Call[R]:
    """The call with these options of its declaration."""
    # That module imports this one.
    from dtask.spec import layered

    durable = call.durable or function.signature.is_durable
    return replace(call, options=layered(options, call.options), durable=durable, _is_by_name=False)


def declaration(type: str, app: App | None, servers: Sequence[str]) -> TaskFunction[..., Any, Any] | None:
    """The function of `app`, or else that of another app of this process, unless that names another cluster."""
    if app is not None and type in app.tasks:
        return app.tasks[type]
    found = [it for it in _functions.get(type, ()) if not any(it.app._given) or {*it.app.access.servers} & {*servers}]
    options = [(hooks.resolve(it.app, type, it._options), it.signature.is_durable) for it in found[1:] and found]
    if any(it != options[0] for it in options):
        raise TypeError(
            f"several apps declare the type {type!r} with different options; "
            "use function.call(arguments), or the client of the app that you mean"
        )
    return found[0] if found else None
