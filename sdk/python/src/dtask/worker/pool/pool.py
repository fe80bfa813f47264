"""Keeps a fixed number of child processes, or as many as are needed, and gives attempts to them."""

from __future__ import annotations

import asyncio
import logging
import signal
from collections import deque
from dataclasses import dataclass
from typing import Any, Protocol

from dtask.task import Ending
from dtask.worker import lease
from dtask.worker.attempts import NEVER, Attempt, describe
from dtask.worker.guard import Guard
from dtask.worker.pool import wire
from dtask.worker.pool.process import Process
from dtask.worker.pool.settings import PoolError, Settings, cpu_count
from dtask.worker.pool.source import AppSource

log = logging.getLogger("dtask.worker")

TICK = 0.05
# The time that a child has to pass a stop request on to its subprocesses.
CANCEL_WAIT = 0.5
# Cancelled is raised in the handler this long before the kill, which lets `finally` blocks and middleware run.
INTERRUPT_BEFORE_KILL = 1.0
# The time that a recycled child has for its `atexit` functions.
EXIT_WAIT = 10.0
# An attempt that has waited this long for a child, plus 1% of its timeout, is requeued. The leader counts the timeout
# from the assignment and allows only 5 s on top of it, so a longer wait would take time away from the handler.
WAIT_MAX = 4.0
RESTART_DELAY = 1.0
# The pool gives up when replacements have failed to start for this many seconds.
FAILING_MAX = 5.0
# A replacement may take this long to import the app, or 5 times as long as the first children if that is more.
START_WAIT = 60.0
CRASH_LOG_LINES = 50
# A child that was started on demand exits after this long without an attempt.
IDLE_MAX = 60.0


class Owner(Protocol):
    """The worker, as the pool needs it."""

    def begin(self, attempt: Attempt) -> bool:
        """Starts the clock of an attempt that has waited. Returns False if it may no longer run."""

    def is_at_most_once(self, attempt: Attempt) -> bool: ...
    def finish(self, attempt: Attempt, ending: Ending) -> None: ...
    def drain(self, within: float) -> None: ...


@dataclass
class _Notes:
    """Stands in for the handler's `Context`, which is in the child."""

    last_save: bytes | None = None
    _progress: tuple[int, str, bytes] | None = None


class Pool:
    """Runs the attempts of regular handlers. An attempt ends only once its handler has returned or is dead."""

    def __init__(self, settings: Settings, source: AppSource, guard: Guard, owner: Owner) -> None:
        self.kinds = frozenset(source.task_modules)
        self.error: PoolError | None = None
        """Why the pool has stopped starting children."""
        self._settings, self._source, self._guard, self._owner = settings, source, guard, owner
        self._processes: list[Process] = []
        self._idle: deque[Process] = deque()
        self._waiting: dict[Attempt, float] = {}
        """Attempts without a child, oldest first, each with the time at which it is requeued."""
        self._minimum = 1 if settings.on_demand else settings.processes
        """One child always stays, so that a task after a pause does not wait for an import."""
        self._cpus = cpu_count()
        self._start_wait = NEVER
        """The first children have no time limit."""
        self._spawn_at = 0.0
        self._failing_since = NEVER
        self._closing = False
        self._supervisor: asyncio.Task[None] | None = None

    async def open(self) -> None:
        """Returns once the first children have imported the app. Raises PoolError if one cannot."""
        begun = lease.now()
        size = f"{'up to ' * self._settings.on_demand}{self._settings.processes}"
        log.info("starting the process pool, with %s children", size)
        self._replenish()
        self._supervisor = asyncio.create_task(self._supervise())
        while len(self._idle) < self._minimum:
            if self.error:
                raise self.error
            await asyncio.sleep(TICK / 5)
        self._start_wait = max(START_WAIT, 5 * (lease.now() - begun))

    async def close(self) -> None:
        """Lets idle children exit normally, kills the others, and waits for all of them."""
        self._closing = True
        for process in self._processes:
            if process.ready and process.attempt is None:
                self._retire(process)
            else:
                self._kill(process)
        deadline = lease.now() + EXIT_WAIT + 1
        try:
            while self._processes and lease.now() < deadline:
                await asyncio.sleep(TICK / 5)
                self._check()
        finally:
            if self._supervisor is not None:
                self._supervisor.cancel()
            for process in self._processes:
                process.signal_group(signal.SIGKILL)
                process.close()
            self._processes.clear()

    def start(self, attempt: Attempt) -> None:
        attempt.context = _Notes()
        while self._idle and not self._waiting:
            if self._assign(self._idle.pop(), attempt):
                return
        attempt.waiting = True
        timeout = attempt.assignment.run_timeout_ms / 1000 or NEVER
        self._waiting[attempt] = lease.now() + min(WAIT_MAX + timeout / 100, START_WAIT)
        self._replenish()

    def ask(self, attempt: Attempt) -> None:
        if attempt in self._waiting:
            del self._waiting[attempt]
            asyncio.get_running_loop().call_soon(self._owner.finish, attempt, Ending(False, error="it had not started"))
        elif attempt.handle is not None:
            attempt.handle.control(wire.CANCEL)
            asyncio.get_running_loop().call_later(CANCEL_WAIT, attempt.handle.terminate_if_blocked)

    def kill(self, attempt: Attempt) -> None:
        if attempt.handle is not None:
            self._kill(attempt.handle)
            if attempt.kills == 1:
                log.warning("killing the processes of %s, because the grace period is over", describe(attempt))

    def _assign(self, process: Process, attempt: Attempt) -> bool:
        if not process.send((attempt.assignment.SerializeToString(), attempt.started_us)):
            return False
        process.attempt, attempt.handle = attempt, process
        return True

    def _release(self, process: Process) -> None:
        """Gives a free child the oldest waiting attempt, if there is one."""
        for attempt in self._waiting:
            if self._owner.begin(attempt):
                del self._waiting[attempt]
                if not self._assign(process, attempt):
                    # The child has just died. The attempt ends when the child is reaped.
                    process.attempt, attempt.handle = attempt, process
                return
        process.idle_since = lease.now()
        self._idle.append(process)

    def _on_message(self, process: Process, kind: int, value: Any) -> None:
        attempt = process.attempt
        if kind == wire.READY and not process.retired:
            process.ready, process.kill_at, self._failing_since = True, NEVER, NEVER
            process.helpers = value
            self._release(process)
        elif kind == wire.START_FAILED:
            process.start_error, process.kill_at = value, lease.now() + INTERRUPT_BEFORE_KILL
        elif attempt is None:
            return
        elif kind == wire.DONE:
            self._done(process, attempt, Ending(*value[0]), *value[1:])
        elif kind == wire.SAVE:
            attempt.context.last_save = value
        elif kind == wire.PROGRESS:
            attempt.context._progress = value
        elif kind == wire.WAIT:
            attempt.count_wait(value)

    def _done(
        self, process: Process, attempt: Attempt, ending: Ending, excess_memory: int, spawned: bool, has_work: bool
    ) -> None:
        attempt.returned_at = lease.now()
        process.read_output()
        if spawned:
            process.has_spawned = True
            process.replace_output()
        stopped = attempt.outcome is not None or attempt.returned_at >= attempt.timeout_at
        if stopped or has_work:
            # The handler's threads and subprocesses must be dead before the task is retried.
            process.ending, attempt.ending = ending, None if stopped else ending
            return self._retire(process)
        process.attempt = attempt.handle = None
        process.tasks_done += 1
        self._owner.finish(attempt, ending)
        if excess_memory:
            log.info("replacing child process %d, which uses %d MB of memory", process.pid, excess_memory // 1_000_000)
            self._retire(process)
        elif process.tasks_done == self._settings.max_tasks:
            log.debug("replacing child process %d after %d tasks", process.pid, process.tasks_done)
            self._retire(process)
        elif not process.retired:
            self._release(process)

    def _retire(self, process: Process) -> None:
        """Asks a child to exit normally, and starts its replacement."""
        if not process.retired:
            process.retired, process.kill_at = True, lease.now() + EXIT_WAIT
            process.send(None)
            self._replenish()

    def _kill(self, process: Process) -> None:
        process.retired = True
        process.signal_group(signal.SIGKILL)

    def _replenish(self) -> None:
        if self._closing or self.error or lease.now() < self._spawn_at:
            return
        for _ in range(self._lacking()):
            try:
                process = Process(self._on_message)
            except OSError as error:
                return self._start_failed(str(error))
            self._processes.append(process)
            process.kill_at = lease.now() + self._start_wait
            self._guard.watch_group(process.pid)
            process.send((self._source, self._settings.max_memory))

    def _lacking(self) -> int:
        """How many children to start now."""
        children = [it for it in self._processes if not it.retired]
        starting = sum(not it.ready for it in children)
        if not self._waiting and not starting and len(children) >= self._minimum:
            self._failing_since = NEVER
        # Imports compete for the CPUs, and short attempts soon free a child. So a large pool at most doubles at once.
        wanted = min(len(self._waiting), max(self._cpus, len(children) - starting)) - starting
        return max(self._minimum - len(children), min(wanted, self._settings.processes - len(children)))

    def _shrink(self, now: float) -> None:
        """Lets idle children go, except those whose exit would kill the subprocess of a successful attempt."""
        for process in [it for it in self._idle if now >= it.idle_since + IDLE_MAX]:
            process.idle_since = now
            is_spare = sum(it.ready and not it.retired for it in self._processes) > self._minimum
            if is_spare and not process.has_leftovers():
                self._idle.remove(process)
                self._retire(process)
                # It first waits for the threads that its successful attempts have left.
                process.kill_at = NEVER

    def _start_failed(self, reason: str) -> None:
        now = lease.now()
        self._spawn_at, self._failing_since = now + RESTART_DELAY, min(self._failing_since, now)
        if self._start_wait != NEVER and now < self._failing_since + FAILING_MAX:
            log.error("cannot start a child process, and will try again: %s", reason)
        else:
            advice = (
                "\neach child imports the app and runs on_load; to run regular functions in the worker, pass --threads"
            )
            self._give_up(PoolError(f"cannot start a child process: {reason}{advice * self._settings.on_demand}"))

    def _give_up(self, error: PoolError) -> None:
        self.error = self.error or error
        self._owner.drain(NEVER)

    async def _supervise(self) -> None:
        while True:
            await asyncio.sleep(TICK)
            try:
                self._check()
            except Exception as error:
                # Running attempts still depend on this loop.
                if not self.error:
                    log.exception("the process pool failed")
                self._give_up(PoolError(f"the process pool failed: {error}"))

    def _check(self) -> None:
        now = lease.now()
        for process in list(self._processes):
            attempt = process.attempt
            if process.has_exited():
                if process in self._idle:
                    self._idle.remove(process)
                if not process.is_cleaning_up() and process.reap():
                    self._exited(process)
            elif now >= process.kill_at:
                too_slow = f"importing the app took more than {self._start_wait:.0f} s"
                process.start_error = process.start_error or too_slow
                process.signal_group(signal.SIGKILL)
            elif attempt is not None and now >= attempt.kill_at - INTERRUPT_BEFORE_KILL and not process.interrupted:
                process.interrupted = True
                process.control(wire.INTERRUPT)
        for attempt, deadline in list(self._waiting.items()):
            if now >= deadline or self.error:
                del self._waiting[attempt]
                self._owner.finish(attempt, Ending(False))
        self._shrink(now)
        self._replenish()

    def _exited(self, process: Process) -> None:
        """Handles a child whose whole process group is dead."""
        self._processes.remove(process)
        if attempt := process.attempt:
            attempt.handle = None
            self._owner.finish(
                attempt, process.ending or _crash(process, attempt, self._owner.is_at_most_once(attempt))
            )
        elif not process.retired and not process.ready:
            self._start_failed(process.start_error or f"it {process.describe_exit()} while importing the app")
        elif not process.retired:
            log.warning("idle child process %d %s", process.pid, process.describe_exit())
            self._spawn_at = lease.now() + RESTART_DELAY
        self._guard.forget_group(process.pid)


def _crash(process: Process, attempt: Attempt, is_at_most_once: bool) -> Ending:
    if process.retired:
        return Ending(False, error="the handler's process was killed")
    # The last output, such as the stack after a segmentation fault, also belongs in the worker's log.
    lines = attempt.output.tail().decode(errors="replace").splitlines() if attempt.output else []
    # The handler may have had its effect, as if the whole worker had died.
    error = f"{'outcome_unknown: ' * is_at_most_once}the handler's process {process.describe_exit()}"
    return Ending(False, error=error, retryable=not is_at_most_once, traceback="\n".join(lines[-CRASH_LOG_LINES:]))
