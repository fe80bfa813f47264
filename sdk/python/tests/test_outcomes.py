"""Hooks, unique keys, retry rules and progress. Most tests run both against a scheduler and under `inline`."""

import queue
import threading
from collections.abc import Iterator
from decimal import Decimal
from typing import Any

import pytest

import dtask
from dtask.task import PayloadMismatch
from dtask.testing import Scheduler, inline, run

app = dtask.App(exact_values=True, on_finish="record")
outcomes: queue.Queue[dtask.Outcome] = queue.Queue()
alerts: queue.Queue[str] = queue.Queue()
attempts: list[int] = []
release = threading.Event()


@app.task(queue="hooks", retries=1)
def record(outcome: dtask.Outcome) -> None:
    outcomes.put(outcome)


@app.task(queue="hooks", retries=1)
async def alert(outcome: dtask.Outcome, context: dtask.Context) -> str:
    await outcome.load()
    alerts.put(context.task_id)
    return f"{context.queue}: {outcome.exception} for {outcome.arguments['error']}"


@app.task
def double(amount: Decimal, padding: str = "") -> tuple[Decimal, str]:
    return 2 * amount, padding


@app.task(retries=2, retry_delay="1ms", retry_on=OSError, no_retry_on=[PermissionError])
def throw(error: str, context: dtask.Context) -> None:
    attempts.append(context.attempt)
    context.progress(10 * context.attempt, error, {"attempt": context.attempt})
    errors = [ConnectionError, PermissionError, KeyError, queue.Empty, dtask.Fail]
    raise next(it for it in errors if it.__name__ == error)("no luck")


@app.task(retries=2, retry_delay="1h", retry_on=())
def impatient(context: dtask.Context) -> None:
    attempts.append(context.attempt)
    try:
        raise KeyError("busy")
    except KeyError as error:
        raise dtask.Retry("1ms") from error


@app.task
def clean(context: dtask.Context) -> Any:
    return {name: [it.status, it.error] for name, it in context.upstreams.items()}


@app.task(unique="scan", on_finish=False)
def scan(context: dtask.Context) -> Any:
    with pytest.raises(dtask.Conflict, match=f"task {context.task_id} has submitted its own unique key"):
        scan.submit()
    return "held"


@app.task(retries=0)
def hold(context: dtask.Context) -> str:
    context.progress(50, "half")
    while not release.is_set():
        context.sleep(0.01)
    return context.task_id


@pytest.fixture(scope="module")
def scheduler(dtask_scheduler: Scheduler) -> Iterator[None]:
    with dtask_scheduler.working(app):
        yield


@pytest.fixture(autouse=True)
def reset(scheduler: None) -> None:
    attempts.clear()
    release.clear()


@pytest.fixture(params=["scheduler", "inline"])
def either(request: pytest.FixtureRequest) -> Iterator[None]:
    if request.param == "scheduler":
        yield
    else:
        with inline(app):
            yield


def outcome_of(job: dtask.Submitted[Any]) -> dtask.Outcome:
    while (outcome := outcomes.get(timeout=30)).task_id != job.id:
        pass
    return outcome


def failure_of(job: dtask.Submitted[Any]) -> dtask.TaskFailed:
    with pytest.raises(dtask.TaskFailed) as raised:
        job.result(30)
    return raised.value


@pytest.mark.parametrize("padding", ["", "x" * 20_000], ids=["small", "large"])
def test_hook_gets_decoded_arguments_and_result(either: None, padding: str) -> None:
    outcome = outcome_of(double.options(tags={"team": "shop"}).submit(Decimal("1.5"), padding))
    assert (outcome.type, outcome.status, outcome.reason, outcome.queue) == ("double", "succeeded", "", "default")
    assert (outcome.attempts, outcome.run, outcome.tags, outcome.exception) == (1, 1, {"team": "shop"}, None)
    assert outcome.arguments == {"amount": Decimal("1.5"), "padding": padding}
    assert outcome.result == (Decimal(3), padding)


def test_failure_hook_runs_once_after_the_last_retry_beside_the_hook_of_the_app(either: None) -> None:
    job = throw.options(on_failure=alert).submit("ConnectionError")
    outcome = outcome_of(job)
    assert (outcome.status, outcome.reason, outcome.error) == ("failed", "error", "ConnectionError: no luck")
    assert (outcome.attempts, outcome.result, attempts) == (3, None, [1, 2, 3])
    while not (hook := alerts.get(timeout=30)).startswith(f"{job.id}~on_failure."):
        pass
    assert app.client.result(hook, 30) == "hooks: ConnectionError for ConnectionError"
    assert (app.client.get(hook).message.max_retries, app.client.get(hook).message.on_finish) == (1, "")


@pytest.mark.parametrize("error", ["PermissionError", "KeyError", "Empty", "Fail"])
def test_only_the_named_exceptions_are_retried(either: None, error: str) -> None:
    assert failure_of(throw.submit(error)).exception == (None if error == "Fail" else error)
    assert attempts == [1]


def test_retry_replaces_the_backoff_uses_a_retry_and_keeps_the_cause(either: None) -> None:
    failure = failure_of(impatient.submit())
    assert (failure.exception, failure.error, attempts) == ("KeyError", "KeyError: 'busy'", [1, 2, 3])


def test_last_progress_is_kept(either: None) -> None:
    failure_of(job := throw.submit("ConnectionError"))
    assert job.progress() == dtask.Progress(30, "ConnectionError", {"attempt": 3})
    assert double.submit(Decimal(1)).progress() is None
    release.set()
    (plain := hold.options(on_finish=False).submit()).result(30)
    assert plain.progress() == dtask.Progress(50, "half")


def test_cleanup_step_gets_the_error_and_the_workflow_gets_one_hook(either: None) -> None:
    job = dtask.steps(
        dtask.step("load", throw.call("KeyError")),
        dtask.step("report", double.call(Decimal(1)), after="load"),
        dtask.step("clean", clean.call(), after=["load", "report"], on_upstream_failure="only"),
    ).submit()
    error = "KeyError: 'no luck'"
    assert (failure_of(job).exception, outcome_of(job).error) == ("KeyError", f"step load: {error}")
    steps = app.client.steps(job.id)
    assert {name: (it.status, it.reason) for name, it in steps.items()} == {
        "load": ("failed", error),
        "report": ("skipped", "upstream"),
        "clean": ("succeeded", ""),
    }
    assert app.client.output(steps["clean"].execution or 0) == {"load": ["failed", error], "report": ["skipped", error]}


def test_hook_of_a_workflow_gets_the_result_of_its_final_step(either: None) -> None:
    first = dtask.step("first", double.call(Decimal(1)))
    job = dtask.steps(first, dtask.step("last", double.call(Decimal(2)), after="first")).submit()
    assert (job.result(30), outcome_of(job).result) == ((Decimal(4), ""), ["4", ""])


def test_first_step_gets_the_upstreams_of_its_workflow(either: None) -> None:
    failed = throw.submit("KeyError").id
    workflow = dtask.steps(dtask.step("clean", clean.call()))
    job = app.client.submit(workflow, after_task=failed, on_upstream_failure="run")
    assert job.result(30) == {failed: ["failed", "KeyError: 'no luck'"]}


def test_hook_does_not_get_the_newer_arguments_of_an_edited_schedule() -> None:
    id = app.client.schedule("edited", double.call(Decimal(1), "x" * 20_000), every="1h").id
    app.client.trigger(id)
    while (outcome := outcomes.get(timeout=30)).task_id != id:
        pass
    app.client.update(id, double.call(Decimal(2), "x" * 20_000))
    with pytest.raises(dtask.Fail, match="was changed or replaced after run 1"):
        _ = outcome.arguments
    app.client.delete(id)


def test_hook_outside_its_namespace_fetches_the_arguments_of_its_own_task() -> None:
    double.options(id="twin", on_finish=False).submit(Decimal(1), "x" * 20_000)
    double.options(id="shop/twin", queue="shop/default").submit(Decimal(2), "y" * 20_000)
    while (outcome := outcomes.get(timeout=30)).task_id != "twin":
        pass
    assert (outcome.namespace, outcome.result) == ("shop", (Decimal(4), "y" * 20_000))
    assert Decimal(2) in outcome.arguments.values()


def test_hook_of_a_broadcast_has_no_single_result() -> None:
    outcome = outcome_of(double.options(broadcast=True).submit(Decimal(1)))
    with pytest.raises(dtask.Fail, match="one result per worker"):
        _ = outcome.result


def test_task_with_a_hook_can_be_a_step_only_without_it() -> None:
    with pytest.raises(TypeError, match=r"options\(on_finish=False\)"):
        dtask.step("a", double.options(on_finish="record").call(Decimal(1)))
    assert dtask.step("a", double.options(on_finish=False).call(Decimal(1)))


def test_invalid_unique_key_is_refused(either: None) -> None:
    for function in (double.options(unique="é" * 513), double.options(unique_for="1h")):
        with pytest.raises(dtask.Invalid):
            function.submit(Decimal(1))


def test_hook_follows_a_skip(either: None) -> None:
    outcome = outcome_of(double.options(after_task=throw.submit("KeyError").id).submit(Decimal(1)))
    assert (outcome.status, outcome.reason, outcome.attempts, outcome.execution) == ("skipped", "upstream", 0, None)


def test_unique_key_is_held_while_the_task_runs_and_free_afterwards(either: None) -> None:
    for _ in range(2):
        job = scan.submit()
        assert (job.created, job.result(30)) == (True, "held")


def test_unique_for_keeps_the_key_and_every_caller_gets_the_result(either: None) -> None:
    once = double.options(unique="/photos/ä", unique_for="1h")
    first = once.submit(Decimal(1))
    assert first.result(30) == (Decimal(2), "")
    second = once.submit(Decimal(5))
    assert (second.id, second.created, second.result(30)) == (first.id, False, (Decimal(2), ""))


def test_batch_with_one_unique_key_creates_one_task(either: None) -> None:
    release.set()
    jobs = app.client.submit_many([hold.options(unique="batch").call()] * 3)
    assert [(job.created, job.result(30)) for job in jobs] == [(True, jobs[0].id), *[(False, jobs[0].id)] * 2]


def test_hook_follows_a_timeout_and_a_cancel() -> None:
    assert outcome_of(hold.options(timeout="50ms").submit()).reason == "timeout"
    app.client.cancel((job := hold.options(delay="1h").submit()).id)
    assert outcome_of(job).status == "cancelled"


def test_progress_is_readable_while_the_task_runs() -> None:
    job = hold.submit()
    while (progress := job.progress()) is None:
        release.wait(0.05)
    assert progress == dtask.Progress(50, "half")
    release.set()


def test_hook_and_cleanup_step_can_be_tested_alone() -> None:
    outcome = dtask.Outcome("a", "throw", "failed", "error", "KeyError: 7", payload_text='{"error": "KeyError"}')
    assert run(alert, {"outcome": outcome}).value == "hooks: KeyError for KeyError"
    assert run(clean, upstreams={"a": dtask.Upstream("failed", error="full")}).value == {"a": ["failed", "full"]}
    assert (run(impatient).retry_after, run(throw, {"error": "Fail"}).progress) == (
        0.001,
        dtask.Progress(10, "Fail", {"attempt": 1}),
    )


def test_hook_never_gets_the_hooks_of_the_app() -> None:
    assert record.call(dtask.Outcome("a", "double", "failed")).spec("").on_finish == ""


def test_declared_schedule_gets_a_hook_that_is_registered_later() -> None:
    late = dtask.App("late-hooks", on_failure="later")
    late.declare_schedule("late-hooks", late.task("idle")(lambda: None).call(), every="1h")
    late.task("later")(record.signature.function)
    assert [it.action for it in late.sync_schedules()] == ["create"]
    assert [it.action for it in late.sync_schedules(dry_run=True)] == ["keep"]
    assert app.client.delete("late-hooks").message.on_failure == "later"


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"on_finish": "recrod"}, "the app has no task 'recrod'"),
        ({"on_finish": double}, "task 'double' is not a hook"),
        ({"on_finish": print}, "expected a task function"),
        ({"on_finish": record.options(timeout="1m")}, "hook 'record' declares timeout"),
        ({"on_failure": alert.options(queue="other")}, "'record' and 'alert' of task 'double' differ in queue"),
        *[({name: ""}, f"option {name}: the value is empty") for name in ("id", "unique", "key", "queue")],
        ({"unique": lambda: "key"}, "option unique: expected a string"),
        ({"retry_on": KeyError}, "only @app.task can set it"),
    ],
)
def test_wrong_option_is_explained(options: Any, message: str) -> None:
    with pytest.raises((TypeError, ValueError), match=message):
        double.options(**options).submit(Decimal(1))


def test_stored_payload_that_is_nested_too_deeply_is_a_mismatch() -> None:
    with pytest.raises(PayloadMismatch):
        double.signature.decode(b"[" * 500_000 + b"]" * 500_000)


def test_wrong_declaration_stops_the_worker() -> None:
    wrong = dtask.App(on_failure="missing")
    wrong.task("idle")(lambda: None)
    with pytest.raises(TypeError, match="the app has no task 'missing'"):
        wrong.signatures()
    with pytest.raises(TypeError, match="option retry_on: expected an exception class"):
        wrong.task("other", retry_on="KeyError")(lambda: None)  # type: ignore[call-overload]
