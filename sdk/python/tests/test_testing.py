"""A task in a test runs as a worker would run it: `dtask.testing.run`, and with it the handling of payloads and errors."""

import asyncio
import logging
import time
from dataclasses import dataclass

import dtask
import pytest
from dtask.testing import run, run_async

app = dtask.App()
calls: list[int] = []


@dataclass
class Size:
    width: int


@app.task(retries=2)
def grow(size: Size, by: int = 1) -> Size:
    return Size(size.width + by)


@app.task()
async def nap(seconds: float) -> str:
    await asyncio.sleep(seconds)
    return "slept"


@app.task()
def work(context: dtask.Context) -> None:
    while True:
        context.sleep(0.01)


@app.task()
def cling() -> None:
    while True:
        try:
            time.sleep(0.01)
        except Exception:
            pass


@app.task(retries=4)
def third_time(context: dtask.Context) -> int:
    print("attempt", context.attempt, "of", context.task_id)
    logging.getLogger("shop").warning("careful")
    if context.attempt < 3:
        raise OSError("the disk is full")
    return context.attempt


@app.task()
async def hopeless() -> None:
    raise dtask.Fail("no such customer")


def test_calling_a_task_runs_the_function_here() -> None:
    assert grow(Size(1), by=2) == Size(3)


def test_arguments_and_result_are_what_the_annotations_say() -> None:
    ended = run(grow, {"size": Size(4)})
    assert (ended.outcome, ended.value, ended.attempts) == ("succeeded", Size(5), 1)


def test_failure_is_retried_and_the_log_is_kept() -> None:
    ended = run(third_time)
    assert (ended.outcome, ended.value, ended.attempts) == ("succeeded", 3, 3)
    assert "attempt 3 of test-third_time\nWARNING shop: careful\n" in ended.log


def test_failure_has_a_short_error_and_a_traceback_in_the_log() -> None:
    ended = run(third_time, retries=0)
    assert (ended.outcome, ended.error, ended.retryable) == ("failed", "OSError: the disk is full", True)
    assert "Traceback (most recent call last)" in ended.log and 'raise OSError("the disk is full")' in ended.log
    assert "dtask/task.py" not in ended.log, "the traceback begins in the user's code"


def test_fail_is_not_retried() -> None:
    ended = run(hopeless)
    assert (ended.outcome, ended.error, ended.retryable, ended.attempts) == ("failed", "no such customer", False, 1)


def test_wrong_payload_is_retryable() -> None:
    call = grow.call(Size(1))
    object.__setattr__(call, "payload", b'{"size": {"width": "wide"}}')
    context = dtask.Context(
        task_id="t", task_name="t", type="grow", run=1, attempt=1, token=1, body=call.payload, scheduled_for_us=0,
        started_us=0, timeout_ms=0, write=lambda _: None,
    )  # fmt: skip
    ending = grow.signature.call(context)
    assert not ending.succeeded and ending.retryable
    assert "size: width: expected int, found 'wide'" in ending.error


def test_call_that_does_not_fit_is_refused_where_it_is_made() -> None:
    with pytest.raises(TypeError, match="missing a required argument: 'size'"):
        grow.call()  # type: ignore[call-arg]


def test_timeout_ends_a_coroutine() -> None:
    ended = run(nap, {"seconds": 30}, timeout="100ms", retries=1)
    assert (ended.outcome, ended.attempts, ended.retryable) == ("timed_out", 2, True)


def test_cancel_ends_a_thread_that_looks_for_it() -> None:
    begun = time.monotonic()
    ended = run(work, cancel_after=0.1)
    assert (ended.outcome, ended.retryable) == ("cancelled", False)
    assert time.monotonic() - begun < 2


def test_thread_that_ignores_its_cancel_is_killed_after_the_grace() -> None:
    begun = time.monotonic()
    assert run(cling, cancel_after=0.1).outcome == "cancelled"
    assert 5 < time.monotonic() - begun < 8


def test_tests_may_be_coroutines() -> None:
    async def both() -> list[str]:
        ended = await asyncio.gather(run_async(nap, {"seconds": 0.2}), run_async(hopeless))
        return [one.outcome for one in ended]

    assert asyncio.run(both()) == ["succeeded", "failed"]


def test_second_task_of_a_type_is_refused() -> None:
    with pytest.raises(ValueError, match="already"):
        app.task("grow")(lambda: None)
