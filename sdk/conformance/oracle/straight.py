"""Runs a program from start to end without a journal. This defines the correct result and effects of a run."""

from collections.abc import Sequence
from typing import Any

from ..flow import DECLINED, Operation
from ..journal import Child
from .outcomes import NEVER, child_result, escape, items_of, value_of, winner
from .programs import MAIN_LOOP, NEW_GUARD


class ProgramError(Exception):
    """An error that the program can catch. Its message is text that the report must contain if it does not."""

    caught = "caught"


class WaitTimeoutError(ProgramError):
    caught = "timed out"


def effects_of(op: Operation) -> list[str]:
    """The work that one call does."""
    if "step" in op:
        return [f"step {op['input']}"]
    tasks = items_of(op) if "map" in op else op["tasks"].values() if "first" in op else [op["task"]]
    return [f"{'undo' if 'undo' in op else 'child'} {task['type']} {task['payload']}" for task in tasks]


class StraightRun:
    def __init__(self, takes_new_branch: bool, bodies: Sequence[Sequence[Operation]]) -> None:
        """`bodies` replace the body in the first iterations of the main loop, which another version may have run."""
        self.effects: list[str] = []
        self._takes_new_branch, self._bodies = takes_new_branch, list(bodies)
        self._handles: dict[str, Child] = {}

    def result(self, program: Sequence[Operation]) -> list[Any] | None:
        """None if the run fails."""
        try:
            return self._all(program)
        except ProgramError:
            return None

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
        if op.keys() & {"step", "task", "map", "first"}:
            self.effects += effects_of(op)
        match op:
            case {"fail": _} | {"raise": _}:
                raise ProgramError
            case {"step": _}:
                return op["value"]
            case {"event": name}:
                return receive(name)
            case {"call": _}:
                return run_child(op["task"])
            case {"start": name}:
                self._handles[name] = op["task"]
            case {"join": name}:
                return run_child(self._handles[name])
            case {"map": _}:
                return [run_child(task) for task in items_of(op)]
            case {"first": _}:
                keys = {escape(key): key for key in (*op["tasks"], *op["events"])}
                key = keys[winner(keys) or NEVER]
                return [key, run_child(op["tasks"][key]) if key in op["tasks"] else receive(key)]
            case {"changed": name}:
                is_new = name != NEW_GUARD or self._takes_new_branch
                self._all(op["then" if is_new else "else"])
                return is_new
            case {"loop": name}:
                for _ in range(op["from"], op["times"]):
                    self._all(self._bodies.pop(0) if name == MAIN_LOOP and self._bodies else op["body"])
                return op["times"]
            case {"try": body}:
                self.result(body)
                self._all(op["finally"])
        return None


def receive(event: str) -> int:
    if event == NEVER:
        raise WaitTimeoutError
    return value_of(escape(event))


def run_child(task: Child) -> int:
    if (value := child_result(task)) is None:
        raise ProgramError(DECLINED)
    return value
