"""Counts the bytes of a session that the leader has not confirmed.

The response to a heartbeat confirms everything that was sent before it, and cannot arrive until all of that has crossed
the link.
"""

from __future__ import annotations

# Reports are held back while this much is unconfirmed, so that heartbeats never wait behind a backlog.
WINDOW_BYTES = 512 << 10
# The slowest upload rate that a heartbeat is given time for: 0.8 Mbit/s.
BYTES_PER_SECOND = 100_000


class Uplink:
    """The outgoing direction of one session."""

    def __init__(self) -> None:
        self._sent = self._marked = self._confirmed = 0

    @property
    def is_full(self) -> bool:
        return self._sent - self._confirmed >= WINDOW_BYTES

    @property
    def needs_heartbeat(self) -> bool:
        """Whether a whole window has been sent since the last heartbeat."""
        return self._sent - self._marked >= WINDOW_BYTES

    @property
    def transfer_seconds(self) -> float:
        """The time that the unconfirmed bytes may take."""
        return (self._sent - self._confirmed) / BYTES_PER_SECOND

    def count(self, size: int) -> None:
        self._sent += size

    def mark(self) -> int:
        """Call this before sending a heartbeat, and pass the result to `confirm` when it is answered."""
        self._marked = self._sent
        return self._sent

    def confirm(self, offset: int) -> None:
        self._confirmed = offset
