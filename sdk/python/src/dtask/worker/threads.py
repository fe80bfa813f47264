"""Plain functions, each in a thread: as many threads as such handlers run at once, kept between them.

A thread cannot be killed from outside. What comes nearest is an exception that the interpreter raises in it at the next
step of Python code; only a call that does not come back (a read without a timeout) outlives that.
"""

from __future__ import annotations

import ctypes
import sys
import threading
from collections.abc import Callable
from queue import SimpleQueue

from dtask.errors import Cancelled
from dtask.task import Ending
from dtask.worker import failures


class Job:
    """One call in a thread."""

    __slots__ = ("run", "done", "thread", "killing", "finished")

    def __init__(self, run: Callable[[], Ending], done: Callable[[Ending], None]) -> None:
        self.run, self.done = run, done
        self.thread = 0
        self.killing = False
        self.finished = False

    def kill(self) -> None:
        """Raises Cancelled in the handler. May be repeated."""
        # The thread reads `killing` after it has set `finished`, and we the other way round: either there is no
        # exception, or the thread takes no other job, which the exception could hit.
        self.killing = True
        if self.thread and not self.finished:
            raise_in_thread(self.thread, Cancelled)


def raise_in_thread(thread: int, error: type[BaseException] | None) -> None:
    """Raises `error` when the thread next runs Python code. None withdraws an error that is still pending."""
    ctypes.pythonapi.PyThreadState_SetAsyncExc(ctypes.c_ulong(thread), error and ctypes.py_object(error))


def is_unwinding(thread: int) -> bool:
    """Whether the thread runs a `finally` block, an `except` block or an `__exit__` method because of Cancelled."""
    handled: object = sys._current_exceptions().get(thread)  # type: ignore[attr-defined, unused-ignore]
    # It is a tuple before Python 3.12.
    error = handled[1] if isinstance(handled, tuple) else handled
    seen = set()
    while isinstance(error, BaseException) and id(error) not in seen:
        if isinstance(error, Cancelled):
            return True
        seen.add(id(error))
        error = error.__context__
    return False


class Threads:
    """Threads that wait for jobs. They are daemons: what cannot be killed does not keep the process."""

    def __init__(self) -> None:
        self._jobs: SimpleQueue[Job] = SimpleQueue()
        self._count = 0
        self._lock = threading.Lock()

    def submit(self, job: Job, running: int) -> None:
        """Runs a job; `running` jobs, this one too, are under way."""
        with self._lock:
            more = running > self._count
            self._count += more
        if more:
            threading.Thread(target=self._work, name="dtask-handler", daemon=True).start()
        self._jobs.put(job)

    def _work(self) -> None:
        while True:
            job = self._jobs.get()
            job.thread = threading.get_ident()
            ending = Ending(False, error="the handler was stopped")
            try:
                if not job.killing:
                    ending = job.run()
            except BaseException as error:  # Cancelled ends the handler, not the worker
                ending = failures.interrupted(error)
            job.finished = True
            if job.killing:
                return self._leave(job, ending)
            job.done(ending)

    def _leave(self, job: Job, ending: Ending) -> None:
        """Ends a thread in which an exception may still be on its way."""
        for step in (self._leaves, lambda: job.done(ending)):
            while True:
                try:
                    step()
                    break
                except Cancelled:
                    continue

    def _leaves(self) -> None:
        with self._lock:
            self._count -= 1
