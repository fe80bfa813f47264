"""Turns a call into a row, in the caller's transaction."""

from __future__ import annotations

import os
import re
from collections.abc import Mapping
from typing import Any

from dtask import by_name, interception, namespaces, submitting
from dtask.errors import Invalid, own_successor
from dtask.outbox.job import Job
from dtask.outbox.table import Table
from dtask.spec import Call, R
from dtask.v1 import types_pb2 as t
from dtask.words import Submitted, Words, is_own_id

_PAYLOAD_BYTES_MAX, _UNIQUE_BYTES_MAX, _NAME_CHARS_MAX, _TAGS_MAX = 1 << 20, 1 << 10, 128, 32
_ID = re.compile(r"([a-z0-9][a-z0-9-]{0,31}/)?[A-Za-z0-9][A-Za-z0-9._:-]*")
_CONTROL = re.compile("[\x00-\x1f\x7f-\x9f\ufeff]")


async def insert(table: Table, words: Words, call: Call[R], given: Mapping[str, Any]) -> Submitted[R]:
    """Runs the submit middleware around the insert. `given` has the task's `id`, `at`, `delay` and options."""
    call = by_name.resolve(call, words, given)
    if interception.cluster is not None:
        # A test's stand-in for the cluster has no relay, so it gets the task now.
        return await submitting.one(words, call, given)
    submission = submitting.Submission(call, given)

    async def write() -> list[Submitted[R]]:
        spec = submitting.build_spec(call, submission._given())
        # The producer's access token has no effect on the namespace.
        await namespaces.check(spec, None)
        spec.id = qualified(spec.id)
        if is_own_id(spec.id):
            raise own_successor(spec.id)
        await words._offload(spec)
        _check(spec)
        seq = await table.insert(spec.id, spec.SerializeToString())
        return [Job(words, submission.id, call, spec, seq, submission._is_id_generated)]

    return (await submitting._through_middleware(words, [submission], write))[0]


def qualified(id: str) -> str:
    """The id with this process's namespace, which the process of the relay may not share."""
    namespace = os.environ.get("DTASK_NAMESPACE")
    return f"{namespace}/{id}" if namespace and "/" not in id and not namespaces.STEP_KEY.fullmatch(id) else id


def _check(spec: t.TaskSpec) -> None:
    """Repeats the cluster's most common refusals, while the caller can still roll back."""
    if (size := len(spec.payload) + sum(step.ByteSize() for step in spec.steps)) > _PAYLOAD_BYTES_MAX:
        detail = f"the payload is {size} bytes, but the limit is 1 MiB; configure a store for large values"
        raise Invalid("PAYLOAD_TOO_LARGE", detail)
    if not (namespaces.STEP_KEY.fullmatch(spec.id) or (_ID.fullmatch(spec.id) and len(spec.id) <= _NAME_CHARS_MAX)):
        raise Invalid("FIELD_INVALID", f"the id {spec.id!r} is invalid; use up to 128 letters, digits and . _ : -")
    for field in ("type", "queue", "name", "owner"):
        if len(name := getattr(spec, field)) > _NAME_CHARS_MAX or name != name.strip() or _CONTROL.search(name):
            rule = "use up to 128 characters, without control characters or surrounding spaces"
            raise Invalid("FIELD_INVALID", f"the {field} {name!r} is invalid; {rule}")
    for what, value, limit in (
        ("the priority", spec.priority, 9),
        ("the number of tags", len(spec.tags), _TAGS_MAX),
        ("the size of the unique key", len(spec.unique.encode()), _UNIQUE_BYTES_MAX),
    ):
        if value > limit:
            raise Invalid("FIELD_INVALID", f"{what} is {value}, but the limit is {limit}")
