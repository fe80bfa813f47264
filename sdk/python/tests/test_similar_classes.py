"""Which values may arrive as another class, with and without exact values."""

from dataclasses import dataclass
from typing import Any

import pydantic
import pytest
from django.db.models import IntegerChoices, TextChoices
from django.utils.safestring import mark_safe

import dtask
from dtask.testing import run

Plan, Level = TextChoices("Plan", "FREE"), IntegerChoices("Level", "LOW")
Charge, Refund = (pydantic.create_model(it, cents=(int, ...)) for it in ("Charge", "Refund"))
Estimate = pydantic.create_model("Estimate", cents=(float, ...))
Booking = pydantic.create_model("Booking", entry=(Charge | Refund, ...))


@dataclass
class Account:
    plan: str
    more: Any = None


def returned(annotation, value, exact):
    def make() -> annotation:
        return value

    return run(dtask.App(exact_values=exact).task(make))


@pytest.mark.parametrize(
    ("annotation", "value"),
    [
        (str, Plan.FREE),
        (str | None, mark_safe("<b>")),
        (int | str, Level.LOW),
        (dict[str, list[int]], {Plan.FREE: [Level.LOW]}),
        (dict[int, str], {Level.LOW: "a"}),
        (Account, Account(Plan.FREE)),
    ],
)
def test_choices_and_safe_strings_are_accepted(annotation, value):
    assert [returned(annotation, value, exact).value for exact in (None, True)] == [value] * 2


@pytest.mark.parametrize(
    ("annotation", "value"),
    [(str | Plan, Plan.FREE), (Account, Account(Plan.FREE, Plan.FREE)), (Charge, Refund(cents=1))],
)
def test_class_that_a_reader_could_expect_is_inexact(annotation, value):
    assert returned(annotation, value, exact=False).outcome == "succeeded"
    with pytest.raises(dtask.ResultInexact):
        returned(annotation, value, exact=None)


@pytest.mark.parametrize(
    ("annotation", "value"),
    [
        (list[Charge] | list[Refund], [Refund(cents=1)]),
        (Booking, Booking(entry=Refund(cents=1))),
        (Estimate, Charge(cents=2**60 + 1)),
    ],
)
def test_wrong_member_of_a_union_and_rounded_number_are_inexact(annotation, value):
    with pytest.raises(dtask.ResultInexact, match="would arrive as"):
        returned(annotation, value, exact=None)
