"""Pydantic models as arguments and results."""

import json
import subprocess
import sys
from dataclasses import dataclass
from datetime import datetime, timedelta, timezone
from decimal import Decimal
from ipaddress import IPv4Address
from typing import Annotated, Any, Generic, Literal, TypeVar
from uuid import UUID, uuid4

import decoding
import pytest
from pydantic import (
    AliasChoices,
    AliasPath,
    BaseModel,
    ConfigDict,
    Field,
    HttpUrl,
    RootModel,
    SecretStr,
    computed_field,
    field_serializer,
    field_validator,
)
from pydantic.alias_generators import to_camel
from pydantic.dataclasses import dataclass as pydantic_dataclass

import dtask
from dtask import values
from dtask.testing import run

T = TypeVar("T")


class Order(BaseModel):
    model_config = ConfigDict(alias_generator=to_camel, strict=True, extra="forbid")
    order_id: UUID = Field(default_factory=uuid4)
    placed_at: datetime = datetime(2026, 3, 1, tzinfo=timezone.utc)
    total: Decimal = Decimal("1.10")
    size: tuple[int, int] = (1, 2)

    @field_validator("total")
    @classmethod
    def is_positive(cls, total: Decimal) -> Decimal:
        if total <= 0:
            raise ValueError("must be positive")
        return total

    @computed_field
    def cents(self) -> int:
        return int(self.total * 100)


class Renamed(BaseModel):
    written: int = Field(0, serialization_alias="out")
    read: int = Field(0, validation_alias=AliasPath("in", 0))
    both: int = Field(0, validation_alias=AliasChoices("b", "c"), serialization_alias="c")


class Page(BaseModel, Generic[T]):
    items: list[T]


class Small(BaseModel):
    kind: Literal["small"] = "small"


class Named(BaseModel):
    name: str = ""


class Aged(Named):
    age: int


@dataclass
class Parcel:
    orders: dict[int, Order]
    wait: timedelta


RENAMED = Renamed.model_validate({"written": 1, "in": [2], "b": 3})


@pytest.mark.parametrize(
    ("annotation", "value"),
    [
        (Order, Order()),
        (Order | None, None),
        (list[Order], [Order(), Order()]),
        (dict[str, tuple[Order, int]], {"a": (Order(), 1)}),
        (Parcel, Parcel({7: Order()}, timedelta(seconds=3))),
        (Renamed, RENAMED),
        (Page[Renamed], Page[Renamed](items=[RENAMED])),
        (RootModel[list[int]], RootModel[list[int]]([1])),
        (Named | Aged, Aged(age=3)),
        (int | Named | Aged, Aged(age=3)),
        (HttpUrl, HttpUrl("https://shop.example/a")),
    ],
)
def test_value_arrives_equal(annotation: Any, value: Any) -> None:
    assert decoding.read(annotation, values.from_json(values.to_json(value))) == value


def test_payload_uses_aliases_and_leaves_out_computed_fields() -> None:
    assert list(json.loads(values.to_json(Order()))) == ["orderId", "placedAt", "total", "size"]


def test_handler_and_caller_receive_models() -> None:
    app = dtask.App()

    @app.task
    def first(orders: list[Order], *more: Order) -> Order:
        return [*orders, *more][-1].model_copy()

    order = Order()
    assert run(first, {"orders": [Order()], "more": [order]}).value == order
    assert run(first, {"orders": [{"total": "2.50"}]}).value.cents == 250
    with pytest.raises(dtask.ValueRefused, match="0.total: Value error, must be positive"):
        first.call([{"total": "-1"}])
    refused = run(dtask.App(exact_values=False).task(first._function), {"orders": [{"total": "-1"}]}, retries=0)
    assert refused.error.endswith("orders: expected a valid list[Order] (0.total: Value error, must be positive)")
    assert refused.retryable


def test_annotated_constraints_apply_to_models() -> None:
    app = dtask.App()

    @app.task(retries=0)
    def count(items: Annotated[list[Small], Field(min_length=2)]) -> int:
        return len(items)

    with pytest.raises(dtask.ValueRefused, match="at least 2 items"):
        count.call([Small()])


def test_secret_is_refused_unless_the_model_reveals_it() -> None:
    class Login(BaseModel):
        password: SecretStr

    class Revealed(Login):
        note: str = "**********"

        @field_serializer("password", when_used="json")
        def reveal(self, password: SecretStr) -> str:
            return password.get_secret_value()

    with pytest.raises(TypeError, match="has a secret value"):
        values.to_json(Page[Login](items=[Login(password="a")]))
    assert json.loads(values.to_json(Revealed(password="a")))["password"] == "a"


def test_infinite_float_is_refused_as_it_is_outside_a_model() -> None:
    with pytest.raises(ValueError, match="Out of range"):
        values.to_json(Page[float](items=[float("inf")]))


def test_optional_packages_are_not_imported() -> None:
    script = "import dtask.testing, sys; print({'pydantic', 'opentelemetry', 'django'} & sys.modules.keys())"
    assert subprocess.check_output([sys.executable, "-c", script], text=True) == "set()\n"


def test_values_are_not_lost_to_exclusions_aliases_or_unions() -> None:
    class Refund(BaseModel):
        approved: bool = Field(default=False, exclude=True)

    class Order(BaseModel):
        refunds: list[Refund] = []

    @pydantic_dataclass
    class Page:
        size: int = Field(alias="N", default=1)

    @dataclass
    class Note:
        text: str

    with pytest.raises(TypeError, match="Refund.approved has exclude=True"):
        values.to_json(Order(refunds=[Refund(approved=True)]))
    assert values.to_json(Order(refunds=[Refund()])) == b'{"refunds":[{}]}'
    assert decoding.read(Page, json.loads(values.to_json(Page(N=5)))).size == 5
    assert decoding.read(Order | Note, {"text": "a"}) == Note("a")
    assert decoding.read(Order | dict[str, str], {"text": "a"}) == {"text": "a"}
    assert decoding.read(Order | dict[str, Any], {"refunds": []}) == Order()
    assert decoding.read(Order | int, {"added_later": 1}) == Order()
    assert decoding.read(dict[Annotated[int, "id"], str], {"1": "a"}) == {1: "a"}


class Cat(BaseModel):
    name: str


class Dog(BaseModel):
    name: str


class Puppy(Dog):
    age: int


def test_model_that_would_arrive_as_another_class_is_refused() -> None:
    app = dtask.App()

    @app.task
    def feed(pets: list[Cat | Dog], other: Any = None) -> None: ...

    @app.task
    def walk(dog: Dog) -> None: ...

    assert feed.call([Cat(name="a")], {"name": "b"}).payload == b'{"pets":[{"name":"a"}],"other":{"name":"b"}}'
    with pytest.raises(TypeError, match="other: Dog would arrive as dict"):
        feed.call([], Dog(name="b"))
    with pytest.raises(TypeError, match=r"pets\[0\]: Dog would arrive as Cat"):
        feed.call([Dog(name="a")])
    with pytest.raises(TypeError, match="dog: Puppy would arrive as Dog"):
        walk.call(Puppy(name="a", age=1))


def test_sets_in_a_model_have_the_same_order_in_every_process() -> None:
    class Team(BaseModel, frozen=True):
        names: frozenset[str]

    @dataclass(frozen=True)
    class Site:
        hosts: set[IPv4Address]

    class Company(BaseModel, extra="allow"):
        teams: set[Team] | None = Field(alias="Teams")
        sites: dict[str, list[Site]]
        ranked: set[str]

        @field_serializer("ranked", when_used="json")
        def descending(self, ranked: set[str]) -> list[str]:
            return sorted(ranked, reverse=True)

    names, hosts = [*"abcdefghij"], [f"10.0.0.{it}" for it in range(10)]
    teams = {Team(names=names), Team(names=names[1:])}
    company = Company(Teams=teams, sites={"a": [Site({*map(IPv4Address, hosts)})]}, ranked=names, more={*names})
    assert json.loads(values.to_json(company)) == {
        "Teams": [{"names": names}, {"names": names[1:]}],
        "sites": {"a": [{"hosts": hosts}]},
        "ranked": names[::-1],
        "more": names,
    }
    assert {type(it) for it in (company.teams, company.more, company.sites["a"][0].hosts)} == {set}
