#!/usr/bin/env python3
"""Compares a bulk retry of failed tasks with submitting and running as many new ones.

It starts a secured cluster of 3 nodes on loopback, and acts with an access token. Both times end
when the history database counts every task as succeeded.
"""

import argparse
import contextlib
import http.client
import json
import re
import ssl
import statistics
import subprocess
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

NODES = (1, 2, 3)
BATCH = 1000


class Cluster:
    """Runs commands and sends requests to a cluster whose files are in one directory."""

    def __init__(self, binary: Path, folder: Path, port: int) -> None:
        self.binary, self.folder, self.port = binary, folder, port
        self.admin = [f"--server=127.0.0.1:{port + 1}", "--cluster-key=key"]

    def run(self, *words: str) -> str:
        done = subprocess.run([self.binary, *words], cwd=self.folder, capture_output=True, text=True, check=False)
        if done.returncode:
            raise SystemExit(f"dtask {' '.join(words)} failed: {done.stderr}")
        return done.stdout

    @contextlib.contextmanager
    def process(self, *words: str) -> Iterator[None]:
        with subprocess.Popen([self.binary, *words, "--log=error"], cwd=self.folder) as child:
            try:
                yield
            finally:
                child.terminate()

    def start(self, stack: contextlib.ExitStack, history: str) -> None:
        self.run("cluster", "key", "key")
        peers = ",".join(f"{n}=127.0.0.1:{self.port + n}" for n in NODES)
        shared = [f"--peer={peers}", "--cluster-key=key", f"--history={history}"]
        for n in NODES:
            ports = [f"--grpc=127.0.0.1:{self.port + n}", f"--http=127.0.0.1:{self.port + 3 + n}"]
            stack.enter_context(self.process("serve", f"--id={n}", f"--data=node{n}", *ports, *shared))
        time.sleep(5)
        for role in ("operate", "worker"):
            self.run("token", "create", role, f"--role={role}", f"--out={role}", *self.admin)
        self.token = re.findall(r"token = \"(.*)\"", (self.folder / "operate").read_text())[0]
        tls = ssl.create_default_context(cadata=self.run("cluster", "ca", *self.admin))
        self.node = http.client.HTTPSConnection("127.0.0.1", self.port + 4, context=tls)

    def worker(self, *options: str) -> contextlib.AbstractContextManager[None]:
        return self.process("work", "--access=worker", "--noop=pay", *options)

    def request(self, path: str, body: object = None) -> Any:
        headers = {"Authorization": f"Bearer {self.token}", "Content-Type": "application/json"}
        self.node.request("POST" if body else "GET", path, json.dumps(body) if body else None, headers)
        response = self.node.getresponse()
        if response.status != http.HTTPStatus.OK:
            raise SystemExit(f"{path} failed: {response.read().decode()}")
        return json.load(response)

    def submit(self, queue: str, tasks: int) -> None:
        task = {"type": "pay", "queue": queue, "max_retries": 0, "timeout": "1s", "payload": {"note": "x" * 90}}
        for first in range(0, tasks, BATCH):
            self.request("/v1/tasks/batch", {"tasks": [task] * min(BATCH, tasks - first)})

    def wait(self, queue: str, status: str, tasks: int) -> None:
        self.node.close()  # It may have been idle for too long. The next request connects again.
        # A count makes the leader store unfinished tasks too, so it comes after the queue is empty.
        while any(map(self.request(f"/v1/queues/{queue}").get, ("ready", "running"))):
            time.sleep(0.02)
        while self.request(f"/v1/tasks?count=true&queue={queue}&status={status}")["counts"][0]["count"] < tasks:
            time.sleep(0.05)


def measure_pair(cluster: Cluster, number: int, tasks: int) -> tuple[float, float]:
    """The seconds for the retry, and for the new tasks."""
    broken, new = f"broken-{number}", f"new-{number}"
    with cluster.worker("--slots=10000", "--noop-duration=1h"):
        cluster.submit(broken, tasks)
        cluster.wait(broken, "failed", tasks)
    with cluster.worker("--slots=4000"):
        time.sleep(1)
        begun = time.monotonic()
        cluster.submit(new, tasks)
        cluster.wait(new, "succeeded", tasks)
        submitted = time.monotonic()
        cluster.run("task", "retry", f"--queue={broken}", "--error=time", "--yes", "--access=operate")
        cluster.wait(broken, "succeeded", tasks)
        return time.monotonic() - submitted, submitted - begun


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", type=Path)
    parser.add_argument("--history", help="the URL of an empty PostgreSQL database; the default is SQLite")
    parser.add_argument("--tasks", type=int, default=20_000)
    parser.add_argument("--pairs", type=int, default=5)
    parser.add_argument("--port", type=int, default=17400, help="the nodes use the next 6 ports")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as folder, contextlib.ExitStack() as stack:
        cluster = Cluster(options.binary.resolve(), Path(folder), options.port)
        cluster.start(stack, options.history or f"sqlite:{folder}/history.db")
        pairs = [measure_pair(cluster, number, options.tasks) for number in range(options.pairs)]
    columns = zip(*[(retry, new, retry / new) for retry, new in pairs], strict=True)
    for name, values in zip(("retry, s", "new tasks, s", "ratio"), columns, strict=True):
        print(f"{name}: {statistics.median(values):.2f} ({min(values):.2f} to {max(values):.2f})")


if __name__ == "__main__":
    main()
