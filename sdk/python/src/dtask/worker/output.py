"""What one attempt has written: its last part for the report, and live pieces for a reader."""

from __future__ import annotations

import threading

from dtask.worker import forks

TAIL_BYTES_MAX = 64 << 10
# With a reader more is kept, so that a burst reaches it whole.
LIVE_BYTES_MAX = 1 << 20
PIECE_BYTES = 64 << 10


class Output:
    """Written to by the handler's thread, read by the worker's."""

    __slots__ = ("written", "reader", "_kept", "_lock")

    def __init__(self) -> None:
        self.written = 0
        self.reader: int | None = None
        """Where the reader goes on, while there is one."""
        self._kept = bytearray()
        self._lock = threading.Lock()

    def write_bytes(self, data: bytes) -> None:
        if forks.is_child:
            # Nothing reads this copy, and another thread may have held its lock at the fork.
            return
        with self._lock:
            self.written += len(data)
            self._kept += data
            most = TAIL_BYTES_MAX if self.reader is None else LIVE_BYTES_MAX
            # Cut now and then, not at each write.
            if len(self._kept) > 2 * most:
                del self._kept[:-most]

    def next_piece(self) -> tuple[int, bytes] | None:
        """What the reader lacks next, and where that begins: later than asked for when the rest is gone."""
        with self._lock:
            if self.reader is None or self.reader >= self.written:
                return None
            begin = self.written - len(self._kept)
            offset = max(self.reader, begin)
            data = bytes(self._kept[offset - begin : offset - begin + PIECE_BYTES])
            self.reader = offset + len(data)
            return offset, data

    def tail(self) -> bytes:
        """The last 64 KiB; the first line says how much is not there."""
        with self._lock:
            if self.written <= TAIL_BYTES_MAX:
                return bytes(self._kept)
            # The notice takes its room from the output that it counts.
            notice = _notice(self.written)
            while len(fits := _notice(self.written - (TAIL_BYTES_MAX - len(notice)))) != len(notice):
                notice = fits
            return fits + self._kept[len(fits) - TAIL_BYTES_MAX :]


def _notice(missing: int) -> bytes:
    return b"[%d bytes before this were not kept]\n" % missing
