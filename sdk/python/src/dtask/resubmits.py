"""Sends a refused submit again if its unique key is about to be free, or if the first submit had no store."""

from __future__ import annotations

import copy
from contextlib import suppress
from typing import TYPE_CHECKING, Any

from dtask import clock
from dtask.errors import Conflict, DTaskError, Invalid
from dtask.spec import Call
from dtask.v1 import task_pb2 as w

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
