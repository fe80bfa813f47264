"""The journal of one attempt of a durable function: which entry a call reads, and when it may write a new one.

docs/internals/durable-functions.md states the rules. Each error that is raised here ends the attempt.
"""

from __future__ import annotations

import re
from collections.abc import Awaitable, Callable, Iterable, Sequence
from dataclasses import dataclass, field
from typing import Any, NoReturn

from dtask.errors import Suspended
from dtask.times import Duration, milliseconds
from dtask.v1 import worker_pb2 as w

NAME_BYTES_MAX, FULL_NAME_BYTES_MAX = 100, 512
VALUE_BYTES_MAX = 4 << 20
WAIT_MS_MAX = 10 * 365 * 86_400_000
_RESERVED = re.compile(r"[/#\x00-\x1f\x7f-\x9f\ud800-\udfff]")
_KINDS = {it: name.removeprefix("ENTRY_KIND_").lower() for name, it in vars(w).items() if "ENTRY_KIND_" in name}

Commit = Callable[[w.JournalWrite], Awaitable[w.JournalWritten]]


class ReplayError(Exception):
    """A durable function cannot continue. Neither the function nor middleware can change how its attempt ends."""

    def __init__(self, message: str, *, retryable: bool = False, diverged: bool = False) -> None:
        super().__init__(message)
        self.retryable, self.diverged = retryable, diverged


def diverged(how: str) -> ReplayError:
    remedy = "deploy the earlier code again, or guard the change with `changed`"
    otherwise = "if the code is unchanged, move whatever varies between attempts into a step"
    return ReplayError(f"DIVERGED: the code {how}; {remedy}; {otherwise}", diverged=True)


@dataclass
class Scope:
    """One iteration of a loop, or the function's code outside all loops."""

    loop: str = ""
    number: int = 0
    uses: dict[str, int] = field(default_factory=dict)
    has_pending_child: bool = False
    has_ended: bool = False
    """Its entries have been forgotten."""


class Replay:
    def __init__(self, token: int, entries: Iterable[w.JournalEntry], commit: Commit) -> None:
        self._token, self._commit = token, commit
        self._sequence = 0
        self.scopes = [Scope()]
        self._unread: dict[str, w.JournalEntry] = {}
        self._changes: dict[str, w.JournalEntry] = {}
        """These never count as unread, so that code can drop a guard."""
        self._iterations: dict[str, int] = {}
        """The recorded iteration of each unfinished loop."""
        self._candidates: dict[str, list[str]] = {}
        """The full names of each race's candidates."""
        for entry in entries:
            name, kind = entry.name, entry.kind
            (self._changes if kind == w.ENTRY_KIND_CHANGE else self._unread)[name] = entry
            if kind == w.ENTRY_KIND_FIRST:
                self._candidates[name] = []
            # The name of a loop's result has an odd number of parts.
            elif kind == w.ENTRY_KIND_LOOP and name.count("/") % 2:
                loop, _, number = name.rpartition("/")
                self._iterations[loop] = int(number)
        for name in self._unread if self._candidates else ():
            self._candidates.get(name.rpartition("/")[0], []).append(name)

    def full_name(self, name: str, suffix: str = "") -> str:
        """The entry name of the next call with this name."""
        name, scope = check_name(name) + suffix, self.scopes[-1]
        count = scope.uses[name] = scope.uses.get(name, 0) + 1
        full = (f"{scope.loop}/{scope.number}/{name}" if scope.loop else name) + (f"#{count}" if count > 1 else "")
        check_full_name(full)
        return full

    def take(self, name: str, kind: w.EntryKind) -> w.JournalEntry | None:
        """Reads the recorded entry with this full name, which must be of this kind."""
        entry = self._unread.pop(name, None) or self._changes.pop(name, None)
        if entry is not None and entry.kind != kind:
            raise diverged(f"reached the {_word(kind)} `{name}`, which is recorded with the kind {_word(entry.kind)}")
        return entry

    def check_all_read(self, action: str) -> None:
        """A function may do something new only after it has read its whole journal."""
        if self._unread:
            name = min(self._unread)
            raise diverged(f"{action} without reaching the recorded {_word(self._unread[name].kind)} `{name}`")

    def unread_candidate(self, race: str) -> str | None:
        return next((it for it in self._candidates.get(race, ()) if it in self._unread), None)

    def note_child(self, entry: w.JournalEntry) -> None:
        """A pending child keeps the current iteration of each loop from ending."""
        if entry.kind == w.ENTRY_KIND_CHILD and entry.state == w.ENTRY_STATE_PENDING:
            for scope in self.scopes:
                scope.has_pending_child = True

    def suspend(self, name: str) -> NoReturn:
        self.check_all_read(f"reached the wait `{name}`")
        raise Suspended(name)

    async def write(self, entry: w.JournalEntry, forget: str = "") -> w.JournalEntry:
        """Commits a new entry that has no task, and returns its current state."""
        waits = await self.write_all([entry], forget=forget)
        return waits[0] if entry.state == w.ENTRY_STATE_PENDING else entry

    async def write_all(
        self, entries: Sequence[w.JournalEntry], tasks: Iterable[bytes] = (), *, forget: str = "", is_new: bool = True
    ) -> Sequence[w.JournalEntry]:
        """Commits entries, and returns the current states of their waits. A child that was reset is not new."""
        first = entries[0]
        if is_new and self._unread:
            self.check_all_read(f"reached the new {_word(first.kind)} `{first.name}`")
        if (size := sum(len(it.value) for it in entries)) > VALUE_BYTES_MAX:
            code, value = ("PAYLOAD", "input") if first.kind == w.ENTRY_KIND_FIRST else ("RESULT", "result")
            raise ReplayError(
                f"{code}_TOO_LARGE: the {value} of `{first.name}` has {size} bytes, but the limit is "
                f"{VALUE_BYTES_MAX}; store it elsewhere and use a reference to it"
            )
        self._sequence += 1
        write = w.JournalWrite(token=self._token, sequence=self._sequence, forget=forget, entries=entries, tasks=tasks)
        answer = await self._commit(write)
        if answer.error:
            raise ReplayError(answer.error, retryable=not answer.not_retryable)
        return answer.waits

    async def wait(self, name: str, kind: w.EntryKind, duration: Duration | None) -> w.JournalEntry:
        """Returns the settled entry of a sleep or of a wait for an event, or raises Suspended."""
        name = self.full_name(name)
        if (entry := self.take(name, kind)) is None:
            after_ms = None if duration is None and kind == w.ENTRY_KIND_EVENT else wait_ms(name, duration)
            entry = await self.write(pending(name, kind, after_ms=after_ms))
        if entry.state == w.ENTRY_STATE_PENDING:
            self.suspend(name)
        return entry

    async def changed(self, name: str) -> bool:
        # No other call can have this name, so adding or removing a guard renumbers none.
        name = self.full_name(name, "#changed")
        if self.take(name, w.ENTRY_KIND_CHANGE) is None:
            # With unread entries, the run has passed this point with the old code.
            if self._unread:
                return False
            await self.write(succeeded(name, w.ENTRY_KIND_CHANGE, b""))
        return True

    def enter_loop(self, name: str) -> w.JournalEntry | None:
        """Starts the recorded iteration of the loop with this full name. Returns its state, unless it is the first."""
        number = self._iterations.pop(name, 1)
        self.scopes.append(Scope(name, number))
        return self.take(f"{name}/{number}", w.ENTRY_KIND_LOOP)

    def leave_loop(self) -> None:
        self.scopes.pop()

    async def end_iteration(self, value: bytes, *, is_last: bool) -> w.JournalEntry:
        """Replaces the entries of the current iteration with the next state, or with the loop's result."""
        scope = self.scopes.pop()
        if scope.has_pending_child:
            self.suspend(scope.loop)
        scope.has_ended = True
        if not is_last:
            self.scopes.append(Scope(scope.loop, scope.number + 1))
        name = scope.loop if is_last else f"{scope.loop}/{scope.number + 1}"
        return await self.write(succeeded(name, w.ENTRY_KIND_LOOP, value), forget=scope.loop)


def check_name(name: str) -> str:
    """Returns the name of a call or of a candidate as a plain string."""
    if not isinstance(name, str) or _RESERVED.search(name) or not 0 < len(name.encode()) <= NAME_BYTES_MAX:
        raise ReplayError(
            f"the name {name!r:.120} is invalid; "
            f"use a string of 1 to {NAME_BYTES_MAX} bytes without `/`, `#` or control characters"
        )
    # A member of `class Name(str, Enum)` would be formatted as "Name.MEMBER".
    return str.__str__(name)


def check_full_name(full: str) -> None:
    if len(full.encode()) > FULL_NAME_BYTES_MAX:
        raise ReplayError(f"the name `{full}` and its loops exceed {FULL_NAME_BYTES_MAX} bytes; use shorter names")


def pending(name: str, kind: w.EntryKind, **more: Any) -> w.JournalEntry:
    return w.JournalEntry(name=name, kind=kind, state=w.ENTRY_STATE_PENDING, **more)


def succeeded(name: str, kind: w.EntryKind, value: bytes) -> w.JournalEntry:
    return w.JournalEntry(name=name, kind=kind, state=w.ENTRY_STATE_SUCCEEDED, value=value)


def _word(kind: w.EntryKind) -> str:
    return _KINDS.get(kind, "entry")


def wait_ms(name: str, duration: Duration | None) -> int:
    try:
        found = milliseconds(duration)  # type: ignore[arg-type]
    except (OverflowError, TypeError, ValueError) as error:
        raise ReplayError(f"the wait `{name}`: {error}") from None
    if found > WAIT_MS_MAX:
        raise ReplayError(f"the wait `{name}` is longer than 10 years; use a shorter one")
    # The time until a date that has passed is negative.
    return max(found, 0)
