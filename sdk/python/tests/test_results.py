"""A result arrives with the response to WaitTask, and is fetched separately when that response lacks it."""

import json
import sqlite3
import time
import uuid
from collections.abc import Iterator
from contextlib import closing
from typing import Any
from urllib.request import ProxyHandler, build_opener

import pytest

import dtask
from dtask.nodes import Nodes
from dtask.testing import Scheduler

app = dtask.App()


@app.task()
def describe(context: dtask.Context, text: str, failures: int = 0) -> str:
    if context.attempt <= failures:
        raise RuntimeError("not yet")
    return f"{text}, attempt {context.attempt}"


@pytest.fixture(scope="module")
def client(dtask_scheduler: Scheduler) -> Iterator[dtask.Client]:
    with dtask_scheduler.working(app), dtask.Client(dtask_scheduler.address) as client:
        yield client


@pytest.fixture
def methods(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """The names of the gRPC methods that clients call."""
    called: list[str] = []
    call = Nodes.call

    async def recording(nodes: Nodes, method: str, *arguments: Any) -> Any:
        called.append(method.rpartition("/")[2])
        return await call(nodes, method, *arguments)

    monkeypatch.setattr(Nodes, "call", recording)
    return called


def get(scheduler: Scheduler, path: str) -> Any:
    with build_opener(ProxyHandler({})).open(f"http://{scheduler.http}{path}", timeout=60) as response:
        return json.load(response)


def wait_until_stored(scheduler: Scheduler) -> None:
    """Afterwards, finished tasks are in the history database and no longer in memory."""
    deadline = time.monotonic() + 60
    while get(scheduler, "/v1/cluster")["history_lag"]:
        assert time.monotonic() < deadline, "history did not catch up"
        time.sleep(0.02)


def test_result_takes_one_call_from_memory_and_from_history(
    client: dtask.Client, dtask_scheduler: Scheduler, methods: list[str]
) -> None:
    job = client.submit(describe.call("a", failures=1), retries=1, retry_delay="200ms")
    assert job.result(timeout=60) == "a, attempt 2"
    wait_until_stored(dtask_scheduler)
    assert job.result(timeout=60) == "a, attempt 2"
    assert set(methods) == {"SubmitTask", "WaitTask"}


def test_execution_is_included_only_on_request_and_for_the_latest_successful_run(
    client: dtask.Client, dtask_scheduler: Scheduler
) -> None:
    def execution(id: str, query: str) -> Any:
        response = get(dtask_scheduler, f"/v1/tasks/{id}/wait?{query}")
        assert response["done"]
        return response["execution"]

    failed = client.submit(describe.call("a", failures=9), retries=0)
    job = client.submit(describe.call("first"))
    job.result(timeout=60)
    client.trigger(job.id, {"text": "second"})
    for _ in ("in memory", "in history"):
        latest = execution(job.id, "include_execution=true&run=2")
        assert latest["output"] == "second, attempt 1"
        assert latest == get(dtask_scheduler, f"/v1/executions/{latest['id']}")
        assert execution(job.id, "include_execution=true&run=1") is None
        assert execution(job.id, "") is None
        assert execution(failed.id, "include_execution=true") is None
        wait_until_stored(dtask_scheduler)


def test_reused_id_returns_the_result_of_the_new_task(client: dtask.Client, dtask_scheduler: Scheduler) -> None:
    id = str(uuid.uuid4())
    for text in ("old", "new"):
        job = client.submit(describe.call(text), id=id)
        assert job.result(timeout=60) == f"{text}, attempt 1"
        wait_until_stored(dtask_scheduler)
        assert job.result(timeout=60) == f"{text}, attempt 1"
        client.delete(id)


def test_result_is_listed_when_history_rejected_a_row_of_the_task(
    client: dtask.Client, dtask_scheduler: Scheduler, methods: list[str]
) -> None:
    job = client.submit(describe.call("a"))
    job.result(timeout=60)
    wait_until_stored(dtask_scheduler)
    with closing(sqlite3.connect(dtask_scheduler.log.parent / "data/history.db", timeout=60)) as db, db:
        db.execute(
            "INSERT INTO dtask_rejected (change, table_name, task_id, incarnation, run, deleted, rejected_at, reason) "
            "SELECT change + 1, 'runs', id, incarnation, 1, 0, 0, 'test' FROM tasks WHERE id = ?",
            [job.id],
        )
    methods.clear()
    assert job.result(timeout=60) == "a, attempt 1"
    assert methods == ["WaitTask", "ListExecutions"]


def test_result_by_id(client: dtask.Client) -> None:
    call = describe.call("a")  # type: ignore[call-arg, arg-type]
    for work in (call, dtask.steps(dtask.step("only", call))):
        assert client.result(client.submit(work).id, 30) == "a, attempt 1"


def test_finished_task_does_not_time_out(client: dtask.Client) -> None:
    """With no time left, a node often reports such a task as not done."""
    job = client.submit(describe.call("ready"))
    expected = job.result(30)
    assert [client.result(job.id, 0) for _ in range(20)] == [expected] * 20
