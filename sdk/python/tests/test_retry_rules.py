"""Each retry rule against each way of wrapping an exception, and the class that is reported for it."""

import asyncio
import builtins
import importlib.util
import socket
import sys
from collections import Counter

import pytest

import dtask
from dtask.testing import inline, run

Group = builtins.BaseExceptionGroup
RULES = {"retries": 1, "retry_delay": "1ms", "retry_on": OSError, "no_retry_on": PermissionError}
app = dtask.App(exact_values=True)
calls = Counter()


class CardDeclined(dtask.Fail):
    pass


def second_copy(module):
    spec = importlib.util.spec_from_file_location(f"vendored.{module.__name__}", module.__file__)
    copy = sys.modules[spec.name] = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(copy)
    return copy


copied = second_copy(dtask.errors)
# The error, the number of calls if the first 2 raise it, and the class that fails the task.
ERRORS = {
    "Fail": (lambda: dtask.Fail("Declined: no funds"), 1, "dtask.Fail"),
    "subclass of Fail": (lambda: CardDeclined("Visa: no funds"), 1, f"{__name__}.CardDeclined"),
    "no_retry_on": (PermissionError, 1, "PermissionError"),
    "outside retry_on": (KeyError, 1, "KeyError"),
    "retry_on": (socket.gaierror, 2, "socket.gaierror"),
    "Retry": (lambda: dtask.Retry("1ms"), 2, "dtask.Retry"),
    "Again": (lambda: dtask.Again("1ms"), 3, None),
    "copy of Fail": (copied.Fail, 1, "dtask.Fail"),
    "copy of Again": (lambda: copied.Again("1ms"), 3, None),
}


def throw(error):
    raise error


async def direct(error):
    raise error


async def in_task_group(work):
    async with asyncio.TaskGroup() as group:
        group.create_task(asyncio.sleep(60))
        group.create_task(work)


WRAPPERS = {
    "none": direct,
    "thread in gather": lambda it: asyncio.gather(asyncio.to_thread(throw, it)),
    "task group": lambda it: in_task_group(direct(it)),
    "nested groups": lambda it: in_task_group(in_task_group(direct(it))),
    "beside a cancellation": lambda it: direct(Group("", [asyncio.CancelledError(), it])),
    "beside Again": lambda it: direct(Group("", [dtask.Again(0), it])),
}


async def body(error: str, wrapper: str) -> None:
    calls[id := dtask.Context.current().task_id] += 1
    if calls[id] < 3:
        await WRAPPERS[wrapper](ERRORS[error][0]())


plain = app.task(body, **RULES)


@app.durable(**RULES)
async def in_step(flow: dtask.Flow, error: str, wrapper: str) -> None:
    try:
        await flow.step("body", body, error, wrapper)
    except dtask.Fail:
        # The error that ends the run is then a replayed one.
        await flow.sleep("pause", "1ms")
        raise


@app.durable(**RULES)
async def outside_steps(flow: dtask.Flow, error: str, wrapper: str) -> None:
    await body(error, wrapper)


@app.durable
async def parent(flow: dtask.Flow) -> str:
    try:
        await flow.call("child", plain.call("retry_on", "none"))
    except dtask.TaskFailed as error:
        return error.error_class


@app.durable
async def uncaught(flow: dtask.Flow, is_child: bool, is_replayed: bool) -> None:
    try:
        how = "no_retry_on" if is_child else "subclass of Fail", "none"
        await (flow.call("child", plain.call(*how)) if is_child else flow.step("body", body, *how))
    except Exception:
        if is_replayed:
            await flow.sleep("pause", "1ms")
        raise


@app.task
def hook(outcome: dtask.Outcome) -> list:
    return [outcome.error_class, outcome.exception]


@app.task
def clean() -> list:
    return [it.error_class for it in dtask.Context.current().upstreams.values()]


@pytest.fixture(scope="module")
def worker(dtask_scheduler):
    with dtask_scheduler.working(app):
        yield


def failure_of(job):
    try:
        job.result(60)
    except dtask.TaskFailed as error:
        return error


def ending(error, **options):
    return run(dtask.App().task("throw", retries=0, **options)(lambda: throw(error)))


@pytest.mark.parametrize("wrapper", WRAPPERS)
@pytest.mark.parametrize("task", [plain, in_step, outside_steps], ids=lambda it: it.type)
def test_rule_applies_through_a_wrapper(worker, task, wrapper):
    jobs = app.client.submit_many(task.call(it, wrapper) for it in ERRORS)
    failures = [failure_of(it) for it in jobs]
    assert [calls[it.id] for it in jobs] == [count for _, count, _ in ERRORS.values()]
    assert [it and it.error_class for it in failures] == [name for *_, name in ERRORS.values()]
    assert [it.exception for it in failures[:5]] == [None, "CardDeclined", "PermissionError", "KeyError", "gaierror"]
    assert failures[0].error.startswith("Declined: no funds")


def test_most_severe_member_and_longest_delay_decide():
    members = [dtask.Again(1), dtask.Again(9), OSError(), dtask.Retry(), dtask.Retry(5), dtask.Retry(2), copied.Fail()]
    assert ending(Group("", members[:2])).again_after == 9
    assert ending(Group("", members[:3])).error_class == "OSError"
    assert ending(Group("", members[:6])).retry_after == 5
    final = ending(Group("", members))
    assert not final.retryable and "OSError" in final.log


def test_rule_may_name_the_class_of_the_group():
    assert ending(Group("", [KeyError()]), retry_on=Group).retryable
    assert not ending(Group("", [KeyError()]), no_retry_on=Group).retryable
    assert not ending(Group("", [dtask.Fail()]), retry_on=Group).retryable
    assert ending(Group("", [dtask.Retry()]), no_retry_on=Exception).retryable


def test_retry_reports_the_member_of_a_group_that_caused_it():
    retry = dtask.Retry(1)
    retry.__cause__ = Group("", [KeyError(7)])
    ended = ending(retry, retry_on=())
    assert (ended.error, ended.error_class, ended.retry_after) == ("KeyError: 7", "KeyError", 1)


def test_rule_matches_a_class_whose_module_was_loaded_twice_but_not_a_namesake():
    limit = asyncio.LimitOverrunError
    assert not ending(second_copy(asyncio.exceptions).LimitOverrunError("", 0), no_retry_on=limit).retryable
    assert ending(type(limit.__name__, (Exception,), {})(), no_retry_on=limit).retryable


@pytest.mark.parametrize("link", ["__cause__", "__context__"])
@pytest.mark.parametrize("hidden", ["Fail", "no_retry_on", "retry_on", "Retry", "Again"])
def test_rule_of_a_cause_does_not_apply(hidden, link):
    error = KeyError() if hidden == "retry_on" else OSError()
    setattr(error, link, ERRORS[hidden][0]())
    ended = run(dtask.App().task(hidden + link, **RULES)(lambda: throw(error)))
    assert ended.attempts == (1 if hidden == "retry_on" else 2)


def check_class_in_workflow():
    job = dtask.steps(
        dtask.step("load", plain.call("retry_on", "none")),
        dtask.step("clean", clean.call(), after="load", on_upstream_failure="only"),
    ).submit(on_failure=hook)
    assert failure_of(job).error_class == "socket.gaierror"
    assert app.client.output(app.client.steps(job.id)["clean"].execution) == ["socket.gaierror"]
    return job.id


def test_class_reaches_hooks_upstreams_parents_and_the_journal(worker):
    hook_id = next(app.client.list(prefix=f"{check_class_in_workflow()}~on_")).id
    assert app.client.result(hook_id, 60) == ["socket.gaierror", "gaierror"]
    assert parent.submit().result(60) == "socket.gaierror"
    failure_of(job := in_step.submit("no_retry_on", "task group"))
    assert "PermissionError" in [it.error_class for it in app.client.journal(job.id)]


@pytest.mark.parametrize("is_replayed", [False, True])
def test_uncaught_error_of_a_step_or_child_has_a_class(worker, is_replayed):
    classes = [failure_of(uncaught.submit(is_child, is_replayed)).error_class for is_child in (False, True)]
    assert classes == [f"{__name__}.CardDeclined", "dtask.TaskFailed"]


def test_inline_reports_the_same_classes():
    with inline(app) as tasks:
        check_class_in_workflow()
        assert app.client.result(tasks[-1].id) == ["socket.gaierror", "gaierror"]


def test_name_is_guessed_only_without_a_class():
    def name(error_class, error="Visa: no"):
        return dtask.Outcome("a", "b", "failed", "error", error, error_class=error_class).exception

    assert {name(it) for it in ("Error", "Fail", "dtask::Failure", "panic")} == {None}
    assert {name(it) for it in ("Late", "a::b::Late<c::D>", "a.f.<locals>.Late")} == {"Late"}
    assert (name(""), name("", "Visa: no (error class: Late)")) == ("Visa", "Late")
