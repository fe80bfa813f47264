"""Steps, saved data and `Again`: without a scheduler, and with one whose time skips."""

from collections.abc import Iterator
from datetime import datetime, timezone

import dtask
import pytest
from dtask.testing import Scheduler, run

app = dtask.App()
calls: list[str] = []


@app.task(retries=0)
def poll(context: dtask.Context) -> int:
    context.save((context.saved or 0) + 1)
    if context.saved < 3:
        raise dtask.Again("1h")
    return context.saved


@app.task(retries=0, owner="books")
async def double(context: dtask.Context) -> int:
    calls.append(context.step)
    if calls == ["first", "second"]:
        raise RuntimeError("once")
    return 2 * sum(it.value for it in context.upstreams.values()) or 1


@pytest.fixture(scope="module")
def scheduler() -> Iterator[Scheduler]:
    with Scheduler(clock=datetime(2026, 1, 1, tzinfo=timezone.utc)) as scheduler, scheduler.working(app):
        yield scheduler


def test_again_waits_as_asked_and_costs_no_retry(scheduler: Scheduler) -> None:
    with dtask.Client(scheduler.address) as client:
        polled = client.submit(poll.call())
        after = client.submit(double.call(), after_task=polled.id)
        scheduler.skip("119m")
        assert client.get(polled.id).status == "waiting"
        scheduler.skip("2m")
        assert (polled.result(30), after.result(30)) == (3, 6)


def test_retry_goes_on_at_the_failed_step(scheduler: Scheduler) -> None:
    calls.clear()
    both = dtask.steps(dtask.step("first", double.call()), dtask.step("second", double.call(), after="first"))
    with dtask.Client(scheduler.address) as client:
        task = client.submit(both)
        with pytest.raises(dtask.TaskFailed):
            task.result(30)
        client.retry(task.id)
        assert task.result(30) == 2
        assert calls == ["first", "second", "second"]
        assert client.output(client.steps(task.id)["second"].execution) == 2


def test_options_arrive(scheduler: Scheduler) -> None:
    with dtask.Client(scheduler.address) as client:
        sent = client.submit(poll.call(), deadline="1h", queue_timeout=60, require={"gpu": "a100"}, slots=2)
        task = client.get(sent.id).message
        assert (task.deadline, task.queue_timeout, task.require, task.slots) == (3_600_000, 60_000, {"gpu": "a100"}, 2)


def test_broadcast_has_its_results_in_its_steps(scheduler: Scheduler) -> None:
    with dtask.Client(scheduler.address) as client:
        sent = client.submit(double.call(), broadcast=True)
        with pytest.raises(TypeError, match=r"client.steps\(id\)"):
            sent.result(30)
        assert [client.output(step.execution) for step in client.steps(sent.id).values()] == [1]


def test_word_may_have_hyphens_and_a_wrong_one_is_told_the_right_ones() -> None:
    assert poll.call().spec("", delivery="at-most-once") == poll.call().spec("", delivery="at_most_once")
    with pytest.raises(ValueError, match="expected one of at_least_once, at_most_once$"):
        poll.call().spec("", delivery="once")


@pytest.mark.parametrize("option", ["require", "prefer", "notify", "tags"])
def test_string_for_a_dict_is_told_the_shape(option: str) -> None:
    with pytest.raises(TypeError, match=f"for example, {option}={{"):
        poll.call().spec("", **{option: "a=b"})


def test_step_drops_no_option_in_silence() -> None:
    with pytest.raises(TypeError, match="'deadline' is not a step option"):
        dtask.step("a", poll.options(deadline="1h").call())


def test_run_gives_and_takes_what_a_cluster_would() -> None:
    ended = run(poll, saved=1)
    assert (ended.outcome, ended.again_after, ended.saved) == ("again", 3_600, 2)
    assert run(double, upstreams={"a": 20, "b": 1}).value == 42


def test_result_that_was_not_handed_on_is_not_taken_for_none() -> None:
    with pytest.raises(dtask.Fail, match=r"client.output\(7\)"):
        _ = dtask.Upstream("succeeded", 7).value
