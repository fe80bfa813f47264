"""An option takes effect as it was written, or is an error that names it."""

from collections.abc import Callable
from datetime import date, datetime, timedelta, timezone
from enum import Enum
from typing import Any
from uuid import UUID
from zoneinfo import ZoneInfo

import pytest

import dtask

LATER = datetime(2100, 1, 1, tzinfo=timezone.utc)
app = dtask.App()


@app.task(owner="shop")
def job() -> None: ...


class Queue(str, Enum):
    MAIL = "mail"


@pytest.mark.parametrize(
    ("option", "value"),
    [
        *[("retries", it) for it in (-0.5, 7.5, True, -1, float("inf"), "many", [1])],
        *[("broadcast", it) for it in ("no", "", 2, ["w1"])],
        *[("timeout", it) for it in (True, float("nan"), float("inf"), LATER)],
        *[("delay", it) for it in (True, LATER, "soon")],
        *[("at", it) for it in (datetime(2100, 1, 1), date(2100, 1, 1), "2100-01-01", 4e9)],
        *[("queue", it) for it in (["a", "b"], ("a",), b"a", True)],
        *[("key", it) for it in (object(), lambda: "a", {"a", "b"})],
        *[("except_dates", it) for it in ("12-25", [date(2100, 1, 1)])],
        ("calendars", "bank"),
        *[("business_day", it) for it in (-1.5, True, 2**31, "last")],
        ("retain", -0.001),
        ("tags", {"order": 7}),
        ("after_task", [7]),
        ("backoff", True),
        ("id", 0),
    ],
)
def test_value_that_would_change_its_meaning_is_refused(dtask_client: dtask.Client, option: str, value: Any) -> None:
    with pytest.raises((TypeError, ValueError), match=f"option {option}: "):
        dtask_client.submit(job.call(), **{option: value})


def test_unambiguous_values_are_converted() -> None:
    spec = job.call().spec(
        "", retries=False, priority="7", slots=2.0, broadcast=1, key=UUID(int=1), queue=Queue.MAIL, name=17
    )
    assert (spec.max_retries, spec.priority, spec.slots, spec.broadcast) == (0, 7, 2, True)
    assert (spec.key, spec.queue, spec.name) == (str(UUID(int=1)), "mail", "17")
    assert job.call().spec("", cron="@daily", timezone=ZoneInfo("Europe/Paris")).timezone == "Europe/Paris"


@pytest.mark.parametrize(
    ("attempt", "message"),
    [
        (lambda client: client.submit(job.call(), at=LATER, delay=1), "at= and delay="),
        (lambda client: job.options(at=LATER, delay="1h"), "at= and delay="),
        (lambda client: client.submit(dtask.Call("job", options={"at": LATER, "delay": 1})), "at= and delay="),
        (lambda client: client.schedule("s", job.call(), cron="@daily", every="1h"), "exactly one"),
        (lambda client: client.schedule("s", job.call(), cron=""), "option cron"),
        (lambda client: client.submit(job.call(), jitter="1m"), "jitter"),
        (lambda client: list(client.list(recurring="no")), "option recurring"),
        (lambda client: list(client.list(status="done")), "invalid status 'done'"),
        (lambda client: client.resume("s", "all"), "expected one of"),
        (lambda client: dtask.Client("127.0.0.1:1", patience="long"), "option patience"),
    ],
)
def test_contradictory_or_inapplicable_option_is_refused(
    dtask_client: dtask.Client, attempt: Callable[[dtask.Client], object], message: str
) -> None:
    with pytest.raises((TypeError, ValueError, dtask.Invalid), match=message):
        attempt(dtask_client)


def test_later_start_time_replaces_an_earlier_one(dtask_client: dtask.Client) -> None:
    def starts_later(task: dtask.Submitted[None]) -> bool:
        return dtask_client.get(task.id).message.at == LATER.timestamp() * 1e6

    def postpone(submissions: list[dtask.Submission], call_next: Callable[[], object]) -> object:
        submissions[0].options["at"] = LATER
        return call_next()

    delayed, timed = job.options(delay=timedelta(hours=1)), job.options(at=LATER)
    assert starts_later(dtask_client.submit(delayed.call(), at=LATER))
    assert not starts_later(dtask_client.submit(timed.call(), delay="1h"))
    assert starts_later(dtask_client.submit(timed.options(delay="1h").options(at=LATER).call()))
    with dtask.Client(middleware=[postpone]) as client:
        assert starts_later(client.submit(delayed.call()))


def test_iterator_applies_to_every_call() -> None:
    after = job.options(after_task=(id for id in "ab"))
    assert [after.call().spec("").after_task for _ in range(2)] == [["a", "b"]] * 2


def test_time_zone_is_updated_only_for_a_cron_schedule(dtask_client: dtask.Client) -> None:
    dtask_client.schedule("zoned", job.call(), cron="0 2 * * *")
    updated = dtask_client.update("zoned", timezone="Europe/Paris").message
    assert (updated.cron_expr, updated.timezone) == ("0 2 * * *", "Europe/Paris")
    dtask_client.schedule("interval", job.call(), every="1d", timezone="UTC")
    with pytest.raises(ValueError, match="has no effect without cron="):
        dtask_client.update("interval", timezone="Europe/Paris")
