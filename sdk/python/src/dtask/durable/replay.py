"""The journal of one attempt of a durable function: which entry a call reads, and when it may write a new one.

docs/internals/durable-functions.md states the rules. Each error that is raised here ends the attempt.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Sequence
from dataclasses import dataclass, field
from typing import Any, NoReturn

from dtask.blobs.references import is_reference, needs_store
from dtask.blobs.transfers import BUILT_IN_TYPES
from dtask.context import Context
from dtask.durable.entry_identity import body_matches, escape_name, task_matches
from dtask.durable.timers import Timers
from dtask.durable.writer import Writer
from dtask.errors import STORE_ADVICE, Suspended
from dtask.times import Duration, milliseconds
from dtask.v1 import types_pb2 as t
from dtask.v1 import worker_pb2 as w

FULL_NAME_BYTES_MAX = 512
VALUE_BYTES_MAX = 4 << 20
# The entry that names the step which may have used its idempotency key, but has not succeeded.
STARTED = "#started"
WAIT_MS_MAX = 10 * 365 * 86_400_000
# The number of unread entries that a divergence names.
_NAMED_ENTRIES_MAX = 3
_WITH_BODY = (w.ENTRY_KIND_STEP, w.ENTRY_KIND_LOOP)
# Unless such an entry has failed, its value is a result or a payload, and so may be in the store.
_WITH_VALUE = (*_WITH_BODY, w.ENTRY_KIND_CHILD, w.ENTRY_KIND_EVENT, w.ENTRY_KIND_UNDO)
_KINDS = {it: name.removeprefix("ENTRY_KIND_").lower() for name, it in vars(w).items() if "ENTRY_KIND_" in name}

Commit = Callable[[w.JournalWrite], Awaitable[w.JournalWritten]]


class ReplayError(Exception):
    """A durable function cannot continue. Neither the function nor middleware can change how its attempt ends."""

    # The cluster stores the name of an error's class, so it must not depend on where this file is.
    __module__ = "dtask.replay"

    def __init__(self, message: str, *, retryable: bool = False, diverged: bool = False) -> None:
        super().__init__(message)
        self.retryable, self.diverged = retryable, diverged


class Yielded(Suspended):
    """The leader wants the attempt to end before the call `name`, which the next attempt makes."""


def refused(reason: str) -> ReplayError:
    """Ends the attempt without failing the run, so that a deploy can repair it."""
    return ReplayError(f"DIVERGED: {reason}", diverged=True)


def diverged(how: str) -> ReplayError:
    remedy = "deploy the earlier code again, or guard the change with `changed`"
    otherwise = "if the code is unchanged, move whatever varies between attempts into a step"
    return refused(f"the code {how}; {remedy}; {otherwise}")


@dataclass
class Scope:
    """One iteration of a loop, or the function's code outside all loops."""

    loop: str = ""
    number: int = 0
    uses: dict[str, int] = field(default_factory=dict)
    guards: dict[str, bool] = field(default_factory=dict)
    """The latest answer of each guard."""
    fingerprint: int = 0
    """Identifies the loop's initial state and arguments."""
    has_pending_child: bool = False
    has_ended: bool = False
    """Its entries have been forgotten."""


class Replay:
    def __init__(self, context: Context, journal: w.RunJournal, commit: Commit) -> None:
        self.context, self._commit = context, commit
        self._key_run = journal.key_run or context.run
        self.writer, self.timers = Writer(self._send, journal.accepts_held_entries), Timers()
        self.mismatched_input = 0
        """The fingerprint of the latest call that did not match its entry."""
        self.should_yield = False
        """The leader's latest answer has asked the attempt to end."""
        self._sequence = 0
        self.scopes = [Scope()]
        self._unread: dict[str, w.JournalEntry] = {}
        self._changes: dict[str, w.JournalEntry] = {}
        """These never count as unread, so that code can drop a guard."""
        self._iterations: dict[str, int] = {}
        """The recorded iteration of each unfinished loop."""
        self._candidates: dict[str, list[str]] = {}
        """The full names of each race's candidates."""
        for entry in journal.entries:
            name, kind = entry.name, entry.kind
            is_guard = kind == w.ENTRY_KIND_CHANGE and "#released" not in name
            (self._changes if is_guard else self._unread)[name] = entry
            if kind == w.ENTRY_KIND_FIRST:
                self._candidates[name] = []
            # The name of a loop's result has an odd number of parts.
            elif kind == w.ENTRY_KIND_LOOP and name.count("/") % 2:
                loop, _, number = name.rpartition("/")
                self._iterations[loop] = int(number)
        for name in self._unread if self._candidates else ():
            self._candidates.get(name.rpartition("/")[0], []).append(name)
        self._started = self._changes.get(STARTED) or self._changes.get(f"{STARTED}#maybe")
        """The started step, until the replay reaches it."""

    async def load(self, entries: Iterable[w.JournalEntry] | None = None) -> None:
        """Replaces references by their values, by default in the whole journal. No call reads a compensation's."""
        for it in self._unread.values() if entries is None else entries:
            if is_reference(it.value) and it.state == w.ENTRY_STATE_SUCCEEDED:
                if it.kind in _WITH_VALUE and it.kind != w.ENTRY_KIND_UNDO:
                    it.value = await self.context._blobs(blocking=False).load(it.value)

    @property
    def is_replaying(self) -> bool:
        return bool(self._unread)

    def name(self, given: str, suffix: str = "") -> str:
        """Names the entry of the next call with this name."""
        name, scope = check_name(given) + suffix, self.scopes[-1]
        full = f"{scope.loop}/{scope.number}/{name}" if scope.loop else name
        count = scope.uses[name] = scope.uses.get(name, 0) + 1
        full += f"#{count}" if count > 1 else ""
        check_full_name(full)
        return full

    def take(self, name: str, kind: w.EntryKind) -> w.JournalEntry | None:
        """Reads the recorded entry with this full name, which must be of this kind."""
        entry = self._unread.pop(name, None) or self._changes.pop(name, None)
        if entry is not None and entry.kind != kind:
            raise diverged(f"reached the {_word(kind)} `{name}`, which is recorded with the kind {_word(entry.kind)}")
        return entry

    def take_started(self, name: str, fingerprint: int) -> None:
        """Reads the start of this step, if there is one. The receiver of its key may answer for that input."""
        if (started := self._started) is not None and started.value == name.encode():
            self._started = None
        else:
            started = self._changes.get(f"{name}#tried") if self._changes else None
        if started is not None and not body_matches(fingerprint, started.fingerprint):
            raise self._other_input(w.ENTRY_KIND_STEP, name, fingerprint)

    def key_run_of(self, name: str, fingerprint: int) -> int:
        """The run number in a step's idempotency key. After a compensation, single steps keep an earlier one."""
        kept = self._changes.get(f"{name}#key")
        return int(kept.value) if kept is not None and body_matches(fingerprint, kept.fingerprint) else self._key_run

    def record_start(self, name: str, fingerprint: int) -> Awaitable[object]:
        return self.writer.write([succeeded(STARTED, w.ENTRY_KIND_CHANGE, name.encode(), fingerprint)])

    def take_matching(self, name: str, kind: w.EntryKind, fingerprint: int, earlier: int = 0) -> w.JournalEntry | None:
        """Reads the entry of a call that has an input. `earlier` is the hash that 0.4.0 recorded for a loop."""
        if (entry := self.take(name, kind)) is None or entry.state == w.ENTRY_STATE_RESET:
            return entry
        recorded = entry.fingerprint
        if body_matches(fingerprint, recorded, earlier) if kind in _WITH_BODY else task_matches(fingerprint, recorded):
            return entry
        raise self._other_input(kind, name, fingerprint)

    def _other_input(self, kind: w.EntryKind, name: str, fingerprint: int) -> ReplayError:
        self.mismatched_input = fingerprint
        return refused(
            f"the code gave the {_word(kind)} `{name}` another input{'' if kind in _WITH_BODY else ' or type'} than "
            "before, so it could get another call's result; after a deploy, deploy the earlier code again; otherwise "
            "take whatever varies between attempts from a step or flow.now(), then cancel this run and submit a new "
            "task; only if the difference does not matter, use flow.options(any_input=True)"
        )

    def refuse(self, reason: str) -> None:
        """Stops the run at a call that breaks a rule. `python -m dtask check` notes the reason instead, and continues."""
        raise refused(reason)

    def check_may_wait(self, name: str) -> None:
        if self.timers.surround_call():
            self.refuse(
                f"the wait `{name}` is inside an asyncio timeout or task, which has no effect, because the function "
                "does not run while it waits; await it directly, limit it as in flow.event(name, timeout=60) or "
                "flow.first(name, tasks=..., timeout=60), and use flow.map for parallel work"
            )

    def check_may_start(self, name: str, kind: w.EntryKind, *, is_new: bool = True) -> None:
        """Call this before a step runs or children are written. A child that was reset is not new."""
        if is_new:
            self._check_is_next(name, kind)
        if self.should_yield:
            raise Yielded(name)

    def _check_is_next(self, name: str, kind: w.EntryKind) -> None:
        if self._unread or self._started:
            self.check_all_read(f"reached the new {_word(kind)} `{name}`", kind)

    def check_all_read(self, action: str, kind: w.EntryKind | None = None) -> None:
        """A function may do something new only after it has read its whole journal.

        A journal has no order, so the error first names the entries that a call of this kind has most likely replaced.
        """
        if self._unread or self._started:
            recorded = sorted(self._unread.values(), key=lambda it: (it.kind != kind, it.name))
            unread = [f"the recorded {_word(it.kind)} `{it.name}`" for it in recorded]
            if self._started and (started := self._started.value.decode()) not in self._unread:
                unread.insert(0, f"the started step `{started}`")
            more = f" and {count} more" if (count := len(unread) - _NAMED_ENTRIES_MAX) > 0 else ""
            raise diverged(f"{action} without reaching {', '.join(unread[:_NAMED_ENTRIES_MAX])}{more}")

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
        answer = await self.write_all([entry], forget=forget)
        return answer.waits[0] if entry.state == w.ENTRY_STATE_PENDING else entry

    async def write_all(
        self, entries: Sequence[w.JournalEntry], tasks: Iterable[bytes] = (), *, forget: str = "", is_new: bool = True
    ) -> w.JournalWritten:
        """Commits entries, and returns the leader's answer. A child that was reset is not new."""
        if is_new:
            self._check_is_next(entries[0].name, entries[0].kind)
        return await self.writer.write(entries, tasks, forget)

    async def _send(self, write: w.JournalWrite) -> w.JournalWritten:
        # The write has copies, so the caller keeps the values. Fingerprints are of the values too, not of references.
        for it in write.entries if self.context._store is not None else ():
            if it.kind in _WITH_VALUE and it.state != w.ENTRY_STATE_FAILED and needs_store(it.value):
                if it.kind in _WITH_BODY or t.TaskSpec.FromString(write.tasks[it.task]).type not in BUILT_IN_TYPES:
                    it.value = await self.context._blobs(blocking=False).save(it.value)
        size = sum(len(it.value) for it in write.entries) if write.ByteSize() > VALUE_BYTES_MAX else 0
        if size > VALUE_BYTES_MAX:
            first = next(it for it in write.entries if it.kind != w.ENTRY_KIND_CHANGE)
            code, value = ("PAYLOAD", "input") if first.kind == w.ENTRY_KIND_FIRST else ("RESULT", "result")
            raise ReplayError(
                f"{code}_TOO_LARGE: the {value} of `{first.name}` has {size} bytes, but the limit is "
                f"{VALUE_BYTES_MAX}; {STORE_ADVICE}"
            )
        self._sequence += 1
        write.token, write.sequence = self.context.token, self._sequence
        answer = await self._commit(write)
        if answer.diverged:
            raise refused(answer.error)
        if answer.error:
            raise ReplayError(answer.error, retryable=not answer.not_retryable)
        if answer.waits:
            await self.load(answer.waits)
        self.should_yield = answer.should_yield
        return answer

    async def wait(self, name: str, kind: w.EntryKind, duration: Duration | None) -> w.JournalEntry:
        """Returns the settled entry of a sleep or of a wait for an event, or raises Suspended."""
        name = self.name(name)
        if (entry := self.take(name, kind)) is None:
            after_ms = None if duration is None and kind == w.ENTRY_KIND_EVENT else wait_ms(name, duration)
            entry = await self.write(pending(name, kind, after_ms=after_ms))
        if entry.state == w.ENTRY_STATE_PENDING:
            self.suspend(name)
        return entry

    async def changed(self, name: str) -> bool:
        # No other call can have this name, so adding or removing a guard renumbers none.
        guard, full = check_name(name), self.name(name, "#changed")
        is_recorded = self.take(full, w.ENTRY_KIND_CHANGE) is not None
        was_new = next((it.guards[guard] for it in reversed(self.scopes) if guard in it.guards), True)
        # With unread entries or a started step, the run has passed this point with the old code.
        is_new = self.scopes[-1].guards[guard] = is_recorded or (was_new and not (self._unread or self._started))
        if is_new and not is_recorded:
            await self.writer.add_guard(succeeded(full, w.ENTRY_KIND_CHANGE, b""))
        return is_new

    async def release(self, name: str) -> None:
        full = self.name(name, "#released")
        if self.take(full, w.ENTRY_KIND_CHANGE) is None:
            self.check_all_read(f"reached the new release `{full}`")
            await self.write(succeeded(full, w.ENTRY_KIND_CHANGE, b""))

    def enter_loop(self, name: str, fingerprint: int, earlier: int) -> w.JournalEntry | None:
        """Starts the recorded iteration of a loop. Returns its state, unless it is the first."""
        number = self._iterations.pop(name, 1)
        state = self.take_matching(f"{name}/{number}", w.ENTRY_KIND_LOOP, fingerprint, earlier)
        # The later entries still descend from the recorded initial state.
        self.scopes.append(Scope(name, number, fingerprint=state.fingerprint if state else fingerprint))
        return state

    def leave_loop(self) -> None:
        # A replay runs this iteration again, so it sees the same guards.
        guards = self.scopes.pop().guards
        if self.scopes:
            self.scopes[-1].guards |= guards

    async def end_iteration(self, value: bytes, *, is_last: bool) -> w.JournalEntry:
        """Replaces the entries of the current iteration with the next state, or with the loop's result."""
        scope = self.scopes.pop()
        if scope.has_pending_child:
            self.check_may_wait(scope.loop)
            self.suspend(scope.loop)
        scope.has_ended = True
        if not is_last:
            self.scopes.append(Scope(scope.loop, scope.number + 1, fingerprint=scope.fingerprint))
        name = scope.loop if is_last else f"{scope.loop}/{scope.number + 1}"
        return await self.write(succeeded(name, w.ENTRY_KIND_LOOP, value, scope.fingerprint), forget=scope.loop)


def check_name(name: str) -> str:
    """Returns the name of a call or of a candidate as the journal has it."""
    if not isinstance(name, str) or not name:
        raise ReplayError(f"the name {name!r:.120} is invalid; use a string of at least 1 character")
    # A member of `class Name(str, Enum)` would be formatted as "Name.MEMBER".
    return escape_name(str.__str__(name))


def check_full_name(full: str) -> None:
    if len(full.encode()) > FULL_NAME_BYTES_MAX:
        raise ReplayError(f"the name `{full}` and its loops exceed {FULL_NAME_BYTES_MAX} bytes; use shorter names")


def pending(name: str, kind: w.EntryKind, **more: Any) -> w.JournalEntry:
    return w.JournalEntry(name=name, kind=kind, state=w.ENTRY_STATE_PENDING, **more)


def succeeded(name: str, kind: w.EntryKind, value: bytes, fingerprint: int = 0) -> w.JournalEntry:
    return w.JournalEntry(name=name, kind=kind, state=w.ENTRY_STATE_SUCCEEDED, value=value, fingerprint=fingerprint)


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
