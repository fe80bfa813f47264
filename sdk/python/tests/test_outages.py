"""An existing client or worker works again within 2 seconds after an outage."""

import asyncio
import os
import socket
import subprocess
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import replace
from pathlib import Path

import pytest
from addresses import free_address
from test_slow_link import BINARY, wait_until_listening

import dtask
from dtask.access import Access
from dtask.nodes import TRUSTED
from dtask.testing import Scheduler

LONG = bool(os.environ.get("DTASK_LONG"))
# Without DTASK_LONG the limit leaves time for a loaded machine. gRPC's own recovery would take 5 s or more.
OUTAGE, LIMIT = (70.0, 2.0) if LONG else (2.0, 4.5)
CALL = dtask.call("unhandled")


class Link:
    """A TCP proxy. During an outage it refuses connections or is silent, and no earlier connection ever recovers."""

    def __init__(self, target: str) -> None:
        host, port = target.split(":")
        self._target = (host, int(port))
        self._listening = socket.create_server(("127.0.0.1", 0))
        self.address = f"127.0.0.1:{self._listening.getsockname()[1]}"
        self.attempts = 0
        self._outage = ""
        self._sockets: list[socket.socket] = []
        self._live: set[socket.socket] = set()
        threading.Thread(target=self._accept, daemon=True).start()

    def cut(self, outage: str) -> None:
        self._outage, self._live = outage, set()
        if outage == "refusing":
            self._close(self._sockets)

    def restore(self) -> None:
        self._outage = ""

    def close(self) -> None:
        self._close([self._listening, *self._sockets])

    def _accept(self) -> None:
        with suppress(OSError):
            while near := self._listening.accept()[0]:
                self.attempts += 1
                self._sockets.append(near)
                if self._outage == "refusing":
                    near.close()
                elif not self._outage:
                    far = socket.create_connection(self._target)
                    self._sockets.append(far)
                    self._live |= {near, far}
                    for ends in ((near, far), (far, near)):
                        threading.Thread(target=self._carry, args=ends, daemon=True).start()

    def _carry(self, source: socket.socket, sink: socket.socket) -> None:
        with suppress(OSError):
            while (data := source.recv(65_536)) and source in self._live:
                sink.sendall(data)

    @staticmethod
    def _close(sockets: list[socket.socket]) -> None:
        for it in list(sockets):
            with it, suppress(OSError):
                it.shutdown(socket.SHUT_RDWR)


@pytest.fixture(scope="module")
def folder(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return tmp_path_factory.mktemp("outage")


@pytest.fixture(scope="module")
def secured(folder: Path) -> Iterator[Access]:
    address, key = free_address(), ("--cluster-key", "cluster.key")
    subprocess.run([BINARY, "cluster", "key", "cluster.key"], check=True, cwd=folder, timeout=30)
    serve = [BINARY, "serve", "--id", "1", "--data", "data", "--grpc", address, "--http", free_address()]
    with subprocess.Popen([*serve, "--peer", f"1={address}", *key], cwd=folder) as node:
        try:
            wait_until_listening(node, address)
            for role in ("submit", "worker"):
                create = [BINARY, "token", "create", role, "--role", role, "--out", f"{role}.access"]
                subprocess.run([*create, *key, "--server", address], check=True, cwd=folder, timeout=30)
            yield Access.read(folder / "submit.access")
        finally:
            node.kill()


@contextmanager
def blocking(access: Access) -> Iterator[Callable[[], object]]:
    with dtask.Client(access=access) as client:
        yield lambda: client.submit(CALL)


@contextmanager
def awaited(access: Access) -> Iterator[Callable[[], object]]:
    loop, client = asyncio.new_event_loop(), dtask.AsyncClient(access=access)
    try:
        yield lambda: loop.run_until_complete(client.submit(CALL))
    finally:
        loop.run_until_complete(client.close())
        loop.close()


def recovery_seconds(secured: Access, connect: Callable, outage: str, addresses: int, busy: bool) -> float:
    """Only the last address returns. A busy client keeps submitting during the outage, and an idle one does not."""
    with ExitStack() as stack:
        links = [Link(secured.servers[0]) for _ in range(addresses)]
        for link in links:
            stack.callback(link.close)
        submit = stack.enter_context(connect(replace(secured, servers=tuple(it.address for it in links))))
        submit()
        for link in links:
            link.cut(outage)
        restored_at = time.monotonic() + OUTAGE
        threading.Timer(OUTAGE, links[-1].restore).start()
        # A call that directly follows a response from a client's only node is not watched; see `Nodes.call`.
        time.sleep(TRUSTED if busy else OUTAGE)
        while time.monotonic() < restored_at + 30:
            with suppress(dtask.Unreachable, dtask.OutcomeUnknown):
                submit()
                break
        assert links[-1].attempts < 20 + 5 * OUTAGE, "the client floods the node with connections"
        return time.monotonic() - restored_at


def test_worker_recovers_from_every_kind_of_outage(secured: Access, folder: Path) -> None:
    async def recovery_seconds(outage: str, addresses: int) -> float:
        app, queue, links = dtask.App(), f"{outage}-{addresses}", [Link(secured.servers[0]) for _ in range(addresses)]
        app.task("ping")(lambda: None)
        for link in links:
            link.cut(outage)
        servers = [it.address for it in links]
        worker = dtask.Worker(app, server=servers, access=folder / "worker.access", queues=[queue], name=queue)
        serving = asyncio.create_task(worker.serve())
        try:
            # A worker waits longer and longer for a silent node, starting at 1 s.
            await asyncio.sleep(OUTAGE if LONG else 7.5)
            links[-1].restore()
            restored_at = time.monotonic()
            async with dtask.AsyncClient(access=secured) as client:
                await client.result(await client.submit(dtask.call("ping"), queue=queue), 40)
            return time.monotonic() - restored_at
        finally:
            worker.drain(0)
            await serving
            for link in links:
                link.close()

    async def run() -> list[float]:
        return await asyncio.gather(*(recovery_seconds(it, n) for it in ("refusing", "silent") for n in (1, 3)))

    seconds = asyncio.run(run())
    print(f"the slowest recovery took {max(seconds):.2f} s")
    assert max(seconds) < LIMIT, seconds


def test_client_recovers_from_every_kind_of_outage(secured: Access) -> None:
    cases = [
        (connect, outage, addresses, busy)
        for connect in (blocking, awaited)
        for outage in ("refusing", "silent")
        for addresses in (1, 3)
        for busy in (True, False)
    ]
    with ThreadPoolExecutor(len(cases)) as pool:
        seconds = list(pool.map(recovery_seconds, [secured] * len(cases), *zip(*cases, strict=True)))
    print(f"the slowest recovery took {max(seconds):.2f} s")
    assert {case: took for case, took in zip(cases, seconds, strict=True) if took > LIMIT} == {}


def test_waiting_client_gets_the_result_of_a_delayed_task_after_restarts() -> None:
    app = dtask.App()
    app.task("answer")(lambda: 42)
    with Scheduler() as scheduler, scheduler.working(app), dtask.Client(scheduler.address, patience=30) as client:
        with ThreadPoolExecutor(1) as pool:
            waiting = pool.submit(client.submit(dtask.call("answer"), delay=1).result, 60)
            for _ in range(2):
                scheduler.stop()
                scheduler.start()
            assert waiting.result() == 42
