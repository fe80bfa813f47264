"""Counts the bytes of a session that the leader has not confirmed.

The response to a heartbeat confirms everything that was sent before it, and cannot arrive until all of that has crossed
the link.
"""

from __future__ import annotations

from collections import deque

# Reports are held back while this much is unconfirmed, so that heartbeats never wait behind a backlog.
WINDOW_BYTES = 512 << 10
# The slowest upload rate that a heartbeat is given time for: 0.8 Mbit/s.
BYTES_PER_SECOND = 100_000


class Uplink:
    """The outgoing direction of one session."""

    def __init__(self) -> None:
        self._sent = self._marked = self._confirmed = 0
        self._large: deque[tuple[int, int]] = deque()
        """The end and the size of each large frame that is not confirmed."""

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

    @property
    def frame_seconds(self) -> float:
        """The time that the largest unconfirmed frame may take. The leader acknowledges each frame of reports."""
        return max((size for _, size in self._large), default=0) / BYTES_PER_SECOND

    def count(self, size: int) -> None:
        self._sent += size
        if size > BYTES_PER_SECOND / 10:
            self._large.append((self._sent, size))

    def mark(self) -> int:
        """Call this before sending a heartbeat, and pass the result to `confirm` when it is answered."""
        self._marked = self._sent
        return self._sent

    def confirm(self, offset: int) -> None:
        self._confirmed = offset
        while self._large and self._large[0][0] <= offset:
            self._large.popleft()
