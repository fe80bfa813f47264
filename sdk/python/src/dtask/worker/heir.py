"""Speaks for a worker that is dead together with all of its handlers, so that nobody waits for its leases (rule 6).

The watchdog becomes this process when it has seen that; the worker's will is on stdin.
"""

from __future__ import annotations

import asyncio
import base64
import json
import sys

from dtask.v1 import worker_pb2 as w
from dtask.worker.config import Config
from dtask.worker.host import Host


async def speak() -> None:
    told = json.load(sys.stdin)
    reports = [w.AttemptReport.FromString(base64.b64decode(line)) for line in told.get("reports", [])]
    await Host(Config.of(told), told["kinds"], {}, heir_of=told["instance"], exit_reports=reports).run()


if __name__ == "__main__":
    asyncio.run(speak())
