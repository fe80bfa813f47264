"""`--reload`: runs the worker as a subprocess, and restarts it when a Python file changes."""

from __future__ import annotations

import logging
import os
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Sequence

log = logging.getLogger("dtask.reload")

POLL_PERIOD = 0.4
# Marks the subprocess. Its value is the descriptor of a pipe that closes when the supervisor dies.
_PIPE_VARIABLE = "DTASK_RELOAD_PIPE"
_SKIPPED_DIRECTORIES = frozenset(("__pycache__", "node_modules", "site-packages"))


def attach() -> bool:
    """Returns whether a supervisor started this process. If so, the process shuts down when the supervisor dies."""
    pipe = os.environ.pop(_PIPE_VARIABLE, None)
    if pipe is None:
        return False

    def wait() -> None:
        os.read(int(pipe), 1)
        os.kill(os.getpid(), signal.SIGTERM)

    threading.Thread(target=wait, name="dtask-reload", daemon=True).start()
    return True


def supervise(directories: Sequence[str]) -> int:
    """Runs this process's command line again until a signal arrives or the worker drains. Returns the exit status."""
    reader, _writer = os.pipe()
    # Cached bytecode is matched to its source by whole seconds, so it can hide a quick second edit.
    environment = {**os.environ, _PIPE_VARIABLE: str(reader), "PYTHONDONTWRITEBYTECODE": "1"}
    worker: subprocess.Popen[bytes] | None = None
    stopping = False

    def stop(_number: int, _frame: object) -> None:
        nonlocal stopping
        stopping = True
        if worker is not None:
            worker.terminate()

    for number in (signal.SIGTERM, signal.SIGINT):
        signal.signal(number, stop)
    log.info("watching Python files in %s", ", ".join(map(os.path.abspath, directories)))
    files = _scan(directories)
    while not stopping:
        # In a session of its own, the worker does not get Ctrl-C twice, which would skip its drain.
        worker = subprocess.Popen(
            [sys.executable, *sys.orig_argv[1:]], env=environment, pass_fds=[reader], start_new_session=True
        )
        failed = False
        while not stopping and (latest := _scan(directories)) == files:
            if worker.poll() == 0:
                return 0
            if worker.returncode and not failed:
                failed = True
                log.error("the worker exited with status %d; waiting for a file to change", worker.returncode)
            time.sleep(POLL_PERIOD)
        if not stopping:
            log.info("%s changed; restarting the worker", min(path for path, _ in files.items() ^ latest.items()))
            worker.terminate()
        worker.wait()
        files = _scan(directories)
    return max(worker.returncode, 0) if worker else 0


def _scan(directories: Sequence[str]) -> dict[str, int]:
    """Returns the modification time of each Python file, leaving out hidden files and installed packages."""
    files = {}
    for directory in directories:
        for parent, children, names in os.walk(directory):
            children[:] = [it for it in children if not it.startswith(".") and it not in _SKIPPED_DIRECTORIES]
            for path in (os.path.join(parent, it) for it in names if it.endswith(".py") and not it.startswith(".")):
                try:
                    files[path] = os.stat(path).st_mtime_ns
                except OSError:
                    continue
    return files
