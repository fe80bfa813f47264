"""The retries and the timeout of a single step."""

from typing import Any

from ..case import Case, check
from ..flow import DECLINED, DIVERGES, Operation, Replay, replay_all
from ..journal import Entry
from .durable import awaits, despite, fails_permanently, fails_retryably, failure, key, pending, result, returns, step


def failing(retries: int, **options: Any) -> Operation:
    return step("a", fail="retryable", retries=retries, **options)


def hanging(**options: Any) -> Operation:
    return step("a", wait_ms=60_000, timeout_ms=200, catch=True, **options)


def timer(number: int, ms: int = 1000) -> Entry:
    return pending("timer", f"a/retry-{number}", ms)


def elapsed(count: int) -> list[Entry]:
    return [Entry("timer", f"a/retry-{number + 1}") for number in range(count)]


def delay(name: str, number: int, ms: int, **options: Any) -> Replay:
    """The case in which the try with this number fails, and the last one must follow after `ms`."""
    wait = timer(number, ms)
    return Replay(name, [failing(number, **options)], awaits(wait.name), elapsed(number - 1), ["a"], writes=[wait])


RETRIES = [
    Replay(
        "a failed try is logged, and cannot be caught",
        despite(failing(1, catch=True)),
        awaits("a/retry-1"),
        runs=["a"],
        writes=[timer(1)],
        logs=DECLINED,
    ),
    delay("the delay doubles", 3, 1200, retry_delay_ms=300),
    delay("the delay stops at 5 minutes, and does not overflow", 1100, 300_000),
    delay("a delay of 0 stays", 1100, 0, retry_delay_ms=0),
    delay("a longer first delay stays", 2, 400_000, retry_delay_ms=400_000),
    delay("an error names a long delay", 2, 900_000, fail_delay_ms=900_000),
    delay("an error names a delay of 0", 2, 0, fail_delay_ms=0),
    Replay(
        "the next try has the same idempotency key, and follows at once if its timer has ended",
        [step("a", retries=1, fail_times=1, key=True)],
        returns(key("a")),
        settled=elapsed(1),
        runs=["a", "a"],
        writes=[timer(1), result("a", key("a"))],
    ),
    Replay(
        "the last failure is recorded",
        [failing(2)],
        fails_permanently(DECLINED),
        elapsed(2),
        ["a"],
        writes=[failure("a")],
    ),
    Replay(
        "0 retries record the first failure",
        [failing(0, catch=True)],
        returns("caught"),
        runs=["a"],
        writes=[failure("a")],
    ),
    Replay(
        "a permanent failure is not retried",
        [step("a", fail="permanent", retries=3)],
        fails_permanently(DECLINED),
        runs=["a"],
        writes=[failure("a")],
    ),
    Replay("a step without options reads its timers", [step("a")], returns(7), [*elapsed(2), result("a", 7)]),
    Replay("a pending timer suspends", [step("a")], awaits("a/retry-2"), [*elapsed(1), timer(2)]),
    Replay("the timer of a removed step is unread", [step("b")], DIVERGES, elapsed(1)),
    Replay("a timeout without retries halts", despite(hanging()), fails_retryably(""), may_run="a"),
    Replay("a timeout is retried", [hanging(retries=1)], awaits("a/retry-1"), may_run="a", writes=[timer(1)]),
    Replay(
        "the last timeout is recorded",
        [hanging(retries=0), step("b", timeout_ms=60_000)],
        returns("caught", 1),
        runs=["b"],
        may_run="a",
        writes=[Entry("step", "a", "", "failed"), result("b")],
    ),
]


@check("durable")
async def durable_step_has_its_own_retries_and_timeout(it: Case) -> None:
    """A step with retries writes a timer after each failure or timeout, and records the last one as its failure."""
    _, session = await it.begin("flow")
    await replay_all(it, session, RETRIES)
