"""Refuses an id whose slash would move its task into another namespace than that of its queue."""

from __future__ import annotations

import os
import re
from contextlib import suppress
from typing import TYPE_CHECKING

from dtask.errors import Denied, Invalid
from dtask.v1 import admin_pb2 as a
from dtask.v1 import types_pb2 as t

if TYPE_CHECKING:
    from dtask.operations import Operations

STEP_KEY = re.compile(r".+:\d+:.+@.+")
"""The idempotency key of a durable step, which is also valid as an id. It has the namespace of the step's task."""


async def check(spec: t.TaskSpec, client: Operations | None) -> None:
    """Raises Invalid unless the queue, DTASK_NAMESPACE or the client's access token names the id's namespace."""
    namespace, slash, _ = spec.id.partition("/")
    if not slash or spec.queue.startswith(namespace + slash) or STEP_KEY.fullmatch(spec.id):
        return
    if namespace == os.environ.get("DTASK_NAMESPACE") or (client and await _has_namespace(client, namespace)):
        return
    queue = f"{namespace}/{spec.queue or 'default'}"
    raise Invalid(
        "FIELD_INVALID",
        f"the slash in the id {spec.id!r} would move the task to the queue {queue!r}; "
        f"use an id such as {spec.id.replace('/', ':')!r}, or pass queue={queue!r} if you mean that namespace",
    )


async def _has_namespace(client: Operations, namespace: str) -> bool:
    """Only the cluster knows the namespace of a token. It leaves that namespace out of the names that it returns."""
    if namespace != client._token_namespace and client._stand_in() is None:
        with suppress(Denied, Invalid):
            queue = await client._call("QueueService/GetQueue", a.GetQueueRequest(name=f"{namespace}/default"), a.Queue)
            client._token_namespace = namespace if queue.name == "default" else client._token_namespace
    return namespace == client._token_namespace
