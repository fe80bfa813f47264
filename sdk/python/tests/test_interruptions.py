"""The SDK keeps working when its own code is interrupted, and while the interpreter exits."""

import gc
import io
import subprocess
import sys
import threading
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import redirect_stdout

import pytest

import dtask
from dtask.connections import Connections
from dtask.testing import Scheduler
from dtask.worker import forks, log, spawned
from dtask.worker.threads import raise_in_thread

# Python 3.12 refuses new threads in `atexit` functions. In a finalizer, no version runs them.
EXITING = """
import atexit, sys, dtask
dtask.nodes.TRUSTED = 0  # As if the client had been idle.
client, call = dtask.Client(sys.argv[1]), dtask.call("unhandled")
client.submit(call, id="main")

class Last:
    def __del__(self, client=client, call=call):
        client.submit(call, id="finalizer")

last = Last()
atexit.register(client.submit, call, id="atexit")
"""


def test_client_submits_while_the_interpreter_exits() -> None:
    with Scheduler() as scheduler, dtask.Client(scheduler.address) as client:
        subprocess.run([sys.executable, "-c", EXITING, scheduler.address], check=True, timeout=20)
        assert {task.id for task in client.list()} >= {"main", "atexit", "finalizer"}


def test_finalizer_may_release_a_connection_while_another_one_opens() -> None:
    def abandon_stream_and_connect() -> None:
        def stream():
            connection = connections.acquire("a")
            try:
                yield
            finally:
                connections.release(connection, failed=False)

        connections = Connections(lambda _: gc.collect())
        cycle: list = [stream()]
        cycle.append(cycle)
        next(cycle[0])
        del cycle
        connections.acquire("b")

    thread = threading.Thread(target=abandon_stream_and_connect, daemon=True)
    thread.start()
    thread.join(10)
    assert not thread.is_alive()


def test_handler_killed_while_it_waits_to_start_a_process_delays_no_other(monkeypatch) -> None:
    lock, waiting, killed = threading.RLock(), threading.Event(), threading.Event()

    class Contended:
        release = lock.release

        def acquire(self, timeout):
            waiting.set()
            assert lock.acquire(timeout=30)
            killed.wait(30)
            return True

    spawned.install([])
    monkeypatch.setattr(forks, "_start_lock", Contended())
    with ThreadPoolExecutor(1) as pool:
        thread = pool.submit(threading.get_ident).result()
        with lock:
            starting = pool.submit(subprocess.run, ["true"])
            assert waiting.wait(30)
            raise_in_thread(thread, dtask.Cancelled)
        killed.set()
        assert isinstance(starting.exception(30), dtask.Cancelled)
        assert lock.acquire(blocking=False)


def test_attempt_killed_while_it_submits_to_an_executor_can_end() -> None:
    class Interrupted(Future):
        def add_done_callback(self, callback):
            raise dtask.Cancelled

    work = spawned.Spawned()
    with pytest.raises(dtask.Cancelled):
        work.add_call(Interrupted(), None)
    assert work.stop()


def test_program_that_embeds_a_worker_may_end_its_redirection_during_an_attempt() -> None:
    with log.captured():
        streams, stdout = log.Streams(), sys.stdout
        with redirect_stdout(io.StringIO()):
            streams.enter()
        streams.leave()
        assert sys.stdout is stdout
