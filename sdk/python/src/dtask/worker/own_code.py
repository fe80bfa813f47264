"""Tells the app's own code from that of libraries, whose threads and asyncio tasks serve more than one attempt."""

from __future__ import annotations

import sys
from functools import cache
from pathlib import Path
from types import FrameType

# These start a thread or a task for their caller.
_STARTERS = ("threading", "asyncio.tasks", "asyncio.taskgroups")

task_packages: set[str] = set()
"""The top-level packages that define tasks. They are the app's own, also if they are installed."""


def package_of(frame: FrameType | None) -> str:
    """The top-level package of the frame's code, or of the code on whose behalf it runs."""
    while frame and frame.f_globals.get("__name__") in _STARTERS:
        frame = frame.f_back
    return str(frame.f_globals.get("__name__")).partition(".")[0] if frame else "asyncio"


def is_own(package: str) -> bool:
    return package != "dtask" and (package in task_packages or not _is_library(package))


@cache
def _is_library(package: str) -> bool:
    """Whether it is in the standard library, or in a folder that packages are installed into."""
    module = sys.modules.get(package)
    paths = getattr(module, "__path__", None) or filter(None, [getattr(module, "__file__", None)])
    folders = (Path(it).parent for it in paths)
    return package in sys.stdlib_module_names or any(
        it.name == "dist-packages" or any(it.glob("*.dist-info")) for it in folders
    )
