"""The loads of the Python clients, and their side of the protocol with `compare.py`.

A client gets the name of a load and the number of tasks as its last arguments. It warms up, prints `ready` and waits
for a line on standard input. It then runs the load and prints the seconds that it took. It exits when standard input
closes.
"""

from __future__ import annotations

import sys
import time
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import TypeVar

Handle = TypeVar("Handle")
WARM_UP_TASKS = 200
CONCURRENT_TASKS = 64
BULK_TASKS = 1_000


def _parts(count: int, size: int) -> Iterator[range]:
    return (range(start, min(start + size, count)) for start in range(0, count, size))


def run(
    submit: Callable[[int], Handle],
    submit_many: Callable[[range], Iterable[Handle]],
    result: Callable[[Handle], object],
) -> None:
    threads = ThreadPoolExecutor(CONCURRENT_TASKS)

    def round_trip(number: int) -> object:
        return result(submit(number))

    loads: dict[str, Callable[[int], Iterable[object]]] = {
        "one-by-one": lambda count: map(result, [submit(number) for number in range(count)]),
        "concurrent": lambda count: (
            it for part in _parts(count, CONCURRENT_TASKS) for it in threads.map(round_trip, part)
        ),
        "round-trip": lambda count: map(round_trip, range(count)),
        "bulk": lambda count: map(result, [it for part in _parts(count, BULK_TASKS) for it in submit_many(part)]),
    }

    def measure(count: int) -> float:
        start = time.perf_counter()
        if list(loads[sys.argv[-2]](count)) != list(range(count)):
            raise SystemExit("a task returned a wrong result")
        return time.perf_counter() - start

    measure(WARM_UP_TASKS)
    print("ready", flush=True)
    sys.stdin.readline()
    print(measure(int(sys.argv[-1])), flush=True)
    sys.stdin.read()
