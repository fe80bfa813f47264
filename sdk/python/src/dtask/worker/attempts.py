"""All attempts that a worker holds: running, or ended and not acknowledged. It decides; a `Runner` does.

Nothing here knows of connections, threads or clocks: times are arguments. The rules are those of worker.proto.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, Protocol

from dtask.task import Ending
from dtask.v1 import worker_pb2 as w
from dtask.worker.lease import STOP_GRACE, Fence
from dtask.worker.output import Output
from dtask.worker.tokens import SeenTokens

# Of two reasons to stop, the one that permits less afterwards wins.
_STRENGTH = {
    w.ATTEMPT_OUTCOME_CANCELLED: 4,
    w.ATTEMPT_OUTCOME_TIMED_OUT: 3,
    w.ATTEMPT_OUTCOME_LOST: 2,
    w.ATTEMPT_OUTCOME_INTERRUPTED: 1,
}
_WHY = {
    w.ATTEMPT_OUTCOME_CANCELLED: "stopped on request",
    w.ATTEMPT_OUTCOME_TIMED_OUT: "the task's timeout or deadline passed",
    w.ATTEMPT_OUTCOME_LOST: "the lease expired before the handler finished",
    w.ATTEMPT_OUTCOME_INTERRUPTED: "the worker shut down",
}
_STOPS = {
    w.STOP_REASON_CANCELLED: (w.ATTEMPT_OUTCOME_CANCELLED, STOP_GRACE),
    w.STOP_REASON_TIMED_OUT: (w.ATTEMPT_OUTCOME_TIMED_OUT, STOP_GRACE),
    w.STOP_REASON_TERMINATED: (w.ATTEMPT_OUTCOME_CANCELLED, 0.0),
}
# The leader stops extending a stopped attempt's lease, but keeps the attempt open until it gets one of these outcomes.
_STOP_OUTCOMES = (w.ATTEMPT_OUTCOME_CANCELLED, w.ATTEMPT_OUTCOME_TIMED_OUT)
# The class of a failure without an exception, such as a crash. Without a class, clients would guess one from the text.
# It is not dtask.Fail, which tells the cluster that the handler knew its outcome.
_PLAIN_FAILURE = "Error"
RESULT_BYTES_MAX = 1 << 20
# More than a leader has under way to one worker.
EARLY_STOPS_MAX = 1_024
# A handler in a thread is killed by an exception, which it may catch: then it gets another one.
KILL_AGAIN = 1.0
# How long after the last moment the process ends itself, if a handler still lives.
LAST_MOMENT = 0.5
# Each save is written to the log of the cluster.
SAVE_PERIOD = 10.0
PROGRESS_PER_FRAME = 10_000
PROGRESS_BYTES_PER_FRAME = 256 << 10

NEVER = float("inf")


class Attempt:
    """An attempt whose handler runs."""

    __slots__ = (
        "token", "assignment", "lease_from", "named_from", "timeout_at", "started_us", "output",
        "outcome", "kill_at", "fenced", "forgotten", "context", "handle", "sent_save", "save_at", "sent_progress",
        "returned_at", "kills", "waiting", "waits", "spawned", "progress_at", "is_urgent", "ending",
    )  # fmt: skip

    def __init__(self, assignment: w.AttemptAssignment, lease_from: float, named_from: int, timeout_at: float) -> None:
        self.token = assignment.token
        self.assignment = assignment
        self.lease_from = lease_from
        """The sending of the newest answered Hello or Heartbeat that covers this token."""
        self.named_from = named_from
        """The first heartbeat that names it: an answer to an older one says nothing about it."""
        self.timeout_at = timeout_at
        self.started_us = 0
        self.output: Output | None = None
        self.outcome: w.AttemptOutcome | None = None
        """What will be reported, once somebody wants it to end."""
        self.kill_at = NEVER
        self.ending: Ending | None = None
        """How the handler has failed by itself, while the runner waits for its other work. A later stop is moot."""
        self.kills = 0
        """How often the runner has tried to kill the handler."""
        self.returned_at = -NEVER
        """When the handler returned; set by the runner."""
        self.waiting = False
        """Set by a runner that cannot invoke the handler yet. It calls `Attempts.begin` when it can."""
        self.waits = 0
        """The number of other tasks that the handler is waiting for."""
        self.spawned: Any = None
        """The runner's record of the work that the handler has started elsewhere."""
        self.is_urgent = False
        """The attempt is terminated or the worker shuts down, so cleanup gets no time after the kill."""
        self.fenced = False
        self.forgotten = False
        self.context: Any = None
        """Both belong to the runner."""
        self.handle: Any = None
        self.sent_save: bytes | None = None
        self.sent_progress: tuple[int, str, bytes] | None = None
        """What this session's leader has been told."""
        self.save_at = 0.0
        """No save leaves before then."""
        self.progress_at = 0.0
        """When its progress was last sent."""

    def write(self, text: str) -> None:
        """Adds to its log; from any thread."""
        self.write_bytes(text.encode(errors="replace"))

    def count_wait(self, change: int) -> None:
        self.waits += change

    def write_bytes(self, data: bytes) -> None:
        """Adds the output of a child process to the log."""
        if self.output is None:
            self.output = Output()
        self.output.write_bytes(data)


def describe(attempt: Attempt) -> str:
    """Names an attempt in a log line."""
    it = attempt.assignment
    return f"task {it.task_id} (type {it.kind}, run {it.run}, attempt {it.attempt})"


class Runner(Protocol):
    """Runs handlers, and reports each end by `Attempts.ended`."""

    def start(self, attempt: Attempt) -> None: ...
    def ask(self, attempt: Attempt) -> None:
        """Asks the handler to end."""

    def kill(self, attempt: Attempt) -> None:
        """Ends the handler without asking, as far as that is possible."""

    def die(self, attempt: Attempt) -> None:
        """Ends the whole process: the handler lives, and its lease is over."""


class Attempts:
    """The attempts of one worker."""

    def __init__(self, slots: int, fence: Fence, runner: Runner) -> None:
        self.slots, self.fence = slots, fence
        self.running: dict[int, Attempt] = {}
        self.ended_: dict[int, tuple[w.AttemptReport, int]] = {}
        """Not acknowledged: each with the first heartbeat that names it."""
        self.started: list[Attempt] = []
        """Not announced yet."""
        self.unsent: dict[int, w.AttemptReport] = {}
        """Of `ended_`, what was not reported in this session."""
        self.due = NEVER
        """Not later than the first moment at which `expire` has something to do."""
        self._runner = runner
        self._seen = SeenTokens()
        self._early: dict[int, w.AttemptOutcome] = {}

    def tokens(self) -> list[int]:
        """Every token that is held."""
        return [*self.running, *self.ended_]

    def open(
        self,
        now: float,
        now_us: int,
        assignment: w.AttemptAssignment,
        lease_from: float,
        seq: int,
        refusal: tuple[w.AttemptOutcome, str] | None = None,
    ) -> None:
        """Starts an assignment, or hands it back (rule 1): with `refusal` if the worker takes nothing new."""
        token = assignment.token
        if token in self._seen:
            return
        self._seen.add(token)
        early = self._early.pop(token, None) if self._early else None
        if early is not None:
            return self._decline(token, early, "stopped before the worker received the assignment", seq, now_us)
        if refusal is not None:
            return self._decline(token, *refusal, seq, now_us)
        if len(self.running) >= self.slots:
            return self._decline(token, w.ATTEMPT_OUTCOME_INTERRUPTED, "no free slot", seq, now_us)
        if now >= lease_from + self.fence.ask:
            return self._decline(token, w.ATTEMPT_OUTCOME_INTERRUPTED, "the lease had already expired", seq, now_us)
        timeout = assignment.run_timeout_ms
        attempt = Attempt(assignment, lease_from, seq, now + timeout / 1000 if timeout else NEVER)
        self.running[token] = attempt
        self.due = min(self.due, self._due(attempt))
        attempt.started_us = now_us
        self._runner.start(attempt)
        if attempt.waiting:
            attempt.timeout_at = NEVER
        else:
            self.started.append(attempt)

    def begin(self, now: float, now_us: int, attempt: Attempt) -> bool:
        """Starts the timeout of a waiting attempt. Returns False if its lease no longer allows it to start."""
        if now >= attempt.lease_from + self.fence.ask:
            return False
        timeout = attempt.assignment.run_timeout_ms
        attempt.waiting, attempt.started_us = False, now_us
        attempt.timeout_at = now + timeout / 1000 if timeout else NEVER
        self.due = min(self.due, self._due(attempt))
        self.started.append(attempt)
        return True

    def ended(self, attempt: Attempt, ending: Ending, now_us: int) -> w.AttemptReport | None:
        """Records that the handler has ended, and returns its report; None if it was recorded before."""
        if self.running.get(attempt.token) is not attempt:
            return None
        del self.running[attempt.token]
        # A handler that blocks the event loop returns before `expire` can notice its timeout.
        if attempt.outcome is None and attempt.returned_at >= attempt.timeout_at:
            attempt.outcome = w.ATTEMPT_OUTCOME_TIMED_OUT
        report = self._report(attempt, ending, now_us)
        if attempt.waiting:
            report.ClearField("started_at_us")
            if report.outcome not in _STOP_OUTCOMES:
                report.outcome, report.not_started = w.ATTEMPT_OUTCOME_INTERRUPTED, True
                report.error = "no child process was ready to run the handler"
        if not attempt.forgotten or report.outcome in _STOP_OUTCOMES:
            self._keep(report, attempt.named_from)
        return report

    def exit_reports(self, now_us: int) -> list[w.AttemptReport]:
        """The reports that become true once this process has exited, for the watchdog to deliver."""
        reports = []
        for attempt in self.running.values():
            ending = attempt.ending or Ending(False, error="the worker process exited to stop the handler")
            report = self._report(attempt, ending, now_us)
            if attempt.outcome is None and attempt.ending is None:
                report.outcome = w.ATTEMPT_OUTCOME_INTERRUPTED
                report.error = "the worker process exited because the handler of another task did not stop"
            reports.append(report)
        # Only the worker itself may assert that a handler was never invoked.
        return reports + [report for report, _ in self.ended_.values() if not report.not_started]

    def adopt(self, reports: Iterable[w.AttemptReport], seq: int) -> None:
        """Takes over the `exit_reports` of a worker that has exited. Heartbeat `seq` is the first to name them."""
        for report in reports:
            self._seen.add(report.token)
            self._keep(report, seq)

    def _report(self, attempt: Attempt, ending: Ending, now_us: int) -> w.AttemptReport:
        report = w.AttemptReport(token=attempt.token, started_at_us=attempt.started_us, finished_at_us=now_us)
        # Otherwise a timeout or a drain could make a permanent failure retryable.
        stop = None if attempt.ending and not attempt.forgotten else attempt.outcome
        if ending.again_after_ms is not None and stop in (None, w.ATTEMPT_OUTCOME_INTERRUPTED):
            report.outcome = w.ATTEMPT_OUTCOME_INTERRUPTED
            report.again_after_ms = ending.again_after_ms
        elif ending.awaits and stop in (None, w.ATTEMPT_OUTCOME_INTERRUPTED):
            report.outcome = w.ATTEMPT_OUTCOME_INTERRUPTED
            report.awaits.append(ending.awaits)
        elif stop is not None:
            # What ends after the request ends by the request (rule 5).
            report.outcome = stop
            error = "" if ending.diverged else ending.error
            report.error = _cut(": ".join(filter(None, (_WHY[stop], error))))
        elif ending.diverged:
            report.outcome, report.diverged, report.error = w.ATTEMPT_OUTCOME_INTERRUPTED, True, _cut(ending.error)
        elif ending.succeeded:
            report.outcome = w.ATTEMPT_OUTCOME_SUCCEEDED
            # One byte too many says as much as all of them: the leader fails the attempt for good.
            report.output = ending.output[: RESULT_BYTES_MAX + 1]
        else:
            report.outcome = w.ATTEMPT_OUTCOME_FAILED
            report.error = _cut(ending.error)
            report.error_class = _cut(ending.error_class or _PLAIN_FAILURE)
            report.not_retryable = not ending.retryable
            if ending.retry_after_ms is not None:
                report.retry_after_ms, report.retry_exactly = ending.retry_after_ms, True
        if attempt.context and (progress := attempt.context._progress):
            report.progress.percent, report.progress.note, report.progress.data = progress
        if attempt.output is not None:
            report.tail = attempt.output.tail()
        if attempt.context and attempt.context.last_save and report.outcome != w.ATTEMPT_OUTCOME_SUCCEEDED:
            report.saved = attempt.context.last_save
        return report

    def take_saves(self, now: float) -> list[w.WorkerSave]:
        """What handlers have saved and may leave by now."""
        saves = []
        for it in self.running.values():
            if it.context and it.context.last_save != it.sent_save and now >= it.save_at:
                it.sent_save, it.save_at = it.context.last_save, now + SAVE_PERIOD
                saves.append(w.WorkerSave(token=it.token, data=it.sent_save))
        return saves

    def take_progress(self, now: float) -> list[w.AttemptProgress]:
        """How far those have come of which the leader knows something else."""
        news: list[w.AttemptProgress] = []
        changed = [it for it in self.running.values() if it.context and it.context._progress != it.sent_progress]
        size = 0
        # If the changes do not fit in one frame, those that have waited longest go first.
        for it in sorted(changed, key=lambda it: it.progress_at)[:PROGRESS_PER_FRAME]:
            percent, note, data = it.sent_progress = it.context._progress
            it.progress_at = now
            news.append(w.AttemptProgress(token=it.token, percent=percent, note=note, data=data))
            if (size := size + len(note) + len(data)) >= PROGRESS_BYTES_PER_FRAME:
                break
        return news

    def stop(self, now: float, token: int, reason: w.StopReason) -> None:
        """The leader wants an attempt stopped (rule 5)."""
        outcome, grace = _STOPS.get(reason, _STOPS[w.STOP_REASON_CANCELLED])
        if attempt := self.running.get(token):
            attempt.is_urgent |= not grace
            self._ask(attempt, outcome, now + grace)
        elif token not in self._seen:
            self._early[token] = outcome
            if len(self._early) > EARLY_STOPS_MAX:
                del self._early[next(iter(self._early))]

    def stop_all(self, now: float) -> None:
        """Whatever runs is handed back."""
        for attempt in list(self.running.values()):
            attempt.is_urgent = True
            self._ask(attempt, w.ATTEMPT_OUTCOME_INTERRUPTED, now + STOP_GRACE)

    def extend(self, now: float, sent: float, seq: int, extends: Iterable[int]) -> None:
        """A leader answered what was sent then: these tokens are still ours, the others named there are not (rule 4)."""
        extended = frozenset(extends)
        for attempt in list(self.running.values()):
            if attempt.token in extended:
                attempt.lease_from = max(attempt.lease_from, sent)
            elif attempt.named_from <= seq:
                attempt.forgotten = True
                self._ask(attempt, w.ATTEMPT_OUTCOME_LOST, now + STOP_GRACE)
        for token, (report, named_from) in list(self.ended_.items()):
            awaited = token in self.unsent and report.outcome in _STOP_OUTCOMES
            if token not in extended and named_from <= seq and not awaited:
                del self.ended_[token]
        self.due = min(map(self._due, self.running.values()), default=NEVER)

    def joined(self, fence: Fence) -> None:
        """A session stands: everything is told anew (rule 2)."""
        self.fence = fence
        self.started = [attempt for attempt in self.running.values() if not attempt.waiting]
        for attempt in self.started:
            attempt.sent_save = attempt.sent_progress = None
        self.unsent = {token: report for token, (report, _) in self.ended_.items()}
        self.due = min(map(self._due, self.running.values()), default=NEVER)

    def acknowledged(self, ranges: Iterable[tuple[int, int]]) -> None:
        """Reports that were sent and lie in these ranges, both ends included, are done with."""
        for first, last in ranges:
            few = last - first < len(self.ended_)
            for token in range(first, last + 1) if few else [one for one in self.ended_ if first <= one <= last]:
                if token not in self.unsent:
                    self.ended_.pop(token, None)

    def expire(self, now: float) -> None:
        """Does what time asks for: leases (rule 3), run timeouts, and the end of each grace."""
        if now < self.due:
            return
        for attempt in list(self.running.values()):
            if now < self._due(attempt):
                continue
            if attempt.fenced:
                self._runner.die(attempt)
            elif now >= attempt.lease_from + self.fence.kill:
                self._ask(attempt, w.ATTEMPT_OUTCOME_LOST, now)
                attempt.fenced = True
                self._runner.kill(attempt)
            elif now >= attempt.kill_at:
                attempt.kill_at = now + KILL_AGAIN
                attempt.kills += 1
                self._runner.kill(attempt)
            elif now >= attempt.lease_from + self.fence.ask:
                self._ask(attempt, w.ATTEMPT_OUTCOME_LOST, attempt.lease_from + self.fence.kill)
            else:
                self._ask(attempt, w.ATTEMPT_OUTCOME_TIMED_OUT, now + STOP_GRACE)
        self.due = min(map(self._due, self.running.values()), default=NEVER)

    def guarded_until(self) -> float:
        """When the watchdog must have killed the process, unless it hears of something later."""
        leases = (attempt.lease_from for attempt in self.running.values())
        return min(leases, default=NEVER) + self.fence.guard

    def _due(self, attempt: Attempt) -> float:
        kill = attempt.lease_from + self.fence.kill
        if attempt.fenced:
            return kill + LAST_MOMENT
        if attempt.outcome is not None:
            return min(kill, attempt.kill_at)
        return min(attempt.lease_from + self.fence.ask, attempt.timeout_at)

    def _ask(self, attempt: Attempt, outcome: w.AttemptOutcome, kill_at: float) -> None:
        asked = attempt.outcome is not None
        attempt.kill_at = min(attempt.kill_at, kill_at)
        if attempt.outcome is None or _STRENGTH[outcome] > _STRENGTH[attempt.outcome]:
            attempt.outcome = outcome
        self.due = min(self.due, self._due(attempt))
        if not asked:
            self._runner.ask(attempt)

    def _decline(self, token: int, outcome: w.AttemptOutcome, why: str, seq: int, now_us: int) -> None:
        report = w.AttemptReport(token=token, finished_at_us=now_us, error=why)
        report.outcome = outcome
        report.not_started = outcome == w.ATTEMPT_OUTCOME_INTERRUPTED
        self._keep(report, seq)

    def _keep(self, report: w.AttemptReport, named_from: int) -> None:
        self.ended_[report.token] = (report, named_from)
        self.unsent[report.token] = report


def _cut(text: str) -> str:
    """At most 4 KiB: the end is cut by the leader otherwise, and says most."""
    return text.encode(errors="replace")[:4_096].decode(errors="ignore")
