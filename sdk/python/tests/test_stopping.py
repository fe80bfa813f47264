"""What ends with a stopped attempt and what outlives it. All cases are cancelled together, to share a grace period."""

import os
import signal
from contextlib import ExitStack, contextmanager, suppress

import pytest
from test_processes import is_alive, start, wait_until

import dtask

COMMAND = ["-m", "dtask", "work", "stopping_tasks:app", "--threads"]
SHARED = ["shared_on_load", "shared_by_stubborn_handler", "shared_async", "shared_in_executor", "uvloop-shared_async"]
OWN = [
    "own_in_cache",
    "own_after_shared",
    "own_and_supervised",
    "own_in_executor",
    "own_listed_and_joined",
    "own_listed_and_read",
    "own_listed_and_awaited",
    "own_read_async",
    "own_from_fork_server",
    "own_endless_cleanup",
    "own_endless_cleanup_when_killed",
    "uvloop-own_listed_and_awaited",
    "uvloop-own_read_async",
]
CLEANUP = [
    "cleans_up",
    "cleans_up_async",
    "cleans_up_when_killed",
    "cleans_up_after_lines",
    "cleans_up_after_text",
    "cleans_up_slowly",
    "cleans_up_late",
]


@contextmanager
def started(scheduler, folder, line):
    with start(scheduler, folder, *line, DTASK_SLOTS="40") as worker:
        try:
            yield worker
        finally:
            with suppress(ProcessLookupError):
                os.killpg(worker.process.pid, signal.SIGKILL)


def pid_of(worker, case):
    file = worker.folder / case
    wait_until(lambda: file.exists() and file.read_text().endswith("\n"))
    return int(file.read_text())


@pytest.fixture(scope="module")
def stopped(dtask_scheduler, tmp_path_factory):
    """A function that waits until a case's attempt is reported, and returns its worker."""
    with ExitStack() as stack:
        plain, uvloop = (
            stack.enter_context(started(dtask_scheduler, tmp_path_factory.mktemp("worker"), line))
            for line in (COMMAND, ["-m", "stopping_tasks"])
        )
        cases = [*SHARED, *OWN, *CLEANUP, "blocked_thread", "cached_future"]
        workers = {case: uvloop if case.startswith("uvloop-") else plain for case in cases}
        for case, worker in workers.items():
            worker.submit(case.removeprefix("uvloop-"), id=case)
        plain.client.submit(dtask.call("blocked_step").as_durable(), id="blocked_step", queue=plain.queue)
        workers["blocked_step"] = plain
        for case, worker in workers.items():
            pid_of(worker, case)
        for case in workers:
            plain.client.cancel(case)

        def wait(case):
            assert plain.client.wait(case, 30).status == "cancelled"
            return workers[case]

        wait.plain = plain
        yield wait


@pytest.mark.parametrize("case", SHARED)
def test_shared_subprocess_survives(stopped, case):
    assert is_alive(pid_of(stopped(case), case))


@pytest.mark.parametrize("case", OWN)
def test_own_subprocess_is_killed_and_logged(stopped, case):
    worker = stopped(case)
    assert any("killed subprocess" in line and f"task {case} " in line for line in worker.log.splitlines())
    wait_until(lambda: not is_alive(pid_of(worker, case)))


@pytest.mark.parametrize("case", CLEANUP)
def test_cleanup_gets_the_grace_period(stopped, case):
    folder = stopped(case).folder
    wait_until(lambda: (folder / f"{case}.executor").exists() and (folder / f"{case}.subprocess").exists())


def test_killed_cleanup_is_logged_as_overdue(stopped):
    assert "(type own_endless_cleanup, run 1, attempt 1), because the grace" in stopped("own_endless_cleanup").log


@pytest.mark.parametrize("case", ["blocked_thread", "blocked_step"])
def test_blocked_thread_holds_its_attempt_but_not_the_worker(stopped, case):
    worker = stopped.plain
    wait_until(lambda: f"(type {case}, run 1, attempt 1) did not stop when asked" in worker.log)
    worker.submit("sets_tenant").result(30)
    assert worker.client.get(case).status != "cancelled"
    (worker.folder / f"unblock-{case}").touch()
    stopped(case)


def test_shared_executor_call_survives(stopped):
    worker = stopped("cached_future")
    (worker.folder / "loaded").touch()
    assert worker.submit("cached_future").result(30) == "model"


@pytest.mark.parametrize("kind", ["sets_tenant", "sets_tenant_async"])
def test_context_variable_does_not_reach_later_attempts(stopped, kind):
    worker = stopped("uvloop-own_read_async")
    assert [worker.submit(kind).result(30) for _ in range(3)] == [None] * 3


def test_exit_after_the_attempt_drains_the_worker(dtask_scheduler, tmp_path):
    with started(dtask_scheduler, tmp_path, COMMAND) as worker:
        bystander = worker.submit("bystander")
        pid_of(worker, bystander.id)
        worker.submit("recycles").result(30)
        wait_until(lambda: "shutting down" in worker.log or worker.process.poll() is not None)
        (tmp_path / "finish").touch()
        assert worker.process.wait(30) == 9
        bystander.result(30)
