"""Journal entries as checks describe them, and their comparison with a worker's writes."""

import json
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from . import protocol as p
from .case import must
from .fingerprints import STEP_TYPE, Opaque, of_items
from .held import STARTED, is_guard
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
    fingerprint: int | Opaque | None = None
    """None is 0 in a journal, and accepts any number in a write."""
    marker: Opaque | None = None
    """For a map, stands for the value that the worker gives these items."""
    child_number: int = 0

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
        message = p.JournalEntry(name=self.name, kind=kind, state=state, value=value, child_number=self.child_number)
        if isinstance(self.fingerprint, int):
            message.fingerprint = self.fingerprint
        return message

    def matches(self, found: Any) -> bool:
        """Whether a worker has written this entry as `found`."""
        expected = self.message()
        after_ms = found.after_ms if found.HasField("after_ms") else None
        if (found.name, found.kind, found.state, after_ms) != (self.name, expected.kind, expected.state, self.after_ms):
            return False
        if isinstance(self.fingerprint, int) and found.fingerprint != self.fingerprint:
            return False
        if self.task is not None:
            return is_json(found.value, self.task["payload"])
        if self.state == "failed":
            return expected.value in found.value
        if self.state == "pending":
            return not found.value
        if self.name == STARTED:
            return bool(found.value == expected.value)
        # Each worker has its own format for a map's value.
        return self.kind in ("change", "map") or is_json(found.value, self.value)


class Encodings:
    """The fingerprints and map values that differ between languages, as one worker has written them."""

    def __init__(self) -> None:
        self._written: dict[Opaque, Any] = {}
        self._inputs: dict[tuple[str, int], Opaque] = {}

    def learn(self, found: Any, expected: Entry) -> None:
        """Requires equal fingerprints for equal inputs, and different ones for different inputs."""
        given = expected.fingerprint
        if not isinstance(given, Opaque):
            return
        kind = "step" if expected.name == STARTED else expected.kind
        what = f"{found.name} has the fingerprint {found.fingerprint:#x}"
        type_part, input_part = divmod(found.fingerprint, 1 << 32)
        expected_type = 0 if kind == "map" else STEP_TYPE
        must(type_part == expected_type and input_part, f"{what}; expected the TYPE {expected_type} and an INPUT")
        earlier = self._written.setdefault(given, found).fingerprint
        must(found.fingerprint == earlier, f"{what}, but the same input had {earlier:#x}")
        other = self._inputs.setdefault((kind, found.fingerprint), given)
        must(other == given, f"{what} both for {given} and for {other}")

    def message(self, entry: Entry) -> Any:
        """The entry as a leader sends it to this worker."""
        message = entry.message()
        if isinstance(entry.fingerprint, Opaque):
            message.fingerprint = self._written[entry.fingerprint].fingerprint
        if entry.marker is not None:
            message.value = self._written[entry.marker].value
        return message


def started(step: str, fingerprint: int | Opaque | None = None) -> Entry:
    """The entry that records the start of a step."""
    return Entry("change", STARTED, step.encode(), fingerprint=fingerprint)


def verify_write(write: Any, expected: Sequence[Entry], encodings: Encodings) -> None:
    what, entries = f"write {write.sequence}", list(write.entries)
    must(write.forget == expected[-1].forget, f"{what} forgets {write.forget!r}; expected {expected[-1].forget!r}")
    must(len(entries) == len(expected), f"{what} has {outline(entries)}; expected {outline(expected)}")
    call = sum(is_guard(entry.name) for entry in expected[:-1])
    if expected[call].kind == "first":
        # The candidates of a race may follow it in any order.
        entries[call + 1 :] = sorted(entries[call + 1 :], key=lambda entry: entry.name)
        expected = [*expected[: call + 1], *sorted(expected[call + 1 :], key=lambda entry: entry.name)]
    for found, entry in zip(entries, expected, strict=True):
        if not entry.matches(found):
            raise Failed(f"{what} has {shorten(found)}; expected {shorten(entry)}")
        if entry.task is not None:
            must(found.task < len(write.tasks), f"{what} lacks task {found.task}, to which {entry.name} refers")
            verify_task(p.TaskSpec.FromString(write.tasks[found.task]), entry.task, f"the task of {entry.name}")
        encodings.learn(found, entry)
    if expected[0].kind == "map" and isinstance(expected[0].fingerprint, Opaque):
        number = of_items((p.TaskSpec.FromString(write.tasks[it.task]).type, it.value) for it in entries[1:])
        must(entries[0].fingerprint == number, f"{what} has {shorten(entries[0])}; expected the fingerprint {number}")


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
