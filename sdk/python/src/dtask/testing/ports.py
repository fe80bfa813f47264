"""Reserves loopback ports for a server that starts later, or that stops and starts again."""

import socket
import sys
from contextlib import ExitStack


def reserve(count: int, reservations: ExitStack) -> list[str]:
    """Returns unused addresses as `HOST:PORT`. On Linux, they stay reserved until `reservations` is closed.

    Linux gives the port of a bound socket to no connection and to no server that asks for any port. If that socket
    does not listen, connections are refused, and a server that sets SO_REUSEADDR can still bind the port. Other
    systems would refuse that server, so they get the ports back at once.
    """
    with ExitStack() as sockets:
        addresses = []
        for _ in range(count):
            holder = sockets.enter_context(socket.socket())
            holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            holder.bind(("127.0.0.1", 0))
            addresses.append(f"127.0.0.1:{holder.getsockname()[1]}")
        if sys.platform == "linux":
            reservations.enter_context(sockets.pop_all())
    return addresses
