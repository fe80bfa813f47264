"""What a worker is told at its start."""

from __future__ import annotations

import json
import sys
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

from dtask.access import Access


@dataclass(frozen=True)
class Config:
    """What a worker is told at its start."""

    access: Access
    name: str
    slots: int
    queues: tuple[str, ...]
    labels: tuple[str, ...]
    lease: float
    app: str

    def will(self, instance: int, kinds: Sequence[str]) -> bytes:
        """What the heir of this worker has to know, as one line."""
        told = {
            "path": [entry for entry in sys.path if entry],
            "access": [self.access.servers, self.access.token, self.access.authority],
            "config": [self.name, self.slots, self.queues, self.labels, self.lease, self.app],
            "instance": instance,
            "kinds": list(kinds),
        }
        return json.dumps(told).encode() + b"\n"

    @classmethod
    def of(cls, told: dict[str, Any]) -> Config:
        """From a will."""
        servers, token, authority = told["access"]
        name, slots, queues, labels, lease, app = told["config"]
        return cls(Access(tuple(servers), token, authority), name, slots, tuple(queues), tuple(labels), lease, app)
