"""Values come back from JSON as their annotations say, and nothing else does."""

import dataclasses
import datetime as dt
import decimal
import enum
import pathlib
import uuid
from typing import Any, Literal

import decoding
import pytest
from dtask import values
from typing_extensions import NotRequired, TypedDict


class Colour(enum.Enum):
    RED = "red"


@dataclasses.dataclass
class Size:
    width: int
    height: int = 10


@dataclasses.dataclass
class Picture:
    path: pathlib.Path
    sizes: list[Size]
    parent: "Picture | None" = None


class Mail(TypedDict):
    to: str
    cc: NotRequired[list[str]]


UTC = dt.timezone.utc
SAMPLES: list[tuple[Any, Any]] = [
    (int, 2**60),
    (float, 2.5),
    (str, "grüße 你好 \x00"),
    (bool, True),
    (type(None), None),
    (bytes, b"\x00\xff"),
    (list[int], [1, 2]),
    (tuple[int, str], (1, "a")),
    (tuple[int, ...], (1, 2, 3)),
    (set[str], {"a", "b"}),
    (frozenset[int], frozenset({1})),
    (dict[str, float], {"a": 1.5}),
    (dict[int, str], {7: "seven"}),
    (int | None, None),
    (int | str, "a"),
    (Literal["a", "b"], "b"),
    (Colour, Colour.RED),
    (dt.datetime, dt.datetime(2026, 3, 1, 9, tzinfo=UTC)),
    (dt.date, dt.date(2026, 3, 1)),
    (dt.time, dt.time(9, 30)),
    (dt.timedelta, dt.timedelta(minutes=1.5)),
    (uuid.UUID, uuid.UUID(int=7)),
    (decimal.Decimal, decimal.Decimal("1.10")),
    (pathlib.Path, pathlib.Path("a/b.png")),
    (Mail, {"to": "x"}),
    (Mail, {"to": "x", "cc": ["y"]}),
    (Picture, Picture(pathlib.Path("a"), [Size(1), Size(2, 3)], Picture(pathlib.Path("b"), []))),
    (Any, {"any": [1, None]}),
]


@pytest.mark.parametrize(("annotation", "value"), SAMPLES)
def test_value_comes_back_as_it_was(annotation: Any, value: Any) -> None:
    back = decoding.read(annotation, values.from_json(values.to_json(value)))
    assert back == value and type(back) is type(value)


@pytest.mark.parametrize(
    ("annotation", "value", "said"),
    [
        (int, "1", "expected int, found '1'"),
        (int, True, "expected int, found True"),
        (str, None, "expected str, found None"),
        (list[int], [1, "x"], "[1]: expected int"),
        (Picture, {"path": "a", "sizes": [{"width": "x"}]}, "sizes[0].width: expected int"),
        (Size, {}, "width: required field is missing"),
        (Size, {"width": 1, "depth": 2}, "depth: unknown field"),
        (Mail, {"cc": []}, "to: required field is missing"),
        (Literal["a"], "b", "expected one of 'a'"),
        (Colour, "blue", "expected one of 'red'"),
        (dt.datetime, "tomorrow", "expected a time such as"),
    ],
)
def test_wrong_value_is_refused_with_its_place(annotation: Any, value: Any, said: str) -> None:
    with pytest.raises(values.WrongValue) as error:
        decoding.read(annotation, value)
    assert said in str(error.value)


def test_time_with_a_z_is_utc() -> None:
    assert decoding.read(dt.datetime, "2026-03-01T09:00:00Z") == dt.datetime(2026, 3, 1, 9, tzinfo=UTC)


@pytest.mark.parametrize("value", [object(), float("nan"), {1: object()}])
def test_what_has_no_json_form_is_refused(value: object) -> None:
    with pytest.raises((TypeError, ValueError)):
        values.to_json(value)


def test_type_that_json_cannot_carry_is_refused_before_any_value() -> None:
    with pytest.raises(TypeError, match="use a dataclass"):
        decoding.reader(type("Socket", (), {}))
