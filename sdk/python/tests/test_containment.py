"""Tests "What a handler can affect" in docs/operations/worker-processes.md, with real workers and a scheduler.

DTASK_LONG=1 adds the cases that wait for a lease, and runs each kind of handler both as PID 1 and not.
"""

import os
import runpy
import signal
import sys
import time
import uuid
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest
from test_processes import Running, start, wait_until

import dtask
from dtask.testing import Scheduler

LONG = bool(os.environ.get("DTASK_LONG"))
MODES = ("threads", "coroutines", "pool")
long = pytest.mark.skipif(not LONG, reason="set DTASK_LONG=1")
namespace = runpy.run_path(str(Path(__file__).parents[2] / "conformance" / "namespace.py"))


@dataclass
class Subject:
    """A worker, and the kind of handler that it is tested with."""

    worker: Running
    mode: str
    pid_1: bool

    def submit(self, kind: str, arguments: dict[str, Any] | None = None, **options: Any) -> dtask.Submitted[Any]:
        return self.worker.submit(f"{kind}_async" if self.mode == "coroutines" else kind, arguments, **options)

    def log(self, job: dtask.Submitted[Any]) -> str:
        return "".join(self.worker.client.logs(job.id))

    def signal(self, number: int) -> None:
        pid = self.worker.process.pid
        os.kill(namespace["first_process"](pid) if self.pid_1 else pid, number)

    @contextmanager
    def unaffected(self) -> Iterator[str]:
        """Checks a concurrent and a later attempt. Yields the name of a file that appears at the end."""
        until = uuid.uuid4().hex
        bystander = self.worker.submit("bystander", {"until": until})
        try:
            yield until
            later = self.submit("talk", {"seconds": 0.03})
            later.result(30)
            assert self.log(later) == "own output\n"
        finally:
            (self.worker.folder / until).touch()
        assert bystander.result(30) == "survived"
        assert "shutting down" not in self.worker.log


@contextmanager
def started(
    scheduler: Scheduler, folder: Path, mode: str, pid_1: bool = False, embedded: bool = False, **variables: str
) -> Iterator[Subject]:
    try:
        launcher = namespace["launcher"]() if pid_1 else ()
    except namespace["Unavailable"] as error:
        pytest.skip(str(error))
    line = ["-m", "containment_tasks"] if embedded else ["-m", "dtask", "work", "containment_tasks:app"]
    settings = {"DTASK_SLOTS": "2", "DTASK_PROCESSES": "auto" if mode == "pool" else "0", **variables}
    with start(scheduler, folder, *line, launcher=launcher, **settings) as worker:
        try:
            yield Subject(worker, mode, pid_1)
        finally:
            # The watchdog of an idle worker leaves its subprocesses alone.
            with suppress(ProcessLookupError):
                os.killpg(worker.process.pid, signal.SIGKILL)


@pytest.fixture(
    scope="module",
    params=[(mode, pid_1) for mode in MODES for pid_1 in (False, True) if LONG or not pid_1],
    ids=lambda it: it[0] + "-as-pid-1" * it[1],
)
def subject(
    request: pytest.FixtureRequest, dtask_scheduler: Scheduler, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Subject]:
    with started(dtask_scheduler, tmp_path_factory.mktemp("worker"), *request.param) as it:
        yield it
        it.signal(signal.SIGTERM)
        assert it.worker.process.wait(30) == 0


def is_growing(trace: Path) -> bool:
    size = trace.stat().st_size
    time.sleep(0.3)
    return trace.stat().st_size > size


FAILURES = [
    *[("throw", {"name": it}, it) for it in ("KeyboardInterrupt", "GeneratorExit", "BaseException", "StopIteration")],
    *[("throw", {"name": it}, it) for it in ("TimeoutError", "Unprintable", "Opaque", "Fail")],
    ("throw", {"name": "CancelledError"}, "CancelledError|cancelled itself"),
    ("throw", {"name": "surrogate"}, "ValueError: Łódź"),
    *[("throw", {"name": "group"}, "BaseExceptionGroup")] * (sys.version_info >= (3, 11)),
    ("exits", {}, "SystemExit"),
    *[("breaks_streams", {"by": it}, "logged by the worker") for it in ("close", "rewrap", "file", "replace")],
]
RESULTS = [
    ("loaded", {}, True),
    ("forks", {}, [0]),
    *[("process_pool", {"method": it}, [1, 2]) for it in ("fork", *["spawn", "forkserver"] * LONG)],
    *[("child_leaves_the_handler", {"by": by}, status) for by, status in (("return", 0), ("exit", 7), ("raise", 1))],
    ("child_submits", {}, 0),
    ("passes_stdout_on", {}, 0),
    ("terminates_children", {}, [-signal.SIGTERM]),
]


def names(cases: list[Any]) -> list[str]:
    return ["-".join([kind, *arguments.values()]) for kind, arguments, _ in cases]


@pytest.mark.parametrize(("kind", "arguments", "error"), FAILURES, ids=names(FAILURES))
def test_only_its_attempt_fails(subject: Subject, kind: str, arguments: dict[str, str], error: str) -> None:
    with subject.unaffected():
        job = subject.submit(kind, arguments)
        with pytest.raises(dtask.TaskFailed, match=error):
            job.result(30)
        wait_until(lambda: f"task {job.id} " in subject.worker.log)
        if arguments.get("name") == "group":
            assert "ValueError: member" in subject.log(job)


def test_error_class_is_reported(subject: Subject) -> None:
    classes = {"Unprintable": "containment_tasks.Unprintable", "Fail": "dtask.Fail", "GeneratorExit": "GeneratorExit"}
    for name, error_class in classes.items():
        with pytest.raises(dtask.TaskFailed) as caught:
            subject.submit("throw", {"name": name}).result(30)
        assert caught.value.error_class == error_class


@pytest.mark.parametrize(("kind", "arguments", "result"), RESULTS, ids=names(RESULTS))
def test_handler_works(subject: Subject, kind: str, arguments: dict[str, str], result: object) -> None:
    with subject.unaffected():
        assert subject.submit(kind, arguments).result(30) == result


@pytest.mark.parametrize("kind", ["leaks_threads", "leaks_a_subprocess"])
def test_leftovers_keep_running_and_stay_out_of_later_logs(subject: Subject, kind: str) -> None:
    with subject.unaffected() as until:
        subject.submit(kind, {"until": until}).result(30)
    if kind == "leaks_a_subprocess":
        wait_until((subject.worker.folder / f"{until}.seen").exists)


def test_cases_of_one_kind_of_handler(subject: Subject) -> None:
    with subject.unaffected():
        if subject.mode == "coroutines":
            with pytest.raises(dtask.TaskFailed, match="SystemExit"):
                subject.submit("exits_in_a_subtask").result(30)
            assert subject.submit("child_leaves_a_subtask").result(30) == [0, 1]
        elif subject.mode == "pool":
            subject.submit("leaves_signal_state").result(30)
            subject.submit("talk", {"seconds": 0.3}).result(30)
            with pytest.raises(dtask.TaskFailed, match="exited with status 3"):
                subject.submit("crashes").result(30)


def test_work_of_a_stopped_attempt_is_dead_before_it_is_reported(dtask_scheduler: Scheduler, tmp_path: Path) -> None:
    kinds = ["waits_for_a_subprocess", "waits_for_a_subprocess_async", "waits_for_a_thread_async"]
    kinds += ["waits_for_a_fork", "waits_for_a_shared_pool"]
    with started(dtask_scheduler, tmp_path, "threads", DTASK_SLOTS="6") as it, it.unaffected():
        jobs = {kind: it.submit(kind, {"trace": kind}) for kind in kinds}
        for kind, job in jobs.items():
            wait_until((tmp_path / kind).exists)
            it.worker.client.cancel(job.id)
        for job in jobs.values():
            with pytest.raises(dtask.TaskCancelled):
                job.result(30)
        assert not [kind for kind in kinds if is_growing(tmp_path / kind)]
        assert it.submit("uses_shared_pools").result(30) == [1, 1]


def test_pid_1_reaps_orphans(dtask_scheduler: Scheduler, tmp_path: Path) -> None:
    with started(dtask_scheduler, tmp_path, "threads", pid_1=True) as it:
        assert it.submit("leaves_an_orphan").result(30)
        job = it.submit("crashes", delivery="at_most_once")
        # PID 1 stays until the watchdog has told the leader, which would otherwise wait 90 s for the lease.
        with pytest.raises(dtask.TaskFailed, match="outcome_unknown"):
            job.result(30)
        assert it.worker.process.wait(30) == 3


def test_worker_warns_when_all_slots_wait_for_other_tasks(dtask_scheduler: Scheduler, tmp_path: Path) -> None:
    with ExitStack() as stack:
        subjects = []
        for mode in MODES:
            (tmp_path / mode).mkdir()
            subjects.append(stack.enter_context(started(dtask_scheduler, tmp_path / mode, mode, DTASK_SLOTS="1")))
            subjects[-1].submit("waits_for_a_task")
        wait_until(lambda: all("all 1 slots are held by handlers that wait" in it.worker.log for it in subjects))


@long
@pytest.mark.parametrize("holds_gil", [False, True], ids=["blocks", "holds-the-gil"])
@pytest.mark.parametrize("place", ["child", "pid-1", "embedded-pid-1"])
@pytest.mark.parametrize("mode", MODES)
def test_blocked_handler_does_not_outlive_its_lease(
    dtask_scheduler: Scheduler, tmp_path: Path, mode: str, place: str, holds_gil: bool
) -> None:
    with started(dtask_scheduler, tmp_path, mode, "pid" in place, "embedded" in place, DTASK_LEASE="15s") as it:
        job = it.submit("blocks", {"trace": "trace", "holds_gil": holds_gil}, timeout="1s")
        with pytest.raises(dtask.TaskFailed):
            job.result(60)
        assert not is_growing(tmp_path / "trace")
        if mode == "pool":
            it.submit("talk").result(30)
        else:
            assert it.worker.process.wait(30) in (70, 137, 64, -signal.SIGKILL)


@long
def test_leftovers_do_not_keep_a_drained_worker_alive(dtask_scheduler: Scheduler, tmp_path: Path) -> None:
    with started(dtask_scheduler, tmp_path, "coroutines") as it:
        it.submit("leaks_forever").result(30)
        it.signal(signal.SIGTERM)
        assert it.worker.process.wait(40) == 0
