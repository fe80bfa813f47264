"""Reserves loopback ports for a server that starts later, or that stops and starts again."""

import errno
import random
import socket
from contextlib import ExitStack

HOST = "127.0.0.1"
PORTS = range(12_000, 20_000)
"""These are below the ports that a system gives to connections, and to servers that ask for any port."""


def reserve(reservations: ExitStack) -> str:
    """Returns an unused TCP address. No caller in any process gets the same one until `reservations` is closed.

    A UDP socket with the same number is the lock, so any server can bind the TCP port.
    """
    # A test can have seeded the global generator.
    first = random.SystemRandom().randrange(len(PORTS))
    for port in (*PORTS[first:], *PORTS[:first]):
        with ExitStack() as attempt, socket.socket() as probe:
            lock = attempt.enter_context(socket.socket(type=socket.SOCK_DGRAM))
            try:
                lock.bind((HOST, port))
                probe.bind((HOST, port))
            except OSError as error:
                if error.errno not in (errno.EADDRINUSE, errno.EACCES):
                    raise
            else:
                reservations.enter_context(attempt.pop_all())
                return f"{HOST}:{port}"
    raise OSError(errno.EADDRINUSE, f"no port from {PORTS[0]} to {PORTS[-1]} is free on {HOST}")
