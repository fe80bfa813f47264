"""Every committed task is accepted exactly once, and no other, while producers, relays and nodes are killed."""
# mypy: disable-error-code="untyped-decorator"

import asyncio
import os
import random
import signal
import subprocess
import sys
import threading
import time
from collections import Counter
from contextlib import ExitStack, closing
from pathlib import Path

import outbox_processes
import pytest
from outbox_support import IS_LONG, Cluster, cli, connect, postgres, sql, until

import dtask
from dtask import outbox

SEED = int(os.environ.get("DTASK_SEED", "1"))
ROUNDS = 5 if IS_LONG else 1


@pytest.mark.parametrize("seed", range(SEED, SEED + ROUNDS))
@pytest.mark.parametrize("vendor", ["postgresql", "sqlite"])
def test_committed_tasks_are_accepted_exactly_once(vendor: str, seed: int, tmp_path: Path) -> None:
    chance = random.Random(seed)
    with ExitStack() as stack:
        url = stack.enter_context(postgres()) if vendor == "postgresql" else str(tmp_path / "shop.db")
        cluster = stack.enter_context(closing(Cluster(tmp_path, 3 if IS_LONG else 1, "--history", "sqlite:history.db")))
        sql(url, "CREATE TABLE orders (id text)")
        with closing(connect(url)) as connection:
            outbox.create_table(connection)
            connection.commit()
        cli(cluster.address, "cluster", "settings", "--dedup-ids-max", "10")
        relayed = stack.enter_context(open(tmp_path / "relayed", "a"))
        roles = ["producer", "relay", *(["producer", "relay"] if IS_LONG else ["relay"])]

        def start(index: int) -> subprocess.Popen[bytes]:
            line = [sys.executable, outbox_processes.__file__, roles[index], url]
            return subprocess.Popen(line, env={**os.environ, "DTASK_SERVER": cluster.address}, stdout=relayed)

        def kill(process: subprocess.Popen[bytes]) -> None:
            process.kill()
            process.wait()

        def count(kind: str) -> int:
            return (tmp_path / "relayed").read_text().count(kind)

        processes = [start(index) for index in range(len(roles))]

        @stack.callback
        def kill_all() -> None:
            for process in processes:
                kill(process)

        outbox_processes.accepted.clear()
        stack.enter_context(_Working(cluster.address))

        faults: Counter[str] = Counter()
        plan = ["relay", "producer", "freeze", "node"] * (5 if IS_LONG else 1) + ["relay"] * (8 if IS_LONG else 0)
        chance.shuffle(plan)
        # The run proves nothing until a relay has had to take over rows.
        while plan or not count("repeated"):
            before = count("first")
            until(lambda before=before: count("first") > before)  # type: ignore[misc]
            time.sleep(chance.random() * 0.3)
            faults[fault := plan.pop() if plan else "relay"] += 1
            if fault == "node":
                kill(cluster.nodes[index := chance.randrange(len(cluster.nodes))])
                cluster.nodes[index] = cluster.start(index)
            elif fault == "freeze":
                frozen = chance.choice([*processes, *cluster.nodes] if IS_LONG else processes[1:])
                frozen.send_signal(signal.SIGSTOP)
                (thaw := threading.Timer(2.5, frozen.send_signal, [signal.SIGCONT])).start()
                stack.callback(thaw.cancel)
            else:
                kill(processes[index := chance.choice([at for at, role in enumerate(roles) if role == fault])])
                processes[index] = start(index)
        for role, process in zip(roles, processes, strict=True):
            if role == "producer":
                kill(process)

        until(lambda: not sql(url, "SELECT 1 FROM dtask_outbox WHERE error IS NULL"))
        assert sql(url, "SELECT task_id, error FROM dtask_outbox") == []
        # A relay that is still frozen may yet send its rows.
        thaw.join()
        with dtask.Client(cluster.address) as client:
            until(lambda: not list(client.list(status=["waiting", "ready", "running"])))
        committed = Counter(order for (order,) in sql(url, "SELECT id FROM orders"))
        assert Counter(order for order, _ in outbox_processes.accepted) == committed
        print(f"{vendor}: {len(committed)} tasks, {count('repeated')} on a later claim, faults: {dict(faults)}")


class _Working:
    """A worker that is never killed, in a thread of this process."""

    def __init__(self, server: str) -> None:
        self._worker = dtask.Worker(outbox_processes.app, server=server, drain_timeout=1, lease=15)
        self._loop = asyncio.new_event_loop()
        self._thread = threading.Thread(target=self._loop.run_until_complete, args=[self._worker.serve()], daemon=True)

    def __enter__(self) -> None:
        self._thread.start()

    def __exit__(self, *_: object) -> None:
        self._loop.call_soon_threadsafe(self._worker.drain)
        self._thread.join()
        self._loop.close()
