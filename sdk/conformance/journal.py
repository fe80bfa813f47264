"""Journal entries as checks describe them, and their comparison with a worker's writes."""

import json
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from . import protocol as p
from .case import must
from .leader import Failed

# The payload is the entry's value, and a node refuses a child that has any of the other fields.
FORBIDDEN_FIELDS = set(
    "payload id name at every starts_at cron_expr steps broadcast overlap unique after_task on_finish on_failure "
    "notify traceparent tracestate".split()
)

Child = Mapping[str, Any]


@dataclass(frozen=True)
class Entry:
    """A journal entry. `kind` and `state` are the enum names in lowercase."""

    kind: str
    name: str
    value: Any = None
    """A parsed JSON value, the error of a failed step, or raw bytes."""
    state: str = "succeeded"
    after_ms: int | None = None
    forget: str = ""
    """For an expected write, the scope that the write removes."""
    task: Child | None = None
    """For the expected write of a child or an undo, its `type`, `payload` and optional `queue`."""

    def message(self) -> Any:
        """The entry as a leader sends it."""
        value = b""
        if isinstance(self.value, bytes):
            value = self.value
        elif self.state == "failed":
            value = self.value.encode()
        elif self.state == "succeeded" and self.kind not in ("timer", "change", "undo"):
            value = json.dumps(self.value).encode()
        kind, state = getattr(p, f"ENTRY_KIND_{self.kind.upper()}"), getattr(p, f"ENTRY_STATE_{self.state.upper()}")
        return p.JournalEntry(name=self.name, kind=kind, state=state, value=value)

    def matches(self, found: Any) -> bool:
        """Whether a worker has written this entry as `found`."""
        expected = self.message()
        after_ms = found.after_ms if found.HasField("after_ms") else None
        if (found.name, found.kind, found.state, after_ms) != (self.name, expected.kind, expected.state, self.after_ms):
            return False
        if self.task is not None:
            return is_json(found.value, self.task["payload"])
        if self.state == "failed":
            return expected.value in found.value
        if self.state == "pending":
            return not found.value
        # Each worker has its own format for a map's fingerprint.
        return self.kind in ("change", "map") or is_json(found.value, self.value)


def verify_write(write: Any, expected: Sequence[Entry]) -> None:
    what, entries = f"write {write.sequence}", list(write.entries)
    must(write.forget == expected[0].forget, f"{what} forgets {write.forget!r}; expected {expected[0].forget!r}")
    must(len(entries) == len(expected), f"{what} has {outline(entries)}; expected {outline(expected)}")
    if expected[0].kind == "first":
        # The candidates of a race may follow it in any order.
        entries[1:] = sorted(entries[1:], key=lambda entry: entry.name)
        expected = [expected[0], *sorted(expected[1:], key=lambda entry: entry.name)]
    for found, entry in zip(entries, expected, strict=True):
        if not entry.matches(found):
            raise Failed(f"{what} has {shorten(found)}; expected {shorten(entry)}")
        if entry.task is not None:
            must(found.task < len(write.tasks), f"{what} lacks task {found.task}, to which {entry.name} refers")
            verify_task(p.TaskSpec.FromString(write.tasks[found.task]), entry.task, f"the task of {entry.name}")


def verify_task(spec: Any, expected: Child, what: str) -> None:
    must(spec.type == expected["type"], f"{what} has the type {spec.type!r}; expected {expected['type']!r}")
    queue = expected.get("queue", "default")
    must((spec.queue or "default") == queue, f"{what} has the queue {spec.queue!r}; expected {queue!r}")
    forbidden = FORBIDDEN_FIELDS.intersection(field.name for field, _ in spec.ListFields())
    must(not forbidden, f"{what} must not set {sorted(forbidden)}")


def is_json(data: bytes, value: Any) -> bool:
    """Whether `data` is JSON for `value`. Unlike `==`, this distinguishes true from 1."""
    try:
        return json.dumps(json.loads(data), sort_keys=True) == json.dumps(value, sort_keys=True)
    except ValueError:
        return False


def outline(entries: Sequence[Any]) -> str:
    """The names of one write's entries, for an error message."""
    if len(entries) > 4:
        return f"{len(entries)} entries from {entries[0].name} to {entries[-1].name}"
    return ", ".join(entry.name for entry in entries) or "no entries"


def shorten(value: object) -> str:
    return " ".join(str(value)[:400].split())
