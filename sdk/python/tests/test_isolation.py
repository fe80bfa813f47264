"""No request under `testing.run` or `Scheduler.working` reaches a real cluster."""

import asyncio
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest

import dtask
from dtask import interception
from dtask.testing import InlineError, Scheduler, run, run_async


@pytest.fixture(scope="module")
def production() -> Iterator[Scheduler]:
    with Scheduler() as scheduler:
        interception.test_servers.remove(scheduler.address)
        yield scheduler


@pytest.fixture
def app(production: Scheduler, monkeypatch: pytest.MonkeyPatch) -> Iterator[dtask.App]:
    """Its task `sign_up` submits in 5 ways. The test fails if the real cluster gets a task."""
    monkeypatch.setenv("DTASK_SERVER", production.address)
    made, other = dtask.App(), dtask.App(server=production.address)
    mail, earlier_client = made.task("mail")(lambda: "sent"), made.client

    @made.task(retries=0)
    def sign_up() -> list[str]:
        with ThreadPoolExecutor(1) as thread, dtask.Client(production.address) as own:
            jobs = [thread.submit(mail.submit).result(), asyncio.run(mail.submit_async())]
            jobs += [it.submit(mail.call()) for it in (earlier_client, other.client, own)]
        return [job.id for job in jobs]

    yield made
    assert made.client.count(type="mail") == 0


def test_submits_under_run_are_captured(app):
    ended = run(app.tasks["sign_up"])
    assert (ended.error, len(ended.value)) == ("", 5)


def test_other_request_under_run_raises(app):
    with pytest.raises(InlineError, match="PauseQueue"):
        run(app.task("pause")(lambda: app.client.queue("default").pause()))


def test_runs_may_end_in_any_order(app):
    @app.task
    async def wait(seconds: float) -> str:
        await asyncio.sleep(seconds)
        return (await app.tasks["mail"].submit_async()).id

    async def both():
        return await asyncio.gather(run_async(wait, {"seconds": 0}), run_async(wait, {"seconds": 0.2}))

    assert [it.outcome for it in asyncio.run(both())] == ["succeeded"] * 2


def test_submits_under_working_go_to_its_scheduler(app):
    with Scheduler() as scheduler:
        with scheduler.working(app):
            job = app.tasks["sign_up"].submit()
            ids = job.result(60) + run(app.tasks["sign_up"]).value
            assert [app.client.result(id, 60) for id in ids] == ["sent"] * 10
        assert job.result(60) == ids[:5]


def test_app_follows_its_own_scheduler_but_other_test_clients_keep_theirs(dtask_scheduler, dtask_client):
    app = dtask.App(server=dtask_scheduler.address)
    task = app.task("nearest")(lambda: "ran")
    with Scheduler() as scheduler, scheduler.working(app):
        job = task.submit()
        assert job.result(60) == "ran"
        with pytest.raises(dtask.NotFound):
            dtask_client.get(job.id)
