"""The CLI and `dtask work` never take a stored or inexact value's marker for the value."""

import os
import subprocess
from pathlib import Path

import pytest

import dtask
from dtask.testing import Scheduler

WAIT = 60


def test_cli_and_commands_fail_on_markers(dtask_scheduler: Scheduler, tmp_path: Path) -> None:
    app = dtask.App(store=dtask.blobs.Folder(tmp_path))

    @app.task(type="marker.large")
    def large():
        return "a" * 100_000

    @app.task(type="marker.inexact")
    def inexact():
        return {1, 2}

    binary = os.environ["DTASK_BIN"]
    parent = "marker.parent=dtask flow call child --type marker.large"
    handlers = ["--handler", "marker.count=wc -c", "--handler", parent]
    with dtask_scheduler.working(app):
        worker = subprocess.Popen([binary, "work", *handlers])
        try:
            for type, reason in [("marker.large", "STORE_NOT_CONFIGURED"), ("marker.inexact", "RESULT_INEXACT")]:
                for output in ("table", "json"):
                    line = [binary, "submit", type, "--wait", "-o", output]
                    ended = subprocess.run(line, capture_output=True, text=True, timeout=WAIT, check=False)
                    assert (ended.returncode, ended.stdout) == (4, "") and reason in ended.stderr

            count = app.client.submit(dtask.call("marker.count", text="a" * 100_000), retries=0)
            with pytest.raises(dtask.TaskFailed, match="STORE_NOT_CONFIGURED"):
                count.result(WAIT)

            line = [binary, "submit", "marker.parent", "--durable", "--max-retries", "0", "--wait"]
            ended = subprocess.run(line, capture_output=True, text=True, timeout=WAIT, check=False)
            assert ended.returncode == 1 and "STORE_NOT_CONFIGURED" in ended.stderr
        finally:
            worker.terminate()
            worker.wait(WAIT)
