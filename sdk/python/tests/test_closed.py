"""A cluster with a key: encrypted, and open to whoever shows an access file."""

import json
import os
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import dtask
import pytest

sys.path.insert(0, str(Path(__file__).parent))
from addresses import free_address
from tasks import Point, mirror

BINARY = os.path.abspath(os.environ.get("DTASK_BIN") or shutil.which("dtask") or "dtask")


@pytest.fixture(scope="module")
def folder(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    """Has access files for each role; the cluster runs meanwhile."""
    folder = tmp_path_factory.mktemp("closed")
    address, http = free_address(), free_address()

    def run(*line: str) -> None:
        subprocess.run([BINARY, *line], check=True, cwd=folder, timeout=30)

    run("cluster", "key", "cluster.key")
    # A second key, as during a rotation.
    run("cluster", "key", "new.key")
    with (folder / "cluster.key").open("a") as keys:
        keys.write((folder / "new.key").read_text())
    key = ("--cluster-key", "cluster.key")
    line = [BINARY, "serve", "--id", "1", "--data", "data", "--grpc", address, "--http", http, "--peer", f"1={address}"]
    with (folder / "log").open("wb") as log:
        node = subprocess.Popen([*line, *key, "--history", "none"], cwd=folder, stdout=log, stderr=log)
    for role in ("submit", "read"):
        run("token", "create", role, "--role", role, *key, "--server", address, "--out", f"{role}.access")
    run("token", "create", "w", "--role", "worker", "--type", "mirror", *key, "--server", address, "--out", "w.access")
    run("token", "create", "admin", "--role", "admin", *key, "--server", address, "--out", "admin.access")
    scope = ("--type", "mirror", "--namespace", "shop")
    run("token", "create", "shop", "--role", "submit", *scope, *key, "--server", address, "--out", "shop.access")
    yield folder
    node.kill()
    node.wait()


def test_access_file_opens_the_cluster(folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("DTASK_SERVER", raising=False)
    line = [sys.executable, "-m", "dtask", "work", "only_mirror:app", "--access", str(folder / "w.access")]
    (folder / "only_mirror.py").write_text(
        "import dtask, tasks\n"
        "app = dtask.App()\napp.tasks['mirror'] = tasks.mirror\n"
    )
    environment = {**os.environ, "PYTHONPATH": os.pathsep.join([str(Path(__file__).parent), os.environ.get("PYTHONPATH", "")])}
    worker = subprocess.Popen(line, cwd=folder, env=environment)
    try:
        with dtask.Client(access=folder / "submit.access") as client:
            assert client.submit(mirror.call(Point(1, 2))).result(30) == Point(2, 1)
            # This cluster has no history database.
            workflow = dtask.steps(dtask.step("only", mirror.call(Point(3, 4))))
            assert client.submit(workflow).result(30) == Point(4, 3)
    finally:
        worker.terminate()
    assert worker.wait(20) == 0


def test_client_names_the_keys_that_it_trusts(folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("DTASK_SERVER", raising=False)
    with dtask.Client(access=folder / "read.access") as client:
        client.count(queue="none", status="pending")
    line = [BINARY, "token", "list", "-o", "json", "--access", str(folder / "admin.access")]
    tokens = {token["name"]: token for token in json.loads(subprocess.check_output(line))["tokens"]}
    assert tokens["read"]["trusted_all_at"] and not tokens["read"]["trusted_some_at"]


def test_lesser_role_is_denied(folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("DTASK_SERVER", raising=False)
    with dtask.Client(access=folder / "read.access") as client:
        assert list(client.list()) is not None
        with pytest.raises(dtask.Denied, match="FORBIDDEN"):
            client.submit(mirror.call(Point(1, 2)))


def test_worker_with_another_role_is_refused_and_ends(folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("DTASK_SERVER", raising=False)
    line = [sys.executable, "-m", "dtask", "work", "tasks:app", "--access", str(folder / "submit.access")]
    worker = subprocess.run(line, cwd=Path(__file__).parent, timeout=30, capture_output=True, text=True)
    assert worker.returncode == 4 and "error:" in worker.stderr


def test_scoped_submit_token_can_declare_schedules(folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("DTASK_SERVER", raising=False)
    with dtask.Client(access=folder / "shop.access") as client:
        tasks = [client.schedule("daily", mirror.call(Point(x, 0)), every="1d") for x in (1, 2, 1, 1)]
    assert [task.message.revision for task in tasks] == [1, 2, 3, 3]


def test_client_without_an_access_file_is_denied(folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("DTASK_SERVER", raising=False)
    monkeypatch.delenv("DTASK_ACCESS", raising=False)
    with dtask.Client(dtask.access.Access.read(folder / "read.access").servers) as client:
        with pytest.raises(dtask.Denied, match="requires authentication; set DTASK_ACCESS"):
            client.get("daily")


def test_scoped_submit_token_can_sync_declared_schedules(folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("DTASK_SERVER", raising=False)
    for id, changes in (("old", ["create old"]), ("new", ["create new", "delete old"])):
        app = dtask.App("shop", access=folder / "shop.access")
        app.declare_schedule(id, mirror.call(Point(0, 0)), every="1d")
        assert list(map(str, app.sync_schedules())) == changes
