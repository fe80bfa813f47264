"""The process pool and `--reload`, with real workers and a real scheduler."""

import os
import signal
import subprocess
import sys
import time
import uuid
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

import dtask
from dtask.testing import Scheduler
from dtask.worker.pool.settings import Settings

TASKS = Path(__file__).with_name("process_tasks.py")


@dataclass
class Running:
    """A worker process that serves a queue of its own."""

    process: subprocess.Popen[bytes]
    client: dtask.Client
    queue: str
    folder: Path

    def submit(self, kind: str, arguments: dict[str, Any] | None = None, **options: Any) -> dtask.Submitted[Any]:
        settings: dict[str, Any] = {"queue": self.queue, "retries": 0, **options}
        return self.client.submit(dtask.call(kind, **(arguments or {})), **settings)

    def hang(self, **options: Any) -> tuple[dtask.Submitted[Any], list[int]]:
        """Returns a task that hangs, and the ids of its process and subprocess."""
        file = self.folder / uuid.uuid4().hex
        job = self.submit("hang", {"pids": str(file)}, **options)
        wait_until(lambda: file.exists() and file.read_text().endswith("\n"))
        return job, [int(word) for word in file.read_text().split()]

    @property
    def log(self) -> str:
        return (self.folder / "log").read_text()


@contextmanager
def start(
    scheduler: Scheduler, folder: Path, *arguments: str, launcher: tuple[str, ...] = (), **variables: str
) -> Iterator[Running]:
    queue = uuid.uuid4().hex
    path = os.pathsep.join([str(TASKS.parent), os.environ.get("PYTHONPATH", "")])
    environment = {**os.environ, "DTASK_SERVER": scheduler.address, "DTASK_QUEUE": queue, "PYTHONPATH": path}
    with (folder / "log").open("wb") as log, dtask.Client(scheduler.address) as client:
        process = subprocess.Popen(
            [*launcher, sys.executable, *arguments],
            cwd=folder,
            env=environment | variables,
            stdout=log,
            stderr=log,
            start_new_session=True,
        )
        try:
            yield Running(process, client, queue, folder)
        finally:
            process.kill()
            process.wait()


def wait_until(condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + 60
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.05)


def is_alive(pid: int) -> bool:
    state = subprocess.run(["ps", "-o", "stat=", "-p", str(pid)], capture_output=True, text=True).stdout.strip()
    return bool(state) and not state.startswith("Z")


@pytest.fixture(scope="module")
def worker(dtask_scheduler: Scheduler, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Running]:
    line = ["-m", "dtask", "work", "process_tasks:app", "--processes", "2", "--label", "gpu=a100"]
    with start(dtask_scheduler, tmp_path_factory.mktemp("pool"), *line) as running:
        yield running
        running.process.terminate()
        assert running.process.wait(30) == 0


def test_timeout_kills_only_the_hanging_child_and_its_subprocess(worker: Running) -> None:
    bystander = worker.submit("wait_for", {"file": "go"})
    job, pids = worker.hang(timeout="1s")
    with pytest.raises(dtask.TaskFailed, match="timeout"):
        job.result(60)
    assert not any(map(is_alive, pids))
    assert f"killing the processes of task {job.id} " in worker.log
    log = "".join(worker.client.logs(job.id))
    assert "reader.recv(1)" in log and f"middleware in {pids[0]}" in log
    (worker.folder / "go").touch()
    assert bystander.result(60) == "survived"


def test_cleanup_subprocess_gets_the_grace_period(worker: Running) -> None:
    job = worker.submit("clean_up")
    wait_until((worker.folder / "working").exists)
    worker.client.cancel(job.id)
    assert worker.client.wait(job.id, 60).status == "cancelled"
    assert (worker.folder / "cleaned").exists()


def test_subprocess_gets_one_sigterm_although_the_handler_holds_the_gil(worker: Running) -> None:
    job = worker.submit("hold_the_gil")
    wait_until((worker.folder / "holding").exists)
    worker.client.cancel(job.id)
    assert worker.client.wait(job.id, 60).status == "cancelled"
    assert (worker.folder / "signals").read_text() == "\n"


def test_crash_fails_only_its_attempt_and_keeps_the_last_save(worker: Running) -> None:
    job = worker.submit("crash", retries=2, retry_delay="10ms")
    assert job.result(60) == [1, 2]
    assert "attempt 1) failed: the handler's process exited with status 3" in worker.log
    assert "attempt 2) failed: the handler's process was killed by SIGKILL" in worker.log


@pytest.mark.parametrize("style", ["return", "again", "no subprocess", "finished subprocess", "cleanup"])
def test_save_after_a_kill_is_refused_unless_the_handler_knows_of_the_stop(worker: Running, style: str) -> None:
    is_refused = style in ("return", "again")
    job = worker.submit("save_output", {"style": style}, timeout="1s", retries=1, retry_delay="10ms")
    assert job.result(60) == ("before" if is_refused else "after")
    if is_refused:
        job = worker.submit("save_output", {"style": style}, timeout="1s", retries=0)
        worker.client.wait(job.id, 60)
        assert "the checkpoint was not saved" in "".join(worker.client.logs(job.id))


def test_subprocess_of_a_failed_attempt_is_dead_before_the_retry(worker: Running) -> None:
    assert worker.submit("abandon", retries=1, retry_delay="10ms").result(60) is False


def test_exhausted_memory_is_named(dtask_scheduler: Scheduler, tmp_path: Path) -> None:
    arguments = ["-m", "dtask", "work", "process_tasks:app", "--processes", "1", "--max-memory-per-process", "1GB"]
    with (
        start(dtask_scheduler, tmp_path, *arguments) as worker,
        pytest.raises(dtask.TaskFailed, match="ran out of memory|MemoryError"),
    ):
        worker.submit("leak").result(60)


def test_log_has_all_output_once_and_in_order(worker: Running) -> None:
    job = worker.submit("talk")
    job.result(60)
    lines = "".join(worker.client.logs(job.id)).splitlines()
    assert lines[:-1] == ["print", "C", "WARNING shop: logging", "subprocess", "context", "stderr"]
    assert "print\n" in worker.log and worker.log.count("WARNING shop: logging") == 1


def test_payload_and_result_may_exceed_a_pipe(worker: Running) -> None:
    assert worker.submit("echo", {"text": "é" * 100_000}, require={"gpu": "a100"}).result(60) == "é" * 100_000


def test_handler_can_use_multiprocessing_and_submit_a_coroutine_task(worker: Running) -> None:
    assert worker.submit("fan_out", {"queue": worker.queue}).result(60) == [1, 2, worker.process.pid]


def test_children_are_recycled_and_exit_normally(dtask_scheduler: Scheduler, tmp_path: Path) -> None:
    limits = {"DTASK_MAX_TASKS_PER_PROCESS": "2", "DTASK_MAX_MEMORY_PER_PROCESS": "120MB"}
    with start(dtask_scheduler, tmp_path, str(TASKS), DTASK_PROCESSES="1", **limits) as worker:
        payloads: list[dict[str, Any]] = [{"flush_to": "count"}, {}, {"flush_to": "memory", "megabytes": 120}]
        pids = [worker.submit("pid", payload).result(60) for payload in [*payloads, {"flush_to": "drain"}]]
        assert pids[0] == pids[1] and len({*pids, worker.process.pid}) == 4
        worker.process.terminate()
        assert worker.process.wait(30) == 0
        assert all((tmp_path / name).exists() for name in ("count", "memory", "drain"))


def test_attempt_is_released_only_after_a_killed_workers_processes_are_dead(
    dtask_scheduler: Scheduler, tmp_path: Path
) -> None:
    with start(dtask_scheduler, tmp_path, str(TASKS), DTASK_PROCESSES="1") as worker:
        job, pids = worker.hang(delivery="at_most_once")
        # A stopped child cannot notice the worker's death, so only the watchdog can kill it.
        os.kill(pids[0], signal.SIGSTOP)
        worker.process.kill()
        with pytest.raises(dtask.TaskFailed, match="outcome_unknown"):
            job.result(60)
        assert not any(map(is_alive, pids))


def test_import_error_in_a_replacement_ends_the_worker_and_fails_no_task(
    dtask_scheduler: Scheduler, tmp_path: Path
) -> None:
    with start(dtask_scheduler, tmp_path, str(TASKS), DTASK_PROCESSES="1") as worker:
        child = worker.submit("pid").result(60)
        (tmp_path / "broken").touch()
        os.kill(child, signal.SIGKILL)
        wait_until(lambda: "will try again" in worker.log)
        job = worker.submit("pid", delivery="at_most_once")
        assert worker.process.wait(60) == 1
        assert "error: cannot start a child process" in worker.log and "ImportError: broken on purpose" in worker.log
        assert worker.client.get(job.id).status == "ready"


def test_attempt_that_waits_for_a_slow_child_loses_neither_time_nor_a_retry(
    dtask_scheduler: Scheduler, tmp_path: Path
) -> None:
    with start(dtask_scheduler, tmp_path, str(TASKS), DTASK_PROCESSES="1") as worker:
        child = worker.submit("pid").result(60)
        (tmp_path / "slow").touch()
        os.kill(child, signal.SIGKILL)
        wait_until(lambda: "idle child process" in worker.log)
        job = worker.submit("echo", {"text": "on time"}, timeout="3s", delivery="at_most_once")
        wait_until(lambda: next(iter(worker.client.runs(job.id))).attempts > 1)
        (tmp_path / "slow").unlink()
        assert job.result(60) == "on time"


def test_middleware_that_a_child_would_lack_is_an_error(dtask_scheduler: Scheduler, tmp_path: Path) -> None:
    with start(dtask_scheduler, tmp_path, str(TASKS), DTASK_PROCESSES="1", LATE_MIDDLEWARE="1") as worker:
        assert worker.process.wait(60) == 1
        assert "has 1 of the worker's 2 middleware functions" in worker.log


def test_reload_survives_a_syntax_error_and_runs_the_new_code(dtask_scheduler: Scheduler, tmp_path: Path) -> None:
    code = "import os, dtask\napp = dtask.App()\n@app.task()\ndef version(): return [{}, os.getpid()]\n"
    file = tmp_path / "shop.py"
    file.write_text(code.format(1))
    with start(dtask_scheduler, tmp_path, "-m", "dtask", "work", "shop:app", "--reload") as supervisor:
        assert supervisor.submit("version").result(60)[0] == 1
        file.write_text(code.format("("))
        wait_until(lambda: "waiting for a file to change" in supervisor.log)
        file.write_text(code.format(2))
        version, pid = supervisor.submit("version").result(60)
        assert version == 2
    wait_until(lambda: not is_alive(pid))


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ((16, 4, None, None), "16 slots need 16 processes, but the pool has 4"),
        ((None, -1, None, None), "invalid number of processes: -1"),
        ((None, 2, None, 200_000), "invalid memory limit 200000"),
        ((None, 0, 10, None), "require the process pool"),
    ],
)
def test_invalid_options_are_refused(options: tuple[Any, Any, Any, Any], message: str) -> None:
    with pytest.raises(ValueError, match=message):
        Settings.of(*options)


def test_auto_starts_one_process_per_slot() -> None:
    assert Settings.of(3, "auto", 5, "1.5GiB") == Settings(3, 5, 3 << 29)
