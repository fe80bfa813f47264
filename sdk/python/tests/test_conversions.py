"""The conversions that `exact_values=False` allows, and that the default refuses."""

from dataclasses import dataclass
from datetime import datetime

import pydantic
import pytest

import dtask
from dtask.testing import run

pytestmark = pytest.mark.filterwarnings("error::UserWarning")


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


@pytest.mark.parametrize(
    ("annotation", "value", "arrives"),
    [
        (UserOut, UserRow(name="a", id=1), UserOut),
        (UserOut | Team, UserRow(name="a", id=1), UserOut),
        (Receipt, Receipt(), Receipt),
        (Event | None, Visit(1), Event),
    ],
)
def test_result_of_a_similar_class_is_read_only_without_the_check(annotation, value, arrives):
    def make() -> annotation:
        return value

    assert type(run(dtask.App(exact_values=False).task(make)).value) is arrives
    with pytest.raises(dtask.ResultInexact):
        run(dtask.App().task(make))


@pytest.mark.parametrize(("annotation", "value"), [(Event, SignedUp(1)), (Event, Visit(1)), (Receipt, Receipt())])
def test_argument_of_a_similar_class_is_sent_only_without_the_check(annotation, value):
    def take(it: annotation) -> str:
        return type(it).__name__

    assert run(dtask.App(exact_values=False).task(take), {"it": value}).value == annotation.__name__
    with pytest.raises(dtask.ValueRefused):
        dtask.App().task(take).call(value)
