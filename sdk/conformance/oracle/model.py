"""Predicts one attempt from the rules in docs/internals/durable-functions.md. It shares no code with any worker."""

import itertools
import re
from collections import Counter
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Any, NoReturn

from ..fingerprints import STEP_TYPE, Opaque, of_number, of_state, of_task
from ..flow import DECLINED, DIVERGES, YIELDS, Ending, Operation, Replay
from ..held import is_guard
from ..journal import Child, Entry, started
from .cluster import Cluster
from .outcomes import escape, items_of
from .situations import Situation
from .straight import ProgramError, WaitTimeoutError, effects_of

REFUSAL = "no memory is left"
RETRY_DELAY_MS_MAX = 300_000
ITERATIONS_MAX = 8


class Halt(BaseException):
    """Ends the attempt. The model never catches it, because nothing that a program does after a halt matters."""

    def __init__(self, ending: Ending) -> None:
        self.ending = ending


class RunawayLoopError(Exception):
    """A loop has accepted the state of another one, from which it would end late or never."""


class Model:
    def __init__(self, cluster: Cluster, has_earlier_hash: bool) -> None:
        self.reached: set[Situation] = set()
        self.failed_inputs: set[int] = set()
        """The inputs of the steps whose bodies have failed."""
        self.is_protected = True
        """False once a call has taken an entry whose input the rules do not compare."""
        self._cluster, self._has_earlier_hash = cluster, has_earlier_hash
        self._known = dict(cluster.journal)
        self._unread = {name for name in self._known if not is_guard(name)}
        self._started = cluster.started
        self._starts: list[Entry] = []
        self._prefix = ""
        self._uses: Counter[str] = Counter()
        self._held: list[Entry] = []
        self._guards: dict[str, bool] = {}
        self._handles: dict[str, str] = {}
        self._should_yield = False
        self._runs: list[str] = []
        self._writes: list[list[Entry]] = []
        self._settled: list[Entry] = []
        self._answers: dict[int, dict[str, Any] | None] = {}

    def attempt(self, name: str, program: Sequence[Operation]) -> Replay:
        """Runs the program against the cluster, and returns the transcript."""
        journal = [*self._known.values(), *filter(None, [self._started])]
        try:
            try:
                ending = Ending("succeeded", self._all(program))
            except ProgramError as error:
                ending = Ending("failed", error=str(error), not_retryable=True)
            self._require_all_read()
        except Halt as halt:
            ending = halt.ending
        return Replay(
            name,
            program,
            ending,
            journal,
            self._runs,
            writes=self._writes,
            starts=self._starts,
            settled=self._settled,
            answers=self._answers,
            accepts_held_entries=self._cluster.accepts_held_entries,
        )

    def _all(self, program: Sequence[Operation]) -> list[Any]:
        results = []
        for op in program:
            try:
                results.append(self._one(op))
            except ProgramError as error:
                if not op.get("catch"):
                    raise
                results.append(error.caught)
        return results

    def _one(self, op: Operation) -> Any:
        match op:
            case {"step": name}:
                return self._step(self._full_name(name), op)
            case {"sleep": name}:
                self._wait("timer", self._full_name(name), op["ms"])
            case {"event": name}:
                return self._wait("event", self._full_name(name), op.get("ms"))
            case {"call": name}:
                return self._result(self._task("child", self._full_name(name), op))
            case {"start": name}:
                self._handles[name] = self._task("child", self._full_name(name), op)
            case {"join": name}:
                return self._result(self._handles[name])
            case {"id": name}:
                number = self._known[self._handles[name]].child_number
                return f"flow-task~child.{number}" if number else None
            case {"undo": name}:
                self._task("undo", self._full_name(name), op)
            case {"release": name}:
                self._release(self._full_name(name, "#released"))
            case {"map": name}:
                return self._map(self._full_name(name), op)
            case {"first": name}:
                return self._first(self._full_name(name), op)
            case {"loop": name}:
                return self._loop(self._full_name(name), op)
            case {"changed": name}:
                is_new = self._guards[name] = self._changed(name)
                self._all(op["then" if is_new else "else"])
                return is_new
            case {"replaying": _}:
                return bool(self._unread)
            case {"try": body}:
                with suppress(ProgramError):
                    self._all(body)
                self._all(op["finally"])
            case {"raise": message}:
                raise ProgramError(message)
        return None

    def _step(self, name: str, op: Operation) -> Any:
        fingerprint: int | Opaque = 0 if op.get("any_input") else Opaque(op["input"])
        earlier_hash = of_number(op["input"]) if self._has_earlier_hash else None
        start = None
        if self._started and self._started.value == name.encode():
            start, self._started = self._started, None
        first_try = 1
        while timer := self._read("timer", f"{name}/retry-{first_try}"):
            self._result(timer.name)
            self.reached.add(Situation.RETRY_RESUMED)
            first_try += 1
        if recorded := self._read("step", name):
            self._compare(fingerprint, recorded, earlier_hash)
            return self._result(name)
        if start:
            self._compare(fingerprint, start, earlier_hash)
            self.reached.add(Situation.STARTED_STEP_RESUMED)
        self._require_may_start()
        if self._held:
            self.reached.add(Situation.GUARD_WRITTEN_WITH_START)
            self._write([started(name, fingerprint)])
            # The step runs whatever the answer says.
            self._should_yield = False
        elif op.get("reads_key"):
            self._cluster.started = started(name, fingerprint)
            self._starts.append(self._cluster.started)
        entry = Entry("step", name, op["value"], fingerprint=fingerprint)
        if not self._try_body(name, op, first_try):
            entry = replace(entry, value=DECLINED, state="failed")
        self._write([entry], effects_of(op))
        return self._result(name)

    def _try_body(self, name: str, op: Operation, first_try: int) -> bool:
        """Runs a step's body until it has an outcome to record, and returns whether it has succeeded."""
        for number in itertools.count(first_try):
            self._require_may_start()
            self._runs.append(op["step"])
            if "fail" not in op and self._runs.count(op["step"]) > op.get("fail_times", 0):
                return True
            self.failed_inputs.add(op["input"])
            if op.get("fail") == "permanent":
                break
            if "retries" not in op:
                raise Halt(Ending("failed", error=DECLINED))
            if number > op["retries"]:
                self.reached.add(Situation.RETRIES_USED_UP)
                break
            delay = op.get("retry_delay_ms", 1000)
            self._wait("timer", f"{name}/retry-{number}", max(delay, min(delay << number - 1, RETRY_DELAY_MS_MAX)))
        return False

    def _wait(self, kind: str, name: str, ms: int | None) -> Any:
        if not self._read(kind, name):
            self._write([Entry(kind, name, state="pending", after_ms=ms)])
        return self._result(name)

    def _task(self, kind: str, name: str, op: Operation) -> str:
        entry = child(name, op["task"], op)
        if recorded := self._read(kind, name):
            self._compare(entry.fingerprint, recorded)
        elif kind == "undo":
            self._write([replace(entry, kind="undo", state="succeeded")], effects_of(op))
        else:
            self._require_may_start()
            self._write([entry], effects_of(op))
        return name

    def _release(self, name: str) -> None:
        if name in self._known:
            self._unread.discard(name)
            self.reached.add(Situation.RELEASE_REPLAYED)
        else:
            self._write([Entry("change", name, fingerprint=0)])

    def _changed(self, guard: str) -> bool:
        name = self._full_name(guard, "#changed")
        if name in self._known or self._unread:
            return name in self._known
        if self._started:
            self.reached.add(Situation.GUARD_BEFORE_STARTED_STEP)
            return False
        if self._guards.get(guard) is False:
            self.reached.add(Situation.GUARD_STAYED_FALSE)
            return False
        if self._cluster.accepts_held_entries:
            self._held.append(Entry("change", name, fingerprint=0))
        else:
            self.reached.add(Situation.GUARD_NOT_HELD)
            self._write([Entry("change", name, fingerprint=0)])
        return True

    def _map(self, name: str, op: Operation) -> list[Any]:
        marker = Opaque(repr(items_of(op)))
        items = [
            Entry("child", f"{name}/{at}", state="pending", task=it, fingerprint=0)
            for at, it in enumerate(items_of(op))
        ]
        recorded = self._read("map", name)
        if recorded and recorded.marker != marker:
            self._diverge(Situation.DIVERGED_ON_ITEMS)
        self._unread -= {item.name for item in items}
        missing = [] if recorded else [Entry("map", name, fingerprint=marker, marker=marker)]
        if missing := missing + [item for item in items if item.name not in self._known]:
            self._require_may_start()
            self._write(missing, effects_of(op))
        if self._has_pending(name):
            self._suspend(name)
        results = [self._result(item.name) for item in items]
        if results:
            self.reached.add(Situation.MAP_RETURNED)
        return results

    def _first(self, name: str, op: Operation) -> list[Any]:
        keys = {f"{name}/{escape(key)}": key for key in (*op["tasks"], *op["events"])}
        candidates = [
            child(full, op["tasks"][key], op) if key in op["tasks"] else Entry("event", full, state="pending")
            for full, key in keys.items()
        ]
        if not self._read("first", name):
            self._require_may_start()
            self._write([Entry("first", name, state="pending", after_ms=op["ms"]), *candidates], effects_of(op))
        elif keys.keys() != {it for it in self._unread if it.startswith(f"{name}/")}:
            self._diverge(Situation.DIVERGED_ON_CANDIDATES)
        else:
            for candidate in candidates:
                if (recorded := self._read(candidate.kind, candidate.name)) and candidate.task:
                    self._compare(candidate.fingerprint, recorded)
        won = f"{name}/{self._result(name).decode()}"
        if self._known[won].state == "pending":
            self._suspend(name)
        self.reached.add(Situation.RACE_WON)
        return [keys[won], self._result(won)]

    def _loop(self, name: str, op: Operation) -> Any:
        number, state = 1, op["from"]
        fingerprint: int | Opaque | None = 0 if op.get("any_input") else of_state(state)
        if recorded := self._read("loop", name):
            self._compare(fingerprint, recorded, of_number(state))
            return recorded.value
        start = next((it for it in self._unread if re.fullmatch(rf"{re.escape(name)}/\d+", it)), "")
        if recorded := self._read("loop", start):
            self._compare(fingerprint, recorded, of_number(state))
            self.reached.add(Situation.LOOP_RESUMED)
            number, state, fingerprint = int(start.rpartition("/")[2]), recorded.value, recorded.fingerprint
            if not 0 < op["times"] - state <= ITERATIONS_MAX:
                raise RunawayLoopError
        while state != op["times"]:
            self._iterate(name, number, op["body"])
            number, state = number + 1, state + 1
            written = name if state == op["times"] else f"{name}/{number}"
            self._write([Entry("loop", written, state, forget=name, fingerprint=fingerprint)])
        return state

    def _iterate(self, name: str, number: int, body: Sequence[Operation]) -> None:
        prefix, guards = self._prefix, dict(self._guards)
        self._prefix = f"{name}/{number}/"
        try:
            self._all(body)
        except ProgramError:
            self.reached.add(Situation.LOOP_LEFT_BY_ERROR)
            raise
        finally:
            self._prefix = prefix
        self._guards = guards
        if self._has_pending(name):
            self.reached.add(Situation.ITERATION_AWAITS_CHILD)
            self._suspend(name)

    def _full_name(self, name: str, suffix: str = "") -> str:
        if (escaped := escape(name)) != name:
            self.reached.add(Situation.NAME_ESCAPED)
        unnumbered = self._prefix + escaped + suffix
        self._uses[unnumbered] += 1
        return f"{unnumbered}#{use}" if (use := self._uses[unnumbered]) > 1 else unnumbered

    def _read(self, kind: str, name: str) -> Entry | None:
        self._unread.discard(name)
        if (entry := self._known.get(name)) and entry.kind != kind:
            self._diverge(Situation.DIVERGED_ON_KIND)
        return entry

    def _compare(self, fingerprint: int | Opaque | None, entry: Entry, earlier_hash: int | None = None) -> None:
        (own_type, own_input), (its_type, its_input) = parts(fingerprint), parts(entry.fingerprint)
        if not own_input or not its_input:
            self.reached.add(Situation.ENTRY_WITHOUT_FINGERPRINT if own_input else Situation.CALL_WITHOUT_FINGERPRINT)
            self.is_protected = False
        elif entry.kind in ("child", "undo"):
            if its_input != own_input:
                self._diverge(Situation.DIVERGED_ON_INPUT)
            if its_type not in (0, own_type):
                self._diverge(Situation.DIVERGED_ON_CHILD_TYPE)
        elif fingerprint != entry.fingerprint:
            if not (its_input == earlier_hash if earlier_hash else its_type != STEP_TYPE):
                self._diverge(Situation.DIVERGED_ON_INPUT)
            self.reached.add(Situation.OLD_ENTRY_MATCHED)
            self.is_protected &= earlier_hash is not None

    def _result(self, name: str) -> Any:
        entry = self._known[name]
        if entry.state == "pending":
            self._suspend(name)
        if entry.state != "succeeded":
            raise WaitTimeoutError if entry.state == "timed_out" else ProgramError(DECLINED)
        return entry.value

    def _has_pending(self, scope: str) -> bool:
        return any(it.state == "pending" and it.name.startswith(f"{scope}/") for it in self._known.values())

    def _write(self, entries: list[Entry], effects: Sequence[str] = ()) -> None:
        self._require_all_read()
        guards = [it for it in self._held if not it.name.startswith(f"{entries[0].forget}/")]
        if guards != self._held:
            self.reached.add(Situation.GUARD_FORGOTTEN)
        if guards and entries[0].kind != "change":
            self.reached.add(Situation.GUARD_WRITTEN_WITH_ENTRY)
        self._held = []
        self._writes.append(guards + entries)
        answer = self._cluster.write(guards + entries, effects)
        if isinstance(answer, Situation):
            self.reached.add(answer)
            is_refused = answer is Situation.WRITE_REFUSED
            self._answers[len(self._writes)] = {"error": REFUSAL} if is_refused else None
            raise Halt(Ending("failed", error=REFUSAL) if is_refused else Ending("timed_out"))
        self._answers[len(self._writes)], self._should_yield = answer, answer["should_yield"]
        for entry in entries:
            stored = self._cluster.journal.get(entry.name, entry)
            if entry.kind == "child":
                stored = replace(stored, state="pending")
            elif stored.state != entry.state:
                self._settled.append(stored)
                if (stored.kind, stored.state) == ("event", "succeeded"):
                    self.reached.add(Situation.EARLY_EVENT)
            self._known[entry.name] = stored

    def _require_all_read(self) -> None:
        if self._unread:
            self._diverge(Situation.DIVERGED_ON_UNREAD_ENTRY)
        if self._started:
            self._diverge(Situation.DIVERGED_ON_STARTED_STEP)

    def _require_may_start(self) -> None:
        self._require_all_read()
        if self._should_yield:
            self.reached.add(Situation.YIELDED)
            raise Halt(YIELDS)

    def _suspend(self, name: str) -> NoReturn:
        self._require_all_read()
        raise Halt(Ending("interrupted", awaits=(name,)))

    def _diverge(self, reason: Situation) -> NoReturn:
        self.reached.add(reason)
        raise Halt(DIVERGES)


def child(name: str, task: Child, op: Operation) -> Entry:
    return Entry("child", name, state="pending", task=task, fingerprint=of_task(task, op.get("any_input", False)))


def parts(fingerprint: int | Opaque | None) -> tuple[int, int | Opaque]:
    """The TYPE and the INPUT of a fingerprint."""
    return (STEP_TYPE, fingerprint) if isinstance(fingerprint, Opaque) else divmod(fingerprint or 0, 1 << 32)
