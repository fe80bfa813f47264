"""Turns the options `on_finish` and `on_failure`, and the hooks of an app, into the fields of a task."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from dtask.app import App, TaskFunction

OPTIONS = ("on_finish", "on_failure")
# The options of a hook's declaration that the cluster can apply, and the task options that carry them.
_CARRIED = {"queue": "hook_queue", "retries": "hook_retries"}


def resolve(app: App | None, type: str, options: Mapping[str, Any]) -> Mapping[str, Any]:
    """Returns the options of a task with the app's hooks added, and with each hook replaced by its type."""
    if "on_finish" not in options and "on_failure" not in options and not (app and (app.on_finish or app.on_failure)):
        return options
    is_hook = app is not None and type in app.tasks and app.tasks[type].signature.is_hook
    resolved, functions = dict(options), []
    for option in OPTIONS:
        hook = options.get(option)
        if hook is None and app is not None and not is_hook:
            hook = getattr(app, option)
        found = _find(app, option, hook)
        if found is None or isinstance(found, str):
            resolved[option] = found
        else:
            _check(option, found)
            resolved[option] = found.type
            functions.append(found)
    for declared, option in _CARRIED.items():
        wanted = [it._options.get(declared) for it in functions]
        if wanted and options.get(option) is None:
            if wanted[0] != wanted[-1]:
                raise TypeError(
                    f"the hooks {functions[0].type!r} and {functions[1].type!r} of task {type!r} differ in {declared}, "
                    f"but a task's hooks share that option; declare the same value for both, or pass {option}="
                )
            resolved[option] = wanted[0]
    return resolved


def _find(app: App | None, option: str, hook: object) -> TaskFunction[..., Any, Any] | str | None:
    """Returns the function of a hook, or only its type if the function is in another program."""
    from dtask.app import TaskFunction
    from dtask.spec import Call

    if hook is None or hook is False:
        return None
    if isinstance(hook, TaskFunction):
        return hook
    if isinstance(hook, Call) and hook.app is None and not (hook.payload or hook.steps or hook.options or hook.durable):
        return hook.type
    if not isinstance(hook, str) or not hook:
        raise TypeError(f"option {option}: expected a task function, its type or False, not {hook!r}")
    if app is None:
        return hook
    if hook not in app.tasks:
        raise TypeError(
            f"option {option}: the app has no task {hook!r}; import the module that declares it, "
            f"or pass dtask.call({hook!r}) if another program handles it"
        )
    return app.tasks[hook]


def _check(option: str, hook: TaskFunction[..., Any, Any]) -> None:
    if hook.signature.is_durable:
        raise TypeError(f"option {option}: task {hook.type!r} is durable, and a hook cannot be; submit it from a hook")
    if not hook.signature.is_hook:
        raise TypeError(f"option {option}: task {hook.type!r} is not a hook; give it a dtask.Outcome parameter")
    given: dict[str, Any] = {**hook._options, **hook._when}
    if unusable := {name for name, value in given.items() if value is not None} - _CARRIED.keys():
        raise TypeError(
            f"option {option}: hook {hook.type!r} declares {min(unusable)}, "
            "but a hook can set only queue and retries; remove that option"
        )
