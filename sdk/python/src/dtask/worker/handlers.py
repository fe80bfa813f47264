"""Runs handlers: coroutines on the worker's loop, plain functions in threads."""

from __future__ import annotations

import asyncio
import contextvars
import os
import sys
from collections import deque
from collections.abc import Callable, Mapping
from concurrent.futures import ThreadPoolExecutor

from dtask import clock, waits
from dtask.context import Context, current
from dtask.durable.replay import Commit
from dtask.durable.signature import DurableSignature
from dtask.errors import Suspended
from dtask.task import Ending, Signature
from dtask.v1.worker_pb2 import AttemptAssignment
from dtask.worker import failures, forks, lease, log, spawned, watchdog
from dtask.worker.attempts import Attempt, describe
from dtask.worker.coroutine import Killable
from dtask.worker.threads import Job, Threads

# sysexits.h calls it EX_SOFTWARE.
EXIT_STUCK = 70
_NO_JOURNAL = (
    "the function {!r} is durable, but the task is not; submit it through the function, "
    "as dtask.call(...).as_durable(), or with `dtask submit --durable`"
)
_NOT_DURABLE = "the task is durable, but the function {!r} is not; submit it without `durable`, or use @app.durable"
_OUTCOME_UNKNOWN = (
    "outcome_unknown: the function {!r} is declared at-most-once, and an earlier attempt may have had its effect; "
    "check that, and then retry the task by hand"
)
_BELOW_LEVEL_4 = (
    "durable functions require feature level 4, but the cluster runs below it; "
    "upgrade all nodes to release 0.4.0 or later, and remove --max-level"
)


class Handlers:
    """The `Runner` of a worker."""

    def __init__(
        self, tasks: Mapping[str, Signature], ended: Callable[[Attempt, Ending], None], commit: Commit | None = None
    ) -> None:
        self._tasks = tasks
        self._ended = ended
        self._loop = asyncio.get_running_loop()
        clock.keep_running(self._loop)
        self._threads = Threads()
        self._commit = commit
        # asyncio's own executor has only a few threads. These start on demand, and the slots limit their number.
        self._step_threads = ThreadPoolExecutor(sys.maxsize, "dtask-step")
        self._in_threads = 0
        self._finished: deque[tuple[Attempt, Ending]] = deque()
        self._waking = False
        self._streams = log.Streams()
        spawned.install(it.function for it in tasks.values())

    def refusal(self, assignment: AttemptAssignment) -> Ending | None:
        """The ending of an attempt whose handler must not run."""
        if (signature := self._tasks.get(kind := assignment.kind)) is None:
            return Ending(False, error=f"this worker has no handler for task type {kind!r}")
        if assignment.follows_unknown_outcome and signature.is_at_most_once:
            return Ending(False, error=_OUTCOME_UNKNOWN.format(kind), retryable=False)
        if signature.is_durable != assignment.HasField("journal"):
            error = (_NO_JOURNAL if signature.is_durable else _NOT_DURABLE).format(kind)
            return Ending(False, error=error, retryable=False)
        if signature.is_durable and not assignment.stores_error_class:
            # Such a cluster would record a `release`, and still run the compensation.
            return Ending(False, error=_BELOW_LEVEL_4)
        return None

    def start(self, attempt: Attempt) -> None:
        assignment = attempt.assignment
        if ending := self.refusal(assignment):
            self._loop.call_soon(self._ended, attempt, ending)
            return
        signature = self._tasks[assignment.kind]
        context = attempt.context = Context.of(assignment, attempt.started_us, attempt.write)
        if isinstance(signature, DurableSignature) and self._commit:
            signature.attach(context, assignment.journal, self._commit, self._step_threads)
        attempt.spawned = spawned.Spawned()
        self._streams.enter()
        if signature.is_async:
            killable = Killable(lambda: signature.await_(context))
            task = self._loop.create_task(self._await(attempt, killable))
            # Not at the end of the coroutine: one that is cancelled at once never begins.
            task.add_done_callback(lambda task: self._awaited(attempt, task))
            attempt.handle = (killable, task)
        else:
            # The thread sees the context variables of the worker, as with asyncio.to_thread.
            variables = contextvars.copy_context()
            variables.run(_enter, attempt)
            attempt.handle = Job(
                lambda: variables.run(failures.call, signature, context), lambda it: self._done(attempt, it)
            )
            self._in_threads += 1
            self._threads.submit(attempt.handle, self._in_threads)

    def ask(self, attempt: Attempt) -> None:
        if attempt.context is not None:
            attempt.spawned.ask(describe(attempt))
            attempt.context.cancel()
        if isinstance(attempt.handle, tuple):
            attempt.handle[1].cancel()

    def kill(self, attempt: Attempt) -> None:
        if attempt.spawned is None:
            return
        # A `finally` block that only the kill reaches gets a grace period too, if the worker has the time.
        is_urgent = attempt.fenced or attempt.is_urgent
        attempt.spawned.kill(_thread_of(attempt), lambda: _kill_handler(attempt), is_urgent)

    def die(self, attempt: Attempt, replace: Callable[[], None] | None = None) -> None:
        """Upholds rule 3: the next attempt of this run may start elsewhere any moment."""
        # Not by `logging`: the handler may hold its lock.
        watchdog.write_stderr(f"{describe(attempt)} cannot be stopped, so the worker process is ending")
        try:
            if replace:
                replace()
            watchdog.kill_subprocesses(os.getpid())
        finally:
            os._exit(EXIT_STUCK)

    async def _await(self, attempt: Attempt, killable: Killable[Ending]) -> Ending:
        _enter(attempt)
        try:
            ending = await killable
        except asyncio.CancelledError:
            attempt.spawned.has_returned = True
            raise
        except BaseException as error:
            # asyncio would raise SystemExit and KeyboardInterrupt out of the event loop.
            return failures.ending_of(error, attempt.context)
        forks.exit_if_child(ending)
        attempt.spawned.has_returned = True
        return ending

    def _awaited(self, attempt: Attempt, task: asyncio.Task[Ending]) -> None:
        attempt.returned_at = lease.now()
        if task.cancelled():
            self._finish(attempt, Ending(False, error="" if attempt.outcome else "the handler cancelled itself"))
        else:
            self._finish(attempt, task.result())

    def _finish(self, attempt: Attempt, ending: Ending) -> None:
        """Ends the attempt of a handler that has returned. Before a retry is possible, its work is ended."""
        if attempt.context is None:
            # A thread that is being killed can report its end twice.
            return
        if attempt.outcome is not None or attempt.returned_at >= attempt.timeout_at:
            attempt.spawned.ask(describe(attempt))
        elif not _has_failed(attempt, ending) or attempt.spawned.close():
            return self._report(attempt, ending)
        else:
            attempt.ending = ending
            attempt.spawned.fail(describe(attempt))
        self._stop_spawned(attempt, ending)

    def _stop_spawned(self, attempt: Attempt, ending: Ending) -> None:
        if attempt.spawned.stop():
            self._report(attempt, ending)
        else:
            self._loop.call_later(spawned.POLL, self._stop_spawned, attempt, ending)

    def _report(self, attempt: Attempt, ending: Ending) -> None:
        self._streams.leave()
        self._ended(attempt, ending)
        # Both refer back to the attempt. Collecting those cycles would cost as much as running a short task.
        attempt.context = attempt.handle = None

    def _done(self, attempt: Attempt, ending: Ending) -> None:
        """In the handler's thread; many ends wake the loop once."""
        attempt.returned_at = lease.now()
        attempt.spawned.has_returned = True
        self._finished.append((attempt, ending))
        if not self._waking:
            self._waking = True
            self._loop.call_soon_threadsafe(self._collect)

    def _collect(self) -> None:
        self._waking = False
        while self._finished:
            attempt, ending = self._finished.popleft()
            self._in_threads -= 1
            self._finish(attempt, ending)


def _has_failed(attempt: Attempt, ending: Ending) -> bool:
    """Whether the next attempt may repeat work. A durable function that only waits or yields repeats none."""
    flow = attempt.context._flow
    return not (ending.succeeded or (flow and isinstance(flow._calls.halt, Suspended)))


def _thread_of(attempt: Attempt) -> int:
    """The thread in which the attempt's regular function is running, or 0."""
    job = attempt.handle
    return job.thread if isinstance(job, Job) and not job.finished else 0


def _kill_handler(attempt: Attempt) -> None:
    if isinstance(attempt.handle, tuple):
        killable, task = attempt.handle
        killable.killed = True
        task.cancel()
    else:
        attempt.handle.kill()


def _enter(attempt: Attempt) -> None:
    """Sets the context variables by which the SDK recognizes the attempt's code."""
    current.set(attempt.context)
    spawned.current.set(attempt.spawned)
    waits.observer.set(attempt.count_wait)
