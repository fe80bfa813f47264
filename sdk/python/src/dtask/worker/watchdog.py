"""The watchdog: a process of its own that kills its worker when that does not say in time that it may live.

`watchdog.py WORKER GROUP MARK` gets the worker's process id, its process group and its mark (see `mark`), or 0.

It first reads one line, the will of the worker: JSON for `heir`. Then come records. Each has a
time of lease.now(), until which the worker may live without sending another record (0 means that nothing runs), and the
process group of a pool child: positive to add it, negative to remove it, or 0. The watchdog uses only the standard
library, and nothing of the worker's but its pipe.

A worker that exits or replaces its process because a handler cannot be stopped sends EXITING, and then one base64 line
for each attempt's report.
"""

import json
import os
import select
import signal
import struct
import sys
import tempfile
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from functools import partial

# A wait does not count while the machine sleeps, our clock does: so look often.
PERIOD = 0.25
RECORD = struct.Struct("dq")
EXITING = -1.0
# How long a worker that has sent EXITING may take to exit before it is killed, if its lease does not allow more.
EXIT_WAIT = 0.5
CLOCK = getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC)
# The kernel discards SIGKILL for PID 1 of a namespace, so such a worker has `_exit` as the handler of this signal.
PID_1_SIGNAL = getattr(signal, "SIGRTMAX", signal.SIGKILL)


def watch(worker: int, group: int, mark: int) -> None:
    """Returns when the worker has ended and nothing is to be done about it."""
    # What handlers have started as processes is in the worker's group, which can be killed if the worker leads it.
    leads_group = group == worker != 1
    kill_marked = partial(_kill_marked, worker, group, mark)
    will, _, said = _until_line().partition(b"\n")
    until = 0.0
    children: set[int] = set()
    while True:
        while len(said) >= RECORD.size:
            earlier = until
            (until, child), said = RECORD.unpack_from(said), said[RECORD.size :]
            if child > 0:
                children.add(child)
            children.discard(-child)
            if until == EXITING:
                # A forked child would hold the pipe open.
                kill_marked()
                reports = _exit_reports(worker, said, earlier)
                # A worker with a mark may have replaced its process, which is still in the group.
                if _ends(children | {group} if leads_group and not mark else children, kill_marked):
                    _speak({**json.loads(will), "reports": reports})
                return
        if select.select([0], [], [], PERIOD if until else None)[0]:
            data = os.read(0, 65_536)
            if not data:
                break
            said += data
        elif os.getppid() != worker:
            # The worker is dead, and a process that it has forked holds the pipe open.
            break
        elif until and time.clock_gettime(CLOCK) >= until:
            for child in children:
                _kill(child)
            write_stderr("the worker was blocked or frozen until its lease expired, so the watchdog is killing it")
            if leads_group:
                _kill(worker)
            else:
                kill_subprocesses(worker)
            _kill_worker(worker)
            _ends(set(), kill_marked)
            return
    if not until or not (leads_group or mark):
        _ends(children, lambda: False)
    elif _ends(children | {group} if leads_group else children, kill_marked):
        _speak(json.loads(will))


def _exit_reports(worker: int, begun: bytes, until: float) -> list[str]:
    """Reads the reports of a worker that is exiting, and returns them once all of its threads are dead."""
    data = bytearray(begun)
    deadline = max(time.clock_gettime(CLOCK) + EXIT_WAIT, until)
    # The pipe may never close: a process that a handler forked holds it too.
    while True:
        alive = os.getppid() == worker
        if (is_ready := select.select([0], [], [], 0)[0]) and (piece := os.read(0, 65_536)):
            data += piece
        elif is_ready or not alive:
            # The last line is empty or incomplete.
            return data.decode().split("\n")[:-1]
        else:
            if time.clock_gettime(CLOCK) >= deadline:
                _kill_worker(worker)
            time.sleep(0.001)


def _kill_worker(worker: int) -> None:
    if worker == 1:
        os.kill(worker, PID_1_SIGNAL)
        # A stopped process runs no signal handler.
        os.kill(worker, signal.SIGCONT)
    elif os.getppid() == worker:
        with suppress(ProcessLookupError):
            os.kill(worker, signal.SIGKILL)


def write_stderr(message: str) -> None:
    """Writes a line unless stderr is closed or full, because nothing may delay a kill."""
    with suppress(OSError):
        if select.select([], [2], [], 0)[1]:
            os.write(2, f"dtask: {message}\n".encode(errors="replace"))


def kill_subprocesses(parent: int, only: Iterable[int] | None = None) -> None:
    """Kills the descendants of `parent` that are in its process group. `only` selects some subtrees."""
    found = {pid: (its_parent, group) for pid, its_parent, group in processes()}
    if parent not in found:
        return
    members = {pid: its_parent for pid, (its_parent, group) in found.items() if group == found[parent][1]}
    # A process from multiprocessing's fork server is not a child of `parent`.
    roots = [pid for pid in members if members[pid] == parent] if only is None else members.keys() & only
    # Parents come first, so that a shell does not start its next command.
    for pid in with_descendants(roots, members):
        with suppress(ProcessLookupError, PermissionError):
            os.kill(pid, signal.SIGKILL)


def with_descendants(roots: Iterable[int], parents: dict[int, int] | None = None) -> list[int]:
    """The processes and their descendants, each after its parent. `parents` limits the search to its keys."""
    found = list(roots)
    if found and parents is None:
        parents = {pid: parent for pid, parent, _ in processes()}
    for pid in found:
        found += [child for child, parent in (parents or {}).items() if parent == pid]
    return found


def _until_line() -> bytes:
    said = b""
    while b"\n" not in said:
        data = os.read(0, 65_536)
        if not data:
            sys.exit()
        said += data
    return said


def _ends(groups: set[int], kill_marked: Callable[[], bool]) -> bool:
    """Kills what is left of a dead worker's process groups and subprocesses, and returns whether all have ended."""
    # Every group gets its signal before the first search of /proc, which takes time.
    groups = set(filter(_kill, groups))
    for _ in range(100):
        groups = {group for group in groups if not kill_group(group)}
        if not kill_marked() and not groups:
            return True
        time.sleep(0.05)
    return False


def _kill_marked(worker: int, group: int, mark: int) -> bool:
    """Kills the worker's descendants in its process group, and returns whether there were any."""
    found = [pid for pid in members(group) - {worker} if has_mark(pid, mark)]
    for pid in found:
        with suppress(ProcessLookupError, PermissionError):
            os.kill(pid, signal.SIGKILL)
    return bool(found)


def has_mark(pid: int, mark: int) -> bool:
    with suppress(OSError), open(f"/proc/{pid}/limits", "rb") as limits:
        return bool(mark) and _has_proc() and b" %d " % mark in limits.read()
    return False


def kill_group(group: int) -> bool:
    """Sends SIGKILL to a process group, and returns whether all of its processes are already dead."""
    # Zombies keep a group in existence, and only /proc can tell them from living processes.
    return not _kill(group) or (_has_proc() and not members(group))


def has_subprocesses(leader: int, ignored: Iterable[int] = ()) -> bool:
    """Whether a process group has members besides its leader and `ignored`. True where that cannot be checked."""
    return bool(members(leader) - {leader, *ignored}) or not _has_proc()


def members(group: int) -> set[int]:
    """The living processes of a group."""
    return {pid for pid, _, its_group in processes() if its_group == group}


def _kill(group: int) -> bool:
    """Returns whether the group still exists."""
    try:
        os.killpg(group, signal.SIGKILL)
    except ProcessLookupError:
        return False
    except PermissionError:
        # The remaining processes belong to another user or, on macOS, are zombies.
        pass
    return True


def _has_proc() -> bool:
    """Whether /proc exists and shows this PID namespace."""
    return os.path.realpath("/proc/self") == f"/proc/{os.getpid()}"


def processes() -> Iterator[tuple[int, int, int]]:
    """Yields the id, parent and process group of each living process. Yields nothing on a system without /proc."""
    for name in filter(str.isdecimal, os.listdir("/proc")) if _has_proc() else ():
        try:
            with open(f"/proc/{name}/stat", "rb") as stat:
                state, parent, group = stat.read().rpartition(b")")[2].split()[:3]
        except (OSError, ValueError):
            continue
        if state not in (b"Z", b"X"):
            yield int(name), int(parent), int(group)


def _speak(will: dict[str, object]) -> None:
    """Becomes the heir, which tells the leader that nothing runs any more."""
    with tempfile.TemporaryFile() as file:
        file.write(json.dumps(will).encode())
        file.flush()
        os.lseek(file.fileno(), 0, os.SEEK_SET)
        os.dup2(file.fileno(), 0)
    environment = {**os.environ, "PYTHONPATH": os.pathsep.join(map(str, will["path"]))}  # type: ignore[call-overload]
    os.execve(sys.executable, [sys.executable, "-m", "dtask.worker.heir"], environment)


if __name__ == "__main__":
    for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
        signal.signal(number, signal.SIG_IGN)
    watch(*map(int, sys.argv[1:]))
