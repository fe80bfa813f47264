"""What a caller may say about a task, by Python's words, as the protocol's TaskSpec."""

from __future__ import annotations

import warnings
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING, Any, Generic, TypeVar

from dtask import hooks, values
from dtask.errors import LEVEL_3_MARK
from dtask.option_values import converter, named
from dtask.task_fields import FIELDS, LEVEL_3_FIELDS
from dtask.task_fields import Options as Options
from dtask.task_fields import ScheduleOptions as ScheduleOptions
from dtask.task_fields import StepOptions as StepOptions
from dtask.v1 import types_pb2 as t

if TYPE_CHECKING:
    from dtask.app import App

R = TypeVar("R")

# The field that each option sets, and the function that converts its value.
_FIELDS = {it.option: (name, converter(name, it)) for name, it in FIELDS.items() if it.option}


@dataclass(frozen=True)
class Call(Generic[R]):
    """A call of a task, to be submitted or scheduled: which type, with what, and how it is run."""

    type: str
    payload: bytes = b""
    options: Options = field(default_factory=lambda: Options())
    reader: values.Reader = lambda value: value
    """Turns the result that comes back into what the function returned."""
    steps: Sequence[t.Step] = ()
    when: Mapping[str, Any] | None = field(default=None, repr=False)
    """The `id`, `at` and `delay` of its submit, if `function.options(...)` set any."""
    app: App | None = field(default=None, compare=False, repr=False)
    durable: bool = field(default=False, repr=False, kw_only=True)

    def __post_init__(self) -> None:
        # The calls of a function share this dict, and an iterator would be empty for all but the first of them.
        options: Any = self.options
        for name, value in options.items():
            if isinstance(value, Iterator):
                options[name] = list(value)

    def as_durable(self) -> Call[R]:
        """The same call as a durable task, for `dtask.call(...)` of a durable function that you cannot import."""
        return replace(self, durable=True)

    def spec(self, id: str, **more: Any) -> t.TaskSpec:
        """The protocol's form. Of `more`, what is None counts as not given."""
        return self.spec_with(id, override(self.options, more))

    def spec_with(self, id: str, options: Mapping[str, Any]) -> t.TaskSpec:
        """The protocol's form, with `options` instead of the call's own."""
        given = fields(hooks.resolve(self._hook_app(), self.type, options))
        if self.durable:
            given["durable"] = True
        spec = t.TaskSpec(id=id, type=self.type, payload=self.payload, steps=self.steps, **given)
        if not LEVEL_3_FIELDS.isdisjoint(given) or any(step.HasField("lost_retries") for step in self.steps):
            spec.notify[LEVEL_3_MARK] = ""
        # The cluster refuses the other options that have no effect, but it ignores this one, and programs pass it.
        if spec.timezone and not spec.cron_expr and spec.timezone != "UTC":
            warnings.warn(f"option timezone: {spec.timezone!r} has no effect without cron=; use cron= or remove it")
        return spec

    def _hook_app(self) -> App | None:
        """The app whose hooks the task gets."""
        return self.app

    def merged(self, given: Mapping[str, Any]) -> dict[str, Any]:
        """The `id`, `at`, `delay` and options of a submit. Values in `given` take precedence unless they are None."""
        return override({**self.options, **self.when} if self.when else self.options, given)


def override(options: Mapping[str, Any], given: Mapping[str, Any]) -> dict[str, Any]:
    """`options` with the values of `given` that are not None. `at` and `delay` replace each other."""
    merged = dict(options)
    if given.get("at") is not None:
        merged.pop("delay", None)
        check_start(given)
    elif given.get("delay") is not None:
        merged.pop("at", None)
    for name, value in given.items():
        if value is not None:
            merged[name] = list(value) if isinstance(value, Iterator) else value
    return merged


def check_start(options: Mapping[str, Any]) -> None:
    """Raises ValueError if the options give two start times."""
    if options.get("at") is not None and options.get("delay") is not None:
        raise ValueError("the options at= and delay= contradict each other; pass only one of them")


def fields(options: Mapping[str, Any]) -> dict[str, Any]:
    """Options as the protocol's fields. An option that is None has the cluster's default."""
    found = {}
    for name, value in options.items():
        target = field_name(name)
        if value is not None:
            found[target] = named(name, _FIELDS[name][1], value)
    return found


def field_name(option: str) -> str:
    """The field of the protocol's TaskSpec that an option sets."""
    if option in ("retry_on", "no_retry_on"):
        raise TypeError(f"the worker applies the option {option}, so only @app.task can set it")
    if option not in _FIELDS:
        raise TypeError(f"unknown option {option!r}; expected one of {', '.join(_FIELDS)}")
    return _FIELDS[option][0]


def option_name(target: str) -> str:
    """The option that sets a field of the protocol's TaskSpec."""
    return FIELDS[target].option or target


def call(type: str, **arguments: Any) -> Call[Any]:
    """A call of a task whose function is elsewhere, perhaps in another language."""
    return Call(type, values.to_json(arguments) if arguments else b"")
