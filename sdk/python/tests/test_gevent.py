"""The blocking client in gunicorn's gevent worker, without any setup for gRPC."""

import http.client
import os
import signal
import socket
import subprocess
import sys
from contextlib import closing, suppress
from pathlib import Path

import pytest

from dtask.testing import Scheduler


@pytest.mark.parametrize(
    ("flags", "variables"),
    [
        pytest.param([], [], id="patched-before-import"),
        pytest.param(["--preload"], ["SUBMIT_ON_IMPORT"], id="used-then-forked-then-patched"),
        pytest.param(["--preload"], ["SUBMIT_ON_IMPORT", "PATCH_FIRST"], id="patched-then-used-then-forked"),
    ],
)
def test_client_yields_to_other_greenlets(dtask_scheduler: Scheduler, flags: list[str], variables: list[str]) -> None:
    with socket.create_server(("127.0.0.1", 0)) as listening:
        line = [sys.executable, "-m", "gunicorn", "--worker-class=gevent", "--no-control-socket", *flags]
        gunicorn = subprocess.Popen(
            [*line, f"--bind=fd://{listening.fileno()}", "gevent_web:web"],
            cwd=Path(__file__).parent,
            env=os.environ | dict.fromkeys(variables, "1"),
            pass_fds=[listening.fileno()],
            start_new_session=True,
        )
        port = listening.getsockname()[1]
    try:
        with closing(http.client.HTTPConnection("127.0.0.1", port, timeout=60)) as web:
            web.request("GET", "/")
            assert web.getresponse().read().decode() == "ok"
        gunicorn.terminate()
        # gunicorn would kill a worker that hangs on exit after 30 s.
        assert gunicorn.wait(20) == 0
    finally:
        with suppress(ProcessLookupError):
            os.killpg(gunicorn.pid, signal.SIGKILL)
        gunicorn.wait()
