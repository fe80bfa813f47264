"""Chooses ports for leaders, so that suites that run at the same time never share one."""

import random
import socket

HOST = "127.0.0.1"
# These are below the ports that the system assigns to other programs.
_candidates = iter(random.sample(range(20_000, 32_000), 12_000))
_claims: list[socket.socket] = []


def claim() -> int:
    """Returns a TCP port that no other suite uses until this process exits.

    Some checks stop a leader while its worker keeps connecting, so listening on the port does not protect it. A UDP
    socket with the same number serves as the lock.
    """
    for port in _candidates:
        lock = socket.socket(type=socket.SOCK_DGRAM)
        try:
            lock.bind((HOST, port))
        except OSError:
            lock.close()
        else:
            _claims.append(lock)
            return port
    raise SystemExit(f"cannot find a free port on {HOST}")
