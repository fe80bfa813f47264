"""The rules of worker.proto, without a leader, threads or clocks."""

from dtask.task import Ending
from dtask.v1 import worker_pb2 as w
from dtask.worker.attempts import NEVER, Attempt, Attempts
from dtask.worker.lease import Fence

FENCE = Fence.of(90)


class Runner:
    """Writes down what it is asked for."""

    def __init__(self) -> None:
        self.said: list[tuple[str, int]] = []

    def start(self, attempt: Attempt) -> None:
        self.said.append(("start", attempt.token))

    def ask(self, attempt: Attempt) -> None:
        self.said.append(("ask", attempt.token))

    def kill(self, attempt: Attempt) -> None:
        self.said.append(("kill", attempt.token))

    def die(self, attempt: Attempt) -> None:
        self.said.append(("die", attempt.token))


def begin(slots: int = 4) -> tuple[Attempts, Runner]:
    runner = Runner()
    return Attempts(slots, FENCE, runner), runner


def open_(attempts: Attempts, token: int, now: float = 0, lease_from: float = 0, seq: int = 1, ms: int = 0) -> None:
    attempts.open(now, 0, w.AttemptAssignment(token=token, run_timeout_ms=ms), lease_from, seq)


def end(attempts: Attempts, token: int, succeeded: bool = True) -> None:
    attempts.ended(attempts.running[token], Ending(succeeded, b"1"), 0)


def outcome(attempts: Attempts, token: int) -> int:
    return attempts.ended_[token][0].outcome


def test_fences_are_those_of_the_documentation() -> None:
    assert Fence.of(90) == (72, 77, 78)
    assert Fence.of(15) == (9, 12, 13)


def test_lease_is_asked_killed_and_paid_with_the_process() -> None:
    attempts, runner = begin()
    open_(attempts, 7, lease_from=10)
    attempts.expire(81.9)
    assert runner.said == [("start", 7)]
    for now in (82, 87, 87.5):
        attempts.expire(now)
    assert runner.said[1:] == [("ask", 7), ("kill", 7), ("die", 7)]


def test_lease_counts_from_the_sending_of_what_was_answered() -> None:
    attempts, runner = begin()
    open_(attempts, 7, lease_from=0, seq=1)
    attempts.extend(now=30, sent=20, seq=1, extends=[7])
    assert attempts.guarded_until() == 20 + 78
    attempts.expire(91.9)
    assert runner.said == [("start", 7)]
    attempts.expire(92)
    assert runner.said[-1] == ("ask", 7)


def test_answer_to_an_older_heartbeat_says_nothing_about_newer_attempts() -> None:
    attempts, runner = begin()
    open_(attempts, 7, seq=5)
    attempts.extend(now=1, sent=1, seq=4, extends=[])
    assert runner.said == [("start", 7)]
    attempts.extend(now=2, sent=2, seq=5, extends=[])
    assert runner.said[-1] == ("ask", 7)
    end(attempts, 7)
    assert attempts.tokens() == [], "its result is forgotten"


def test_acknowledged_range_leaves_what_was_not_reported() -> None:
    attempts, _ = begin()
    for token in (1, 2, 3):
        open_(attempts, token)
        end(attempts, token)
    attempts.unsent.pop(1)
    attempts.unsent.pop(3)
    attempts.acknowledged([(1, 1_000_000)])
    assert attempts.tokens() == [2]


def test_stronger_reason_decides_the_outcome() -> None:
    attempts, runner = begin()
    open_(attempts, 7, ms=1_000)
    attempts.expire(1)
    attempts.stop(2, 7, w.STOP_REASON_CANCELLED)
    attempts.stop_all(3)
    end(attempts, 7)
    assert outcome(attempts, 7) == w.ATTEMPT_OUTCOME_CANCELLED
    assert runner.said.count(("ask", 7)) == 1


def test_killed_handler_that_lives_is_killed_again() -> None:
    attempts, runner = begin()
    open_(attempts, 7)
    attempts.stop(0, 7, w.STOP_REASON_TERMINATED)
    for now in (0, 0.5, 1, 2):
        attempts.expire(now)
    assert runner.said.count(("kill", 7)) == 3


def test_late_attempt_is_handed_back() -> None:
    attempts, runner = begin()
    open_(attempts, 7, now=72, lease_from=0)
    assert runner.said == [] and outcome(attempts, 7) == w.ATTEMPT_OUTCOME_INTERRUPTED


def test_nothing_is_due_when_nothing_runs() -> None:
    attempts, _ = begin()
    assert attempts.guarded_until() == NEVER
    open_(attempts, 7)
    end(attempts, 7)
    attempts.extend(1, 1, 1, [7])
    assert attempts.due == NEVER


def test_only_a_declined_attempt_is_reported_as_not_started_and_never_by_the_watchdog() -> None:
    attempts, _ = begin()
    open_(attempts, 1, now=72)
    open_(attempts, 2)
    assert attempts.unsent[1].not_started
    [running] = attempts.exit_reports(0)
    assert (running.token, running.outcome, running.not_started) == (2, w.ATTEMPT_OUTCOME_INTERRUPTED, False)
    assert running.HasField("started_at_us")


def test_report_of_a_stopped_attempt_is_kept_until_it_is_sent_even_without_a_lease() -> None:
    attempts, _ = begin()
    open_(attempts, 7, ms=1_000)
    attempts.expire(1)
    attempts.extend(now=20, sent=20, seq=1, extends=[])
    end(attempts, 7)
    attempts.extend(now=21, sent=21, seq=2, extends=[])
    assert attempts.unsent.pop(7).outcome == w.ATTEMPT_OUTCOME_TIMED_OUT and attempts.tokens() == [7]
    attempts.extend(now=22, sent=22, seq=3, extends=[])
    assert attempts.tokens() == []
