"""The rule for values, and reading the values that 0.2.0 has stored, over generated annotations and values."""

import collections
import contextlib
import dataclasses
import datetime as dt
import decimal
import enum
import os
import pathlib
import subprocess
import types
import typing
import uuid
from typing import Any, Literal, NamedTuple

import decoding
import pydantic
import pytest
from hypothesis import HealthCheck, assume, given, settings
from hypothesis import strategies as st
from typing_extensions import NotRequired, TypeAliasType, TypedDict

import dtask
from dtask import values

SEEDED = settings(
    derandomize=True,
    database=None,
    deadline=None,
    max_examples=1_000 if os.environ.get("DTASK_LONG") else 150,
    suppress_health_check=list(HealthCheck),
)
T = typing.TypeVar("T")


class Colour(enum.Enum):
    RED = "red"
    ONE = 1
    PAIR = (1, 2)


class Size(str, enum.Enum):
    RED = "red"


class Permission(enum.IntFlag):
    READ = 1
    WRITE = 2


class Email(str):
    pass


@dataclasses.dataclass
class Box(typing.Generic[T]):
    item: T


class Case(NamedTuple):
    annotation: Any
    values: st.SearchStrategy
    clear: bool = True
    """Whether JSON can tell all its values apart, so that each one must arrive."""


def among(annotation, *choices):
    return Case(annotation, st.sampled_from(choices))


TEXTS = st.text(st.characters(codec="utf-8"), max_size=3) | st.sampled_from(["1", "red", "2027-01-02", "null", "a//b"])
INTEGERS = st.integers(-2, 2) | st.integers() | st.just(2**60 + 1)
FLOATS = st.floats(allow_nan=False, allow_infinity=False) | st.just(1.0)
FIXED_ZONES = st.sampled_from([None, dt.timezone.utc, dt.timezone(dt.timedelta(hours=-3, minutes=-30))])
JSON = st.recursive(
    st.none() | st.booleans() | INTEGERS | FLOATS | TEXTS,
    lambda inner: st.lists(inner, max_size=2) | st.dictionaries(TEXTS, inner, max_size=2),
    max_leaves=3,
)
HASHABLE = st.sampled_from(
    [
        Case(int, INTEGERS),
        Case(float, FLOATS),
        Case(str, TEXTS),
        Case(bool, st.booleans()),
        Case(bytes, st.binary(max_size=3)),
        Case(Email, TEXTS.map(Email)),
        Case(typing.NewType("Id", int), INTEGERS),
        Case(dt.datetime, st.datetimes(timezones=FIXED_ZONES)),
        Case(dt.datetime, st.datetimes(timezones=st.timezones()), clear=False),
        Case(dt.date, st.dates()),
        Case(dt.time, st.times(timezones=FIXED_ZONES)),
        Case(dt.timedelta, st.timedeltas(dt.timedelta(-39_999), dt.timedelta(39_999))),
        Case(dt.timedelta, st.timedeltas(), clear=False),
        Case(uuid.UUID, st.uuids()),
        Case(decimal.Decimal, st.decimals(allow_nan=False)),
        Case(pathlib.Path, TEXTS.map(pathlib.Path)),
        Case(tuple[int, str], st.tuples(INTEGERS, TEXTS)),
        among(Colour, *Colour),
        among(Size, *Size),
        among(Permission, Permission.READ, Permission.READ | Permission.WRITE),
        among(Literal["a", 1, Colour.RED, b"x"], "a", 1, Colour.RED, b"x"),
    ]
)


def as_dataclass(case, name):
    kind = dataclasses.make_dataclass(name, [("a", case.annotation)])
    return Case(kind, case.values.map(kind), case.clear)


def as_computed_dataclass(case):
    def finish(self, seed):
        self.a = seed

    fields = [("seed", dataclasses.InitVar[Any]), ("a", case.annotation, dataclasses.field(init=False))]
    kind = dataclasses.make_dataclass("Computed", fields, namespace={"__post_init__": finish})
    return Case(kind, case.values.map(kind), case.clear)


def as_named_tuple(case):
    kind = NamedTuple("Row", [("a", case.annotation)])  # noqa: UP014
    return Case(kind, case.values.map(kind), case.clear)


def as_typed_dict(case):
    kind = TypedDict("Form", {"a": case.annotation, "b": NotRequired[int]})  # noqa: UP013
    return Case(kind, st.fixed_dictionaries({"a": case.values}, optional={"b": INTEGERS}), case.clear)


def as_model(case):
    kind = pydantic.create_model("Model", a=(Any, ...))
    return Case(kind, case.values.map(lambda value: kind(a=value)), clear=False)


def collection(kind, annotation):
    return lambda case: Case(annotation(case.annotation), st.lists(case.values, max_size=2).map(kind), case.clear)


def as_dict(key, item):
    entries = st.dictionaries(key.values, item.values, max_size=2)
    return Case(dict[key.annotation, item.annotation], entries, key.clear and item.clear)


def as_union(one, other):
    return Case(typing.Union[one.annotation, other.annotation], one.values | other.values, clear=False)  # noqa: UP007


def unannotated(case):
    return Case(Any, case.values, clear=False)


def around(inner):
    wrappers = [
        collection(list, lambda item: list[item]),
        collection(tuple, lambda item: tuple[item, ...]),
        collection(collections.deque, lambda item: collections.deque[item]),
        lambda case: as_dataclass(case, "Charge"),
        lambda case: as_union(as_dataclass(case, "Charge"), as_dataclass(case, "Refund")),
        as_computed_dataclass,
        as_named_tuple,
        as_typed_dict,
        as_model,
        lambda case: Case(Box[case.annotation], case.values.map(Box), case.clear),
        lambda case: case._replace(annotation=TypeAliasType("Alias", case.annotation)),
        lambda case: case._replace(annotation=typing.Annotated[case.annotation, "note"]),
        lambda case: Case(typing.Optional[case.annotation], st.none() | case.values, case.clear),  # noqa: UP045
        unannotated,
    ]
    return st.one_of(
        st.builds(lambda wrap, case: wrap(case), st.sampled_from(wrappers), inner),
        st.builds(as_dict, HASHABLE, inner),
        st.builds(as_union, inner, inner),
    )


SETS = HASHABLE.map(collection(set, lambda item: set[item]))
CASES = st.recursive(st.one_of(HASHABLE, HASHABLE, SETS, st.just(Case(Any, JSON))), around, max_leaves=4)


def fingerprint(value):
    """Equal only for equal values of the same types. It shares no code with the SDK's own comparison."""
    if dataclasses.is_dataclass(value) or isinstance(value, pydantic.BaseModel):
        return type(value), fingerprint(vars(value))
    if isinstance(value, dict):
        return type(value), frozenset((fingerprint(key), fingerprint(item)) for key, item in value.items())
    if isinstance(value, (list, tuple, collections.deque, set)):
        return type(value), (frozenset if isinstance(value, set) else tuple)(map(fingerprint, value))
    if isinstance(value, (dt.datetime, dt.time)):
        moves = value.tzinfo is not None and value.tzinfo.utcoffset(None) is None
        return type(value), value.isoformat(), value.tzinfo.key if moves else None
    return type(value), repr(value)


def attempt(task, payload=b"", saved=b""):
    context = dtask.Context(
        task_id="t", task_name="t", type="t", run=1, attempt=1, token=1, body=payload, saved=saved,
        scheduled_for_us=0, started_us=0, timeout_ms=0, write=print,
    )  # fmt: skip
    return task.signature.call(context), context


def as_argument(app, annotation, value):
    arrived = []

    def handler(it):
        arrived.append(it)

    handler.__annotations__["it"] = annotation
    task = app.task(handler)
    ending, _ = attempt(task, task.call(value).payload)
    assert ending.succeeded, ending.error
    return arrived[0]


def as_result(app, annotation, value):
    def handler():
        return value

    handler.__annotations__["return"] = annotation
    task = app.task(handler)
    ending, _ = attempt(task)
    assert ending.succeeded, ending.error
    return dtask.Submitted(None, "id", True, task.call()).read(ending.output)


def as_saved(app, annotation, value):
    _, context = attempt(app.task(lambda: None))
    context.save(value, annotation)
    return context.saved_as(annotation)


@pytest.mark.parametrize("send", [as_argument, as_result, as_saved])
@pytest.mark.parametrize("exact", [None, True])
@SEEDED
@given(case=CASES | CASES.map(unannotated), data=st.data())
def test_value_arrives_unchanged_or_is_reported(send, exact, case, data):
    value = data.draw(case.values)
    try:
        arrived = send(dtask.App(exact_values=exact), case.annotation, value)
    except (dtask.ValueRefused, dtask.ResultInexact) as error:
        assert not case.clear, error
    else:
        assert fingerprint(arrived) == fingerprint(value)


def leaves(value):
    """The scalars in a value as text, without the classes that hold them."""
    if dataclasses.is_dataclass(value) or isinstance(value, pydantic.BaseModel):
        return leaves(vars(value))
    if isinstance(value, (dict, list, tuple, collections.deque, set)):
        return sorted(it for part in (value.values() if isinstance(value, dict) else value) for it in leaves(part))
    if isinstance(value, enum.Enum):
        return leaves(value.value)
    text = value.isoformat() if isinstance(value, (dt.date, dt.time)) else str(value)
    with contextlib.suppress(ArithmeticError):
        return [str(decimal.Decimal(int(value) if isinstance(value, float) and value % 1 == 0 else text))]
    return [text]


@pytest.mark.parametrize("send", [as_argument, as_result, as_saved])
@SEEDED
@given(case=CASES, other=CASES, data=st.data())
def test_value_of_another_type_keeps_all_of_its_parts_or_is_reported(send, case, other, data):
    value = data.draw(other.values)
    with contextlib.suppress(dtask.ValueRefused, dtask.ResultInexact):
        assert leaves(send(dtask.App(), case.annotation, value)) == leaves(value)


@pytest.fixture(scope="module")
def released():
    """The codec of 0.2.0."""
    show = ["git", "show", "dc315614:sdk/python/src/dtask/values.py"]
    module = types.ModuleType("released")
    source = subprocess.run(show, cwd=pathlib.Path(__file__).parent, capture_output=True)
    if source.returncode:
        pytest.skip("this checkout lacks the history with release 0.2.0")
    exec(source.stdout, vars(module))
    return module


def or_none(action):
    try:
        return [action()]
    except Exception:
        return None


@SEEDED
@given(case=CASES, data=st.data())
def test_value_that_0_2_0_has_stored_is_read(released, case, data):
    value = data.draw(case.values)
    stored = or_none(lambda: values.from_json(released.to_json(value)))
    assume(stored)
    if case.clear or or_none(lambda: released.read(case.annotation, stored[0])):
        read = decoding.read(case.annotation, stored[0])
        assert fingerprint(read) == fingerprint(value) or not case.clear
