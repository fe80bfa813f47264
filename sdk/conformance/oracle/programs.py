"""Generates a random program for the task type `flow`, and a later version of it."""

import itertools
from copy import deepcopy
from dataclasses import dataclass
from random import Random
from typing import Any

from ..flow import Operation
from .outcomes import NEVER, value_of

# Operations that a change keeps together, such as a `start` and its `join`.
Block = list[dict[str, Any]]

# There are few names, so that calls often share one.
NAMES = [*"aaabbbccdd", "a/1", "a#2", "5%", "5%\t\u00e9", "\u20ac" * 40]
CALLS = ["step"] * 4 + ["flaky", "failing", "sleep", "event", "call", "start", "undo", "map", "first", "replaying"]
COMPOUNDS = ["loop", "loop", "try"]
ROWS = ["step", "flaky", "flaky", "call", "call", "start", "undo", "first", "first", "loop", "map"]
# The calls whose first entry has the name that the generator chooses.
BRANCHES = ["step", "step", "flaky", "failing", "sleep", "call", "start", "undo", "map", "first", "loop"]
# The change whose old and new versions run side by side.
ROLLING = "rolling"
VALID_CHANGES = ["none", "guard", "guard", ROLLING, ROLLING]
CHANGES = [*VALID_CHANGES, "shrink", "shrink", "reorder", "reorder", "insert", "rename", "input", "input", "type"]
NAMED = ("step", "sleep", "event", "call", "start", "join", "id", "undo", "release", "map", "first", "loop")
# The guard that a change adds.
NEW_GUARD = "v2"
# The loop whose body a change can affect.
MAIN_LOOP = "main"
MAIN_ITERATIONS = 2


@dataclass(frozen=True)
class Versions:
    old: list[Operation]
    new: list[Operation]
    change: str

    @property
    def breaks_rules(self) -> bool:
        return self.change not in VALID_CHANGES


class Generator:
    def __init__(self, random: Random) -> None:
        self._random = random
        # Each call has its own input and result, so that it shows if one gets the entry of another.
        self._inputs = itertools.count(1)
        self._change = random.choice(CHANGES)
        self._opt_out_rate = 0 if self._change == ROLLING else random.choice([0, 0, 0, 0, 0.4])
        # A change that moves a guard can make it false, and a straight run would not know where.
        self._compounds = [*COMPOUNDS, "changed"] if self._change in VALID_CHANGES else COMPOUNDS

    def versions(self) -> Versions:
        random, change = self._random, self._change
        if random.random() < (0.2 if change in VALID_CHANGES else 0.6):
            # The same call for each row of a list.
            kind = random.choice(ROWS)
            name = random.choice(NAMES)
            old = [self._block(1, kind, name) for _ in range(random.randint(3, 4))]
            old.insert(random.randint(1, len(old)), self._block(1, "sleep"))
        else:
            old = [self._block(0) for _ in range(random.randint(2, 5))]
        old, new = self._with_branches(old) if change == ROLLING else (old, self._changed(deepcopy(old), change))
        programs = [flatten(old), flatten(new)]
        if random.random() < 0.15:
            programs = [[{"loop": MAIN_LOOP, "from": 0, "times": MAIN_ITERATIONS, "body": it}] for it in programs]
        return Versions(programs[0], programs[1], change)

    def _with_branches(self, blocks: list[Block]) -> tuple[list[Block], list[Block]]:
        """Adds, removes or replaces a call behind a guard. Its name is unique, so that old code sees the difference."""
        random = self._random
        before, after = blocks[: random.choice([0, 0, 1])], blocks[1:2]
        old, new = (self._block(1, random.choice(BRANCHES), name) for name in ("old", "new"))
        old, new = random.choice([(old, new), (old, new), ([], new), (old, [])])
        return [*before, old, *after], [*before, [{"changed": NEW_GUARD, "then": new, "else": old}], *after]

    def _changed(self, blocks: list[Block], change: str) -> list[Block]:
        # An early block is more likely to be recorded when the change is deployed.
        at, later = sorted(self._random.sample(range(len(blocks)), 2))
        match change:
            case "guard":
                for index in (at, later):
                    blocks[index] = [{"changed": NEW_GUARD, "then": self._block(1), "else": blocks[index]}]
            case "shrink":
                del blocks[at]
            case "reorder":
                blocks[at], blocks[later] = blocks[later], blocks[at]
            case "insert":
                blocks.insert(at, self._block(1, name=self._name_of(blocks[at][0])))
            case "rename":
                name = self._random.choice(NAMES)
                for op in blocks[at]:
                    op.update({kind: name for kind in NAMED if kind in op})
            case "input":
                self._change_input(blocks[at][0])
            case "type":
                for block in blocks[at:]:
                    for task in tasks_of(block[0]):
                        task["type"] = "post"
        return blocks

    def _name_of(self, op: Operation) -> str:
        return next((op[kind] for kind in NAMED if kind in op and op[kind] != NEVER), "")

    def _change_input(self, op: dict[str, Any]) -> None:
        number = next(self._inputs)
        if "step" in op:
            op.update(input=number, value=value_of(number))
        elif "loop" in op:
            op.update({"from": number, "times": number + op["times"] - op["from"]})
        elif "map" in op:
            op["count"] += 1
        for task in tasks_of(op):
            task["payload"] = next(self._inputs)

    def _body(self, depth: int) -> list[Operation]:
        return flatten([self._block(depth + 1) for _ in range(self._random.randint(1, 2))])

    def _task(self) -> dict[str, Any]:
        return {"type": self._random.choice(["ship", "ship", "ship", "bill"]), "payload": next(self._inputs)}

    def _block(self, depth: int, kind: str = "", name: str = "") -> Block:
        random, number = self._random, next(self._inputs)
        kind = kind or random.choice(CALLS + self._compounds if depth < 2 else CALLS)
        name = name or random.choice(NAMES)
        catch = {"catch": True} if random.random() < 0.8 else {}
        opt_out = {"any_input": True} if random.random() < self._opt_out_rate else {}
        step = {"step": name, "input": number, "value": value_of(number), "reads_key": number % 4 > 0, **opt_out}
        delay = random.choice([{}, {"retry_delay_ms": random.choice([0, 250, 200_000, 400_000])}])
        match kind:
            case "step":
                return [step]
            case "flaky":
                return [{**step, "fail_times": 1, **random.choice([{}, {"retries": 9, **delay}])}]
            case "failing":
                retried = {"fail": "retryable", "retries": random.randint(0, 2), **delay}
                return [{**step, **catch, **random.choice([{"fail": "permanent"}, retried, retried])}]
            case "sleep":
                return [{"sleep": name, "ms": number * 1000}]
            case "event":
                return [{"event": name} if random.random() < 0.7 else {"event": NEVER, "ms": 500, **catch}]
            case "call":
                return [{"call": name, "task": self._task(), **catch, **opt_out}]
            case "start":
                rest: Block = [{"id": name}, *self._block(depth, "step"), {"join": name, **catch}]
                return [{"start": name, "task": self._task(), **opt_out}, *(it for it in rest if random.random() < 0.5)]
            case "undo":
                return [{"undo": name, "task": self._task(), **opt_out}, *[{"release": name}] * random.randint(0, 1)]
            case "map":
                return [{"map": name, "type": "ship", "count": random.randint(0, 3), "offset": number, **catch}]
            case "first":
                tasks = {key: self._task() for key in random.choice([[], ["x"], ["x"], ["x", "y/z"]])}
                events = random.choice([[NEVER], ["go#1"], ["go#1"]])
                return [{"first": name, "tasks": tasks, "events": events, "ms": 500, **catch, **opt_out}]
            case "loop":
                times = number + random.randint(1, 2)
                return [{"loop": name, "from": number, "times": times, "body": self._body(depth), **opt_out}]
            case "try":
                body = [*self._body(depth + 1), *[{"raise": "out of paper"}] * random.randint(0, 1)]
                looped = [{"loop": name, "from": number, "times": number + 1, "body": body}]
                return [{"try": random.choice([body, looped]), "finally": self._block(2)}]
            case "changed":
                guard = {"changed": "v1", "then": random.choice([self._body(depth), []]), "else": []}
                return [random.choice([guard, {"loop": name, "from": number, "times": number + 1, "body": [guard]}])]
            case _:
                return [{"replaying": True}]


def flatten(blocks: list[Block]) -> list[Operation]:
    return [op for block in blocks for op in block]


def tasks_of(op: Operation) -> list[dict[str, Any]]:
    return [op["task"]] if "task" in op else list(op.get("tasks", {}).values())


def repaired(part: Any, inputs: set[int]) -> Any:
    """A copy of a program in which the flaky steps with these inputs no longer fail."""
    if isinstance(part, list):
        return [repaired(it, inputs) for it in part]
    if isinstance(part, dict):
        return {
            key: repaired(it, inputs) for key, it in part.items() if key != "fail_times" or part["input"] not in inputs
        }
    return part
