"""An inexact result raises in each of its readers, and a run that began without exact values continues with them."""

import uuid
from collections.abc import Iterator
from datetime import datetime
from decimal import Decimal
from functools import partial
from zoneinfo import ZoneInfo

import pytest
from outbox_support import until

import dtask
from dtask.testing import Scheduler

PROBLEM = "succeeded, but its result is inexact: price: result.total: Decimal would arrive as str"
PARIS = datetime(2027, 3, 27, 9, tzinfo=ZoneInfo("Europe/Paris"))
app, read_by_hook = dtask.App(), []


@app.task
def price(padding: int = 0):
    return {"total": Decimal("9.99"), "padding": "x" * padding}


@app.task
def follow(context: dtask.Context):
    return [it.result(app.client) for it in context.upstreams.values()]


@app.task(retries=0)
async def report(outcome: dtask.Outcome) -> None:
    await outcome.load()
    with pytest.raises(dtask.ResultInexact, match=PROBLEM):
        _ = outcome.result
    read_by_hook.append((outcome.status, outcome.arguments))


@app.durable
async def parent(flow: dtask.Flow, how: str) -> str:
    try:
        if how == "call":
            await flow.call("price", price.call())
        elif how == "map":
            await flow.map("price", [price.call()])
        else:
            await flow.first("price", tasks={"only": price.call()})
    except dtask.ResultInexact as error:
        await flow.sleep("pause", 0.01)
        return str(error)
    return "it was read"


@pytest.fixture(scope="module")
def client(dtask_scheduler: Scheduler, tmp_path_factory: pytest.TempPathFactory) -> Iterator[dtask.Client]:
    app._store = dtask.blobs.Folder(tmp_path_factory.mktemp("store"))
    with dtask_scheduler.working(app):
        yield app.client


@pytest.mark.parametrize("padding", [0, 100_000], ids=["small", "stored"])
def test_task_succeeds_once_and_each_client_call_raises(client, padding):
    job = price.submit(padding)
    run = client.wait(job.id, 60).last_run
    assert (run.status, run.attempts) == ("succeeded", 1)
    by_id = [partial(it, job.id) for it in (client.result, client.result_text)]
    for read in (job.result, *by_id, partial(client.output, run.message.execution_id)):
        with pytest.raises(dtask.ResultInexact, match=f"RESULT_INEXACT: task {job.id} {PROBLEM}") as error:
            read()
        assert error.value.output.startswith(b'{"total":"9.99"')


def test_workflow_succeeds_unless_a_step_reads_the_result(client):
    first = dtask.step("first", price.call())
    with pytest.raises(dtask.ResultInexact, match=PROBLEM):
        dtask.steps(first).submit().result(60)
    with pytest.raises(dtask.TaskFailed, match="step second: .* task first succeeded, but its result is inexact"):
        dtask.steps(first, dtask.step("second", follow.call(), after="first")).submit().result(60)


def test_later_task_fails_without_a_retry(client):
    job = follow.options(after_task=price.submit().id).submit()
    with pytest.raises(dtask.TaskFailed, match=PROBLEM) as error:
        job.result(60)
    assert (error.value.error_class, client.get(job.id).last_run.attempts) == ("dtask.ResultInexact", 1)


def test_hook_can_read_all_but_the_result(client):
    price.options(on_finish=report).submit()
    assert until(lambda: read_by_hook) == [("succeeded", {"padding": 0})]


@pytest.mark.parametrize("how", ["call", "map", "first"])
def test_parent_can_catch_the_error(client, how):
    assert PROBLEM in parent.submit(how).result(60)


@app.durable
async def saga(flow: dtask.Flow):
    await flow.undo("refund", price.call())
    return Decimal("9.99")


def test_durable_function_succeeds_without_its_compensations(client):
    job = saga.submit()
    with pytest.raises(dtask.ResultInexact, match="saga: result: Decimal would arrive as str"):
        job.result(60)
    assert not [it for it in client.journal(job.id) if it.child_id]


def release(exact: bool | None) -> dtask.App:
    shop = dtask.App(exact_values=exact)

    @shop.task
    def charge(amount, due: datetime) -> None: ...

    @shop.task
    def remind(due: datetime) -> None: ...

    @shop.durable(retries=0)
    async def order(flow: dtask.Flow, charges_again: bool) -> str:
        id = await flow.step("id", uuid.uuid4)
        for _ in range(2):
            await flow.call("charge", charge.call(Decimal(1), PARIS))
            await flow.call("remind", remind.call(PARIS))
            await flow.call("by name", dtask.call("remind", due=PARIS))
            await flow.undo("undo", remind.call(PARIS))
            await flow.map("all", [remind.call(PARIS), charge.call(Decimal(1), PARIS)])
            await flow.first("any", tasks={"only": remind.call(PARIS)})
        await flow.event("upgraded")
        if charges_again:
            await flow.call("again", charge.call(Decimal(1), PARIS))
        new_id = await flow.step("new id", uuid.uuid4)
        await flow.sleep("pause", 0.01)
        return f"{type(id).__name__} {type(new_id).__name__}"

    return shop


def test_replay_accepts_recorded_calls_but_refuses_a_new_one():
    old = release(False)
    with Scheduler() as scheduler:
        with scheduler.working(old):
            jobs = [old.tasks["order"].submit(it) for it in (False, True)]
            for job in jobs:
                until(lambda job=job: any(it.name == "upgraded" for it in old.client.journal(job.id)))
        with scheduler.working(new := release(None)):
            for job in jobs:
                job.send("upgraded")
            assert jobs[0].result(60) == "str UUID"
            with pytest.raises(dtask.TaskFailed, match="`again` is invalid: .* amount: Decimal would arrive as str"):
                jobs[1].result(60)
            assert "warning" not in "".join(new.client.logs(jobs[0].id))
