"""Warns when every slot of a worker is held by a handler that waits for another task."""

from __future__ import annotations

import logging
from collections.abc import Mapping

from dtask.worker.attempts import Attempt, describe

log = logging.getLogger("dtask.worker")

# Short waits are normal when other workers run the awaited tasks.
_WARN_AFTER = 5.0
_REPEAT_AFTER = 60.0


class StallDetector:
    """Remembers since when the same attempts have all been waiting."""

    def __init__(self, slots: int) -> None:
        self._slots = slots
        self._tokens: set[int] = set()
        self._warn_at = 0.0

    def check(self, now: float, running: Mapping[int, Attempt]) -> None:
        if len(running) < self._slots or not all(attempt.waits for attempt in running.values()):
            return
        if running.keys() != self._tokens:
            self._tokens, self._warn_at = set(running), max(self._warn_at, now + _WARN_AFTER)
        elif now >= self._warn_at:
            self._warn_at = now + _REPEAT_AFTER
            log.warning(
                "all %d slots are held by handlers that wait for other tasks, for example %s. "
                "Unless another worker runs those tasks, this is a deadlock; "
                "use a workflow or after_task instead of waiting, or give them their own queue and worker",
                self._slots,
                describe(next(iter(running.values()))),
            )
