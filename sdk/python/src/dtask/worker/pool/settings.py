"""The options of the process pool, from arguments and environment variables."""

from __future__ import annotations

import math
import os
import re
from dataclasses import dataclass
from pathlib import Path

_SIZE = re.compile(r"(\d+(?:\.\d+)?) ?([KMG])(i?)B?", re.IGNORECASE)
_MEMORY_MIN = 1_000_000
# The default number of slots, and the most children that a worker starts without being asked for a number.
SLOTS = 16


class PoolError(RuntimeError):
    """The worker cannot start its child processes."""


@dataclass(frozen=True)
class Settings:
    """The size of a pool and the limits of its processes. A limit of 0 means no limit."""

    processes: int
    max_tasks: int
    max_memory: int
    on_demand: bool = False
    """Whether children start when attempts need them, and exit when they are idle."""

    @classmethod
    def of(
        cls,
        slots: int | None,
        processes: int | str | None,
        max_tasks: int | None,
        max_memory: int | str | None,
        *,
        by_default: bool = False,
    ) -> Settings | None:
        """Returns None if handlers run in threads. Raises ValueError for an invalid or contradictory option."""
        variable = os.environ.get
        if processes is None:
            processes = variable("DTASK_PROCESSES") or None
        if processes is None:
            count = (slots or SLOTS) if by_default else 0
        elif processes is True or processes == "auto":
            count = slots or cpu_count()
        else:
            count = _count("number of processes", processes)
        if not count:
            if max_tasks or max_memory:
                raise ValueError("per-process limits require the process pool; pass --processes or processes=N")
            return None
        if slots is not None and slots > count:
            raise ValueError(
                f"{slots} slots need {slots} processes, but the pool has {count}; "
                "omit --slots and DTASK_SLOTS, or raise the number of processes"
            )
        if max_tasks is None:
            max_tasks = _count("DTASK_MAX_TASKS_PER_PROCESS", variable("DTASK_MAX_TASKS_PER_PROCESS") or 0)
        if max_memory is None:
            max_memory = variable("DTASK_MAX_MEMORY_PER_PROCESS") or 0
        return cls(count, _count("number of tasks per process", max_tasks), _bytes(max_memory), processes is None)

    def check_size(self) -> None:
        """Call this if the app has regular functions. Coroutines need no choice, however many slots they have."""
        if self.on_demand and self.processes > SLOTS:
            raise PoolError(
                f"{self.processes} slots could start {self.processes} child processes for the app's regular functions; "
                "confirm that with --processes auto, or pass --threads to run them in threads, which cannot be killed "
                "(DTASK_PROCESSES=auto or DTASK_PROCESSES=0)"
            )


def _count(what: str, value: int | str) -> int:
    if value is False:
        return 0
    if not str(value).isdecimal():
        raise ValueError(f"invalid {what}: {value!r}; use a whole number that is not negative")
    return int(value)


def _bytes(size: int | str) -> int:
    if match := _SIZE.fullmatch(str(size)):
        unit: int = (1024 if match[3] else 1000) ** ("KMG".index(match[2].upper()) + 1)
        return int(float(match[1]) * unit)
    # A small number without a unit was probably meant as kilobytes or megabytes.
    if str(size).isdecimal() and not 0 < int(size) < _MEMORY_MIN:
        return int(size)
    raise ValueError(f"invalid memory limit {size!r}; use a size with a unit, such as 500MB or 2GiB")


def cpu_count() -> int:
    """The CPUs that this process may use, including a container's CPU limit."""
    affinity = getattr(os, "sched_getaffinity", None)
    count = len(affinity(0)) if affinity else os.cpu_count() or 1
    try:
        quota, period = map(int, Path("/sys/fs/cgroup/cpu.max").read_text().split())
    except (OSError, ValueError):
        return count
    return min(count, math.ceil(quota / period))
