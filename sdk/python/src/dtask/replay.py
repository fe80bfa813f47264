"""The journal of one attempt of a durable function: which entry a call reads, and when it may write a new one.

docs/internals/durable-functions.md states the rules. Each error that is raised here ends the attempt.
"""

from __future__ import annotations

import re
from collections.abc import Awaitable, Callable, Iterable
from dataclasses import dataclass, field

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
class _Scope:
    """One iteration of a loop, or the function's code outside all loops."""

    loop: str = ""
    number: int = 0
    uses: dict[str, int] = field(default_factory=dict)


class Replay:
    def __init__(self, token: int, entries: Iterable[w.JournalEntry], commit: Commit) -> None:
        self._token, self._commit = token, commit
        self._sequence = 0
        self._scopes = [_Scope()]
        self._unread: dict[str, w.JournalEntry] = {}
        self._changes: dict[str, w.JournalEntry] = {}
        """These never count as unread, so that code can drop a guard."""
        self._iterations: dict[str, int] = {}
        """The recorded iteration of each unfinished loop."""
        for entry in entries:
            (self._changes if entry.kind == w.ENTRY_KIND_CHANGE else self._unread)[entry.name] = entry
            # Only the name of an iteration's state has an even number of parts.
            if entry.name.count("/") % 2:
                loop, _, number = entry.name.rpartition("/")
                self._iterations[loop] = int(number)

    def full_name(self, name: str, suffix: str = "") -> str:
        """The entry name of the next call with this name."""
        if not isinstance(name, str) or _RESERVED.search(name) or not 0 < len(name.encode()) <= NAME_BYTES_MAX:
            raise ReplayError(
                f"the name {name!r:.120} is invalid; "
                f"use a string of 1 to {NAME_BYTES_MAX} bytes without `/`, `#` or control characters"
            )
        # A member of `class Name(str, Enum)` would be formatted as "Name.MEMBER".
        name, scope = str.__str__(name) + suffix, self._scopes[-1]
        count = scope.uses[name] = scope.uses.get(name, 0) + 1
        full = (f"{scope.loop}/{scope.number}/{name}" if scope.loop else name) + (f"#{count}" if count > 1 else "")
        if len(full.encode()) > FULL_NAME_BYTES_MAX:
            raise ReplayError(f"the name `{full}` and its loops exceed {FULL_NAME_BYTES_MAX} bytes; use shorter names")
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

    async def write(self, entry: w.JournalEntry, forget: str = "") -> w.JournalEntry:
        """Commits a new entry, and returns its current state."""
        if self._unread:
            self.check_all_read(f"reached the new {_word(entry.kind)} `{entry.name}`")
        if (size := len(entry.value)) > VALUE_BYTES_MAX:
            raise ReplayError(
                f"RESULT_TOO_LARGE: the result of `{entry.name}` has {size} bytes, but the limit is "
                f"{VALUE_BYTES_MAX}; store it elsewhere and return a reference to it"
            )
        self._sequence += 1
        write = w.JournalWrite(token=self._token, sequence=self._sequence, forget=forget, entries=[entry])
        answer = await self._commit(write)
        if answer.error:
            raise ReplayError(answer.error, retryable=not answer.not_retryable)
        return answer.waits[0] if entry.state == w.ENTRY_STATE_PENDING else entry

    async def wait(self, name: str, kind: w.EntryKind, duration: Duration | None) -> w.JournalEntry:
        """Returns the settled entry of a sleep or of a wait for an event, or raises Suspended."""
        name = self.full_name(name)
        if (entry := self.take(name, kind)) is None:
            after_ms = None if duration is None and kind == w.ENTRY_KIND_EVENT else _wait_ms(name, duration)
            entry = w.JournalEntry(name=name, kind=kind, state=w.ENTRY_STATE_PENDING, after_ms=after_ms)
            entry = await self.write(entry)
        if entry.state == w.ENTRY_STATE_PENDING:
            self.check_all_read(f"reached the wait `{name}`")
            raise Suspended(name)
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
        self._scopes.append(_Scope(name, number))
        return self.take(f"{name}/{number}", w.ENTRY_KIND_LOOP)

    def leave_loop(self) -> None:
        self._scopes.pop()

    async def end_iteration(self, value: bytes, *, is_last: bool) -> w.JournalEntry:
        """Replaces the entries of the current iteration with the next state, or with the loop's result."""
        scope = self._scopes.pop()
        if not is_last:
            self._scopes.append(_Scope(scope.loop, scope.number + 1))
        name = scope.loop if is_last else f"{scope.loop}/{scope.number + 1}"
        return await self.write(succeeded(name, w.ENTRY_KIND_LOOP, value), forget=scope.loop)


def succeeded(name: str, kind: w.EntryKind, value: bytes) -> w.JournalEntry:
    return w.JournalEntry(name=name, kind=kind, state=w.ENTRY_STATE_SUCCEEDED, value=value)


def _word(kind: w.EntryKind) -> str:
    return _KINDS.get(kind, "entry")


def _wait_ms(name: str, duration: Duration | None) -> int:
    try:
        found = milliseconds(duration)  # type: ignore[arg-type]
    except (OverflowError, TypeError, ValueError) as error:
        raise ReplayError(f"the wait `{name}`: {error}") from None
    if found > WAIT_MS_MAX:
        raise ReplayError(f"the wait `{name}` is longer than 10 years; use a shorter one")
    # The time until a date that has passed is negative.
    return max(found, 0)
