"""The conversions of values and options that the SDK makes by default, and their warnings."""

import warnings
from dataclasses import dataclass
from datetime import datetime
from uuid import uuid4

import pydantic
import pytest

import dtask
from dtask.testing import run

pytestmark = pytest.mark.filterwarnings("ignore::UserWarning")
app = dtask.App()


class UserRow(pydantic.BaseModel):
    name: str
    id: int


class UserOut(pydantic.BaseModel):
    name: str


class Team(pydantic.BaseModel):
    ids: set[int]


@dataclass
class Receipt:
    seen_at: datetime | None = None

    def __post_init__(self):
        self.seen_at = datetime.now()


@dataclass
class Event:
    user: int


class SignedUp(Event):
    pass


@dataclass
class Visit:
    user: int


@app.task
def tag() -> None: ...


@pytest.mark.parametrize(
    ("annotation", "value", "arrives"),
    [
        (UserOut, UserRow(name="a", id=1), UserOut),
        (UserOut | Team, UserRow(name="a", id=1), UserOut),
        (Receipt, Receipt(), Receipt),
        (Event | None, Visit(1), Event),
    ],
)
def test_result_of_a_similar_class_succeeds(annotation, value, arrives):
    def make() -> annotation:
        return value

    assert type(run(dtask.App().task(make)).value) is arrives


@pytest.mark.parametrize(("annotation", "value"), [(Event, SignedUp(1)), (Event, Visit(1)), (Receipt, Receipt())])
def test_argument_that_keeps_its_fields_is_accepted(annotation, value):
    def take(it: annotation) -> str:
        return type(it).__name__

    assert run(dtask.App().task(take), {"it": value}).value == annotation.__name__


def test_computed_count_loses_its_fraction():
    spec = tag.options(priority=7.5, retries=2.7, slots=1.5).call().spec("")
    assert (spec.priority, spec.max_retries, spec.slots) == (7, 2, 1)


def test_step_and_schedule_ignore_the_options_of_a_submit(dtask_client):
    assert dtask.step("a", tag.options(id="a", tags={"a": "b"}, name="b", owner="c").call()).name == "a"
    assert dtask_client.schedule("daily-tag", tag.options(id="a", delay=5).call(), every="1d").id == "daily-tag"


@pytest.mark.parametrize(
    "work",
    [
        uuid4,
        lambda: dtask.Context.current().save(uuid4()),
        lambda: dtask.App().task("next")(lambda id: None).call(uuid4()).type,
        lambda: dtask.call("next").spec_with("", {"timezone": "Europe/Paris"}).type,
    ],
    ids=["result", "checkpoint", "argument", "time zone"],
)
def test_general_error_filter_fails_no_task(work, caplog):
    with warnings.catch_warnings():
        warnings.simplefilter("error")
        ended = run(dtask.App().task("work")(work))
    assert not ended.error and ended.attempts == 1
    assert len(caplog.records) == 1


def test_error_filter_that_names_value_warning_raises():
    with warnings.catch_warnings(), pytest.raises(dtask.ValueWarning):
        warnings.simplefilter("error", dtask.ValueWarning)
        dtask.App().task("next")(lambda id: None).call(uuid4())
