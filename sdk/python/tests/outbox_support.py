"""Real databases and scheduler nodes for the tests of the outbox and of the Django backend."""

from __future__ import annotations

import os
import shutil
import sqlite3
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any, TypeVar

from addresses import free_address

import dtask

T = TypeVar("T")
IS_LONG = bool(os.environ.get("DTASK_LONG"))
BINARY = os.path.abspath(os.environ.get("DTASK_BIN") or shutil.which("dtask") or "dtask")


def until(condition: Callable[[], T | None], seconds: float = 60) -> T:
    end = time.monotonic() + seconds
    while not (value := condition()):
        assert time.monotonic() < end, "the condition never held"
        time.sleep(0.02)
    return value


@contextmanager
def postgres() -> Iterator[str]:
    """The URL of an empty database behind a socket of its own. PostgreSQL refuses to run as root."""
    programs = Path(shutil.which("initdb") or max(Path("/usr/lib/postgresql").glob("*/bin/initdb"))).parent
    as_user = ["runuser", "-u", "postgres", "--"] if os.geteuid() == 0 else []
    with tempfile.TemporaryDirectory() as folder:
        if as_user:
            shutil.chown(folder, "postgres")

        def call(program: str, *words: str) -> None:
            line = [*as_user, str(programs / program), "-D", "data", *words]
            subprocess.run(line, cwd=folder, check=True, stdout=subprocess.DEVNULL)

        call("initdb", "--no-sync", "--auth=trust", "--username=shop", "--encoding=UTF8", "--no-locale")
        call("pg_ctl", "start", "--log=log", "-o", f"-F -h '' -k {folder}")
        try:
            yield f"postgresql://shop@/postgres?host={folder}"
        finally:
            call("pg_ctl", "stop", "--mode=immediate")


def connect(url: str) -> Any:
    """`url` is that of a PostgreSQL database, or the path of a SQLite file."""
    if not url.startswith("postgresql:"):
        return sqlite3.connect(url, timeout=30)
    import psycopg

    return psycopg.connect(url)


def sql(url: str, text: str) -> list[Any]:
    with closing(connect(url)) as connection:
        cursor = connection.execute(text)
        rows = cursor.fetchall() if cursor.description else []
        connection.commit()
        return rows


class Cluster:
    """Nodes that can be killed and started again. `options` are more arguments of `dtask serve`."""

    def __init__(self, folder: Path, size: int, *options: str) -> None:
        addresses = [free_address() for _ in range(2 * size)]
        self._folder, self._options, self._grpc, self._http = folder, options, addresses[:size], addresses[size:]
        self.address = ",".join(self._grpc)
        self.nodes = [self.start(index) for index in range(size)]

    def start(self, index: int) -> subprocess.Popen[bytes]:
        peers = ",".join(f"{number}={address}" for number, address in enumerate(self._grpc, 1))
        line = [BINARY, "serve", "--id", str(index + 1), "--data", f"node{index}", "--peer", peers, *self._options]
        line += ["--grpc", self._grpc[index], "--http", self._http[index]]
        with open(self._folder / f"node{index}.log", "ab") as log:
            return subprocess.Popen(line, cwd=self._folder, stdout=log, stderr=log)

    def close(self) -> None:
        for node in self.nodes:
            node.kill()
            node.wait()


def cli(server: str, *words: str, cwd: Path | None = None) -> None:
    subprocess.run([BINARY, *words, "--server", server], check=True, timeout=60, cwd=cwd, stdout=subprocess.DEVNULL)


def exists(client: dtask.Client, id: str) -> bool:
    try:
        client.get(id)
    except dtask.NotFound:
        return False
    return True
