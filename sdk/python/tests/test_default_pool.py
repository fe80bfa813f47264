"""What `python -m dtask work` does without options."""

import subprocess
import time
from pathlib import Path

import pytest
from test_overlaps import COMMAND, trace
from test_processes import Running, is_alive, start, wait_until

import dtask
from dtask.testing import Scheduler


def count_children(worker: Running) -> int:
    lines = subprocess.check_output(["ps", "-ww", "-o", "args=", "--ppid", str(worker.process.pid)], text=True)
    return lines.count("dtask.worker.pool.child")


def test_hanging_function_times_out_and_affects_no_other_task(dtask_scheduler: Scheduler, tmp_path: Path) -> None:
    with start(dtask_scheduler, tmp_path, *COMMAND) as worker:
        payout = worker.submit("function_waits", {"file": "pay"}, delivery="at_most_once")
        with pytest.raises(dtask.TaskFailed, match="timeout"):
            worker.submit("function_hangs", timeout="1s").result(20)
        (tmp_path / "pay").touch()
        assert payout.result(30) != worker.process.pid


def test_at_most_once_function_is_not_repeated_after_a_crash_or_timeout(
    dtask_scheduler: Scheduler, tmp_path: Path
) -> None:
    with start(dtask_scheduler, tmp_path, *COMMAND) as worker:
        retried = {"retries": 2, "retry_delay": "10ms"}
        jobs = [
            worker.submit("crashes_once", **retried),
            worker.submit("crashes", delivery="at_most_once", **retried),
            worker.submit("function_hangs_once", timeout="1s", **retried),
        ]
        for job in jobs:
            with pytest.raises(dtask.TaskFailed, match="outcome_unknown") as failure:
                job.result(60)
            # That class would let a retry of a durable parent repeat the task without a refusal.
            assert failure.value.error_class != "dtask.Fail" and failure.value.exception is None
            assert trace(worker, job) == ["start"]


def test_children_start_on_demand_and_exit_when_idle(dtask_scheduler: Scheduler, tmp_path: Path) -> None:
    with start(dtask_scheduler, tmp_path, *COMMAND, IDLE_MAX="1") as worker:
        for _ in range(3):
            worker.submit("function_waits", {"file": "."}).result(30)
        assert count_children(worker) == 1
        assert [it.slots for it in worker.client.workers() if worker.queue in it.queues] == [16]
        jobs = [worker.submit("function_waits", {"file": "finish"}) for _ in range(4)]
        busy = worker.submit("function_waits", {"file": "finish-later"})
        wait_until(lambda: all(trace(worker, it) for it in [*jobs, busy]))
        assert count_children(worker) == 5
        (tmp_path / "finish").touch()
        wait_until(lambda: count_children(worker) == 1)
        (tmp_path / "finish-later").touch()
        pid = busy.result(30)
        time.sleep(1.5)
        assert worker.submit("function_waits", {"file": "."}).result(30) == pid


def test_idle_child_stays_for_the_subprocess_of_a_successful_attempt(
    dtask_scheduler: Scheduler, tmp_path: Path
) -> None:
    with start(dtask_scheduler, tmp_path, *COMMAND, IDLE_MAX="0.5") as worker:
        busy = worker.submit("function_waits", {"file": "finish"})
        wait_until(lambda: trace(worker, busy))
        job = worker.submit("function_waits", {"file": ".", "leaves_a_subprocess": True})
        job.result(30)
        time.sleep(2)
        assert is_alive(int(trace(worker, job)[0]))


def test_failure_spares_a_child_whose_only_subprocess_is_from_on_load(
    dtask_scheduler: Scheduler, tmp_path: Path
) -> None:
    with start(dtask_scheduler, tmp_path, "-m", "dtask", "work", "stopping_tasks:app") as worker:
        helper = worker.submit("helper_pid").result(30)
        with pytest.raises(dtask.TaskFailed, match="invalid payload"):
            worker.submit("helper_pid", {"wrong": 1}).result(30)
        assert worker.submit("helper_pid").result(30) == helper and is_alive(helper)


def test_failure_spares_a_child_whose_only_work_is_shared(dtask_scheduler: Scheduler, tmp_path: Path) -> None:
    with start(dtask_scheduler, tmp_path, *COMMAND) as worker:
        child = worker.submit("function_uses_a_helper").result(30)
        with pytest.raises(dtask.TaskFailed, match="AssertionError"):
            worker.submit("function_uses_a_helper", {"fails": True}).result(30)
        assert worker.submit("function_uses_a_helper").result(30) == child


def test_more_slots_for_regular_functions_need_a_choice(dtask_scheduler: Scheduler, tmp_path: Path) -> None:
    with start(dtask_scheduler, tmp_path, *COMMAND, "--slots", "17") as worker:
        assert worker.process.wait(30) == 1
        assert "--processes auto" in worker.log and "--threads" in worker.log and "Traceback" not in worker.log
    with start(dtask_scheduler, tmp_path, *COMMAND, "--slots", "17", "--threads") as worker:
        assert worker.submit("function_waits", {"file": "."}).result(30) == worker.process.pid


def test_coroutines_need_no_choice_and_no_child(dtask_scheduler: Scheduler, tmp_path: Path) -> None:
    (tmp_path / "shop.py").write_text("import dtask\napp = dtask.App()\n@app.task\nasync def ping(): return 1\n")
    with start(dtask_scheduler, tmp_path, "-m", "dtask", "work", "shop:app", "--slots", "1000") as worker:
        assert worker.submit("ping").result(30) == 1
        assert count_children(worker) == 0


def test_second_app_with_the_same_type_is_refused(dtask_scheduler: Scheduler, tmp_path: Path) -> None:
    (tmp_path / "blog").mkdir()
    with start(dtask_scheduler, tmp_path, *COMMAND, APP_NAME="shop") as shop:
        shop.submit("waits", {"file": "."}).result(30)
        with start(dtask_scheduler, tmp_path / "blog", *COMMAND, APP_NAME="blog", DTASK_QUEUE=shop.queue) as blog:
            assert blog.process.wait(30) == 4
            assert "shop" in blog.log and "blog" in blog.log
