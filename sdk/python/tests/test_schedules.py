"""`schedule()` against a real scheduler: the cluster ends up with what the program declares, or the call raises."""

import json
import urllib.request
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from datetime import datetime, timedelta, timezone

import pytest

import dtask
from dtask.testing import Scheduler, capture

START = datetime(2020, 3, 2, tzinfo=timezone.utc)
NIGHT, NOON = "0 2 * * *", "0 14 * * *"

app = dtask.App()


@app.task()
def report(pages: int = 1) -> int:
    return pages


@pytest.fixture(scope="module")
def scheduler() -> Iterator[Scheduler]:
    with Scheduler(clock=START) as started, started.working(app):
        yield started


@pytest.fixture
def client(scheduler: Scheduler) -> Iterator[dtask.Client]:
    with dtask.Client(scheduler.address) as connected:
        yield connected


def test_ended_schedule_is_not_restarted_and_does_not_raise(client: dtask.Client, scheduler: Scheduler) -> None:
    ends_at = START + timedelta(minutes=2)
    client.schedule("twice", report.call(), every="1m", max_runs=2)
    client.schedule("until", report.call(), every="1m", ends_at=ends_at)
    # The second step passes the hour for which a submit recognizes the id of an ended task.
    for step in ("5m", "3h"):
        scheduler.skip(step)
        for call in (report.call(), report.call(7)):
            assert client.schedule("twice", call, every="1m", max_runs=2).status == "succeeded"
            assert client.schedule("until", call, every="1m", ends_at=ends_at).status == "succeeded"


def test_schedule_whose_fire_times_have_passed_leaves_its_id_free(client: dtask.Client) -> None:
    past = START - timedelta(days=1)
    assert client.schedule("past", report.call(), cron=NIGHT, ends_at=past).status == "skipped"
    with pytest.raises(dtask.Invalid, match="never fire"):
        client.schedule("past", report.call(), cron=NIGHT, starts_at=past, ends_at=past + timedelta(hours=1))
    assert client.schedule("past", report.call(), cron=NIGHT).status == "waiting"


def test_rollback_restores_the_first_version(client: dtask.Client) -> None:
    tasks = [client.schedule("rollback", report.call(), cron=cron).message for cron in (NIGHT, NOON, NIGHT, NIGHT)]
    assert [(task.cron_expr, task.revision) for task in tasks] == [(NIGHT, 1), (NOON, 2), (NIGHT, 3), (NIGHT, 3)]


def test_manual_edit_is_reverted_and_a_pause_is_kept(client: dtask.Client, scheduler: Scheduler) -> None:
    client.schedule("edited", report.call(), cron=NIGHT)
    edit = json.dumps({"cron_expr": NOON}).encode()
    headers = {"Content-Type": "application/json"}
    url = f"http://{scheduler.http}/v1/tasks/edited"
    urllib.request.urlopen(urllib.request.Request(url, edit, headers, method="PATCH")).close()
    client.pause("edited")
    task = client.schedule("edited", report.call(), cron=NIGHT)
    assert (task.message.cron_expr, task.paused) == (NIGHT, True)


def test_concurrent_declarations_make_one_revision_per_version(client: dtask.Client) -> None:
    def declare(every: str) -> int:
        return client.schedule("fleet", report.call(), every=every, retries=2, tags={"team": "a"}).message.revision

    with ThreadPoolExecutor(8) as pool:
        for revision, every in enumerate(("1d", "2d", "1d"), start=1):
            assert set(pool.map(declare, [every] * 8)) == {revision}


def test_cancelled_schedule_raises_and_names_resume(client: dtask.Client, scheduler: Scheduler) -> None:
    client.schedule("cancelled", report.call(), cron=NIGHT)
    client.cancel("cancelled")
    for step in ("1s", "3h"):
        scheduler.skip(step)
        for cron in (NIGHT, NOON):
            with pytest.raises(dtask.Conflict, match="dtask task resume cancelled") as caught:
                client.schedule("cancelled", report.call(), cron=cron)
            assert caught.value.reason == "TERMINAL"
    client.delete("cancelled")
    assert client.schedule("cancelled", report.call(), cron=NIGHT).next_run_at


def test_cancelled_schedule_still_raises_after_a_manual_run(client: dtask.Client) -> None:
    client.schedule("rerun", report.call(), cron=NIGHT)
    client.cancel("rerun")
    client.trigger("rerun")
    assert client.wait("rerun", 30).status == "succeeded"
    with pytest.raises(dtask.Conflict, match="dtask task resume rerun"):
        client.schedule("rerun", report.call(), cron=NIGHT)
    client.resume("rerun")
    assert client.schedule("rerun", report.call(), cron=NIGHT).next_run_at


def test_ended_schedule_refuses_new_fire_times(client: dtask.Client, scheduler: Scheduler) -> None:
    client.schedule("spent", report.call(), every="1m", max_runs=1)
    scheduler.skip("5m")
    with pytest.raises(dtask.Conflict, match="dtask task delete spent"):
        client.schedule("spent", report.call(), every="1m", max_runs=5)


def test_calendars_decide_the_fire_times() -> None:
    with Scheduler(clock=START) as scheduler, scheduler.working(app), dtask.Client(scheduler.address) as client:
        with pytest.raises(ValueError, match="13-01"):
            scheduler.set_calendar("bank", {"dates": [{"date": "13-01"}]})
        scheduler.set_calendar("bank", {"dates": [{"date": "03-02"}, {"date": "03-31"}]})
        scheduler.set_calendar("freeze", {})
        client.schedule("daily", report.call(), cron=NIGHT, calendars=["bank"])
        task, night = client.get("daily"), START + timedelta(hours=2)
        assert (task.next_run_at, task.next_open_at) == (night, night + timedelta(days=1))
        client.delete("daily")

        def declare(day: int) -> dtask.Task:
            calendars = ["freeze", "bank"]
            return client.schedule(
                "close", report.call(), cron=NIGHT, calendars=calendars, business_day=day, max_runs=1
            )

        assert declare(-1).next_run_at == night.replace(day=30) and declare(-1).message.revision == 1
        scheduler.skip(night.replace(day=30, minute=5))
        assert declare(-1).status == "succeeded"
        with pytest.raises(dtask.Conflict, match="cannot take new fire times"):
            declare(-2)


def test_retry_takes_a_payload(client: dtask.Client) -> None:
    job = client.submit(report.call(1))
    assert job.result(30) == 1
    client.retry(job.id, payload={"pages": 9})
    assert job.result(30) == 9


def test_list_leaves_payloads_out(client: dtask.Client) -> None:
    client.submit(report.call(3), queue="listed").result(30)
    assert [task.payload for task in client.list(queue="listed")] == [None]


def test_list_with_recurring_false_leaves_schedules_out(client: dtask.Client) -> None:
    client.schedule("mixed", report.call(), cron=NIGHT, queue="mixed")
    job = client.submit(report.call(), queue="mixed")
    assert [task.id for task in client.list(queue="mixed", recurring=False)] == [job.id]
    assert len(list(client.list(queue="mixed"))) == 2


def test_result_of_an_active_schedule_is_that_of_its_latest_run(client: dtask.Client, scheduler: Scheduler) -> None:
    client.schedule("fine", report.call(pages=7), every="1m")
    client.schedule("broken", dtask.Call(report.type, b'{"pages":"many"}'), every="1m", retries=0)
    scheduler.skip("1m")
    assert client.result("fine", "30s") == 7
    with pytest.raises(dtask.TaskFailed, match="FAILED|pages"):
        client.result("broken", "30s")


@pytest.mark.parametrize("arguments", [NIGHT, 5, ("sales", 2), [3], report.call(3)])
def test_arguments_that_are_not_a_dict_are_named_in_the_error(arguments: object) -> None:
    expected = f"arguments for report must be a dict by parameter name, not {type(arguments).__name__}"
    with capture(app), pytest.raises(TypeError, match=expected):
        report.schedule("wrong", arguments, cron=NIGHT)


def test_arguments_can_be_pairs_or_empty(scheduler: Scheduler) -> None:
    own = dtask.App(server=scheduler.address)
    function = own.task(type=report.type)(report.signature.function)
    with own.client:
        assert json.loads(function.schedule("pairs", [("pages", 2)], cron=NIGHT).message.payload) == {"pages": 2}
        assert function.schedule("empty", (), cron=NIGHT).id == "empty"


@pytest.mark.parametrize("task", [report, {"pages": 2}, "report"])
def test_client_schedule_without_a_call_says_what_to_pass(client: dtask.Client, task: object) -> None:
    with pytest.raises(TypeError, match=f"schedule 'wrong' needs a call, not {type(task).__name__}; pass function"):
        client.schedule("wrong", task, cron=NIGHT)
