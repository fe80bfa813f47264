"""`python -m dtask check` replays the unfinished runs of a real scheduler against other versions of an app."""

from __future__ import annotations

import argparse
import asyncio
import subprocess
import sys
from collections.abc import Iterator
from contextlib import suppress
from datetime import datetime, timezone
from pathlib import Path
from typing import Any

import pytest

import dtask
from dtask import check_command
from dtask.testing import Scheduler
from dtask.v1 import types_pb2 as t
from dtask.v1 import worker_pb2 as w

effects: list[str] = []
SCHEDULED = ["schedule run 1", "schedule run 2"]


def release(
    *, step: str = "charge", count: Any = int, ship: Any = int, go: Any = int, items: int = 2, lost: int = -1
) -> dtask.App:
    """An app with these names and annotations."""
    app = dtask.App(exact_values=True)

    def shipping(item: int):
        if item < 0:
            raise dtask.Fail("lost")
        return item

    async def monthly(flow: dtask.Flow, months) -> None:
        async def month(flow: dtask.Flow, number: int, months: int) -> int | dtask.Done[None]:
            await flow.step(step, effects.append, "step")
            await flow.sleep("pause", "1d" if number < months else "365d")
            return number + 1

        await flow.loop("month", 1, month, months)

    async def order(flow: dtask.Flow) -> None:
        await flow.undo("undo", bill.call(1))
        await flow.map("ship", [task.call(it) for it in range(items)])
        with suppress(dtask.TaskFailed):
            await flow.call("lost", task.call(lost))
        await flow.first("race", tasks={"won": task.call(1)}, events=["never"])
        await flow.call("bill", bill.call(1))

    async def approve(flow: dtask.Flow) -> None:
        await flow.event("go", type=go)
        await flow.step("deploy", effects.append, "step")

    shipping.__annotations__["return"], monthly.__annotations__["months"] = ship, count
    task, bill = app.task(shipping), app.durable(monthly)
    app.durable(order)
    app.durable(approve)
    return app


@pytest.fixture(scope="module")
def scheduler() -> Iterator[Scheduler]:
    """Has 6 runs to replay: `order`, its child, `approve`, two of `schedule`, and the compensation of `ending`."""
    app = release()
    with Scheduler(clock=datetime(2026, 1, 1, tzinfo=timezone.utc)) as scheduler:
        with scheduler.working(app), dtask.Client(scheduler.address) as client:
            client.submit(app.tasks["order"].call(), id="order")
            client.submit(app.tasks["order"].call(), id="ending", deadline="1h")
            client.submit(dtask.call("elsewhere").as_durable())
            client.schedule("schedule", app.tasks["monthly"].call(2), cron="0 1 1,2 1 *", overlap="allow")
            paused = client.submit(app.tasks["approve"].call(), id="approve")
            scheduler.skip("5d")
            client.pause(paused.id)
            paused.send("go", 7)
        yield scheduler


def check(scheduler: Scheduler, app: dtask.App, capsys: pytest.CaptureFixture[str]) -> tuple[int, list[str]]:
    status = check_command.run(app, argparse.Namespace(server=scheduler.address, access=None))
    return status, capsys.readouterr().out.splitlines()


def test_unchanged_code_passes_and_nothing_runs(scheduler: Scheduler, capsys: pytest.CaptureFixture[str]) -> None:
    effects.clear()
    with dtask.Client(scheduler.address) as client:
        before = [(it.id, [*client.journal(it.id)]) for it in client.list(status="waiting")]
        assert check(scheduler, release(), capsys) == (
            0,
            [
                "not checked: the app has no function 'elsewhere', which is the type of 1 durable task",
                "checked 6 runs: none would diverge",
            ],
        )
        assert [(it.id, [*client.journal(it.id)]) for it in client.list(status="waiting")] == before
    assert effects == []


@pytest.mark.parametrize(
    ("change", "runs", "problem"),
    [
        ({"step": "pay"}, ["ending~undo", "order~child", *SCHEDULED], "DIVERGED: the code reached the new"),
        ({"count": str}, ["ending~undo", "order run 1", "order~child", *SCHEDULED], "months"),
        ({"lost": -2}, ["order run 1"], "the child `lost` another input"),
        ({"items": 3}, ["order run 1"], "the map `ship` with other items"),
        ({"ship": str}, ["order run 1"], "cannot read the recorded value of `ship/0`"),
        ({"go": str}, ["approve run 1"], "the event `go` does not fit its type"),
    ],
)
def test_changed_code_is_reported(
    scheduler: Scheduler, capsys: pytest.CaptureFixture[str], change: dict[str, Any], runs: list[str], problem: str
) -> None:
    status, (*lines, _, summary) = check(scheduler, release(**change), capsys)
    assert (status, summary) == (1, f"checked 6 runs: {len(runs)} would diverge")
    for line, run in zip(sorted(lines), runs, strict=True):
        assert line.startswith(run) and problem in line


@pytest.mark.parametrize("method", ["ListTasks", "ListRuns", "ListJournal"])
def test_partial_list_is_refused(
    scheduler: Scheduler, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch, method: str
) -> None:
    async def call(client: dtask.AsyncClient, name: str, *rest: Any) -> Any:
        answer = await dtask.words.Words._call(client, name, *rest)
        if name == method:
            answer.partial = True
        return answer

    monkeypatch.setattr(dtask.AsyncClient, "_call", call)
    assert check_command.run(release(), argparse.Namespace(server=scheduler.address, access=None)) == 2
    printed = capsys.readouterr()
    assert printed.out == "" and "history database is unavailable or behind" in printed.err


def test_command_exits_with_status_1(scheduler: Scheduler, tmp_path: Path) -> None:
    (tmp_path / "shop.py").write_text("import dtask\napp = dtask.App()\napp.task('order')(lambda: None)\n")
    line = [sys.executable, "-m", "dtask", "check", "shop:app", "--server", scheduler.address]
    ended = subprocess.run(line, cwd=tmp_path, text=True, capture_output=True, timeout=60)
    assert ended.returncode == 1, ended.stderr
    assert "order run 1 (order): the function is no longer durable\n" in ended.stdout


@pytest.mark.parametrize(("recorded", "problem"), [("charge", ""), ("pay", "DIVERGED: the code reached the new step")])
def test_replay_continues_after_a_reset_child(recorded: str, problem: str) -> None:
    @dtask.App().durable
    async def retried(flow: dtask.Flow) -> None:
        child = await flow.start("ship", dtask.call("undeclared"))
        await flow.step("charge", int)
        await flow.join(child)

    entries = [
        w.JournalEntry(name="ship", kind=w.ENTRY_KIND_CHILD, state=w.ENTRY_STATE_RESET),
        w.JournalEntry(name=recorded, kind=w.ENTRY_KIND_STEP, state=w.ENTRY_STATE_SUCCEEDED, value=b"0"),
    ]
    found = asyncio.run(check_command._replay(retried.signature, t.Task(), t.Run(), entries))
    assert "".join(found).partition(" `")[0] == problem


def test_replay_gets_the_time_from_which_its_run_moved(capsys: pytest.CaptureFixture[str]) -> None:
    app = dtask.App()

    @app.durable
    async def payroll(flow: dtask.Flow) -> None:
        await flow.step(f"pay {flow.context.moved_from}", int)
        await flow.event("go")

    with Scheduler(clock=datetime(2026, 1, 1, tzinfo=timezone.utc)) as own:
        own.set_calendar("bank", {})
        with own.working(app), dtask.Client(own.address) as client:
            # January 3 and 4 are a weekend. The runs are read from a list, because there are two.
            client.schedule("pay", payroll.call(), cron="0 9 3,6 1 *", calendars=["bank"], on_closed="next")
            own.skip("7d")
        status, lines = check(own, app, capsys)
    assert (status, len(lines)) == (0, 1), lines
