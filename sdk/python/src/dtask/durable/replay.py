"""The journal of one attempt of a durable function: which entry a call reads, and when it may write a new one.

docs/internals/durable-functions.md states the rules. Each error that is raised here ends the attempt.
"""

from __future__ import annotations

import contextvars
import logging
from collections.abc import Awaitable, Callable, Iterable, Sequence
from dataclasses import dataclass, field
from typing import Any, NamedTuple, NoReturn

from dtask.blobs.references import is_reference, needs_store
from dtask.blobs.transfers import BUILT_IN_TYPES
from dtask.context import Context
from dtask.durable.call_site import CallSite
from dtask.durable.entry_identity import INPUT_BITS, INPUT_MASK, escape_name
from dtask.errors import STORE_ADVICE, Suspended
from dtask.times import Duration, milliseconds
from dtask.v1 import types_pb2 as t
from dtask.v1 import worker_pb2 as w

log = logging.getLogger("dtask.worker")

FULL_NAME_BYTES_MAX = 512
VALUE_BYTES_MAX = 4 << 20
# The entry that names the step which has read its idempotency key, but has not succeeded.
STARTED = "#started"
WAIT_MS_MAX = 10 * 365 * 86_400_000
_INPUT_ADVICE = "take the input from a step, or use flow.options(any_input=True) if the difference does not matter"
# A name can contain an item, so there is no other limit to the number of distinct warnings.
_ATTEMPT_WARNINGS_MAX, _WORKER_WARNINGS_MAX = 100, 1_000
_logged: set[tuple[str, str, str]] = set()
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


class Named(NamedTuple):
    """A call that has been given its full name."""

    given: str
    full: str
    kind: w.EntryKind
    is_repeated: bool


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
    mismatched: dict[tuple[str, int], bool] = field(default_factory=dict)
    """For each name and kind that has been called, whether a call took an entry with another input."""
    guards: dict[str, bool] = field(default_factory=dict)
    """The latest answer of each guard."""
    fingerprint: int = 0
    """Identifies the loop's initial state."""
    has_pending_child: bool = False
    has_ended: bool = False
    """Its entries have been forgotten."""


class Replay:
    def __init__(self, context: Context, entries: Iterable[w.JournalEntry], commit: Commit, key_run: int = 0) -> None:
        self.context, self._commit = context, commit
        self._key_run = key_run or context.run
        self.site = CallSite()
        self.warnings: list[str] = []
        self.mismatched_input = 0
        """The fingerprint of the latest call that did not match its entry."""
        self._has_lost_change = self._should_yield = False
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
        self._started = self._changes.get(STARTED)

    async def load(self, entries: Iterable[w.JournalEntry] | None = None) -> None:
        """Replaces references by their values, by default in the whole journal. No call reads a compensation's."""
        for it in self._unread.values() if entries is None else entries:
            if is_reference(it.value) and it.state == w.ENTRY_STATE_SUCCEEDED:
                if it.kind in _WITH_VALUE and it.kind != w.ENTRY_KIND_UNDO:
                    it.value = await self.context._blobs(blocking=False).load(it.value)

    @property
    def is_replaying(self) -> bool:
        return bool(self._unread)

    def name(self, given: str, kind: w.EntryKind, suffix: str = "") -> Named:
        """Names the entry of the next call with this name."""
        name, scope = check_name(given) + suffix, self.scopes[-1]
        full = f"{scope.loop}/{scope.number}/{name}" if scope.loop else name
        if mismatched := scope.mismatched.get((name, kind)):
            raise _other_input(kind, full)
        scope.mismatched[name, kind] = False
        count = scope.uses[name] = scope.uses.get(name, 0) + 1
        full += f"#{count}" if count > 1 else ""
        check_full_name(full)
        return Named(given, full, kind, mismatched is not None)

    def take(self, name: str, kind: w.EntryKind) -> w.JournalEntry | None:
        """Reads the recorded entry with this full name, which must be of this kind."""
        entry = self._unread.pop(name, None) or self._changes.pop(name, None)
        if entry is not None and entry.kind != kind:
            raise diverged(f"reached the {_word(kind)} `{name}`, which is recorded with the kind {_word(entry.kind)}")
        return entry

    def take_started(self, name: str) -> w.JournalEntry | None:
        """If an earlier attempt has started this step, returns a pending entry with the input that it had."""
        if (started := self._started) is not None and started.value == name.encode():
            self._started = None
        elif not self._changes or (started := self._changes.get(f"{name}#tried")) is None:
            return None
        return pending(name, w.ENTRY_KIND_STEP, fingerprint=started.fingerprint)

    def has_kept_key(self, name: str) -> bool:
        return bool(self._changes) and f"{name}#key" in self._changes

    def key_run_of(self, name: str, fingerprint: int) -> int:
        """The run number in a step's idempotency key. After a compensation, single steps keep an earlier one."""
        kept = self._changes.get(f"{name}#key")
        if kept is not None and kept.fingerprint in (fingerprint, fingerprint & INPUT_MASK):
            return int(kept.value)
        return self._key_run

    def abandon_started(self, name: str) -> None:
        """Call this before a step runs."""
        if (started := self._started) is not None:
            self._started = None
            self._changes.setdefault(f"{started.value.decode()}#tried", started)
            problem = f"the step `{started.value.decode()}` has started and may have had its effect"
            change = f"the code now runs `{name}`, with another idempotency key; guard such a change with `changed`"
            self.warn("started", name, f"{problem}, but {change}")

    async def record_start(self, name: str, fingerprint: int) -> None:
        await self.write_all([succeeded(STARTED, w.ENTRY_KIND_CHANGE, name.encode(), fingerprint)])

    def take_matching(self, call: Named, fingerprint: int) -> w.JournalEntry | None:
        """Reads the entry of a call that has an input."""
        if entry := self.take(call.full, call.kind):
            self.compare(call, fingerprint, entry)
        return entry

    def compare(self, call: Named, fingerprint: int, entry: w.JournalEntry) -> None:
        """Checks that `call` has recorded `entry`. The input of a single call may just contain a timestamp."""
        recorded = entry.fingerprint
        if entry.kind in _WITH_BODY:
            if recorded & INPUT_MASK in (0, fingerprint & INPUT_MASK):
                self.compare_surroundings(call, fingerprint, entry)
            recorded, fingerprint = recorded & INPUT_MASK, fingerprint & INPUT_MASK
        if recorded == fingerprint or not fingerprint & INPUT_MASK or entry.state == w.ENTRY_STATE_RESET:
            return
        has_other_type = recorded >> INPUT_BITS not in (0, fingerprint >> INPUT_BITS)
        if not has_other_type and recorded & INPUT_MASK in (0, fingerprint & INPUT_MASK):
            return
        self.mismatched_input = fingerprint
        if has_other_type and entry.kind == w.ENTRY_KIND_CHILD:
            raise diverged(f"gave the child `{entry.name}` another type than before")
        if self.is_repeated(call):
            raise _other_input(call.kind, call.full)
        self.scopes[-1].mismatched[check_name(call.given), call.kind] = True
        is_started = (entry.kind, entry.state) == (w.ENTRY_KIND_STEP, w.ENTRY_STATE_PENDING)
        outcome = (
            "first started, but keeps its idempotency key" if is_started else "was recorded, but does not run again"
        )
        problem = f"the {_word(entry.kind)} `{entry.name}` has another input than when it {outcome}"
        self.warn("input", call.full, f"{problem}; {_INPUT_ADVICE}")

    def compare_surroundings(self, call: Named, fingerprint: int, entry: w.JournalEntry) -> None:
        """They may hold a timestamp instead of the call's item, so a difference never diverges."""
        if fingerprint >> INPUT_BITS and entry.fingerprint >> INPUT_BITS not in (0, fingerprint >> INPUT_BITS):
            problem = f"the {_word(call.kind)} `{call.given}` may get another call's result"
            cause = "the objects that its body takes or captures differ from an earlier attempt"
            self.warn("surroundings", call.full, f"{problem}, because {cause}; {_INPUT_ADVICE}")

    def is_repeated(self, call: Named) -> bool:
        """A `for` loop counts too, because a list that has shrunk from 2 items to 1 leaves no second call."""
        return call.is_repeated or self.has_second(call) or self.site.repeats(call.given)

    def has_second(self, call: Named) -> bool:
        second = self._unread.get(f"{call.full}#2")
        return second is not None and second.kind == call.kind

    def recordable(self, fingerprint: int) -> int:
        """The fingerprint for a new entry. After a lost change, a replay may rightly compute another input."""
        return fingerprint & ~INPUT_MASK if self._has_lost_change else fingerprint

    def recordable_body(self, fingerprint: int) -> int:
        """Like `recordable`, for a step or a loop, which has no type."""
        return 0 if self._has_lost_change else fingerprint

    def note_lost_change(self, name: str, problem: str) -> None:
        """Code that a replay skips has changed a value that the function can see."""
        self._has_lost_change = True
        self.warn("change", name, f"{problem}. The inputs of this attempt's later calls will not be compared")

    def warn(self, topic: str, name: str, message: str) -> None:
        """Writes to the attempt's log, and once for each task type and call name to the worker's."""
        if len(self.warnings) >= _ATTEMPT_WARNINGS_MAX or message in self.warnings:
            return
        self.warnings.append(message)
        self.context.log("warning:", message)
        key = topic, self.context.type, name.rpartition("/")[2].partition("#")[0]
        # A replay outside a worker has no fencing token, and reports its warnings itself.
        if self.context.token and key not in _logged and len(_logged) < _WORKER_WARNINGS_MAX:
            _logged.add(key)
            # In the attempt's own context, the record would be copied to its log.
            contextvars.Context().run(log.warning, "task %s (type %s): %s", self.context.task_id, key[1], message)

    def check_may_start(self, name: str, kind: w.EntryKind, *, is_new: bool = True) -> None:
        """Call this before a step runs or children are written. A child that was reset is not new."""
        if is_new and self._unread:
            self.check_all_read(f"reached the new {_word(kind)} `{name}`")
        if self._should_yield:
            raise Yielded(name)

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
        if self.site.has_timeout():
            problem = f"the timeout around `{name}` has no effect, because the function does not run while it waits"
            self.warn("timeout", name, f"{problem}; pass timeout= to flow.event or flow.first")
        raise Suspended(name)

    async def write(self, entry: w.JournalEntry, forget: str = "") -> w.JournalEntry:
        """Commits a new entry that has no task, and returns its current state."""
        answer = await self.write_all([entry], forget=forget)
        return answer.waits[0] if entry.state == w.ENTRY_STATE_PENDING else entry

    async def write_all(
        self, entries: Sequence[w.JournalEntry], tasks: Iterable[bytes] = (), *, forget: str = "", is_new: bool = True
    ) -> w.JournalWritten:
        """Commits entries, and returns the leader's answer. A child that was reset is not new."""
        first = entries[0]
        if is_new and self._unread:
            self.check_all_read(f"reached the new {_word(first.kind)} `{first.name}`")
        write = w.JournalWrite(token=self.context.token, forget=forget, entries=entries, tasks=tasks)
        # The write has copies, so the caller keeps the values. Fingerprints are of the values too, not of references.
        for it in write.entries if self.context._store is not None else ():
            if it.kind in _WITH_VALUE and it.state != w.ENTRY_STATE_FAILED and needs_store(it.value):
                if it.kind in _WITH_BODY or t.TaskSpec.FromString(write.tasks[it.task]).type not in BUILT_IN_TYPES:
                    it.value = await self.context._blobs(blocking=False).save(it.value)
        if (size := sum(len(it.value) for it in write.entries)) > VALUE_BYTES_MAX:
            code, value = ("PAYLOAD", "input") if first.kind == w.ENTRY_KIND_FIRST else ("RESULT", "result")
            raise ReplayError(
                f"{code}_TOO_LARGE: the {value} of `{first.name}` has {size} bytes, but the limit is "
                f"{VALUE_BYTES_MAX}; {STORE_ADVICE}"
            )
        write.sequence = self._sequence = self._sequence + 1
        answer = await self._commit(write)
        if answer.error:
            raise ReplayError(answer.error, retryable=not answer.not_retryable)
        self._should_yield = answer.should_yield
        await self.load(answer.waits)
        return answer

    async def wait(self, name: str, kind: w.EntryKind, duration: Duration | None) -> w.JournalEntry:
        """Returns the settled entry of a sleep or of a wait for an event, or raises Suspended."""
        name = self.name(name, kind).full
        if (entry := self.take(name, kind)) is None:
            after_ms = None if duration is None and kind == w.ENTRY_KIND_EVENT else wait_ms(name, duration)
            entry = await self.write(pending(name, kind, after_ms=after_ms))
        if entry.state == w.ENTRY_STATE_PENDING:
            self.suspend(name)
        return entry

    async def changed(self, name: str) -> bool:
        # No other call can have this name, so adding or removing a guard renumbers none.
        guard, full = check_name(name), self.name(name, w.ENTRY_KIND_CHANGE, "#changed").full
        is_recorded = self.take(full, w.ENTRY_KIND_CHANGE) is not None
        was_new = next((it.guards[guard] for it in reversed(self.scopes) if guard in it.guards), True)
        # With unread entries or a started step, the run has passed this point with the old code.
        is_new = self.scopes[-1].guards[guard] = is_recorded or (was_new and not (self._unread or self._started))
        if is_new and not is_recorded:
            await self.write(succeeded(full, w.ENTRY_KIND_CHANGE, b""))
        return is_new

    async def release(self, name: str) -> None:
        full = self.name(name, w.ENTRY_KIND_CHANGE, "#released").full
        if self.take(full, w.ENTRY_KIND_CHANGE) is None:
            self.check_all_read(f"reached the new release `{full}`")
            await self.write(succeeded(full, w.ENTRY_KIND_CHANGE, b""))

    def enter_loop(self, call: Named, fingerprint: int) -> w.JournalEntry | None:
        """Starts the recorded iteration of a loop. Returns its state, unless it is the first."""
        number = self._iterations.pop(call.full, 1)
        if state := self.take(f"{call.full}/{number}", w.ENTRY_KIND_LOOP):
            self.compare(call, fingerprint, state)
        # The later entries still descend from the recorded initial state.
        fingerprint = state.fingerprint if state else self.recordable_body(fingerprint)
        self.scopes.append(Scope(call.full, number, fingerprint=fingerprint))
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
            self.suspend(scope.loop)
        scope.has_ended = True
        if not is_last:
            self.scopes.append(Scope(scope.loop, scope.number + 1, fingerprint=scope.fingerprint))
        name = scope.loop if is_last else f"{scope.loop}/{scope.number + 1}"
        return await self.write(succeeded(name, w.ENTRY_KIND_LOOP, value, scope.fingerprint), forget=scope.loop)


def _other_input(kind: w.EntryKind, name: str) -> ReplayError:
    return ReplayError(
        f"DIVERGED: the code gave the {_word(kind)} `{name}` another input than before, and uses that name more than "
        f"once, so it could get another call's result; {_INPUT_ADVICE}",
        diverged=True,
    )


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
