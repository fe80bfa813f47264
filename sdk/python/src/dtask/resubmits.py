"""Sends a refused submit again if its unique key is about to be free, or if the first submit had an older form."""

from __future__ import annotations

import copy
import dataclasses
from collections import deque
from contextlib import suppress
from typing import TYPE_CHECKING, Any

from dtask import clock
from dtask.errors import Conflict, DTaskError, Invalid
from dtask.graph import Workflow
from dtask.spec import Call, field_name
from dtask.v1 import task_pb2 as w
from dtask.v1 import types_pb2 as t
from dtask.values.forms import from_json, in_order, text

if TYPE_CHECKING:
    from dtask.words import Words

_POLL_SECONDS = 0.2
_PAYLOAD_BYTES_MAX = 1 << 20


async def resubmit(
    words: Words, call: Call[Any], request: w.SubmitTaskRequest, error: DTaskError, until: float
) -> w.SubmitTaskResponse:
    """Returns the cluster's acceptance, or raises its last refusal. It waits for a unique key until `until`."""
    if error.reason == "ID_CONFLICT" and words._store is not None and (inline := _without_references(call, request)):
        # The first submit may have come before the store was configured.
        with suppress(Conflict, Invalid):
            return await words._call("SubmitTask", inline, w.SubmitTaskResponse)
    if error.reason == "ID_CONFLICT" and await _rewrite_as_before(words, call, request.task):
        return await words._call("SubmitTask", request, w.SubmitTaskResponse)
    while error.reason == "QUEUE_FULL" and any(it.field == "unique" for it in error.fields):
        try:
            return await words._call("SubmitTask", request, w.SubmitTaskResponse)
        except DTaskError as refused:
            error = refused
        if clock.monotonic() + _POLL_SECONDS >= until:
            break
        await words._nodes._transport.sleep(_POLL_SECONDS)
    raise error


def _without_references(call: Call[Any], request: w.SubmitTaskRequest) -> w.SubmitTaskRequest | None:
    """The request as a client without a store sends it. None if that is the same, or is too large."""
    inline = copy.deepcopy(request)
    pairs: list[Any] = [(inline.task, call), *zip(inline.task.steps, call.steps, strict=False)]
    for sent, given in pairs:
        if len(given.payload) > _PAYLOAD_BYTES_MAX:
            return None
        sent.payload = given.payload
    return None if inline == request else inline


async def _rewrite_as_before(words: Words, call: Call[Any], spec: t.TaskSpec) -> bool:
    """Version 0.2.0 did not sort sets, and 0.3.0 gave a call by name no options. Returns whether `spec` has changed."""
    for option in call._origin.declared:
        spec.ClearField(field_name(option))
    has_changed = bool(call._origin.declared)
    calls = call.calls if isinstance(call, Workflow) else {}
    if any(it._origin.with_sets for it in (call, *calls.values())):
        # The access token may not allow reading, and the stored payload may have any form.
        with suppress(DTaskError, ValueError):
            stored = await words._get(spec.id)
            pairs: list[Any] = [*zip(spec.steps, stored.steps, strict=False)] or [(spec, stored)]
            for new, old in pairs:
                arguments, written = calls.get(new.name, call)._origin.with_sets, from_json(new.payload)
                if arguments and _is_same([arguments.get(it) for it in written], written, from_json(old.payload)):
                    new.payload, has_changed = old.payload, True
    return has_changed


def _is_same(value: Any, new: Any, old: Any) -> bool:
    """Whether `new`, the JSON of `value`, differs from `old` at most in the order of its sets."""
    if text(new) == text(old):
        return True
    if type(new) is dict and type(old) is dict and new.keys() == old.keys():
        new, old = [*new.values()], [old[name] for name in new]
    elif not (type(new) is type(old) is list and len(new) == len(old)):
        return False
    if isinstance(value, (set, frozenset)):
        unmatched = {text(it): it for it in old}
        nested = [pair for pair in zip(in_order(value), new, strict=True) if unmatched.pop(text(pair[1]), ...) is ...]
        return all(any(_is_same(*pair, it) for it in unmatched.values()) for pair in nested)
    if hasattr(value, "model_dump"):
        value = value.model_dump(round_trip=True)
    elif dataclasses.is_dataclass(value):
        value = [getattr(value, it.name) for it in dataclasses.fields(value)]
    parts = [*value.values()] if isinstance(value, dict) else value
    return isinstance(parts, (list, tuple, deque)) and len(parts) == len(new) and all(map(_is_same, parts, new, old))
