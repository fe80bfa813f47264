"""Declared schedules: what a sync creates, updates and deletes, and what it leaves alone."""

import subprocess
import sys
import threading
import time
from datetime import datetime, timezone
from pathlib import Path
from typing import Any

import pytest

import dtask
from dtask.declared import REMOVED
from dtask.testing import Scheduler

CALL = dtask.call("report")
pytestmark = pytest.mark.usefixtures("dtask_scheduler")


def release(name: str, **crons: str) -> dtask.App:
    app = dtask.App(name)
    for id, cron in crons.items():
        app.declare_schedule(f"{name}-{id}", CALL, cron=cron)
    return app


def sync(app: dtask.App, **mode: Any) -> list[str]:
    """Syncs, and checks that a dry run predicted the same changes."""
    predicted = app.sync_schedules(dry_run=True, **mode)
    assert app.sync_schedules(**mode) == predicted
    return [str(change) for change in predicted]


def test_deploy_and_rollback() -> None:
    old, new = release("a", kept="@daily", gone="0 2 * * *"), release("a", kept="0 3 * * *", added="@daily")
    assert sync(old) == ["create a-kept", "create a-gone"]
    assert sync(old) == ["keep a-kept", "keep a-gone"]
    assert sync(new, prune=False) == ["update a-kept: cron", "create a-added"]
    assert sync(new) == ["keep a-kept", "keep a-added", "delete a-gone"]
    assert sync(old) == ["update a-kept: cron", "create a-gone", "delete a-added"]
    assert {task.id for task in old.client.list(recurring=True, prefix="a-")} == {"a-kept", "a-gone"}


def test_other_schedules_are_never_changed(dtask_client: dtask.Client) -> None:
    sync(release("b", own="@daily"))
    sync(release("b2", own="@daily"))
    dtask_client.schedule("b-manual", CALL, cron="@daily", owner="b")
    dtask_client.schedule("b-copy", CALL, cron="@daily", tags=dtask_client.get("b-own").message.tags)
    dtask_client.submit(CALL, id="b-once")

    claims = release("b", manual="@hourly", once="@daily", wrong="61 * * * *")
    claims.declare_schedule("b2-own", CALL, cron="@hourly")
    with pytest.raises(dtask.SyncFailed, match="no app declares.*one-off task.*CRON_INVALID.*'b2' declares") as failed:
        claims.sync_schedules()
    assert [change.action for change in failed.value.changes] == ["error"] * 4

    with pytest.raises(ValueError, match="--allow-empty"):
        release("b").sync_schedules()
    assert sync(release("b"), allow_empty=True) == ["delete b-own"]
    assert [dtask_client.get(id).message.revision for id in ("b-manual", "b-copy", "b2-own", "b-once")] == [1] * 4
    assert sync(release("b", manual="@hourly"), adopt=True) == ["update b-manual: cron, owner, tags"]


@pytest.mark.parametrize(
    "options",
    [
        {"every": "1h", "timezone": "UTC", "delivery": "at_most_once", "retry_delay": "1h", "slots": 1},
        {"cron": "0  2 * * mon", "misfire": "fire_all", "except_dates": ["12-25", "01-01"], "retain": "forever"},
        {"every": "1d", "starts_at": datetime(2100, 1, 1, tzinfo=timezone.utc), "retries": 0, "priority": 0},
        {"every": "1d", "notify": {"late": "https://hooks.example/a"}, "late_after": "10m", "jitter": 0},
        {"every": "1d", "no_retry_exit": [64, 2, 64], "queue": "mail"},
        {"every": "1d", "on_failure": CALL, "hook_queue": "hooks"},
    ],
)
@pytest.mark.parametrize("id", ["c-one", "shop/c-one"])
def test_dry_run_knows_the_defaults_of_the_cluster(options: dict[str, Any], id: str) -> None:
    workflow = dtask.steps(
        dtask.step("b", CALL, after=["c", "a"], queue="slow", retries=0, priority=5, on_upstream_failure="skip"),
        dtask.step("a", CALL, retries=3, delivery="at_least_once", no_retry_exit=[3, -9]),
        dtask.step("c", CALL, retry_delay="2h", delivery="at_most_once"),
    )
    if "/" in id:
        options = {**options, "queue": f"shop/{options.get('queue', 'default')}"}
    for call in (CALL, workflow):
        app = dtask.App("c")
        app.declare_schedule(id, call, **options)
        app.sync_schedules()
        assert sync(app) == [f"keep {id}"]


@pytest.mark.parametrize("id", ["cal-payroll", "shop/cal-payroll"])
def test_order_and_namespace_of_calendars_are_no_change(dtask_scheduler: Scheduler, id: str) -> None:
    def declare(*calendars: str, **options: Any) -> dtask.App:
        app = dtask.App(id.replace("/", "-"))
        app.declare_schedule(
            id, CALL, cron="@daily", calendars=calendars, queue=id.replace("cal-payroll", "pay"), **options
        )
        return app

    for name in ("bank", "freeze"):
        dtask_scheduler.set_calendar(id.replace("cal-payroll", name), {})
    assert sync(declare("freeze", "bank", "freeze")) == [f"create {id}"]
    assert sync(declare("freeze", "bank", "freeze")) == [f"keep {id}"]
    assert sync(declare("bank", "freeze", on_closed="skip")) == [f"keep {id}"]
    assert sync(declare("bank", business_day=-1)) == [f"update {id}: business_day, calendars"]
    assert sync(declare()) == [f"update {id}: business_day, calendars"]


def test_manual_edit_is_reverted_and_manual_pause_stays(dtask_client: dtask.Client) -> None:
    app = release("d", one="@daily")
    sync(app)
    dtask_client.schedule("d-one", CALL, cron="@daily", retries=9, tags=dtask_client.get("d-one").message.tags)
    dtask_client.pause("d-one")
    assert sync(app) == ["update d-one: retries"] and dtask_client.get("d-one").paused


def test_running_schedule_is_paused_and_a_rollback_resumes_it(dtask_scheduler: Scheduler) -> None:
    old, new = dtask.App("e"), release("e", other="@daily")
    started, finish = threading.Event(), threading.Event()

    @old.task
    def slow() -> None:
        started.set()
        finish.wait(30)

    old.declare_schedule("e-slow", slow.call(), every="1d")
    sync(old)
    with dtask_scheduler.working(old):
        old.client.trigger("e-slow")
        assert started.wait(30)
        assert sync(new)[1] == "pause e-slow: it is running, so a later sync will delete it"
        assert old.client.get("e-slow").paused
        assert sync(old)[0] == "update e-slow: resumed" and not old.client.get("e-slow").paused
        finish.set()
        assert old.client.wait("e-slow", 30, run=1).last_run.status == "succeeded"
    assert sync(new)[1] == "delete e-slow"


@pytest.mark.parametrize(
    ("id", "options", "note"),
    [
        ("interval", {"every": "1d", "ends_at": datetime(2090, 1, 1, tzinfo=timezone.utc)}, ""),
        ("from-finish", {"every": "1d", "every_from": "finish", "max_runs": 5}, ""),
        ("stranded", {"cron": "0 2 * * *", "calendars": ["open"], "business_day": 1, "jitter": "1m"}, REMOVED),
        ("held", {"cron": "0 0 2 1 1 * 2090"}, "an operator's note"),
    ],
)
def test_removed_durable_schedule_stops_firing_and_its_run_finishes(
    dtask_scheduler: Scheduler, id: str, options: dict[str, Any], note: str
) -> None:
    old, new = dtask.App(id), dtask.App(id)
    client = old.client

    @old.durable
    async def bill(flow: dtask.Flow) -> None:
        await flow.event("packed")

    def next_year() -> int:
        return time.gmtime(client.get(id).message.next_run_at // 1_000_000).tm_year

    dtask_scheduler.set_calendar("open", {})
    old.declare_schedule(id, bill.call(), **options)
    sync(old)
    with dtask_scheduler.working(old):
        client.trigger(id)
        deadline = time.monotonic() + 30
        while not any(change.action == "suspended" for change in client.journal(id)):
            assert time.monotonic() < deadline
            time.sleep(0.02)
        if note:
            client.pause(id, note)
        for _ in range(2):
            assert sync(new, allow_empty=True) == [f"pause {id}: it is running, so a later sync will delete it"]
            assert id == "held" or next_year() == 2099
        assert bool(client.get(id).paused) == (id == "held")
        if id == "held":
            client.resume(id)
        client.send(id, "packed")
        assert client.wait(id, 30, run=1).last_run.status == "succeeded"
    assert next_year() == 2099
    assert sync(old) == [f"update {id}: {'cron, ' if id == 'held' else ''}resumed"]
    assert sync(old) == [f"keep {id}"]
    assert 2000 < next_year() <= 2090
    assert sync(new, allow_empty=True) == [f"delete {id}"]


def test_command_prints_each_change(tmp_path: Path) -> None:
    sync(release("f", gone="@daily"))
    (tmp_path / "shop.py").write_text(
        "import dtask\napp = dtask.App('f')\napp.declare_schedule('f-new', dtask.call('report'), every='1h')\n"
    )
    command = [sys.executable, "-m", "dtask", "schedules", "shop:app"]
    changes = "create f-new\ndelete f-gone\n"
    dry_run = subprocess.check_output([*command, "--dry-run"], cwd=tmp_path, text=True)
    assert dry_run == changes + "dry run: nothing was changed\n"
    assert subprocess.check_output(command, cwd=tmp_path, text=True) == changes


def test_declaration_needs_a_named_app_and_its_own_id() -> None:
    with pytest.raises(ValueError, match="needs a name"):
        dtask.App().declare_schedule("a", CALL, every="1h")
    with pytest.raises(ValueError, match="already declared"):
        release("g", one="@daily").declare_schedule("g-one", CALL, every="1h")
