"""What a worker process logs and reports when handlers fail or do not stop. Run as a script, this is the worker."""

import os
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

import dtask
from dtask.testing import Scheduler

app = dtask.App()


@app.task()
def lookup(key: str) -> str:
    raise KeyError(key)


@app.task()
def hang(marker: str) -> None:
    Path(marker).touch()
    time.sleep(600)


@pytest.fixture
def worker(dtask_scheduler: Scheduler, tmp_path: Path) -> Iterator["subprocess.Popen[bytes]"]:
    """A worker with no logging configuration that does not lead its process group."""
    environment = {**os.environ, "DTASK_SERVER": dtask_scheduler.address, "DTASK_DRAIN_TIMEOUT": "100ms"}
    with (tmp_path / "log").open("wb") as log:
        process = subprocess.Popen([sys.executable, __file__], env=environment, stderr=log)
    yield process
    process.kill()
    process.wait()


@pytest.mark.usefixtures("worker")
def test_failures_are_logged_without_logging_configuration(dtask_client: dtask.Client, tmp_path: Path) -> None:
    job = dtask_client.submit(lookup.call("color"), retries=0)
    with pytest.raises(dtask.TaskFailed):
        job.result(30)
    log = (tmp_path / "log").read_text()
    assert log.count(f"task {job.id} (type lookup, run 1, attempt 1) failed: KeyError: 'color'") == 1
    assert "raise KeyError(key)" in log


@pytest.mark.usefixtures("worker")
def test_payload_that_does_not_fit_is_retried(dtask_client: dtask.Client) -> None:
    job = dtask_client.submit(dtask.call("lookup", key="a", lang="fr"), retries=2, retry_delay="10ms")
    with pytest.raises(dtask.TaskFailed, match="unexpected argument 'lang'"):
        job.result(30)
    assert [run.attempts for run in dtask_client.runs(job.id)] == [3]


def test_hanging_at_most_once_task_is_not_repeated_after_a_drain(
    dtask_client: dtask.Client, worker: "subprocess.Popen[bytes]", tmp_path: Path
) -> None:
    marker = tmp_path / "started"
    job = dtask_client.submit(hang.call(str(marker)), delivery="at_most_once")
    while not marker.exists():
        assert worker.poll() is None
        time.sleep(0.02)
    worker.terminate()
    assert worker.wait(30) == 70
    with pytest.raises(dtask.TaskFailed, match="outcome_unknown"):
        job.result(30)
    assert f"task {job.id} (type hang, run 1, attempt 1) did not stop" in (tmp_path / "log").read_text()


if __name__ == "__main__":
    dtask.Worker(app).run()
