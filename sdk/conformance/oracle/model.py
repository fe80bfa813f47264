"""Predicts one attempt from the rules in docs/internals/durable-functions.md. It shares no code with any worker."""

import itertools
import re
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Any, NoReturn

from ..fingerprints import Opaque, of_number, of_task
from ..flow import DECLINED, DIVERGES, YIELDS, Ending, Operation, Replay
from ..journal import STARTED, Child, Entry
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


@dataclass
class Call:
    kind: str
    unnumbered: str
    full: str
    is_repeated: bool
    has_mismatch: bool = False


class Model:
    def __init__(self, cluster: Cluster) -> None:
        self.reached: set[Situation] = set()
        self.failed_inputs: set[int] = set()
        """The inputs of the steps whose bodies have failed."""
        self._cluster = cluster
        self._known = dict(cluster.journal)
        self._unread = {name for name in self._known if not re.search("#changed|#tried", name)}
        self._started = cluster.started
        self._starts: list[Entry] = []
        self._prefix = ""
        self._calls: list[Call] = []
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
        warns = Situation.MISMATCH_TOLERATED in self.reached
        return Replay(
            name,
            program,
            ending,
            journal,
            self._runs,
            writes=self._writes,
            starts=self._starts,
            logs="has started" if Situation.STARTED_STEP_ABANDONED in self.reached else "",
            settled=self._settled,
            answers=self._answers,
            warns=warns,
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
                return self._step(self._call("step", name), op)
            case {"sleep": name}:
                self._wait("timer", self._call("timer", name).full, op["ms"])
            case {"event": name}:
                return self._wait("event", self._call("event", name).full, op.get("ms"))
            case {"call": name}:
                return self._result(self._task(self._call("child", name), op))
            case {"start": name}:
                self._handles[name] = self._task(self._call("child", name), op)
            case {"join": name}:
                return self._result(self._handles[name])
            case {"id": name}:
                number = self._known[self._handles[name]].child_number
                return f"flow-task~child.{number}" if number else None
            case {"undo": name}:
                self._task(self._call("undo", name), op)
            case {"release": name}:
                self._release(self._call("change", name, "#released").full)
            case {"map": name}:
                return self._map(self._call("map", name).full, op)
            case {"first": name}:
                return self._first(self._call("first", name), op)
            case {"loop": name}:
                return self._loop(self._call("loop", name), op)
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

    def _step(self, call: Call, op: Operation) -> Any:
        fingerprint: int | Opaque = 0 if op.get("any_input") else Opaque(op["input"])
        first_try = 1
        while timer := self._read("timer", f"{call.full}/retry-{first_try}"):
            self._result(timer.name)
            self.reached.add(Situation.RETRY_RESUMED)
            first_try += 1
        started = self._known.get(f"{call.full}#tried")
        if self._started and self._started.value == call.full.encode():
            started, self._started = self._started, None
        if recorded := self._read("step", call.full):
            self._compare(call, fingerprint, recorded)
            return self._result(call.full)
        if started:
            self._compare(call, fingerprint, started)
            self.reached.add(Situation.STARTED_STEP_RESUMED)
            fingerprint = fingerprint and (started.fingerprint or fingerprint)
        self._require_may_start()
        if self._started:
            self._known.setdefault(f"{self._started.value.decode()}#tried", self._started)
            self._started = None
            self.reached.add(Situation.STARTED_STEP_ABANDONED)
        # Rust cannot see a step read its key, and records the start early only if it has an input.
        if op.get("reads_key") and fingerprint:
            self._cluster.end_started(call.full)
            self._cluster.started = Entry("change", STARTED, call.full.encode(), fingerprint=fingerprint)
            self._starts.append(self._cluster.started)
        entry = Entry("step", call.full, op["value"], fingerprint=fingerprint)
        if not self._try_body(call.full, op, first_try):
            entry = replace(entry, value=DECLINED, state="failed")
        self._write([entry], effects_of(op))
        return self._result(call.full)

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

    def _task(self, call: Call, op: Operation) -> str:
        entry = child(call.full, op["task"], op)
        if recorded := self._read(call.kind, call.full):
            self._compare(call, entry.fingerprint, recorded)
        elif call.kind == "undo":
            self._write([replace(entry, kind="undo", state="succeeded")], effects_of(op))
        else:
            self._require_may_start()
            self._write([entry], effects_of(op))
        return call.full

    def _release(self, name: str) -> None:
        if name in self._known:
            self._unread.discard(name)
            self.reached.add(Situation.RELEASE_REPLAYED)
        else:
            self._write([Entry("change", name, fingerprint=0)])

    def _changed(self, guard: str) -> bool:
        name = self._call("change", guard, "#changed").full
        if name in self._known or self._unread:
            return name in self._known
        if self._started:
            self.reached.add(Situation.GUARD_BEFORE_STARTED_STEP)
            return False
        if self._guards.get(guard) is False:
            self.reached.add(Situation.GUARD_STAYED_FALSE)
            return False
        self._write([Entry("change", name, fingerprint=0)])
        return True

    def _map(self, name: str, op: Operation) -> list[Any]:
        marker = Opaque(repr(items_of(op)))
        items = [
            Entry("child", f"{name}/{at}", state="pending", task=it, fingerprint=0)
            for at, it in enumerate(items_of(op))
        ]
        if not (recorded := self._read("map", name)):
            self._require_may_start()
            self._write([Entry("map", name, fingerprint=marker, marker=marker), *items], effects_of(op))
        elif recorded.marker != marker:
            self._diverge(Situation.DIVERGED_ON_ITEMS)
        self._unread -= {item.name for item in items}
        if self._has_pending(name):
            self._suspend(name)
        results = [self._result(item.name) for item in items]
        if results:
            self.reached.add(Situation.MAP_RETURNED)
        return results

    def _first(self, call: Call, op: Operation) -> list[Any]:
        name = call.full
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
                    self._compare(call, candidate.fingerprint, recorded)
        won = f"{name}/{self._result(name).decode()}"
        if self._known[won].state == "pending":
            self._suspend(name)
        self.reached.add(Situation.RACE_WON)
        return [keys[won], self._result(won)]

    def _loop(self, call: Call, op: Operation) -> Any:
        name, number, state = call.full, 1, op["from"]
        fingerprint: int | Opaque | None = 0 if op.get("any_input") else of_number(state)
        if recorded := self._read("loop", name):
            self._compare(call, fingerprint, recorded)
            return recorded.value
        start = next((it for it in self._unread if re.fullmatch(rf"{re.escape(name)}/\d+", it)), "")
        if recorded := self._read("loop", start):
            self._compare(call, fingerprint, recorded)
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

    def _call(self, kind: str, name: str, suffix: str = "") -> Call:
        if (escaped := escape(name)) != name:
            self.reached.add(Situation.NAME_ESCAPED)
        unnumbered = self._prefix + escaped + suffix
        earlier = [it for it in self._calls if it.unnumbered == unnumbered]
        if any(it.has_mismatch and it.kind == kind for it in earlier):
            self._diverge(Situation.DIVERGED_AFTER_MISMATCH)
        full = f"{unnumbered}#{len(earlier) + 1}" if earlier else unnumbered
        self._calls.append(Call(kind, unnumbered, full, any(it.kind == kind for it in earlier)))
        return self._calls[-1]

    def _read(self, kind: str, name: str) -> Entry | None:
        self._unread.discard(name)
        if (entry := self._known.get(name)) and entry.kind != kind:
            self._diverge(Situation.DIVERGED_ON_KIND)
        return entry

    def _compare(self, call: Call, fingerprint: int | Opaque | None, entry: Entry) -> None:
        (own_type, own_input), (its_type, its_input) = parts(fingerprint), parts(entry.fingerprint)
        if not own_input:
            self.reached.add(Situation.CALL_WITHOUT_FINGERPRINT)
            return
        if not its_input:
            self.reached.add(Situation.ENTRY_WITHOUT_FINGERPRINT)
        if its_type in (0, own_type) and its_input in (0, own_input):
            return
        if entry.kind == "child" and its_type != own_type:
            self._diverge(Situation.DIVERGED_ON_CHILD_TYPE)
        if call.is_repeated:
            self._diverge(Situation.DIVERGED_ON_EARLIER_CALL)
        if (second := f"{call.full}#2") in self._unread and self._known[second].kind == call.kind:
            self._diverge(Situation.DIVERGED_ON_SECOND_ENTRY)
        call.has_mismatch = True
        self.reached.add(Situation.MISMATCH_TOLERATED)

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
        self._writes.append(entries)
        answer = self._cluster.write(entries, effects)
        if isinstance(answer, Situation):
            self.reached.add(answer)
            is_refused = answer is Situation.WRITE_REFUSED
            self._answers[len(self._writes)] = {"error": REFUSAL} if is_refused else None
            raise Halt(Ending("failed", error=REFUSAL) if is_refused else Ending("timed_out"))
        self._answers[len(self._writes)], self._should_yield = answer, answer["should_yield"]
        for entry in entries:
            stored = self._cluster.journal[entry.name]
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
    return (0, fingerprint) if isinstance(fingerprint, Opaque) else divmod(fingerprint or 0, 1 << 32)
