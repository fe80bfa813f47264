"""Arguments, results and saved data arrive unchanged, or are reported with the name of the field."""

import collections
import enum
import sys
import textwrap
import types
import typing
from dataclasses import InitVar, dataclass, field
from datetime import date, datetime, time, timedelta, timezone
from decimal import Decimal
from pathlib import Path
from typing import Any, Generic, Literal, NamedTuple, TypeVar
from uuid import UUID
from zoneinfo import ZoneInfo

import pydantic
import pytest

import dtask
from dtask import values
from dtask.testing import run

pytestmark = pytest.mark.filterwarnings("error::dtask.ValueWarning")
T = TypeVar("T")
PARIS = ZoneInfo("Europe/Paris")
DAY = date(2027, 1, 2)


@dataclass
class Charge:
    cents: int


@dataclass
class Refund:
    cents: int


@dataclass
class Reasoned:
    cents: int
    reason: str = ""


@dataclass
class Order:
    day: date
    shipped: datetime | None = None
    note: str = None
    parts: "list[Order]" = field(default_factory=list)


@dataclass
class Taxed:
    cents: int

    def __post_init__(self):
        self.cents *= 2


@dataclass
class Shouted:
    text: str

    def __setattr__(self, name, value):
        vars(self)[name] = value + "!"


@dataclass
class Scaled:
    cents: int
    factor: InitVar[int]
    total: int = field(init=False)

    def __post_init__(self, factor):
        self.total = self.cents * factor


@dataclass(init=False)
class Parsed:
    words: list[str]

    def __init__(self, text):
        self.words = text.split()


@dataclass
class Page(Generic[T]):
    items: list[T]


@dataclass
class PricedPage(Page[Decimal], Generic[T]):
    cursor: T


class Price(NamedTuple):
    amount: Decimal
    day: date = DAY


class Colour(str, enum.Enum):
    RED = "red"


class Labelled(str, enum.Enum):
    """Every member is the empty string, whatever its value."""

    def __new__(cls, value):
        member = str.__new__(cls)
        member._value_ = value
        return member

    FIRST = "first"
    SECOND = "second"


class Folder(dict[str, "Folder"]):
    pass


class Branch(pydantic.BaseModel):
    branches: "list[Branch]" = []
    _parent: Any = None

    def model_post_init(self, _):
        for branch in self.branches:
            branch._parent = self


class Email(str):
    pass


class Days(list[date]):
    pass


class Meeting(pydantic.BaseModel):
    at: datetime = datetime(2027, 1, 2, tzinfo=timezone.utc)
    more: Any = None


class Prefixed(pydantic.BaseModel):
    name: typing.Annotated[str, pydantic.AfterValidator(lambda name: f"user:{name}")]


Tree = list[typing.Union[date, "Tree"]]  # noqa: UP007
CYCLE = []
CYCLE.append(CYCLE)


def echo(annotation, exact=False):
    """A task that records its argument."""

    def handler(it):
        task.arrived = it

    if annotation is not ...:
        handler.__annotations__["it"] = annotation
    task = dtask.App(exact_values=exact).task(handler, retries=0)
    return task


def arrived(task, value):
    assert run(task, {"it": value}).error == ""
    return task.arrived


@pytest.mark.parametrize(
    ("annotation", "value"),
    [
        (datetime | None, None),
        (UUID | int, 5),
        (Order, Order(DAY, parts=[Order(DAY)])),
        (datetime | date, DAY),
        (float | int, 2**60 + 1),
        (Decimal | int, 3),
        (Reasoned | Charge, Charge(1)),
        (Price, Price(Decimal("1.50"))),
        (Price, Price(Decimal(1), 2.5)),
        (Scaled, Scaled(2, 3)),
        (Parsed, Parsed("a b")),
        (Page[Charge], Page([Charge(1)])),
        (PricedPage[date], PricedPage([Decimal(1)], DAY)),
        (Literal[Colour.RED], Colour.RED),
        (Colour, Colour.RED),
        (Email, Email("a@b")),
        (dict[Email, int], {Email("a"): 1}),
        (dict[UUID, bool], {UUID(int=1): True}),
        (dict[tuple[date, bool], int], {(DAY, True): 1}),
        (dict[float | None, int], {1.5: 1, None: 2}),
        (collections.Counter[date], collections.Counter([DAY])),
        (Days, Days([DAY])),
        (Folder, Folder(a=Folder())),
        (Tree, [DAY, [[DAY]]]),
        (datetime, datetime(2027, 1, 2, tzinfo=timezone.utc)),
        (..., {"a": [2**70, 1.0, None]}),
    ],
)
def test_value_arrives_unchanged(annotation, value):
    got = arrived(echo(annotation), value)
    assert (got, type(got), repr(got)) == (value, type(value), repr(value))


@pytest.mark.parametrize(
    ("annotation", "value", "message"),
    [
        (Charge | Refund, Refund(1), "it: Refund would arrive as Charge"),
        (dict[str, list[Charge | Refund]], {"a b": (Refund(1),)}, "it['a b'][0]: Refund would arrive as Charge"),
        (Order, Order(DAY, parts=[Order(datetime(2027, 1, 2))]), "it.parts[0].day: it does not fit its annotation"),
        (float, 2**60 + 1, "it: 1152921504606846977 would arrive as 1.15"),
        (Labelled, Labelled.SECOND, "'second'> would arrive as <Labelled.FIRST"),
        (Price, Price(Decimal(1), datetime(2027, 1, 2)), "it[1]: it does not fit its annotation"),
        (Taxed, Taxed(1), "it.cents: 2 would arrive as 4"),
        (Shouted, Shouted("a"), "it.text: 'a!' would arrive as 'a!!'"),
        (..., {DAY: 1}, "it (key datetime.date(2027, 1, 2)): date would arrive as str"),
        (Prefixed, Prefixed(name="a"), "it.name: 'user:a' would arrive as 'user:user:a'"),
        (timedelta, timedelta(900_000_000, 0, 1), "would arrive as"),
        (..., {1: "a", "1": "b"}, "it['1']: another key is also written as '1'"),
        (..., {"a": [1, object()]}, "it.a[1]: object is not JSON serializable"),
        (dict[str, float], {"mean": float("nan")}, "it.mean: JSON cannot carry this float"),
        (list[str], ["\udc80"], "it[0]: JSON cannot carry this str"),
        (..., CYCLE, "it: the value contains itself"),
    ],
)
def test_value_that_would_be_wrong_is_refused_with_its_field(annotation, value, message):
    with pytest.raises(dtask.ValueRefused, match="handler: argument it") as error:
        echo(annotation).call(value)
    assert message in str(error.value)


@dataclass
class Cart:
    def __post_init__(self):
        self.discount = 0


DISCOUNTED = Cart()
DISCOUNTED.discount = 30
CONVERSIONS = [
    (Cart, DISCOUNTED, Cart(), "it.discount: this attribute would not arrive"),
    (..., Decimal("1.50"), "1.50", "it: Decimal would arrive as str; annotate it as Decimal"),
    (dict, {"ids": {1: 2}}, {"ids": {"1": 2}}, "it.ids (key 1): int would arrive as str"),
    (Any, [(1, 2)], [[1, 2]], "it[0]: tuple would arrive as list"),
    (str | Path, Path("a"), "a", "Path would arrive as str"),
    (Charge, {"cents": 1}, Charge(1), "it: dict would arrive as Charge"),
    (time, time(9, tzinfo=PARIS), time(9), "without its time zone Europe/Paris"),
    (Meeting, Meeting(more=DAY), Meeting(more="2027-01-02"), "it.more: date would arrive as str"),
    (Meeting, *[Meeting(at=datetime(2027, 1, 2, tzinfo=PARIS))] * 2, "it.at: it would arrive without its time zone"),
]


@pytest.mark.parametrize(("annotation", "value", "converted", "message"), CONVERSIONS)
def test_conversion_warns_once_or_is_refused_when_exact(annotation, value, converted, message):
    task = echo(annotation)
    with pytest.warns(dtask.ValueWarning) as caught:
        assert [arrived(task, value), arrived(task, value)] == [converted] * 2
    assert len(caught) == 1 and message in str(caught[0].message) and caught[0].filename == __file__
    with pytest.raises(dtask.ValueRefused) as error:
        run(echo(annotation, exact=True), {"it": value})
    assert message in str(error.value)


def test_private_attribute_may_refer_to_the_enclosing_model():
    got = arrived(echo(Branch), Branch(branches=[Branch(), Branch()]))
    assert [branch._parent is got for branch in got.branches] == [True, True]


def test_wrong_value_is_still_refused_after_a_warning():
    task = echo(...)
    with pytest.warns(dtask.ValueWarning):
        task.call(DAY)
    with pytest.raises(dtask.ValueRefused, match="another key"):
        task.call([DAY, {1: "a", "1": "b"}])


@pytest.mark.parametrize("moment", [(2027, 3, 27, 9), (2027, 3, 28, 2, 30), (2027, 10, 31, 2, 30)])
@pytest.mark.parametrize("fold", [0, 1])
def test_time_zone_arrives_when_exact(moment, fold):
    sent = datetime(*moment, tzinfo=PARIS, fold=fold)
    got = arrived(echo(datetime | None, exact=True), sent)
    assert (got.isoformat(), got.tzinfo) == (sent.isoformat(), PARIS)
    with pytest.warns(dtask.ValueWarning, match="without its time zone Europe/Paris"):
        assert echo(datetime).call(sent).payload.decode() == f'{{"it":"{sent.isoformat()}"}}'


def test_forms_of_other_languages_choose_the_same_member_as_in_0_2_0():
    assert values.read(datetime | str, "2027-01-02T00:00:00.000Z") == datetime(2027, 1, 2, tzinfo=timezone.utc)
    assert values.read(Reasoned | dict, {"cents": 1}) == Reasoned(1)


def test_int_for_a_float_is_a_float_unless_exact():
    assert [repr(arrived(echo(float, exact), 3)) for exact in (False, True)] == ["3.0", "3"]


def test_equal_sets_have_equal_payloads():
    assert echo(set[str]).call(set("fedcba")).payload == b'{"it":["a","b","c","d","e","f"]}'


def test_variadic_arguments_are_checked_by_name():
    @dtask.App(exact_values=True).task
    def total(*prices: Decimal, **more):
        return str(sum(prices))

    assert run(total, {"prices": [Decimal("1.5")] * 2, "note": "a"}).value == "3.0"
    with pytest.raises(dtask.ValueRefused, match="argument due: date would arrive as str"):
        total.call(due=DAY)


@pytest.mark.parametrize(("annotation", "result"), [(Any, object()), (Any, float("inf")), (Charge | Refund, Refund(1))])
@pytest.mark.parametrize("exact", [False, True])
def test_wrong_result_fails_once_and_middleware_sees_it(annotation, result, exact):
    app, seen = dtask.App(exact_values=exact), []

    @app.task
    def send() -> annotation:
        seen.append("handler")
        return result

    @app.execution_middleware
    def watch(context, call_next):
        try:
            value = call_next()
        except dtask.ResultRefused as error:
            seen.append(error.value)
            raise
        seen.append("success")
        return value

    ending = send.signature.call(context())
    assert not ending.succeeded and not ending.retryable and "send: result: " in ending.error
    assert seen == (["handler", result] if exact else ["handler", "success", result])


def test_middleware_can_convert_a_result_that_has_no_json_form():
    app = dtask.App()
    app.execution_middleware(lambda context, call_next: str(call_next()))
    assert run(app.task(lambda: 1j)).value == "1j"


def context():
    return dtask.Context(
        task_id="t", task_name="t", type="t", run=1, attempt=1, token=1, body=b"", scheduled_for_us=0, started_us=0,
        timeout_ms=0, write=print,
    )  # fmt: skip


def test_result_that_contradicts_its_annotation_succeeds_unless_exact():
    def count() -> None:
        return 5

    with pytest.warns(dtask.ValueWarning, match="count: result: it does not fit its annotation"):
        assert dtask.App().task(count).signature.call(context()).output == b"5"
    with pytest.raises(dtask.ResultRefused):
        run(dtask.App(exact_values=True).task(count))


def test_result_of_a_subclass_arrives_as_its_base_with_a_warning():
    class Secret(Meeting):
        password: str

    def find() -> Meeting:
        return Secret(password="a")

    with pytest.warns(dtask.ValueWarning, match="result: Secret would arrive as Meeting"):
        assert run(dtask.App().task(find)).value == Meeting()


def test_saved_data_follows_the_rule():
    def resume(annotated: bool, context: dtask.Context = None) -> Price:
        if saved := context.saved_as(Price):
            return saved
        context.save(Price(Decimal(1)), Price if annotated else Any)
        raise RuntimeError

    assert run(dtask.App(exact_values=True).task(resume), {"annotated": True}).value == Price(Decimal(1))
    with pytest.raises(dtask.ValueRefused, match="resume: saved: Price would arrive as list"):
        run(dtask.App(exact_values=True).task(resume), {"annotated": False})


def test_call_without_a_function_names_the_field():
    assert dtask.call("a", day=DAY, by={DAY: 1}).payload == b'{"day":"2027-01-02","by":{"2027-01-02":1}}'
    with pytest.raises(dtask.ValueRefused, match=r"^rows\[0\]: JSON cannot carry"):
        dtask.call("a", rows=[float("nan")])


PRELUDE = """
from dataclasses import KW_ONLY, InitVar, dataclass
from datetime import date
from typing import ClassVar
from typing_extensions import NotRequired, Required, Self, TypedDict
import dtask
app, day = dtask.App(exact_values=True), date(2027, 1, 2)
"""
POSTPONED = """
    class Base(TypedDict):
        cc: NotRequired[date]
    class Mail(Base, total=False):
        to: Required[str]
    @dataclass(slots=True)
    class Letter:
        mail: Mail
        stamp: InitVar[int]
        _: KW_ONLY
        office: ClassVar[Undefined]
        date: date = day
        reply: Self | None = None
    @app.task
    def task(it: Letter) -> Letter: return it
    value = Letter({"to": "a"}, 1, reply=Letter({"to": "b", "cc": day}, 1))
"""
PARAMETERS = """
    type Tree[T] = T | list[Tree[T]]
    type Days = list[date]
    @dataclass
    class Box[T]:
        item: T
    @app.task
    def task[N: int](it: tuple[Box[Tree[date]], Days, N]) -> tuple[Box[Tree[date]], Days, N]: return it
    value = Box([day, [day]]), [day], 1
"""
FORWARD = """
    @app.execution_middleware
    def pass_on(context: Undefined, call_next): return call_next()
    @app.task
    def task(it: Node) -> Node: return it
    @dataclass
    class Node:
        next: Node | None
        leaf: Leaf
    @dataclass
    class Leaf:
        day: date
    value = Node(Node(None, Leaf(day)), Leaf(day))
"""
FUTURE = "from __future__ import annotations\n"
# Each needs the syntax of a version of Python.
MODULES = {
    "postponed": ((3, 10), FUTURE, POSTPONED),
    "parameters": ((3, 12), "", PARAMETERS),
    "postponed parameters": ((3, 12), FUTURE, PARAMETERS),
    "forward": ((3, 14), "", FORWARD),
}


@pytest.mark.parametrize("name", [name for name, (since, *_) in MODULES.items() if sys.version_info >= since])
def test_annotation_syntax(name, monkeypatch):
    _, future, source = MODULES[name]
    module = types.ModuleType("annotated")
    monkeypatch.setitem(sys.modules, "annotated", module)
    exec(future + PRELUDE + textwrap.dedent(source), vars(module))
    assert run(module.task, {"it": module.value}).value == module.value


def test_annotation_that_exists_only_for_type_checkers_is_explained():
    with pytest.raises(TypeError, match="handler: cannot evaluate an annotation: name 'User' .* TYPE_CHECKING"):
        echo("User").call(1)
