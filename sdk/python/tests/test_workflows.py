"""Workflow results and repeated submits, with a real scheduler."""

import asyncio
from collections.abc import Iterator
from datetime import date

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
