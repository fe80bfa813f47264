"""What a caller may say about a task, by Python's words, as the protocol's TaskSpec."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING, Any, Generic, TypeVar

from dtask import by_name, hooks, values
from dtask.errors import ValueRefused
from dtask.option_values import converter, named
from dtask.task_fields import FIELDS
from dtask.task_fields import Options as Options
from dtask.task_fields import ScheduleOptions as ScheduleOptions
from dtask.task_fields import StepOptions as StepOptions
from dtask.v1 import types_pb2 as t

if TYPE_CHECKING:
    from dtask.app import App
    from dtask.words import Words

R = TypeVar("R")

# The field that each option sets, and the function that converts its value.
_FIELDS = {it.option: (name, converter(name, it)) for name, it in FIELDS.items() if it.option}
_LABEL_OPTIONS = ("tags", "require", "prefer")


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
    _is_by_name: bool = field(default=False, compare=False, repr=False, kw_only=True)
    _refusal: str | None = field(default=None, compare=False, repr=False, kw_only=True)
    """Why no task may be created from the call. See `deferred`."""

    def __post_init__(self) -> None:
        # The calls of a function share this dict, and an iterator would be empty for all but the first of them.
        options: Any = self.options
        for name, value in options.items():
            if hasattr(value, "__next__"):
                options[name] = list(value)

    def as_durable(self) -> Call[R]:
        """The same call as a durable task, for `dtask.call(...)` of a durable function that you cannot import."""
        return replace(self, durable=True)

    def spec(self, id: str, **more: Any) -> t.TaskSpec:
        """The protocol's form. Of `more`, what is None counts as not given."""
        return self.spec_with(id, override(self.options, more))

    def spec_with(self, id: str, options: Mapping[str, Any]) -> t.TaskSpec:
        """The protocol's form, with `options` instead of the call's own."""
        self._check_values()
        given = submit_fields(hooks.resolve(self._hook_app(), self.type, options))
        if self.durable:
            given["durable"] = True
        spec = t.TaskSpec(id=id, type=self.type, payload=self.payload, steps=self.steps, **given)
        # The cluster refuses the other options that have no effect. It accepts these, which stored tasks may have.
        if spec.timezone and not spec.cron_expr and spec.timezone != "UTC":
            raise ValueError(f"option timezone: {spec.timezone!r} has no effect without cron=; use cron=, or remove it")
        if "unique" in given and spec.overlap == t.OVERLAP_BUFFER_LATEST:
            raise ValueError(
                'unique= keeps the first payload, but overlap="buffer_latest" asks for the last; '
                'to debounce, pass only key=, overlap="buffer_latest" and delay='
            )
        if spec.traceparent and (spec.cron_expr or spec.every):
            raise ValueError("option traceparent: it has no effect on a schedule; remove it")
        return spec

    def _check_values(self) -> None:
        if self._refusal is not None:
            raise ValueRefused(self._refusal)

    def _with_declared_steps(self, client: Words) -> Call[R]:
        """A workflow with the declared options of the steps that are calls by name."""
        return self

    def _hook_app(self) -> App | None:
        """The app whose hooks the task gets."""
        return self.app

    def merged(self, given: Mapping[str, Any]) -> dict[str, Any]:
        """The `id`, `at`, `delay` and options of a submit. Values in `given` take precedence unless they are None."""
        return override({**self.options, **self.when} if self.when else self.options, given)


def deferred(refusal: ValueRefused) -> str:
    """Raises the refusal of an argument, unless a durable function is running.

    Its journal may have recorded the call without exact values, so there only a new task is refused.
    """
    # That module imports this one.
    from dtask.context import current

    if (context := current.get()) is None or context._flow is None:
        raise refusal
    return str(refusal)


def override(options: Mapping[str, Any], given: Mapping[str, Any]) -> dict[str, Any]:
    """`options` with the values of `given` that are not None. `at` and `delay` replace each other, and labels merge."""
    merged = dict(options)
    if given.get("at") is not None:
        merged.pop("delay", None)
    elif given.get("delay") is not None:
        merged.pop("at", None)
    for name, value in given.items():
        if value is not None:
            merged[name] = list(value) if hasattr(value, "__next__") else value
            if name in _LABEL_OPTIONS:
                merged |= _merged_labels(options, given)
    if "at" in merged:
        check_start(merged)
    return merged


def layered(earlier: Mapping[str, Any], later: Mapping[str, Any]) -> Any:
    """Like `override`, but an option that is None in `later` becomes unset."""
    return {**earlier, **later, **_merged_labels(earlier, later)}


def _merged_labels(earlier: Mapping[str, Any], later: Mapping[str, Any]) -> dict[str, Any]:
    both = (it for it in _LABEL_OPTIONS if isinstance(earlier.get(it), Mapping) and isinstance(later.get(it), Mapping))
    return {option: {**earlier[option], **later[option]} for option in both}


def check_start(options: Mapping[str, Any]) -> None:
    """Raises ValueError if the options give two start times."""
    if options.get("at") is not None and options.get("delay") is not None:
        raise ValueError("the options at= and delay= contradict each other; pass only one of them, or None for the other")


def fields(options: Mapping[str, Any]) -> dict[str, Any]:
    """Options as the protocol's fields. An option that is None has the cluster's default."""
    found = {}
    for name, value in options.items():
        target = field_name(name)
        if value is not None:
            found[target] = named(name, _FIELDS[name][1], value)
    return found


def submit_fields(options: Mapping[str, Any]) -> dict[str, Any]:
    """Like `fields`, but refuses an empty queue or key. A child is not checked, because old runs must still replay."""
    found = fields(options)
    for option in ("queue", "key"):
        if found.get(option) == "":
            raise ValueError(f"option {option}: the value is empty; pass None to leave it unset")
    return found


def field_name(option: str) -> str:
    """The field of the protocol's TaskSpec that an option sets."""
    if option in ("retry_on", "no_retry_on"):
        raise TypeError(f"the worker applies the option {option}, so only @app.task can set it")
    if option not in _FIELDS:
        raise TypeError(f"unknown option {option!r}; expected one of {', '.join(_FIELDS)}")
    return _FIELDS[option][0]


def call(type: str, *positional: Any, **arguments: Any) -> Call[Any]:
    """A call of a task whose function is elsewhere, perhaps in another language.

    The client of an app that declares the type adds the declared options. Otherwise the cluster's defaults apply: the
    queue "default" and 3 retries. Positional arguments require a declaration in this process.
    """
    try:
        payload, refusal = by_name.payload(type, positional, arguments), None
    except ValueRefused as error:
        # Without a declaration, only the submit knows whether its app checks values.
        refusal = deferred(error) if by_name.is_declared(type) else str(error)
        payload = by_name.payload(type, positional, arguments, is_checked=False)
    return Call(type, payload, _is_by_name=True, _refusal=refusal)
