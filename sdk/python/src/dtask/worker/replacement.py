"""Replaces a command's process by a new run of the same command line, which ends threads that cannot be stopped.

The process keeps its id, so a service manager or a wrapper script notices nothing.
"""

from __future__ import annotations

import json
import os
import sys
import threading
from contextlib import suppress

from dtask.worker import init, mark, watchdog

_VARIABLE = "DTASK_REPLACED"
_children, _keep_alive = json.loads(os.environ.pop(_VARIABLE, "[[], []]"))
# The app and its handlers may change these later.
_environment, _directory = dict(os.environ), "."
with suppress(OSError):
    _directory = os.getcwd()


def replace() -> None:
    """Kills the worker's subprocesses and starts over. Returns only where a watchdog could not verify that."""
    if not mark.apply():
        return
    children = [pid for pid, parent, _ in watchdog.processes() if parent == os.getpid()]
    watchdog.kill_subprocesses(os.getpid())
    for descriptor in init.keep_alive:
        os.set_inheritable(descriptor, True)
    os.chdir(_directory)
    environment = {**_environment, _VARIABLE: json.dumps([children, init.keep_alive])}
    mark.remove()
    os.execve(sys.executable, [sys.executable, *sys.orig_argv[1:]], environment)


def take_over() -> None:
    """Takes over what `replace` has left to this process, if anything."""
    for descriptor in _keep_alive:
        os.set_inheritable(descriptor, False)
        init.keep_alive.append(descriptor)
    for pid in _children:
        threading.Thread(target=_reap, args=[pid], name="dtask-reaper", daemon=True).start()


def _reap(pid: int) -> None:
    with suppress(ChildProcessError):
        os.waitpid(pid, 0)
