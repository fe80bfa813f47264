"""What a caller may say about a task, by Python's words, as the protocol's TaskSpec."""

from __future__ import annotations

import warnings
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime
from typing import TYPE_CHECKING, Any, Generic, Literal, TypedDict, TypeVar

from dtask import values
from dtask.option_values import choice, count, expression, flag, key, mapping, named, span, text, texts
from dtask.times import Duration, microseconds
from dtask.v1 import types_pb2 as t

if TYPE_CHECKING:
    from dtask.app import App

R = TypeVar("R")


class StepOptions(TypedDict, total=False):
    """How a task or a step is run. What is left out has the cluster's default, given in brackets."""

    queue: str
    """The line that its runs stand in ("default")."""
    priority: int
    """0 to 9, 9 goes first (5)."""
    retries: int
    """Further attempts after the first (3)."""
    retry_delay: Duration
    """The wait before the first retry; it doubles from there (1 s)."""
    retry_delay_max: Duration
    """The longest wait before a retry (10 min)."""
    backoff: Literal["fixed", "exponential"]
    timeout: Duration
    """The longest that one attempt may run (24 h)."""
    key: str
    """Tasks of a queue that share it run one at a time."""
    queue_timeout: Duration
    """It fails when it has waited this long for a worker."""
    delivery: Literal["at_least_once", "at_most_once"]
    """Whether an attempt may follow one whose end nobody knows ("at_least_once")."""
    require: Mapping[str, str]
    """Labels that its worker must have."""
    prefer: Mapping[str, str]
    """Labels that choose among the workers that have room."""
    slots: int
    """How many of a worker's slots it takes (1)."""
    on_upstream_failure: Literal["skip", "run", "fail", "only"]
    """What follows when something before it has not succeeded ("skip"); "only" makes it a clean-up."""


class Options(StepOptions, total=False):
    """How a task is run, as a whole."""

    deadline: Duration
    """A run fails when it has not ended this long after its time, retries included."""
    broadcast: bool
    """It runs on every worker that could run it."""
    after_task: str | Sequence[str]
    """Ids of tasks whose ends it waits for, and whose results it is given."""
    notify: Mapping[Literal["failure", "recovered", "late", "missed", "overlap", "default"], str]
    """URLs that are sent a POST (the cluster's defaults). {"default": "none"} opts out of the defaults."""
    late_after: Duration
    """A run is late when it has not started this long after its time (10 min)."""
    retain: Duration
    """History forgets a run this long after its end, or never with "forever" (the cluster's default)."""
    name: str
    """For people (the id)."""
    owner: str
    tags: Mapping[str, str]
    traceparent: str
    """W3C trace context, which every attempt receives. Schedules ignore it."""
    tracestate: str


class ScheduleOptions(Options, total=False):
    """When a schedule fires, beyond `cron` and `every`."""

    timezone: str
    """The zone of `cron`, such as "Europe/Paris" ("UTC")."""
    starts_at: datetime
    ends_at: datetime
    except_dates: Sequence[str]
    """With `cron`: dates on which nothing fires, "2026-12-25" or each year's "12-25"."""
    max_runs: int
    jitter: Duration
    """Each run starts up to this long after its fire time."""
    every_from: Literal["start", "finish"]
    misfire: Literal["skip", "fire_once", "fire_all"]
    """What follows fire times that were missed ("fire_once")."""
    catch_up: Duration
    """A fire time that is older than this never runs (24 h)."""
    overlap: Literal[
        "allow", "skip", "buffer_one", "buffer_latest", "buffer_all", "cancel_running", "terminate_running"
    ]
    """What follows a fire time while a run is unfinished ("skip")."""
    pause_after_failures: int
    dst_gap: Literal["auto", "skip", "next"]
    dst_fold: Literal["auto", "first", "second", "both"]


# Each option's field, and what makes its value.
_FIELDS: dict[str, tuple[str, Callable[[Any], Any]]] = {
    "queue": ("queue", text),
    "priority": ("priority", count),
    "retries": ("max_retries", count),
    "retry_delay": ("backoff_base", span),
    "retry_delay_max": ("backoff_max", span),
    "backoff": ("backoff", choice("BACKOFF")),
    "timeout": ("timeout", span),
    "key": ("key", key),
    "queue_timeout": ("queue_timeout", span),
    "delivery": ("delivery", choice("DELIVERY")),
    "require": ("require", mapping("require", '{"gpu": "a100"}')),
    "prefer": ("prefer", mapping("prefer", '{"zone": "b"}')),
    "slots": ("slots", count),
    "on_upstream_failure": ("on_upstream_failure", choice("ON_UPSTREAM_FAILURE")),
    "deadline": ("deadline", span),
    "broadcast": ("broadcast", flag),
    "after_task": ("after_task", lambda ids: [ids] if isinstance(ids, str) else texts(ids)),
    "notify": ("notify", mapping("notify", '{"failure": "https://hooks.example/ops"}')),
    "late_after": ("late_after", span),
    "retain": ("retain", lambda retain: -1 if retain == "forever" else span(retain)),
    "name": ("name", text),
    "owner": ("owner", text),
    "tags": ("tags", mapping("tags", '{"team": "shop"}')),
    "traceparent": ("traceparent", text),
    "tracestate": ("tracestate", text),
    "at": ("at", microseconds),
    "cron": ("cron_expr", expression),
    "every": ("every", span),
    "timezone": ("timezone", text),
    "starts_at": ("starts_at", microseconds),
    "ends_at": ("ends_at", microseconds),
    "except_dates": ("except", texts),
    "max_runs": ("max_runs", count),
    "jitter": ("jitter", span),
    "every_from": ("every_from", choice("EVERY_FROM")),
    "misfire": ("misfire", choice("MISFIRE")),
    "catch_up": ("catch_up", span),
    "overlap": ("overlap", choice("OVERLAP")),
    "pause_after_failures": ("pause_after_failures", count),
    "dst_gap": ("dst_gap", choice("DST_GAP")),
    "dst_fold": ("dst_fold", choice("DST_FOLD")),
}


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

    def __post_init__(self) -> None:
        # The calls of a function share this dict, and an iterator would be empty for all but the first of them.
        options: Any = self.options
        for name, value in options.items():
            if isinstance(value, Iterator):
                options[name] = list(value)

    def spec(self, id: str, **more: Any) -> t.TaskSpec:
        """The protocol's form. Of `more`, what is None counts as not given."""
        return self.spec_with(id, override(self.options, more))

    def spec_with(self, id: str, options: Mapping[str, Any]) -> t.TaskSpec:
        """The protocol's form, with `options` instead of the call's own."""
        spec = t.TaskSpec(id=id, type=self.type, payload=self.payload, steps=self.steps, **fields(options))
        # The cluster refuses the other options that have no effect, but it ignores this one, and programs pass it.
        if spec.timezone and not spec.cron_expr and spec.timezone != "UTC":
            warnings.warn(f"option timezone: {spec.timezone!r} has no effect without cron=; use cron= or remove it")
        return spec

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
        if name not in _FIELDS:
            raise TypeError(f"unknown option {name!r}; expected one of {', '.join(_FIELDS)}")
        if value is not None:
            target, convert = _FIELDS[name]
            found[target] = named(name, convert, value)
    return found


def option_name(target: str) -> str:
    """The option that sets a field of the protocol's TaskSpec."""
    return next((name for name, (known, _) in _FIELDS.items() if known == target), target)


def call(type: str, **arguments: Any) -> Call[Any]:
    """A call of a task whose function is elsewhere, perhaps in another language."""
    return Call(type, values.to_json(arguments) if arguments else b"")
