"""Addresses for the servers that tests start."""

import atexit
from contextlib import ExitStack

from dtask.testing.ports import reserve

_reservations = ExitStack()
atexit.register(_reservations.close)


def free_address():
    """An unused loopback address, which stays reserved until the tests end."""
    return reserve(_reservations)
