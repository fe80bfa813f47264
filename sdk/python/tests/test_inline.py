"""What only `inline` and `capture` do. test_outcomes.py compares `inline` with a scheduler."""

import asyncio
import threading
from collections.abc import Iterator
from datetime import date
from typing import Any

import pytest

import dtask
from dtask.nodes import Nodes
from dtask.testing import InlineError, capture, inline, run
from dtask.v1 import task_pb2 as w

app = dtask.App(exact_values=True)


@app.task(queue="mail")
def remind(day: date) -> tuple[date, str]:
    return day, threading.current_thread().name


@app.task
def plan() -> None:
    remind.options(delay="1h").submit(date(2030, 1, 2))


@app.task
async def countdown(left: int) -> int:
    await asyncio.sleep(0)
    return left and 1 + countdown.submit(left - 1).result()


@app.task
def wait_for_itself() -> None:
    app.client.result(dtask.Context.current().task_id)


@app.task
def poll(rounds: int, context: dtask.Context) -> int:
    context.save((context.saved or 0) + 1)
    if context.saved < rounds:
        raise dtask.Again("1h")
    return 1 // rounds


@pytest.fixture(autouse=True)
def sent(monkeypatch: pytest.MonkeyPatch) -> Iterator[list[str]]:
    """The requests that would have left the process. A test must remove those that it expects."""
    methods: list[str] = []

    async def call(_: Nodes, method: str, *rest: Any) -> w.SubmitTaskResponse:
        methods.append(method)
        return w.SubmitTaskResponse()

    monkeypatch.setattr(Nodes, "call", call)
    yield methods
    assert methods == []


def test_handler_runs_in_the_thread_of_the_test_and_its_result_outlasts_the_block() -> None:
    with inline(app):
        job = remind.submit(date(2030, 1, 1))
    assert job.result() == (date(2030, 1, 1), threading.current_thread().name)


def test_nested_submits_of_a_large_batch_run() -> None:
    with inline(app) as tasks:
        app.client.submit_many([plan.call()] * 30)
    assert sorted((it.type, it.status) for it in tasks) == [("plan", "succeeded")] * 30 + [("remind", "succeeded")] * 30


def test_coroutines_run_for_both_clients() -> None:
    async def main() -> int:
        async with app.async_client() as client:
            assert (await (await client.submit(remind.call(date.max))))[0] == date.max
            return await (await client.submit(countdown.call(3)))

    with inline(app):
        assert (countdown.submit(3).result(), asyncio.run(main())) == (3, 3)


def test_again_keeps_the_checkpoint_and_propagate_raises_the_exception() -> None:
    with inline(app, propagate=True):
        assert poll.submit(5).result() == 0
        with pytest.raises(ZeroDivisionError):
            poll.submit(0)


@pytest.mark.parametrize(
    ("call", "message"),
    [
        (countdown.call(100), "20 submits are nested"),
        (wait_for_itself.call(), "would never end"),
        (poll.call(10**6), "has raised dtask.Again 1000 times"),
        (dtask.call("elsewhere"), "has the task type 'elsewhere'"),
    ],
)
def test_inline_raises_instead_of_hanging(call: dtask.Call[Any], message: str) -> None:
    with inline(app), pytest.raises(InlineError, match=message):
        app.client.submit(call)


def test_capture_lists_the_submits_of_every_client_and_runs_nothing() -> None:
    with capture(app) as tasks:
        job = plan.options(id="a").submit()
        assert not plan.options(id="a").submit().created
        with pytest.raises(dtask.Conflict):
            plan.options(id="a", priority=1).submit()
        dtask.Client().submit(dtask.call("elsewhere", order=7))
        assert run(plan).outcome == "succeeded"
        plan.schedule("nightly", cron="@daily")
        with pytest.raises(InlineError, match="runs nothing"):
            job.result()
        with pytest.raises(InlineError, match="does not support the request QueueService/PauseQueue"):
            app.client.queue("mail").pause()
    assert [(it.type, it.queue, it.arguments) for it in tasks] == [
        ("plan", "default", {}),
        ("elsewhere", "default", {"order": 7}),
        ("remind", "mail", {"day": date(2030, 1, 2)}),
        ("plan", "default", {}),
    ]
