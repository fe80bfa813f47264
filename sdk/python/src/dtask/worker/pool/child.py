"""The program of a child process: it imports the app and runs one attempt at a time on its main thread."""

from __future__ import annotations

import contextvars
import faulthandler
import fcntl
import os
import resource
import select
import signal
import sys
import termios
import threading
import time
import traceback
from collections.abc import Mapping
from types import FrameType
from typing import Any

from dtask import waits
from dtask.context import Context, current
from dtask.errors import Cancelled
from dtask.task import Ending, Signature
from dtask.v1 import worker_pb2 as w
from dtask.worker import failures, forks, init, lease, spawned, watchdog
from dtask.worker.attempts import RESULT_BYTES_MAX
from dtask.worker.pool import wire
from dtask.worker.pool.settings import PoolError
from dtask.worker.pool.streams import Streams
from dtask.worker.threads import is_unwinding

PROGRESS_PERIOD_MS = 100


class _ChildContext(Context):
    """Sends each save to the worker at once, so that it survives a crash of this process."""

    __slots__ = ("child",)
    child: Child

    def save(self, value: object, annotation: Any = Any) -> None:
        # Code that handles Cancelled knows of the stop. Other code may take a killed subprocess for a finished one.
        if self.child.has_ended_subprocesses() and not is_unwinding(threading.get_ident()):
            reason = (
                "the checkpoint was not saved, because the attempt's subprocesses were stopped and their output may be "
                "incomplete; to save during a stop, call context.check() and save under `except dtask.Cancelled:`"
            )
            self.log(reason)
            raise Cancelled(reason)
        super().save(value, annotation)
        self.child.send_note(self, wire.SAVE, self.last_save)


class Child:
    """The state that the main thread, the control thread and the signal handler share."""

    def __init__(
        self, requests: int, replies: int, control: int, ticket: int, outputs: int, stdout: int, stderr: int
    ) -> None:
        for descriptor in (requests, replies, control, ticket, outputs, stdout, stderr):
            os.set_inheritable(descriptor, False)
        self._requests, self._replies, self._control = open(requests, "rb", closefd=False), replies, control
        self._ticket = ticket
        self._streams = Streams(outputs, stdout, stderr)
        self._sending = threading.Lock()
        self._context: Context | None = None
        self._in_handler = False
        self._cancelled = False
        self._interrupt_requested = False
        self._interrupted = False
        self._forked = False
        self._had_no_subprocess = False
        """Whether the SIGTERM of a stop request was known to reach no subprocess."""
        self._work = spawned.Spawned()
        self._helpers: set[int] = set()

    def run(self) -> int:
        """Returns the exit status."""
        signal.signal(signal.SIGTERM, self._on_sigterm)
        os.register_at_fork(after_in_child=self._after_fork)
        faulthandler.enable(self._streams.pipe)
        threading.Thread(target=self._watch, name="dtask-control", daemon=True).start()
        source, max_memory = wire.read(self._requests)
        try:
            tasks = source.load()
        except BaseException as error:
            reason = str(error) if isinstance(error, PoolError) else f"cannot import the app\n{traceback.format_exc()}"
            self._send(wire.START_FAILED, reason.rstrip())
            return 1
        # The app may have installed its own handler.
        signal.signal(signal.SIGTERM, self._on_sigterm)
        self._streams.capture_logging()
        spawned.install(it.function for it in tasks.values())
        self._helpers = watchdog.members(os.getpid()) if _has_spawned() else set()
        self._send(wire.READY, self._helpers)
        with forks.separated():
            while request := wire.read(self._requests):
                try:
                    ending = self._run_attempt(tasks, w.AttemptAssignment.FromString(request[0]), request[1])
                    memory, has_spawned = _resident_bytes() if max_memory else 0, _has_spawned()
                    has_work = not ending.succeeded and self._has_work()
                    self._streams.end(new_pipe=has_spawned)
                    self._send(wire.DONE, (tuple(ending), memory if memory > max_memory else 0, has_spawned, has_work))
                    if has_work and not self._cancelled:
                        self._end_work()
                except MemoryError:
                    # No memory is left to build a report, so the exit status has to name the cause.
                    os._exit(wire.EXIT_OUT_OF_MEMORY)
        return 0

    def _run_attempt(self, tasks: Mapping[str, Signature], assignment: w.AttemptAssignment, started_us: int) -> Ending:
        context: Context = _ChildContext.of(assignment, started_us, lambda text: self._streams.write_log(context, text))
        assert isinstance(context, _ChildContext)
        context.child, self._work = self, spawned.Spawned()
        self._context = context
        if self._cancelled:
            context.cancel()
        self._streams.begin(context)
        try:
            ending = contextvars.copy_context().run(self._call, tasks[assignment.kind], context)
        except BaseException as error:
            trace = traceback.format_exc() if self._interrupted else ""
            context.write(trace)
            ending = failures.interrupted(error, trace)
        # The handler's own signal handler, or an alarm that it has not cancelled, would hit a later attempt.
        signal.signal(signal.SIGTERM, self._on_sigterm)
        signal.alarm(0)
        if context._progress is not None:
            self.send_note(context, wire.PROGRESS, context._progress)
        self._context = None
        if len(ending.output) > RESULT_BYTES_MAX:
            ending = ending._replace(output=ending.output[: RESULT_BYTES_MAX + 1])
        return ending

    def _call(self, signature: Signature, context: Context) -> Ending:
        current.set(context)
        spawned.current.set(self._work)
        waits.observer.set(lambda change: self.send_note(context, wire.WAIT, change))
        try:
            self._in_handler = True
            return failures.call(signature, context)
        finally:
            self._in_handler = False

    def _has_work(self) -> bool:
        """Whether anything that the last handler has started is still running, other than shared work."""
        if not self._work.close() or any(it.is_alive() for it in self._work.library_threads or ()):
            return True
        helpers = self._helpers | spawned.SHARED.pids()
        return _has_spawned() and watchdog.has_subprocesses(os.getpid(), watchdog.with_descendants(helpers))

    def _end_work(self) -> None:
        """Gives a failed handler's work a grace period, because some of it may be cleanup. This process then exits."""
        until = lease.now() + lease.STOP_GRACE
        while self._work.is_running and lease.now() < until:
            time.sleep(spawned.POLL)

    def has_ended_subprocesses(self) -> bool:
        """Whether a stop request has sent SIGTERM, and a subprocess may have got it."""
        return not self._has_ticket() and not self._had_no_subprocess and _has_spawned()

    def _has_ticket(self) -> bool:
        return any(fcntl.ioctl(self._ticket, termios.FIONREAD, bytes(4)))

    def send_note(self, context: Context, kind: int, value: object) -> None:
        """Sends a save or progress from any thread, unless its attempt has ended."""
        with self._sending:
            if self._context is context:
                wire.write_all(self._replies, wire.encode((kind, value)))

    def _send(self, kind: int, value: object) -> None:
        with self._sending:
            wire.write_all(self._replies, wire.encode((kind, value)))

    def _watch(self) -> None:
        """Handles stop requests, forwards progress, and kills the process group when the worker is gone."""
        control = select.poll()
        control.register(self._control, select.POLLIN)
        sent_progress = None
        try:
            while True:
                if control.poll(PROGRESS_PERIOD_MS):
                    if not (command := os.read(self._control, 1)):
                        return
                    if command == wire.CANCEL:
                        self._terminate_subprocesses()
                    self._cancelled = True
                    self._interrupt_requested |= command == wire.INTERRUPT
                    if context := self._context:
                        context.cancel()
                if self._interrupt_requested and not self._interrupted and self._in_handler:
                    signal.pthread_kill(threading.main_thread().ident or 0, signal.SIGTERM)
                context = self._context
                if context and context._progress and context._progress is not sent_progress:
                    sent_progress = context._progress
                    self.send_note(context, wire.PROGRESS, sent_progress)
        finally:
            os.killpg(0, signal.SIGKILL)

    def _terminate_subprocesses(self) -> None:
        """This comes before the handler learns of the stop, or it could hit the handler's cleanup."""
        # The worker takes the ticket if this thread is late, and a subprocess may have ended of its SIGTERM since.
        has_own = _has_spawned() and watchdog.has_subprocesses(os.getpid(), self._helpers)
        self._had_no_subprocess = self._has_ticket() and not has_own
        if os.read(self._ticket, 1) and (has_own or self._helpers):
            os.killpg(0, signal.SIGTERM)

    def _on_sigterm(self, _number: int, _frame: FrameType | None) -> None:
        """Interrupts the handler if the worker asked for that.

        Any other SIGTERM is ignored. A service manager may send one to all processes, and the worker then drains.
        """
        # An exception in the middle of a message would corrupt the pipe. The control thread signals again.
        if self._interrupt_requested and self._in_handler and not self._interrupted and not self._sending.locked():
            self._interrupted = True
            raise Cancelled("the handler did not stop when asked")

    def _after_fork(self) -> None:
        """Disconnects a process that a handler has forked from the worker."""
        if self._forked:
            return
        self._forked = True
        if signal.getsignal(signal.SIGTERM) == self._on_sigterm:
            signal.signal(signal.SIGTERM, signal.SIG_DFL)
        self._sending = threading.Lock()
        null = os.open(os.devnull, os.O_RDWR)
        for descriptor in (self._requests.fileno(), self._replies, self._control):
            os.dup2(null, descriptor, inheritable=False)
        os.close(null)


def _has_spawned() -> bool:
    """Whether this process has ever started another. If not, nobody needs to search for subprocesses."""
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return bool(usage.ru_minflt + usage.ru_maxrss) or init.has_children()


def _resident_bytes() -> int:
    try:
        with open("/proc/self/statm", "rb") as statm:
            return int(statm.read().split()[1]) * resource.getpagesize()
    except FileNotFoundError:
        # macOS offers only the peak, and counts it in bytes.
        return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss


def main() -> None:
    """Exits normally, so that `atexit` functions such as those of tracing exporters run."""
    sys.exit(Child(*map(int, sys.argv[1:])).run())
