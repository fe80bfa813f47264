"""No retry and no later step starts while earlier work runs. Work that never ends costs the worker its process."""

import os
import signal
import subprocess
import time
import uuid
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest
from test_processes import Running, is_alive, start, wait_until

import dtask
from dtask.testing import Scheduler

COMMAND = ["-m", "dtask", "work", "overlap_tasks:app"]
FUNCTIONS = [f"function_fails_beside_{it}" for it in ("an_executor", "a_subprocess", "a_thread", "a_daemon_thread")]
RETRIED = [
    "times_out_in_to_thread",
    "times_out_in_an_executor",
    "fails_beside_to_thread",
    "fails_beside_a_sibling_of_gather",
    "fails_beside_a_process_pool",
    "fails_beside_a_subprocess",
    "step_times_out",
    "step_times_out_without_retries",
    "step_times_out_before_the_next",
    "step_fails_before_the_next",
    "step_fails_beside_a_task",
    "fails_beside_a_task",
    "times_out_in_a_shield",
    "times_out_beside_a_thread",
    "threads-function_fails_beside_another_loop",
    *FUNCTIONS,
    *[f"threads-{it}" for it in FUNCTIONS],
]
PERMANENT = ["fails_permanently", "function_fails_permanently"]
IN_LIBRARIES = [
    "times_out_in_anyio",
    "step_times_out_in_anyio",
    "fails_beside_a_timeout_decorator",
    "function_fails_beside_a_thread_pool",
]
NOT_STARTED = ["function_leaves_a_queued_call"]
OTHERS = [
    "cleans_up_in_a_thread_pool",
    "leaves_a_subprocess",
    "leaves_a_timer",
    "function_fails_beside_a_library_thread",
]
LIBRARY = """
import anyio, asyncio, threading, time

async def poll():
    while True:
        await anyio.to_thread.run_sync(time.sleep, 0.01)
        await asyncio.sleep(0.1)

def start():
    task = asyncio.create_task(poll())
    (thread := threading.Thread(target=time.sleep, args=[200], daemon=True)).start()
    return lambda: not task.done(), thread.is_alive
"""


def submit(worker: Running, kind: str, **options: Any) -> dtask.Submitted[Any]:
    call = dtask.call(kind).as_durable() if kind.startswith("step") else dtask.call(kind)
    return worker.client.submit(call, queue=worker.queue, retries=1, retry_delay="10ms", **options)


def trace(worker: Running, job: dtask.Submitted[Any]) -> list[str]:
    file = worker.folder / job.id
    return file.read_text().split() if file.exists() else []


Cases = dict[str, tuple[Running, dtask.Submitted[Any]]]


@pytest.fixture(scope="module")
def cases(dtask_scheduler: Scheduler, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cases]:
    """All cases run together, because each one waits for seconds."""
    with ExitStack() as stack:
        # A retry that has to wait for a slot would hide an overlap.
        default, threads, second = (
            stack.enter_context(start(dtask_scheduler, tmp_path_factory.mktemp("worker"), *COMMAND, *more))
            for more in ([], ["--threads"], [])
        )
        found: Cases = {}
        for case in [*RETRIED, *PERMANENT, *IN_LIBRARIES, *NOT_STARTED, *OTHERS]:
            worker = threads if case.startswith("threads-") else default
            worker = second if case in IN_LIBRARIES + NOT_STARTED else worker
            timeout = "2s" if case.startswith("times_out") or case in PERMANENT else "1m"
            found[case] = worker, submit(worker, case.removeprefix("threads-"), timeout=timeout)
        yield found
        for worker in (default, threads, second):
            worker.process.terminate()
            assert worker.process.wait(30) == 0


@pytest.mark.parametrize("case", RETRIED + IN_LIBRARIES)
def test_second_try_starts_after_the_first_has_ended(cases: Cases, case: str) -> None:
    worker, job = cases[case]
    job.result(60)
    assert trace(worker, job) == ["start", "end", "start", "end"]


@pytest.mark.parametrize("case", PERMANENT)
def test_permanent_failure_stays_so_although_its_work_outlasts_the_timeout(cases: Cases, case: str) -> None:
    worker, job = cases[case]
    with pytest.raises(dtask.TaskFailed, match="declined"):
        job.result(60)
    assert trace(worker, job).count("start") == 1


@pytest.mark.parametrize("case", NOT_STARTED)
def test_function_that_an_attempt_has_left_starts_only_after_a_success(cases: Cases, case: str) -> None:
    worker, job = cases[case]
    job.result(60)
    wait_until(lambda: trace(worker, job).count("2") == 2)
    assert trace(worker, job) == ["2", "2"]


def test_cleanup_that_a_failed_attempt_has_queued_still_runs(cases: Cases) -> None:
    worker, job = cases["cleans_up_in_a_thread_pool"]
    worker.client.wait(job.id, 60)
    assert trace(worker, job) == ["cleanup"]


def test_subprocess_of_a_failed_coroutine_is_killed(cases: Cases) -> None:
    worker, job = cases["leaves_a_subprocess"]
    worker.client.wait(job.id, 60)
    assert not is_alive(int(trace(worker, job)[0]))


def test_timer_thread_of_a_failed_attempt_is_cancelled(cases: Cases) -> None:
    worker, job = cases["leaves_a_timer"]
    assert worker.client.wait(job.id, 25).status == "failed"
    assert f"executor call of task {job.id} " in worker.log


def test_thread_of_a_library_ends_with_the_child_of_a_failed_attempt(cases: Cases) -> None:
    worker, job = cases["function_fails_beside_a_library_thread"]
    job.result(60)
    assert trace(worker, job) == ["start", "start", "end"]


def test_failure_neither_stops_nor_waits_for_the_helpers_of_libraries_and_shared_ones(cases: Cases) -> None:
    worker, _ = cases["leaves_a_timer"]
    (worker.folder / "site/library-1.dist-info").mkdir(parents=True)
    (worker.folder / "site/library.py").write_text(LIBRARY)
    with pytest.raises(dtask.TaskFailed, match="declined"):
        worker.submit("uses_helpers").result(25)
    time.sleep(0.5)
    assert worker.submit("uses_helpers").result(30) == [True] * 4


def test_process_with_a_stuck_thread_is_replaced_after_at_most_once_tasks(
    dtask_scheduler: Scheduler, tmp_path: Path
) -> None:
    with start(dtask_scheduler, tmp_path, *COMMAND, STUCK_AFTER="2") as worker:
        other = worker.submit("waits", {"file": "finish"})
        declared = worker.submit("waits_once", {"file": "pay"})
        submitted = worker.submit("function_waits", {"file": "pay-later"}, delivery="at_most_once")
        wait_until(lambda: all(trace(worker, it) for it in (other, declared, submitted)))
        stuck, step = submit(worker, "hangs", timeout="1s"), submit(worker, "step_hangs")
        wait_until(lambda: "has work that cannot be stopped" in worker.log)
        for job, file in ((declared, "pay"), (submitted, "pay-later")):
            # The worker would have interrupted it by now.
            time.sleep(2.5)
            (tmp_path / file).touch()
            job.result(30)
            assert len(trace(worker, job)) == len(trace(worker, stuck)) == 1
        stuck.result(60)
        assert step.result(60) == "TimeoutError: the step `pay` timed out after 1 s"
        wait_until(lambda: trace(worker, other) == ["start", "start"])
        (tmp_path / "finish").touch()
        assert other.result(30) == worker.process.pid
        children = ["ps", "-o", "stat=", "--ppid", str(worker.process.pid)]
        wait_until(lambda: b"Z" not in subprocess.check_output(children))
        worker.process.terminate()
        assert worker.process.wait(30) == 0


def test_at_most_once_task_outlasts_the_lease_of_a_stuck_attempt(dtask_scheduler: Scheduler, tmp_path: Path) -> None:
    with start(dtask_scheduler, tmp_path, *COMMAND, "--lease", "15s") as worker:
        payout = worker.submit("waits_once", {"file": "pay"})
        wait_until(lambda: trace(worker, payout))
        stuck = submit(worker, "hangs", timeout="1s")
        time.sleep(42)
        assert len(trace(worker, stuck)) == 1
        (tmp_path / "pay").touch()
        payout.result(30)
        stuck.result(60)


def test_worker_resumes_if_stuck_work_ends_during_its_drain(dtask_scheduler: Scheduler, tmp_path: Path) -> None:
    with start(dtask_scheduler, tmp_path, "-m", "overlap_tasks", STUCK_AFTER="2") as worker:
        payout = worker.submit("waits_once", {"file": "pay"})
        job = submit(worker, "times_out_in_to_thread", timeout="1s")
        wait_until(lambda: "has work that cannot be stopped" in worker.log and "end" in trace(worker, job))
        (tmp_path / "pay").touch()
        payout.result(30)
        job.result(30)
        assert worker.process.poll() is None


@pytest.mark.parametrize("cause", ["embedded", "signalled"])
def test_stuck_worker_exits_if_it_may_not_start_over(dtask_scheduler: Scheduler, tmp_path: Path, cause: str) -> None:
    line = ["-m", "overlap_tasks"] if cause == "embedded" else [*COMMAND, "--threads"]
    with start(dtask_scheduler, tmp_path, *line, STUCK_AFTER="2") as worker:
        job = worker.submit("function_hangs", timeout="1s", id=uuid.uuid4().hex)
        wait_until(lambda: "has work that cannot be stopped" in worker.log)
        if cause == "signalled":
            os.kill(worker.process.pid, signal.SIGTERM)
        assert worker.process.wait(30) == 70
        with pytest.raises(dtask.TaskFailed, match="timeout"):
            job.result(30)
