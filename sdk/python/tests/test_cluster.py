"""Clients and workers with a real scheduler."""

import asyncio
import os
import signal
import subprocess
import sys
import time
import uuid
from collections.abc import Iterator
from pathlib import Path

import dtask
import pytest
from dtask.testing import Scheduler

sys.path.insert(0, str(Path(__file__).parent))
from tasks import Point, boast, linger, mirror, once_dead, stumble, talk

LINE = [sys.executable, "-m", "dtask", "work", "tasks:app"]


started: "list[subprocess.Popen[bytes]]" = []


def start_worker(server: str, *more: str) -> "subprocess.Popen[bytes]":
    """In a session of its own, as a service manager has it."""
    environment = {**os.environ, "DTASK_SERVER": server}
    process = subprocess.Popen([*LINE, *more], cwd=Path(__file__).parent, env=environment, start_new_session=True)
    started.append(process)
    return process


@pytest.fixture(scope="module", autouse=True)
def no_worker_stays() -> Iterator[None]:
    """A test that fails leaves its workers behind."""
    yield
    for process in started:
        process.kill()
        process.wait()


@pytest.fixture(scope="module")
def worker(dtask_scheduler: Scheduler) -> Iterator[None]:
    process = start_worker(dtask_scheduler.address, "--name", "w1")
    yield
    process.terminate()
    assert process.wait(20) == 0


@pytest.fixture
def client(dtask_client: dtask.Client, worker: None) -> dtask.Client:
    return dtask_client


def new_id() -> str:
    return f"t-{uuid.uuid4()}"


def wait_for(file: Path, text: str, within: float = 15) -> None:
    until = time.monotonic() + within
    while not (file.exists() and file.read_text() == text):
        assert time.monotonic() < until, file.read_text() if file.exists() else "no file"
        time.sleep(0.02)


def test_result_comes_back_as_it_was_returned(client: dtask.Client) -> None:
    assert client.submit(mirror.call(Point(1, 2))).result(30) == Point(2, 1)


def test_same_id_is_accepted_once(client: dtask.Client) -> None:
    name = new_id()
    assert client.submit(mirror.call(Point(1, 2)), id=name).created
    assert not client.submit(mirror.call(Point(1, 2)), id=name).created
    with pytest.raises(dtask.Conflict, match="ID_CONFLICT"):
        client.submit(mirror.call(Point(7, 7)), id=name)


def test_failure_says_why_and_its_log_has_the_traceback(client: dtask.Client) -> None:
    job = client.submit(stumble.call())
    with pytest.raises(dtask.TaskFailed, match="LookupError: on purpose"):
        job.result(30)
    assert client.get(job.id).last_run.attempts == 2  # type: ignore[union-attr]
    assert "Traceback" in "".join(client.logs(job.id))


def test_huge_result_fails_for_good(client: dtask.Client) -> None:
    job = client.submit(boast.call(20_000_000))
    with pytest.raises(dtask.TaskFailed, match="RESULT_TOO_LARGE"):
        job.result(30)
    assert client.get(job.id).last_run.attempts == 1  # type: ignore[union-attr]


def test_log_can_be_followed(client: dtask.Client) -> None:
    job = client.submit(talk.call(1.5))
    begun, pieces = time.monotonic(), []
    for piece in client.logs(job.id, follow=True):
        pieces.append((time.monotonic() - begun, piece))
    assert "".join(piece for _, piece in pieces) == "line 0\nline 1\nline 2\n"
    assert pieces[0][0] < pieces[-1][0] - 0.5, "it came at once, not live"


def test_running_task_is_cancelled(client: dtask.Client, tmp_path: Path) -> None:
    job = client.submit(linger.call(str(tmp_path / "marks"), 60))
    wait_for(tmp_path / "marks", "s")
    client.cancel(job.id)
    with pytest.raises(dtask.TaskCancelled):
        job.result(10)


def test_schedule_is_made_and_changed_by_the_same_words(client: dtask.Client) -> None:
    name = new_id()
    made = client.schedule(name, mirror.call(Point(1, 2)), cron="0 2 * * *", timezone="Europe/Paris", overlap="skip")
    again = client.schedule(name, mirror.call(Point(1, 2)), cron="0 2 * * *", timezone="Europe/Paris", overlap="skip")
    assert made.next_run_at == again.next_run_at and again.message.revision == 1
    changed = client.schedule(name, mirror.call(Point(3, 4)), every="2h")
    assert changed.message.revision == 2 and changed.message.every == 7_200_000 and not changed.message.cron_expr
    client.trigger(name)
    assert client.wait(name, 30, run=1).last_run.status == "succeeded"  # type: ignore[union-attr]
    client.retry(name)
    client.wait(name, 30, run=2)
    assert [run.number for run in client.runs(name)] == [2, 1]
    assert client.pause(name, "holidays").paused and not client.resume(name).paused
    client.delete(name)
    with pytest.raises(dtask.NotFound):
        client.get(name)


def test_wrong_field_is_named_with_a_hint(client: dtask.Client) -> None:
    with pytest.raises(dtask.Invalid) as caught:
        client.schedule(new_id(), mirror.call(Point(1, 2)), cron="0 25 * * *")
    assert caught.value.reason == "CRON_INVALID" and caught.value.fields[0].hint


def test_lists_go_on_over_pages(client: dtask.Client) -> None:
    queue = new_id()
    jobs = client.submit_many(mirror.options(queue=queue).call(Point(n, n)) for n in range(25))
    assert {task.id for task in client.list(queue=queue, page_size=10)} == {job.id for job in jobs}


def test_time_that_is_up_is_a_timeout(client: dtask.Client) -> None:
    job = client.submit(dtask.call("nobody-runs-this"))
    with pytest.raises(TimeoutError, match="ready"):
        job.result(0.2)
    client.cancel(job.id)


def test_async_client_has_the_same_words(client: dtask.Client, dtask_scheduler: Scheduler) -> None:
    async def many() -> None:
        async with dtask.AsyncClient(dtask_scheduler.address) as found:
            jobs = [await found.submit(mirror.call(Point(n, 0))) for n in range(5)]
            assert await asyncio.gather(*(found.result(job) for job in jobs)) == [Point(0, n) for n in range(5)]
            assert jobs[0].id in [task.id async for task in found.list(type="mirror")]
            with pytest.raises(TypeError, match="await it"):
                jobs[0].result()

    asyncio.run(many())


def test_handler_outlives_a_restart_of_the_scheduler(tmp_path: Path) -> None:
    with Scheduler() as scheduler, dtask.Client(scheduler.address) as client:
        worker = start_worker(scheduler.address)
        job = client.submit(linger.call(str(tmp_path / "marks"), 6))
        wait_for(tmp_path / "marks", "s")
        scheduler.stop()
        time.sleep(3)
        scheduler.start()
        assert job.result(30) == "done"
        assert (tmp_path / "marks").read_text() == "se", "it ran once, and to its end"
        worker.terminate()
        assert worker.wait(20) == 0


def test_dead_workers_runs_start_elsewhere_in_a_moment(tmp_path: Path) -> None:
    with Scheduler() as scheduler, dtask.Client(scheduler.address) as client:
        first, second = (start_worker(scheduler.address, "--threads") for _ in range(2))
        job = client.submit(once_dead.call(str(tmp_path / "marks")))
        assert job.result(20) in (first.pid, second.pid), "its lease is 90 s: somebody has spoken for it"
        assert (tmp_path / "marks").read_text() == "ss"
        for worker in (first, second):
            worker.terminate()
        assert sorted([first.wait(20), second.wait(20)]) == [-signal.SIGKILL, 0]


def test_worker_is_let_go_from_outside(tmp_path: Path) -> None:
    with Scheduler() as scheduler, dtask.Client(scheduler.address) as client:
        worker = start_worker(scheduler.address, "--name", "leaver")
        job = client.submit(linger.call(str(tmp_path / "marks"), 2))
        wait_for(tmp_path / "marks", "s")
        binary = os.environ.get("DTASK_BIN", "dtask")
        subprocess.run([binary, "worker", "drain", "leaver", "--server", scheduler.address], check=True)
        assert job.result(20) == "done"
        assert worker.wait(20) == 0
