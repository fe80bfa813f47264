"""The command lines of the systems under comparison."""

from __future__ import annotations

import os
import sys
from collections.abc import Callable
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path

from processes import free_ports

EVERYSEC = "-everysec"


@dataclass(frozen=True)
class Server:
    command: list[str]
    port: int
    env: dict[str, str]
    """Tells the worker and the client where the server is."""


@dataclass(frozen=True)
class System:
    title: str
    server: Callable[[Path], Server]
    worker: list[str]
    """The concurrency is appended."""
    client: list[str]
    """The load and the number of tasks are appended."""
    peer: str | None = None
    """The key of the system that this one is compared with, also with the suffix `EVERYSEC`."""


def dtask(directory: Path, hosts: tuple[str, ...] = ("127.0.0.1",)) -> Server:
    grpc, http = free_ports(2)
    command = [os.environ["DTASK_BIN"], "dev", "--dir", str(directory / "data"), "--workers", "0"]
    command += ["--grpc", f"127.0.0.1:{grpc}", "--http", f"127.0.0.1:{http}"]
    return Server(command, grpc, {"DTASK_SERVER": ",".join(f"{host}:{grpc}" for host in hosts)})


def dtask_with_two_addresses(directory: Path) -> Server:
    """Still one node, like Redis, but its clients prepare for a failover as those of a cluster do."""
    return dtask(directory, ("127.0.0.1", "localhost"))


def redis(directory: Path, appendfsync: str = "always") -> Server:
    """With "always", Redis replies only after an fsync, like DTask."""
    (port,) = free_ports(1)
    command = ["redis-server", "--bind", "127.0.0.1", "--port", str(port), "--dir", str(directory)]
    # Snapshots would add work and no durability.
    command += ["--appendonly", "yes", "--appendfsync", appendfsync, "--save", ""]
    return Server(command, port, {"REDIS_PORT": str(port)})


def _dtask_python(title: str, option: str, peer: str, server: Callable[[Path], Server] = dtask) -> System:
    worker = [sys.executable, "-m", "dtask", "work", "with_dtask:app", *option.split()]
    return System(title, server, worker, [sys.executable, "-m", "with_dtask"], peer)


def _celery(pool: str) -> System:
    worker = [sys.executable, "-m", "celery", "--app", "with_celery", "worker", "--pool", pool]
    # A single worker needs no messages between workers.
    worker += ["--without-gossip", "--without-mingle", "--without-heartbeat", "--concurrency"]
    return System(f"Celery, {pool}", redis, worker, [sys.executable, "-m", "with_celery"])


def _node(title: str, server: Callable[[Path], Server], script: str, peer: str | None = None) -> System:
    command = ["node", f"node/{script}"]
    return System(title, server, [*command, "work"], [*command, "submit"], peer)


SYSTEMS = {
    "threads": _dtask_python("DTask Python, threads", "--threads --slots", peer="celery-threads"),
    "addresses": _dtask_python(
        "DTask Python, threads, 2 addresses", "--threads --slots", "celery-threads", dtask_with_two_addresses
    ),
    "celery-threads": _celery("threads"),
    "processes": _dtask_python("DTask Python, processes", "--processes", peer="celery-prefork"),
    "celery-prefork": _celery("prefork"),
    "typescript": _node("DTask TypeScript", dtask, "with_dtask.mjs", peer="bullmq"),
    "bullmq": _node("BullMQ", redis, "with_bullmq.mjs"),
}
# Redis's usual setting, which can lose the last second of writes.
SYSTEMS |= {
    key + EVERYSEC: replace(system, title=f"{system.title}, everysec", server=partial(redis, appendfsync="everysec"))
    for key, system in SYSTEMS.items()
    if system.server is redis
}
