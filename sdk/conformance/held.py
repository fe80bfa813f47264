"""The entries that may share a write: held guards, a held result and the start of a step.

A worker chooses whether it holds results, and may record the start of any step. Checks therefore describe writes without
either, and `required_part` removes both from what a worker has sent.
"""

from typing import Any

from . import protocol as p

# The entry that names the step which may have used its idempotency key, but has not succeeded.
STARTED = "#started"
HELD_RESULT_BYTES_MAX = 64 << 10


def is_guard(name: str) -> bool:
    return "#changed" in name.rpartition("/")[2]


def start_in(write: Any) -> Any | None:
    """The write's entry for the start of a step."""
    return write.entries[-1] if write.entries and write.entries[-1].name == STARTED else None


def required_part(write: Any) -> Any | None:
    """The write without a start that the worker was free to omit, or None if nothing else is left."""
    if start_in(write) is None or is_guard(write.entries[0].name):
        return write
    return p.JournalWrite(sequence=write.sequence, entries=write.entries[:-1]) if len(write.entries) > 1 else None


def refusal_of(write: Any, accepts_held_entries: bool) -> str:
    """The reason for which the scripted leader refuses this combination of entries, or an empty string."""
    if not write.entries:
        return "it has no entries"
    *front, last = write.entries
    if any(entry.name == STARTED for entry in front):
        return f"{STARTED} is not its last entry"
    if last.name.startswith(f"{STARTED}#"):
        return f"only release 0.4.0 writes {last.name}"
    if front and not accepts_held_entries and (last.name == STARTED or is_guard(front[0].name)):
        return "it has held entries, but accepts_held_entries is false"
    if last.name != STARTED:
        return ""
    if write.forget:
        return "it starts a step and forgets a scope"
    if all(is_guard(entry.name) for entry in front) or (len(front) == 1 and _can_be_held(front[0])):
        return ""
    return f"only guards, or one successful step's result of up to 64 KiB, may precede {STARTED}"


def _can_be_held(entry: Any) -> bool:
    is_result = (entry.kind, entry.state) == (p.ENTRY_KIND_STEP, p.ENTRY_STATE_SUCCEEDED)
    return is_result and len(entry.value) <= HELD_RESULT_BYTES_MAX
