"""Every field of proto/task_fields.txt can be set through the public options, and reaches a real scheduler."""

import json
from contextlib import closing
from datetime import datetime, timedelta, timezone
from http.client import HTTPConnection
from pathlib import Path
from typing import Any

import pytest

import dtask
from dtask.spec import Options, ScheduleOptions, StepOptions
from dtask.testing import Scheduler

LINES = (Path(__file__).resolve().parents[3] / "proto/task_fields.txt").read_text().splitlines()
HEADER, *CELLS = (line.split() for line in LINES if line and not line.startswith("#"))
ROWS = [dict(zip(HEADER, cells, strict=True)) for cells in CELLS]
OPTIONS = [row for row in ROWS if not row["python"].startswith("(")]
CALL = dtask.call("unhandled", order=7)


def options(rows: list[dict[str, str]]) -> dict[str, Any]:
    """The options that set these fields to their examples."""
    found = {row["python"]: json.loads(row["example"]) for row in rows}
    times = [row["python"] for row in rows if row["kind"] == "time"]
    return found | {name: datetime.fromisoformat(found[name].replace("Z", "+00:00")) for name in times}


def examples(rows: list[dict[str, str]]) -> dict[str, Any]:
    return {row["field"]: json.loads(row["example"]) for row in rows}


def stored(scheduler: Scheduler, id: str) -> Any:
    with closing(HTTPConnection(scheduler.http)) as node:
        node.request("GET", f"/v1/tasks/{id}")
        return json.load(node.getresponse())


@pytest.mark.parametrize(
    ("kind", "left_out"),
    [
        ("once", ["unique", "unique_for"]),
        ("once", ["overlap", "postpone_max"]),
        ("every", []),
        ("cron", ["except"]),
        ("cron", ["on_closed", "business_day"]),
    ],
)
def test_each_option_sets_its_field(
    dtask_scheduler: Scheduler, dtask_client: dtask.Client, kind: str, left_out: list[str]
) -> None:
    id, applies = f"fields-{kind}", {"all", kind} if kind == "once" else {"all", "schedule", kind}
    rows = [row for row in OPTIONS if row["applies"] in applies and row["field"] not in left_out]
    dtask_scheduler.set_calendar("holidays", {})
    given, expected = options(rows), examples(rows)
    if kind == "once":
        id += f"-{left_out[0]}"
        dtask_client.submit(CALL, id=given["after_task"][0])
        dtask_client.submit(CALL, id=id, **given)
    else:
        dtask_client.schedule(id, CALL, **given)
    task = stored(dtask_scheduler, id)
    assert {field: task.get(field) for field in expected} == expected
    typed = (Options if kind == "once" else ScheduleOptions).__optional_keys__
    assert given.keys() - typed <= {"at", "every", "cron"}


def test_each_step_option_sets_its_field(dtask_scheduler: Scheduler, dtask_client: dtask.Client) -> None:
    rows = [row for row in OPTIONS if row["step"] != "-"]
    given, expected = options(rows), examples(rows)
    workflow = dtask.steps(dtask.step("first", CALL), dtask.step("second", CALL, after="first", **given))
    step = stored(dtask_scheduler, dtask_client.submit(workflow).id)["steps"][1]
    assert {field: step.get(field) for field in expected} == expected
    assert given.keys() == StepOptions.__optional_keys__


def test_call_sets_the_fields_that_are_not_options(dtask_client: dtask.Client) -> None:
    task = dtask_client.get(dtask_client.submit(CALL, id="plain").id).message
    workflow = dtask_client.get(dtask_client.submit(dtask.steps(dtask.step("only", CALL))).id).message
    found = {"id": task.id, "type": task.type, "payload": task.payload, "steps": [it.name for it in workflow.steps]}
    assert found == {"id": "plain", "type": "unhandled", "payload": b'{"order":7}', "steps": ["only"]}
    assert not task.durable and dtask_client.get(dtask_client.submit(CALL.as_durable()).id).message.durable
    assert {*found, "durable"} == {row["field"] for row in ROWS if row not in OPTIONS}


@pytest.mark.parametrize("codes", ["64", 64, b"@", [True], [1.5], [2**31]])
def test_exit_codes_must_be_a_list_of_integers(codes: Any) -> None:
    with pytest.raises(TypeError, match="option no_retry_exit: "):
        CALL.spec("", no_retry_exit=codes)


def test_debounce_runs_the_latest_task_no_later_than_postpone_max() -> None:
    app, ran, start = dtask.App(), [], datetime(2100, 1, 1, tzinfo=timezone.utc)

    @app.task(key="document-7", overlap="buffer_latest", postpone_max="25m")
    def reindex(edit: int) -> None:
        ran.append(edit)

    with Scheduler(clock=start) as scheduler, scheduler.working(app), dtask.Client(scheduler.address) as client:
        for edit in range(3):
            client.submit(reindex.call(edit), at=start + timedelta(minutes=10 * edit + 15))
            assert ran == []
            scheduler.skip("10m")
        # Without `postpone_max`, the last task would wait until minute 35.
        assert ran == [2]
