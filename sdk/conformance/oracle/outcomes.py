"""The outcomes of children, events and races. They depend only on the call, so that every run of a program agrees."""

import re
import zlib
from collections.abc import Iterable
from hashlib import sha256
from typing import Any

from ..flow import Operation
from ..journal import Child

# The event that is never sent.
NEVER = "never"
RESERVED = r"/#\x00-\x1f\x7f-\x9f"


def escape(name: str) -> str:
    """The name as the cluster knows it."""
    if len(name.encode()) <= 100 and not re.search(f"[{RESERVED}]", name):
        return name
    escaped = re.sub(f"[%{RESERVED}]", lambda it: "".join(f"%{byte:02X}" for byte in it[0].encode()), name)
    if len(escaped.encode()) <= 100:
        return escaped
    return f"{escaped.encode()[:83].decode(errors='ignore')}~{sha256(name.encode()).hexdigest()[:16]}"


def value_of(*call: Any) -> int:
    return zlib.crc32(repr(call).encode()) % 1_000_000


def child_result(task: Child) -> int | None:
    """None if the child fails."""
    value = value_of(task["type"], task["payload"])
    return value if value % 8 else None


def winner(escaped_keys: Iterable[str]) -> str | None:
    """None if the race times out."""
    keys = sorted(set(escaped_keys) - {NEVER})
    return keys[value_of(keys) % len(keys)] if keys else None


def items_of(op: Operation) -> list[Child]:
    return [{"type": op["type"], "payload": {"item": op["offset"] + index}} for index in range(op["count"])]
