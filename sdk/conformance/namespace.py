"""Runs a program as PID 1 of a new PID namespace, as a container does."""

import functools
import subprocess
from contextlib import suppress
from pathlib import Path

_UNSHARE = ("unshare", "--pid", "--fork", "--mount-proc", "--kill-child")


class Unavailable(Exception):
    """This machine does not allow PID namespaces."""


@functools.cache
def launcher() -> tuple[str, ...]:
    """Returns the words to put before a command. Without privileges, they also create a user namespace."""
    for options in ((), ("--user", "--map-root-user")):
        words = (*_UNSHARE, *options, "setsid")
        try:
            probe = subprocess.run([*words, "true"], capture_output=True, text=True)
        except OSError as error:
            reason = str(error)
            break
        if probe.returncode == 0:
            return words
        reason = probe.stderr.strip()
    raise Unavailable(f"cannot create a PID namespace ({reason}); use Linux, as root or with user namespaces enabled")


def first_process(launcher_pid: int) -> int:
    """Returns the id that the namespace's PID 1 has outside of the namespace."""
    for stat in Path("/proc").glob("[0-9]*/stat"):
        with suppress(OSError):
            if int(stat.read_bytes().rpartition(b")")[2].split()[1]) == launcher_pid:
                return int(stat.parent.name)
    raise ProcessLookupError("the namespace's PID 1 has exited")
