"""A crashed worker's attempts are released in seconds, also if it shares its process group with other programs."""

import os
import signal
import sys
from contextlib import suppress
from pathlib import Path

import pytest
from test_overlaps import COMMAND, trace
from test_processes import is_alive, start, wait_until

import dtask
from dtask.testing import Scheduler

# The script starts other programs before and after the worker. One of them has lost its parent.
WRAPPER = 'sleep 200 & echo $! > others; "$@" & echo $! > worker; (sleep 200 & echo $! >> others); wait'


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux shows which processes descend from the worker")
@pytest.mark.parametrize("line", [COMMAND, ["-m", "overlap_tasks"]], ids=["command", "embedded"])
def test_worker_of_a_wrapper_script_is_released_once_only_its_subprocesses_are_dead(
    dtask_scheduler: Scheduler, tmp_path: Path, line: list[str]
) -> None:
    with start(dtask_scheduler, tmp_path, *line, launcher=("sh", "-c", WRAPPER, "wrapper")) as worker:
        try:
            job = worker.submit("starts_subprocesses", delivery="at_most_once")
            wait_until(lambda: len(trace(worker, job)) == 3)
            os.kill(int((tmp_path / "worker").read_text()), signal.SIGKILL)
            with pytest.raises(dtask.TaskFailed, match="outcome_unknown"):
                job.result(20)
            assert not any(is_alive(int(it)) for it in trace(worker, job))
            assert [is_alive(int(it)) for it in (tmp_path / "others").read_text().split()] == [True, True]
            assert worker.process.poll() is None
        finally:
            with suppress(ProcessLookupError):
                os.killpg(worker.process.pid, signal.SIGKILL)
