"""The kill of a handler and of its cleanup. The tests move the attempts' clock, so they wait for no grace period."""

import asyncio
import subprocess
import threading
import time

import pytest

import dtask
from dtask.v1 import worker_pb2 as w
from dtask.worker import lease
from dtask.worker.attempts import Attempts
from dtask.worker.handlers import Handlers


class Case:
    """Runs one attempt until it is ready, cancels it, and lets its grace period pass."""

    def __init__(self):
        self.ready, self.cleaning, self.finish, self.reported = (threading.Event() for _ in range(4))

    async def kill(self, function):
        app = dtask.App()
        app.task("it")(function)
        self.attempts = Attempts(1, lease.Fence.of(90), Handlers(app.signatures(), lambda *_: self.reported.set()))
        self.attempts.open(lease.now(), 0, w.AttemptAssignment(token=1, kind="it"), lease.now(), 0)
        assert await happens(self.ready)
        await asyncio.sleep(0.05)
        self.attempts.stop(lease.now(), 1, w.STOP_REASON_CANCELLED)
        self.attempts.expire(lease.now() + lease.STOP_GRACE)
        assert await happens(self.cleaning)

    def stubborn(self):
        try:
            self.ready.set()
            while True:
                time.sleep(0.01)
        finally:
            self.cleaning.set()
            while not self.finish.is_set():
                time.sleep(0.01)


async def happens(event, within=10):
    return await asyncio.to_thread(event.wait, within)


@pytest.fixture
def case():
    yield (case := Case())
    case.finish.set()


@pytest.mark.parametrize("options", [{}, {"bufsize": 0}, {"bufsize": 0, "text": True}], ids=str)
def test_kill_ends_a_loop_over_a_pipe_before_the_finally_block(case, options):
    def read():
        with subprocess.Popen(["sh", "-c", "echo; exec sleep 60"], stdout=subprocess.PIPE, **options) as process:
            try:
                for _ in process.stdout:
                    case.ready.set()
            finally:
                case.cleaning.set()

    async def main():
        await case.kill(read)
        assert await happens(case.reported)

    asyncio.run(main())


@pytest.mark.parametrize("cause", ["shutdown", "termination"])
def test_cleanup_of_a_cancelled_attempt_does_not_delay(case, cause):
    async def main():
        await case.kill(lambda: case.stubborn())
        if cause == "shutdown":
            case.attempts.stop_all(lease.now())
        else:
            case.attempts.stop(lease.now(), 1, w.STOP_REASON_TERMINATED)
        case.attempts.expire(lease.now() + lease.STOP_GRACE + 1)
        assert await happens(case.reported)

    asyncio.run(main())


@pytest.mark.parametrize("is_overdue", [False, True])
def test_cleanup_in_an_executor_holds_its_attempt_for_the_grace_period(case, monkeypatch, is_overdue):
    async def delegate():
        await asyncio.to_thread(case.stubborn)

    async def main():
        try:
            await case.kill(delegate)
            monkeypatch.setattr(lease, "now", lambda now=lease.now: now() + 60)
            assert not await happens(case.reported, within=0.2)
            if is_overdue:
                for _ in range(2):
                    case.attempts.expire(lease.now())
                    monkeypatch.setattr(lease, "now", lambda now=lease.now: now() + lease.STOP_GRACE)
            else:
                case.finish.set()
            assert await happens(case.reported)
        finally:
            case.finish.set()

    asyncio.run(main())
