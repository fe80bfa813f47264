"""A model of the cluster for one run: it keeps the journal, settles waits and injects faults."""

import itertools
from collections.abc import Sequence
from dataclasses import replace
from random import Random
from typing import Any

from ..fingerprints import Opaque, of_number
from ..flow import DECLINED
from ..held import STARTED
from ..journal import Entry
from .outcomes import NEVER, child_result, value_of, winner
from .situations import Situation

FAULTS = [Situation.WRITE_LOST, Situation.ANSWER_LOST, Situation.WRITE_REFUSED]


class Cluster:
    def __init__(self, random: Random) -> None:
        self.journal: dict[str, Entry] = {}
        self.started: Entry | None = None
        self.accepts_held_entries = True
        self.fault_rate = 0.12
        self.effects: list[str] = []
        """The work that committed writes have recorded or started."""
        self._random = random
        self._child_numbers = itertools.count(1)

    def write(self, entries: Sequence[Entry], effects: Sequence[str]) -> dict[str, Any] | Situation:
        """Returns the fields of the answer other than `waits`, or the fault that prevents one."""
        fault = self._random.choice(FAULTS) if self._random.random() < self.fault_rate else None
        if fault is not None and fault is not Situation.ANSWER_LOST:
            return fault
        self.effects += effects
        # Only guards precede this entry.
        head = next((it for it in entries if it.kind != "change"), entries[-1])
        failed_step = head.name if head.state == "failed" else head.name.rpartition("/retry-")[0]
        if self.started and self.started.value != failed_step.encode():
            self.started = None
        for entry in self._below(head.forget):
            del self.journal[entry.name]
        for entry in entries:
            assert entry.name not in self.journal, f"the model wrote {entry.name} twice"
            number = next(self._child_numbers) if entry.kind == "child" and entry.fingerprint else 0
            self.journal[entry.name] = replace(entry, child_number=number)
        if head.kind in ("event", "first", "timer") and self._random.random() < 0.3:
            self._settle(head.name)
        number = self.journal[head.name].child_number
        self.started = self.journal.pop(STARTED, self.started)
        return fault or {"should_yield": self._random.random() < 0.15, "child_number": number}

    def pass_time(self) -> None:
        """Settles most pending entries. A race comes before its candidates, which cannot end without it."""
        undecided: list[Entry] = []
        for name in list(self.journal):
            entry = self.journal[name]
            if entry.state != "pending" or entry in undecided:
                continue
            if self._random.random() < 0.9:
                self._settle(name)
            else:
                undecided += self._below(name)

    def drop_fingerprints(self) -> None:
        """Makes the journal look as if release 0.3.0 had written it."""
        self.started = None
        self.journal = {name: replace(it, fingerprint=0, child_number=0) for name, it in self.journal.items()}

    def use_earlier_hashes(self) -> None:
        """Makes the journal look as if release 0.4.0 had written it."""
        self.started = self.started and self._with_earlier_hash(self.started)
        self.journal = {name: self._with_earlier_hash(it) for name, it in self.journal.items()}

    def _with_earlier_hash(self, entry: Entry) -> Entry:
        match entry.fingerprint:
            case Opaque(int(number) | ("loop", int(number))):
                return replace(entry, fingerprint=self._random.choice([0, 5]) << 32 | of_number(number))
        return entry

    def _below(self, scope: str) -> list[Entry]:
        return [entry for name, entry in self.journal.items() if name.startswith(f"{scope}/")]

    def _settle(self, name: str) -> None:
        entry, state = self.journal[name], "succeeded"
        value: Any = None
        if entry.task is not None:
            if (value := child_result(entry.task)) is None:
                state, value = "failed", f"flow-task~child.{entry.child_number}\n{DECLINED}"
        elif entry.kind == "event":
            event = name.rpartition("/")[2].partition("#")[0]
            state, value = ("timed_out", None) if event == NEVER else (state, value_of(event))
        elif entry.kind == "first":
            key = winner(it.name.rpartition("/")[2] for it in self._below(name))
            state, value = ("timed_out", None) if key is None else (state, key.encode())
            for candidate in self._below(name):
                if candidate.name == f"{name}/{key}":
                    self._settle(candidate.name)
                elif candidate.kind == "event" or self._random.random() < 0.5:
                    self.journal[candidate.name] = replace(candidate, state="cancelled")
        self.journal[name] = replace(entry, state=state, value=value)
