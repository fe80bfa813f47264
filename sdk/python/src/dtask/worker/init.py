"""A minimal init process, for a worker that is PID 1 of a container.

PID 1 inherits every orphan of its namespace and must reap it. A worker cannot wait for arbitrary children, because that
would take the exit statuses of its handlers' subprocesses. So PID 1 forks: the child continues as the worker, and the
parent runs this file as a script, which needs only the standard library.
"""

import os
import select
import signal
import sys
from contextlib import suppress

_AWAITED = {signal.SIGCHLD, signal.SIGTERM, signal.SIGINT, signal.SIGHUP, signal.SIGQUIT}
_AWAITED |= {signal.SIGUSR1, signal.SIGUSR2}
# The watchdog needs at most 5 s to kill a dead worker's processes, and 10 s to report that to the leader.
_WATCHDOG_WAIT = 20.0

keep_alive: list[int] = []
"""Descriptors for the watchdog to inherit. The namespace ends with PID 1, which therefore waits until they close."""


def fork_if_pid_1(*, owns_children: bool) -> None:
    """If this process is PID 1, forks and returns only in the child.

    Does nothing if the fork would separate the program from its threads or, with `owns_children`, its child processes.
    """
    if os.getpid() != 1 or _has_threads() or (owns_children and has_children()):
        return
    reader, writer = os.pipe()
    # The kernel discards a signal for PID 1 unless it is handled or blocked.
    mask = signal.pthread_sigmask(signal.SIG_BLOCK, _AWAITED)
    # If SIGCHLD were inherited as ignored, the kernel would discard the child's exit status.
    if signal.getsignal(signal.SIGCHLD) == signal.SIG_IGN:
        signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    if child := os.fork():
        os.set_inheritable(reader, True)
        os.execv(sys.executable, [sys.executable, "-I", "-S", __file__, str(child), str(reader)])
    os.close(reader)
    keep_alive.append(writer)
    # In the same process group, Ctrl-C would arrive both directly and through PID 1, and a second signal ends a drain.
    os.setsid()
    signal.pthread_sigmask(signal.SIG_SETMASK, mask)


def _has_threads() -> bool:
    try:
        return len(os.listdir("/proc/self/task")) > 1
    except OSError:
        return True


def has_children() -> bool:
    """True also on a system that cannot tell."""
    if not hasattr(os, "waitid"):
        return True
    try:
        os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOHANG | os.WNOWAIT)
    except ChildProcessError:
        return False
    return True


def _supervise(child: int) -> int:
    """Forwards signals and reaps processes until `child` exits. Returns the exit status for PID 1."""
    while True:
        with suppress(ChildProcessError):
            while (ended := os.waitpid(-1, os.WNOHANG))[0]:
                if ended[0] == child:
                    status = os.waitstatus_to_exitcode(ended[1])
                    return status if status >= 0 else 128 - status
        if (number := signal.sigwait(_AWAITED)) != signal.SIGCHLD:
            os.kill(child, number)


if __name__ == "__main__":
    exit_status = _supervise(int(sys.argv[1]))
    select.select([int(sys.argv[2])], [], [], _WATCHDOG_WAIT)
    sys.exit(exit_status)
