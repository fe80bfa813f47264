"""Workflow results and repeated submits, with a real scheduler."""

import asyncio
from collections.abc import Iterator
from datetime import date
from typing import Any

import pytest

import dtask
from dtask import step, steps
from dtask.testing import Scheduler

app = dtask.App()
DAYS = [date(2026, 3, day) for day in range(1, 5)]


@app.task
def day(index: int) -> date:
    return DAYS[index]


@app.task(retries=0)
def fails_first(context: dtask.Context) -> str:
    if not context.upstreams and not attempts:
        attempts.append(1)
        raise RuntimeError("first run")
    return "recovered"


attempts: list[int] = []


@pytest.fixture(scope="module", autouse=True)
def worker(dtask_scheduler: Scheduler) -> Iterator[None]:
    with dtask_scheduler.working(app):
        yield


def test_result_is_the_typed_result_of_the_final_step() -> None:
    workflow = steps(
        step("last", day.call(1), after="first"),
        step("first", day.call(0)),
        step("undo", day.call(2), after="last", on_upstream_failure="only"),
        step("clean", day.call(3), after="last", on_upstream_failure="run"),
    )

    async def awaited() -> date:
        async with app.async_client() as client:
            return await (await client.submit(workflow))

    assert workflow.submit().result(30) == asyncio.run(awaited()) == DAYS[1]


def test_several_final_steps_give_a_dict_also_when_a_retry_reuses_one() -> None:
    job = steps(step("a", day.call(0)), step("b", fails_first.call())).submit()
    with pytest.raises(dtask.TaskFailed):
        job.result(30)
    app.client.retry(job.id)
    assert job.result(30) == {"a": DAYS[0], "b": "recovered"}


def test_workflow_takes_options_and_can_be_scheduled() -> None:
    workflow = steps(step("a", dtask.call("day", index=0)))
    assert workflow.submit(id="flow", priority=8).result(30) == "2026-03-01"
    assert app.client.get("flow").message.priority == 8
    assert workflow.schedule("daily-flow", every="1d").message.steps[0].name == "a"


def test_same_id_and_delay_is_a_repeat() -> None:
    later = day.options(id="later", delay="1h")
    assert [later.submit(0).created for _ in range(3)] == [True, False, False]
    with pytest.raises(dtask.Conflict, match="ID_CONFLICT"):
        later.submit(1)
    with pytest.raises(dtask.Conflict, match="ID_CONFLICT"):
        later.options(delay="2h").submit(0)


def test_call_keeps_its_id_and_delay() -> None:
    single = app.client.submit(day.options(id="single", delay="1h").options(priority=1).call(0))
    [batched] = app.client.submit_many([day.options(id="batched", delay="1h").call(0)])
    assert (single.id, batched.id) == ("single", "batched")
    assert {app.client.get(job.id).status for job in (single, batched)} == {"waiting"}


@app.task(retries=0)
def reads(context: dtask.Context) -> Any:
    [upstream] = context.upstreams.values()
    return upstream.result(app.client)


@app.task(retries=0)
async def awaits(context: dtask.Context) -> Any:
    [upstream] = context.upstreams.values()
    async with app.async_client() as client:
        return await upstream.result(client)


@app.task
def forwards(context: dtask.Context) -> Any:
    [upstream] = context.upstreams.values()
    return upstream.value


@app.task
def echo(value: Any) -> Any:
    return value


FIRST, SECOND = step("a", day.call(0)), step("b", day.call(1), after="a")


@pytest.mark.parametrize(
    "call",
    [
        steps(FIRST, SECOND, step("undo", day.call(2), after="b", on_upstream_failure="only")),
        steps(FIRST, SECOND, step("c", day.call(2))),
        day.call(3),
        echo.call({"steps": [{"name": "knead"}, 2]}),
        echo.call("x" * 100_000),
    ],
    ids=["workflow", "several-final-steps", "task", "result-with-steps", "large-result"],
)
def test_upstream_result_equals_the_result_of_the_client(call: dtask.Call[Any]) -> None:
    id = app.client.submit(call).id
    for reader in (reads, awaits):
        assert reader.options(after_task=id).submit().result(30) == app.client.result(id, 30)


def test_upstream_value_is_the_step_table_which_a_task_may_return() -> None:
    forwarded = forwards.options(after_task=steps(FIRST, SECOND).submit().id).submit()
    assert [row["name"] for row in forwarded.result(30)["steps"]] == ["a", "b"]
    assert reads.options(after_task=forwarded.id).submit().result(30) == forwarded.result(30)


def test_upstream_result_is_that_of_the_run_that_was_waited_for() -> None:
    steps(FIRST).schedule("edited", every="1d")
    reader = reads.options(after_task="edited").submit()
    app.client.pause(reader.id)
    app.client.trigger("edited")
    app.client.wait("edited", 30, run=1)
    steps(FIRST, SECOND).schedule("edited", every="1d")
    app.client.trigger("edited")
    app.client.wait("edited", 30, run=2)
    app.client.resume(reader.id)
    assert reader.result(30) == "2026-03-01"
