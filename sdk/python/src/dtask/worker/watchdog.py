"""The watchdog: a process of its own that kills its worker when that does not say in time that it may live.

`watchdog.py WORKER GROUP` first reads one line, the will of the worker: JSON for `heir`. Then come records. Each has a
time of lease.now(), until which the worker may live without sending another record (0 means that nothing runs), and the
process group of a pool child: positive to add it, negative to remove it, or 0. The watchdog uses only the standard
library, and nothing of the worker's but its pipe.

A worker that exits because a handler cannot be stopped sends EXITING, and then one base64 line for each attempt's report.
"""

import json
import os
import select
import signal
import struct
import sys
import tempfile
import time

# A wait does not count while the machine sleeps, our clock does: so look often.
PERIOD = 0.25
RECORD = struct.Struct("dq")
EXITING = -1.0
# How long a worker that has sent EXITING may take to exit before it is killed.
EXIT_WAIT = 0.5
CLOCK = getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC)


def watch(worker: int, group: int) -> None:
    """Returns when the worker has ended and nothing is to be done about it."""
    # What handlers have started as processes is in the worker's group, which can be killed if the worker leads it.
    leads_group = group == worker
    will, _, said = _until_line().partition(b"\n")
    until = 0.0
    children: set[int] = set()
    while True:
        while len(said) >= RECORD.size:
            (until, child), said = RECORD.unpack_from(said), said[RECORD.size :]
            if child > 0:
                children.add(child)
            children.discard(-child)
            if until == EXITING:
                reports = _exit_reports(worker, said)
                if _ends(children | {group} if leads_group else children):
                    _speak({**json.loads(will), "reports": reports})
                return
        if select.select([0], [], [], PERIOD if until else None)[0]:
            data = os.read(0, 65_536)
            if not data:
                break
            said += data
        elif until and time.clock_gettime(CLOCK) >= until:
            # Before the write to stderr, which may block.
            for child in children:
                _kill(child)
            # Another process may have its number by now, but not our parenthood.
            if os.getppid() == worker:
                os.write(2, b"dtask: the worker did not move until its leases were over, and is killed\n")
                os.killpg(worker, signal.SIGKILL) if leads_group else os.kill(worker, signal.SIGKILL)
            return
    releases = bool(until) and leads_group
    if _ends(children | {worker} if releases else children) and releases:
        _speak(json.loads(will))


def _exit_reports(worker: int, begun: bytes) -> list[str]:
    """Reads the reports of a worker that is exiting, and returns them once it is dead."""
    data = bytearray(begun)
    deadline = time.monotonic() + EXIT_WAIT
    # The pipe may never close: a process that a handler forked holds it too.
    while True:
        alive = os.getppid() == worker
        if select.select([0], [], [], 0)[0] and (piece := os.read(0, 65_536)):
            data += piece
        elif not alive:
            # The last line is empty or incomplete.
            return data.decode().split("\n")[:-1]
        else:
            if time.monotonic() >= deadline:
                os.kill(worker, signal.SIGKILL)
            time.sleep(0.001)


def _until_line() -> bytes:
    said = b""
    while b"\n" not in said:
        data = os.read(0, 65_536)
        if not data:
            sys.exit()
        said += data
    return said


def _ends(groups: set[int]) -> bool:
    """Kills what is left of a dead worker's process groups, and returns whether all of them have ended."""
    # Every group gets its signal before the first search of /proc, which takes time.
    groups = set(filter(_kill, groups))
    for _ in range(100):
        groups = {group for group in groups if not kill_group(group)}
        if not groups:
            return True
        time.sleep(0.05)
    return False


def kill_group(group: int) -> bool:
    """Sends SIGKILL to a process group, and returns whether all of its processes are already dead."""
    return not (_kill(group) and _lives(group))


def has_subprocesses(leader: int) -> bool:
    """Whether a process group has members besides its leader. True where that cannot be checked."""
    return _lives(leader, ignored=leader)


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


def _lives(group: int, ignored: int = 0) -> bool:
    """Whether more is left of the group than dead processes that nobody has asked for yet."""
    for name in os.listdir("/proc") if os.path.exists("/proc/self/stat") else ():
        try:
            with open(f"/proc/{name}/stat", "rb") as stat:
                state, _, its_group = stat.read().rpartition(b")")[2].split()[:3]
        except (OSError, ValueError):
            continue
        if int(its_group) == group and state not in (b"Z", b"X") and name != str(ignored):
            return True
    return not os.path.exists("/proc/self/stat")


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
    watch(int(sys.argv[1]), int(sys.argv[2]))
