"""Starts one container process from a JSON description, and exits with its status.

The process is PID 1 of new PID, mount and UTS namespaces, and has no capabilities.
"""

import ctypes
import json
import os
import signal
import socket
import sys
from typing import Any

CLONE_NEWNS, CLONE_NEWUTS, CLONE_NEWPID, CLONE_NEWNET = 0x20000, 0x4000000, 0x20000000, 0x40000000
MS_RDONLY, MS_REMOUNT, MS_BIND = 1, 32, 4096
PR_CAPBSET_DROP, PR_SET_NO_NEW_PRIVS = 24, 38

libc = ctypes.CDLL(None, use_errno=True)


def check(result: int, what: str) -> None:
    if result != 0:
        raise OSError(ctypes.get_errno(), f"{what}: {os.strerror(ctypes.get_errno())}")


def bind(source: str, target: str, read_only: bool) -> None:
    check(libc.mount(source.encode(), target.encode(), None, MS_BIND, None), f"mount {target}")
    if read_only:
        check(libc.mount(None, target.encode(), None, MS_BIND | MS_REMOUNT | MS_RDONLY, None), f"remount {target}")


def become(spec: dict[str, Any]) -> None:
    root = spec["root"]
    check(libc.unshare(CLONE_NEWNS | CLONE_NEWUTS), "unshare")
    socket.sethostname(spec["hostname"])
    bind(root, root, spec["read_only"])
    check(libc.mount(b"proc", f"{root}/proc".encode(), b"proc", 0, None), "mount /proc")
    for source, target, read_only in spec["mounts"]:
        bind(source, root + target, read_only)
    with open("/proc/sys/kernel/cap_last_cap") as last:
        for capability in range(int(last.read()) + 1):
            check(libc.prctl(PR_CAPBSET_DROP, capability, 0, 0, 0), "drop a capability")
    check(libc.prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0), "set no_new_privs")
    os.chroot(root)
    os.chdir(spec["directory"])
    os.setgroups(spec["groups"])
    os.setgid(spec["gid"])
    os.setuid(spec["uid"])
    signal.signal(signal.SIGPIPE, signal.SIG_DFL)
    os.execvpe(spec["command"][0], spec["command"], spec["env"])


def main() -> int:
    spec = json.loads(sys.argv[1])
    check(libc.setns(os.open(spec["network"], os.O_RDONLY), CLONE_NEWNET), "setns")
    check(libc.unshare(CLONE_NEWPID), "unshare")
    report = int(sys.argv[2])
    pid = os.fork()
    if pid == 0:
        os.close(report)
        become(spec)
    os.write(report, str(pid).encode())
    os.close(report)
    code = os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])
    return code if code >= 0 else 128 - code


if __name__ == "__main__":
    sys.exit(main())
