"""The fingerprints of journal entries, as docs/internals/durable-functions.md defines them."""

from collections.abc import Hashable, Iterable, Mapping
from dataclasses import dataclass
from hashlib import sha256
from typing import Any

# The TYPE of a step and of a loop.
STEP_TYPE = 65_535


@dataclass(frozen=True)
class Opaque:
    """Stands for the fingerprint of an input that each language encodes in its own way."""

    input: Hashable


def of_state(state: int) -> Opaque:
    """The fingerprint of a loop with this initial state."""
    return Opaque(("loop", state))


def of_number(number: int) -> int:
    """The INPUT of a payload, or an earlier hash. An integer has the same JSON in every language."""
    return _leading(str(number).encode(), 4)


def of_task(task: Mapping[str, Any], any_input: bool = False) -> int:
    return _leading(task["type"].encode(), 2) << 32 | (0 if any_input else of_number(task["payload"]))


def of_items(items: Iterable[tuple[str, bytes]]) -> int:
    """The fingerprint of a map, given the type and payload of each item."""
    parts = (part for kind, payload in items for part in (kind.encode(), payload))
    return _leading(b"".join(len(part).to_bytes(4, "big") + part for part in parts), 4)


def _leading(data: bytes, count: int) -> int:
    return int.from_bytes(sha256(data).digest()[:count], "big") or 1
