"""Clients and workers reach a secured cluster over a distant or slow link."""

import asyncio
import os
import shutil
import socket
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
from addresses import free_address

import dtask
from dtask.access import Access

BINARY = os.path.abspath(os.environ.get("DTASK_BIN") or shutil.which("dtask") or "dtask")
PROXY = Path(__file__).resolve().parents[2] / "conformance/slow_link.py"
MEGABYTE = 1_000_000


def wait_until_listening(node: subprocess.Popen[bytes], address: str) -> None:
    host, port = address.split(":")
    while True:
        assert node.poll() is None, "the node exited"
        with socket.socket() as probe:
            if probe.connect_ex((host, int(port))) == 0:
                return
        time.sleep(0.05)


@pytest.fixture(scope="module")
def folder(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    """Holds `submit.access` and `worker.access` of a running secured node."""
    folder = tmp_path_factory.mktemp("slow")
    address, key = free_address(), ("--cluster-key", "cluster.key")
    subprocess.run([BINARY, "cluster", "key", "cluster.key"], check=True, cwd=folder, timeout=30)
    serve = [BINARY, "serve", "--id", "1", "--data", "data", "--grpc", address, "--http", free_address()]
    node = subprocess.Popen([*serve, "--peer", f"1={address}", *key], cwd=folder)
    try:
        wait_until_listening(node, address)
        for role in ("submit", "worker"):
            create = [BINARY, "token", "create", role, "--role", role, "--out", f"{role}.access"]
            subprocess.run([*create, *key, "--server", address], check=True, cwd=folder, timeout=30)
        yield folder
    finally:
        node.kill()
        node.wait()


@contextmanager
def link(folder: Path, round_trip_ms: int, megabits: int, addresses: int = 3) -> Iterator[str]:
    """Yields addresses that all lead to the node over one slow link."""
    targets = Access.read(folder / "submit.access").servers * addresses
    line = [sys.executable, str(PROXY), str(round_trip_ms), str(megabits), *targets]
    with subprocess.Popen(line, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as proxy:
        assert proxy.stdout
        yield proxy.stdout.readline().strip()


@pytest.mark.parametrize(("round_trip_ms", "addresses", "size"), [(300, 1, 0), (300, 3, MEGABYTE), (0, 3, MEGABYTE)])
def test_submit_over_a_slow_link_creates_one_task(folder: Path, round_trip_ms: int, addresses: int, size: int) -> None:
    access, kind = folder / "submit.access", f"upload-{round_trip_ms}-{addresses}"
    with link(folder, round_trip_ms, 10, addresses) as servers, dtask.Client(servers, access=access) as client:
        submitted = client.submit(dtask.call(kind, text="x" * size))
    with dtask.Client(Access.read(access).servers, access=access) as client:
        assert [task.id for task in client.list(type=kind)] == [submitted.id]


def test_async_client_reads_a_large_result_over_a_slow_link(folder: Path) -> None:
    async def run(servers: str) -> object:
        async with dtask.AsyncClient(servers, access=folder / "submit.access") as client:
            return await client.result(await client.submit(dtask.call("boast", size=MEGABYTE)), 30)

    with worker(folder, ",".join(Access.read(folder / "worker.access").servers)), link(folder, 100, 10) as servers:
        assert asyncio.run(run(servers)) == "x" * MEGABYTE


def test_worker_sends_the_reports_that_it_held_back(folder: Path) -> None:
    with link(folder, 100, 1000) as servers, worker(folder, servers):
        with dtask.Client(access=folder / "submit.access") as client:
            tasks = [client.submit(dtask.call("boast", size=MEGABYTE)) for _ in range(4)]
            assert [len(task.result(30)) for task in tasks] == [MEGABYTE] * 4


def test_worker_delivers_a_large_result_at_one_megabit_in_one_session(folder: Path) -> None:
    with link(folder, 400, 1) as servers, worker(folder, servers) as log:
        with dtask.Client(access=folder / "submit.access") as client:
            assert client.submit(dtask.call("boast", size=MEGABYTE)).result(40) == "x" * MEGABYTE
        assert log.read_text().count("connected to the leader") == 1


@contextmanager
def worker(folder: Path, servers: str) -> Iterator[Path]:
    """Runs a worker and yields its log file."""
    line = [sys.executable, "-m", "dtask", "work", "tasks:app", "--access", str(folder / "worker.access")]
    with (folder / "worker.log").open("w") as log:
        process = subprocess.Popen([*line, "--server", servers], cwd=Path(__file__).parent, stderr=log)
    try:
        yield folder / "worker.log"
    finally:
        process.terminate()
        process.wait()
