"""A task that is made of calls, each of which begins when those before it have ended."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

from dtask.spec import Call, StepOptions, fields
from dtask.v1 import types_pb2 as t

if TYPE_CHECKING:
    from typing_extensions import Unpack

# They describe a function's own tasks, and change nothing about how it runs.
_LABELS = ("name", "owner", "tags")


def step(name: str, call: Call[Any], *, after: str | Sequence[str] = (), **options: Unpack[StepOptions]) -> t.Step:
    """One step. What neither its function nor `options` say, it has from its task."""
    if call.steps:
        raise TypeError(f"step {name!r} is a workflow, and workflows cannot be nested; add its steps to the outer one")
    given = {**{key: value for key, value in call.options.items() if key not in _LABELS}, **options}
    if whole := given.keys() - StepOptions.__optional_keys__:
        raise TypeError(f"step {name!r}: {min(whole)!r} is not a step option; pass it to submit() or schedule()")
    before = [after] if isinstance(after, str) else after
    return t.Step(name=name, type=call.type, payload=call.payload, after=before, **fields(given))


def steps(*each: t.Step) -> Call[None]:
    """These steps as one task, to be submitted or scheduled. `client.steps(id)` tells how each one stands."""
    return Call("steps", reader=lambda _: None, steps=each)
