"""The worker's side of its watchdog."""

from __future__ import annotations

import base64
import ctypes
import os
import select
import subprocess
import sys
import weakref
from collections.abc import Iterable
from contextlib import suppress
from functools import partial

from dtask import clock
from dtask.worker import init, mark, watchdog

_NOTHING_RUNS = 0.0
# The worker must exit before its lease ends, even if the watchdog does not read.
_HAND_OVER_SECONDS = 0.3


def _close(reference: weakref.ref[subprocess.Popen[bytes]]) -> None:
    """A forked child must not hold the watchdog's pipe, whose closing shows that the worker is gone."""
    if (process := reference()) and process.stdin:
        process.stdin.close()


class Guard:
    """Keeps a watchdog, and tells it until when this process may live. It must be told before a handler starts."""

    def __init__(self, will: bytes) -> None:
        self._will = will
        self._process: subprocess.Popen[bytes] | None = None
        self._groups: set[int] = set()
        self.told = _NOTHING_RUNS

    def start(self) -> None:
        if os.getpid() == 1:
            # A handler in C needs neither the GIL nor the event loop. The exit status is the signal's number, 64.
            libc = ctypes.CDLL(None)
            libc.signal(int(watchdog.PID_1_SIGNAL), libc._exit)
        line = [sys.executable, "-I", "-S", *map(str, (watchdog.__file__, os.getpid(), os.getpgrp(), mark.apply()))]
        self._process = subprocess.Popen(
            line, stdin=subprocess.PIPE, start_new_session=True, bufsize=0, pass_fds=init.keep_alive
        )
        os.register_at_fork(after_in_child=partial(_close, weakref.ref(self._process)))
        self._say(self._will + b"".join(watchdog.RECORD.pack(self.told, group) for group in self._groups))

    def watch_group(self, group: int) -> None:
        """Makes the watchdog kill this process group along with the worker."""
        self._groups.add(group)
        self._send(self.told, group)

    def forget_group(self, group: int) -> None:
        """Call this once the group is dead, because its id may be reused."""
        self._groups.discard(group)
        # A new watchdog is not told about the group.
        with suppress(OSError):
            self._say(watchdog.RECORD.pack(self.told, -group))

    def tell(self, until: float) -> None:
        """The process may live until then; infinity when nothing runs."""
        until = _NOTHING_RUNS if until == float("inf") else until
        if until != self.told:
            self._send(until, 0)

    def _send(self, until: float, group: int) -> None:
        for _ in range(2):
            try:
                self._say(watchdog.RECORD.pack(until, group))
                break
            except OSError:
                # Somebody has killed it: another one takes its place.
                self.stop()
                self.start()
        else:
            raise RuntimeError("cannot restart the watchdog process; the worker cannot run handlers without it")
        self.told = until

    def hand_over(self, reports: Iterable[bytes]) -> None:
        """Passes on serialized reports, as many as time allows. The process must exit right after this call."""
        if self._process is None or self._process.stdin is None:
            return
        self._say(watchdog.RECORD.pack(watchdog.EXITING, 0))
        pipe, deadline = self._process.stdin.fileno(), clock.monotonic() + _HAND_OVER_SECONDS
        os.set_blocking(pipe, False)
        writable = select.poll()
        writable.register(pipe, select.POLLOUT)
        for report in reports:
            line = memoryview(base64.b64encode(report) + b"\n")
            while line:
                left = deadline - clock.monotonic()
                if left <= 0 or not writable.poll(left * 1000):
                    return
                line = line[os.write(pipe, line) :]

    def _say(self, data: bytes) -> None:
        if self._process is None or self._process.stdin is None:
            raise BrokenPipeError
        while data:
            data = data[os.write(self._process.stdin.fileno(), data) :]

    def stop(self) -> None:
        """Lets the watchdog go."""
        process, self._process = self._process, None
        if process is None or process.stdin is None:
            return
        process.stdin.close()
        try:
            process.wait(timeout=2)
        except subprocess.TimeoutExpired:
            process.kill()
            process.wait()
