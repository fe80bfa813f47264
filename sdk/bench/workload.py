"""The workload of the Python clients, and their side of the protocol with `compare.py`.

A client warms up, prints `ready` and waits for a line on standard input. It then submits its tasks one by one,
reads each result, and prints the seconds that the two phases took. It exits when standard input closes.
"""

from __future__ import annotations

import sys
import time
from collections.abc import Callable
from typing import TypeVar

Handle = TypeVar("Handle")
WARM_UP_TASKS = 200


def run(tasks: int, submit: Callable[[int], Handle], result: Callable[[Handle], object]) -> None:
    def measure(count: int) -> tuple[float, float]:
        start = time.perf_counter()
        handles = [submit(number) for number in range(count)]
        submitted = time.perf_counter()
        for number, handle in enumerate(handles):
            if (value := result(handle)) != number:
                raise SystemExit(f"task {number} returned {value!r}")
        return submitted - start, time.perf_counter() - submitted

    measure(WARM_UP_TASKS)
    print("ready", flush=True)
    sys.stdin.readline()
    print(*measure(tasks), flush=True)
    sys.stdin.read()
