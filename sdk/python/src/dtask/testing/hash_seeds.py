"""Replays the attempts that `explore` has seen in new interpreters, to find calls that depend on the order of a set.

Each process orders a set of strings differently, and a running process cannot change its hash seed.
"""

from __future__ import annotations

import asyncio
import importlib
import os
import pickle
import runpy
import subprocess
import sys
import tempfile
from collections import Counter
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from dtask import by_name, check_command
from dtask.app import TaskFunction
from dtask.durable.signature import DurableSignature
from dtask.testing.cluster import capture
from dtask.v1 import worker_pb2 as w

_MAIN = "import sys; sys.path[:] = sys.argv[2:]; from dtask.testing.hash_seeds import main; main(sys.argv[1])"

is_replaying = False
"""This process is one of the new interpreters."""


class NotVaried(Exception):
    """Another process cannot replay the function. The message is the reason."""


def find_problem(
    function: TaskFunction[..., Any, Any], attempts: Sequence[w.AttemptAssignment], seeds: int, timeout: float
) -> str:
    """Returns a divergence that depends on the hash seed, or an empty string."""
    distinct = {frozenset((entry.name, entry.state) for entry in it.journal.entries): it for it in attempts}.values()
    # Calls can change places only if there are several of one kind.
    attempts = [it for it in distinct if max(Counter(e.kind for e in it.journal.entries).values(), default=0) > 1]
    if not attempts or seeds < 2:
        return ""
    request = pickle.dumps((*_source(function), function.type, [it.SerializeToString() for it in attempts]))
    first = _replay(request, 1, timeout)
    for seed in range(2, seeds + 1):
        if (other := _replay(request, seed, timeout)) != first:
            # The test's patches are missing there, so only a difference between two such processes counts.
            if _replay(request, 1, timeout) != first:
                raise NotVaried("its calls vary in another process even with one seed")
            problem = next(one[0] or two[0] for one, two in zip(first, other, strict=True) if one != two)
            return f"the calls differ between PYTHONHASHSEED=1 and {seed}, so sort each set that you iterate: {problem}"
    if problem := next((it for it, _ in first if it), ""):
        raise NotVaried(f"its replay fails in other processes, for lack of a patch or because of a set ({problem})")
    return ""


def _source(function: TaskFunction[..., Any, Any]) -> tuple[str, str]:
    """The name and the file of the function's module."""
    defined = function.signature.function
    file = getattr(sys.modules.get(defined.__module__), "__file__", None)
    if not file or not os.path.isfile(file) or "<locals>" in defined.__qualname__:
        raise NotVaried("it is not defined at the top level of a file")
    if defined.__module__ == "__main__" and "__main__" not in compile(Path(file).read_bytes(), file, "exec").co_consts:
        raise NotVaried('its script lacks `if __name__ == "__main__":`')
    return defined.__module__, file


def _replay(request: bytes, seed: int, timeout: float) -> list[tuple[str, int]]:
    with tempfile.TemporaryDirectory() as folder:
        line = [sys.executable, "-c", _MAIN, f"{folder}/outcomes", *map(str, sys.path)]
        variables = os.environ | {"PYTHONHASHSEED": str(seed)}
        try:
            ended = subprocess.run(line, input=request, env=variables, capture_output=True, timeout=timeout)
        except subprocess.TimeoutExpired:
            raise NotVaried("its replay in another process exceeded the timeout") from None
        if not (outcomes := Path(folder, "outcomes")).exists():
            reason = ended.stderr.decode(errors="replace").strip().rpartition("\n")[2]
            raise NotVaried(f"another process cannot load it ({reason})")
        return list(pickle.loads(outcomes.read_bytes()))


def main(output: str) -> None:
    """Reads a request from standard input, and writes the problem and the mismatched fingerprint of each attempt."""
    global is_replaying
    is_replaying = True
    module, file, type, attempts = pickle.load(sys.stdin.buffer)
    variables = runpy.run_path(file) if module == "__main__" else vars(importlib.import_module(module))
    (function,) = (it for it in by_name._functions[type] if it.signature.function.__module__ == variables["__name__"])
    assert isinstance(signature := function.signature, DurableSignature)
    outcomes = []
    with capture(function.app):
        for attempt in map(w.AttemptAssignment.FromString, attempts):
            problems, replay = asyncio.run(check_command.replay_attempt(signature, attempt))
            outcomes.append((problems[-1], replay.mismatched_input) if problems else ("", 0))
    Path(output).write_bytes(pickle.dumps(outcomes))
    # The module may have started threads.
    os._exit(0)
