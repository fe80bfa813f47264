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

import decoding
import pydantic
import pytest

import dtask
from dtask.testing import capture, run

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


def echo(annotation, exact=None):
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
    (dict[str, int], {7: 40}, {"7": 40}, "it (key 7): int would arrive as str"),
    (Charge, Refund(1), Charge(1), "it: Refund would arrive as Charge"),
    (set[int], [1, 1], {1}, "it: 2 items would arrive as 1"),
    (Meeting, {"place": "a"}, Meeting(), "it.place: this field would not arrive"),
    (dict, Order(DAY), {"day": "2027-01-02", "shipped": None, "note": None, "parts": []}, "it.day: date would"),
    (list, (1, (2,)), [1, [2]], "it[1]: tuple would arrive as list"),
    (list[int] | tuple[int, ...], (1,), [1], "it: tuple would arrive as list"),
    (float, timedelta(hours=1), 3600.0, "it: timedelta would arrive as float"),
    (datetime, DAY, datetime(2027, 1, 2), "it: date would arrive as datetime"),
    (Path, "https://a", Path("https:/a"), "it: str would arrive as"),
    (dict, b"a", {"base64": "YQ=="}, "it: bytes would arrive as dict"),
    (time, time(9, tzinfo=PARIS), time(9), "without its time zone Europe/Paris"),
    (Meeting, Meeting(more=DAY), Meeting(more="2027-01-02"), "it.more: date would arrive as str"),
    (Meeting, *[Meeting(at=datetime(2027, 1, 2, tzinfo=PARIS))] * 2, "it.at: it would arrive without its time zone"),
]


@pytest.mark.parametrize(("annotation", "value", "converted", "message"), CONVERSIONS)
def test_conversion_is_refused_unless_the_check_is_off(annotation, value, converted, message):
    assert arrived(echo(annotation, exact=False), value) == converted
    for exact in (None, True):
        with pytest.raises(dtask.ValueRefused) as error:
            echo(annotation, exact).call(value)
        assert message in str(error.value)


@pytest.mark.parametrize(
    ("annotation", "value", "converted"),
    [
        (list[int], (1, 2), [1, 2]),
        (typing.Sequence[date], (DAY,), [DAY]),
        (list[str] | None, {"b", "a"}, ["a", "b"]),
        (list[str], {"a": 1}.keys(), ["a"]),
        (tuple[int, str], [1, "a"], (1, "a")),
        (set[UUID], [str(UUID(int=2)), UUID(int=1)], {UUID(int=1), UUID(int=2)}),
        (dict[str, list[int]], collections.defaultdict(list, a=(1,)), {"a": [1]}),
        (Order, {"day": "2027-01-02", "parts": (Order(DAY),)}, Order(DAY, parts=[Order(DAY)])),
        (Meeting, {"more": [1]}, Meeting(more=[1])),
        (dict[str, int], Charge(1), {"cents": 1}),
        (Price, ("1.50", DAY), Price(Decimal("1.50"))),
        (Decimal, 0.1, Decimal("0.1")),
        (datetime, "2027-01-02T00:00:00.000Z", datetime(2027, 1, 2, tzinfo=timezone.utc)),
        (Colour, "red", Colour.RED),
        (str, Colour.RED, "red"),
        (str, UUID(int=1), str(UUID(int=1))),
        (str, Path("a/b"), "a/b"),
        (Email, "a@b", Email("a@b")),
    ],
)
@pytest.mark.parametrize("exact", [None, True])
def test_lossless_conversion_to_the_annotated_type_is_accepted(annotation, value, converted, exact):
    got = arrived(echo(annotation, exact), value)
    assert (got, type(got)) == (converted, type(converted))


def test_private_attribute_may_refer_to_the_enclosing_model():
    got = arrived(echo(Branch), Branch(branches=[Branch(), Branch()]))
    assert [branch._parent is got for branch in got.branches] == [True, True]


def test_value_without_a_form_is_refused_even_if_the_check_is_off():
    with pytest.raises(dtask.ValueRefused, match="another key"):
        echo(..., exact=False).call([DAY, {1: "a", "1": "b"}])


@pytest.mark.parametrize("moment", [(2027, 3, 27, 9), (2027, 3, 28, 2, 30), (2027, 10, 31, 2, 30)])
@pytest.mark.parametrize("fold", [0, 1])
def test_time_zone_arrives(moment, fold):
    sent = datetime(*moment, tzinfo=PARIS, fold=fold)
    got = arrived(echo(datetime | None), sent)
    assert (got.isoformat(), got.tzinfo) == (sent.isoformat(), PARIS)
    assert echo(datetime, exact=False).call(sent).payload.decode() == f'{{"it":"{sent.isoformat()}"}}'


def test_forms_of_other_languages_choose_the_same_member_as_in_0_2_0():
    assert decoding.read(datetime | str, "2027-01-02T00:00:00.000Z") == datetime(2027, 1, 2, tzinfo=timezone.utc)
    assert decoding.read(Reasoned | dict, {"cents": 1}) == Reasoned(1)


def test_int_for_a_float_is_a_float_unless_exact():
    assert [repr(arrived(echo(float, exact), 3)) for exact in (None, False, True)] == ["3.0", "3.0", "3"]


def test_equal_sets_have_equal_payloads():
    assert echo(set[str]).call(set("fedcba")).payload == b'{"it":["a","b","c","d","e","f"]}'


def test_variadic_arguments_are_checked_by_name():
    @dtask.App().task
    def total(*prices: Decimal, **more):
        return str(sum(prices))

    assert run(total, {"prices": [Decimal("1.5")] * 2, "note": "a"}).value == "3.0"
    with pytest.raises(dtask.ValueRefused, match="argument due: date would arrive as str"):
        total.call(due=DAY)


@pytest.mark.parametrize(
    ("annotation", "result", "nearest"),
    [(Any, object(), b""), (Any, float("inf"), b""), (Charge | Refund, Refund(1), b'{"cents":1}'), (None, 5, b"5")],
)
def test_inexact_result_succeeds_and_middleware_sees_one_success(annotation, result, nearest):
    app, seen = dtask.App(), []

    @app.task
    def send() -> annotation:
        return result

    @app.execution_middleware
    def watch(context, call_next):
        seen.append(call_next())
        return seen[-1]

    ending = send.signature.call(context())
    line, _, rest = ending.output.partition(b"\n")
    assert (ending.succeeded, seen, rest) == (True, [result], nearest)
    assert line.startswith(b"dtask-inexact:") and b"send: result: " in line


def test_result_that_middleware_has_replaced_is_checked():
    app = dtask.App()
    app.execution_middleware(lambda context, call_next: Decimal(call_next()))
    with pytest.raises(dtask.ResultInexact, match="Decimal would arrive as str"):
        run(app.task(lambda: 1))


def test_middleware_can_convert_a_result_that_has_no_json_form():
    app = dtask.App()
    app.execution_middleware(lambda context, call_next: str(call_next()))
    assert run(app.task(lambda: 1j)).value == "1j"


def context():
    return dtask.Context(
        task_id="t", task_name="t", type="t", run=1, attempt=1, token=1, body=b"", scheduled_for_us=0, started_us=0,
        timeout_ms=0, write=print,
    )  # fmt: skip


def test_result_of_a_subclass_is_inexact_unless_the_check_is_off():
    class Secret(Meeting):
        password: str

    def find() -> Meeting:
        return Secret(password="a")

    with pytest.raises(dtask.ResultInexact, match="result: Secret would arrive as Meeting"):
        run(dtask.App().task(find))
    assert run(dtask.App(exact_values=False).task(find)).value == Meeting()


def test_saved_data_follows_the_rule():
    def resume(annotated: bool, context: dtask.Context = None) -> Price:
        if saved := context.saved_as(Price):
            return saved
        context.save(Price(Decimal(1)), Price if annotated else Any)
        raise RuntimeError

    assert run(dtask.App().task(resume), {"annotated": True}).value == Price(Decimal(1))
    with pytest.raises(dtask.ValueRefused, match="resume: saved: Price would arrive as list"):
        run(dtask.App().task(resume), {"annotated": False})


def test_call_without_a_function_takes_only_json_unless_the_check_is_off():
    with pytest.raises(dtask.ValueRefused, match=r"^rows\[0\]: JSON cannot carry"):
        dtask.call("undeclared", rows=[float("nan")])
    checked, unchecked = dtask.App(), dtask.App(exact_values=False)
    for value, written in [(DAY, b'"2027-01-02"'), (Decimal(1), b'"1"'), ({1: 2}, b'{"1":2}'), ((1,), b"[1]")]:
        call = dtask.call("undeclared", rows=[value])
        with capture(checked), pytest.raises(dtask.ValueRefused, match=r"^rows\[0\].* would arrive as .*imports"):
            checked.client.submit(call)
        with capture(unchecked) as submitted:
            unchecked.client.submit(call)
        assert len(submitted) == 1 and call.payload == b'{"rows":[%s]}' % written


def test_call_by_name_of_a_declared_type_is_checked():
    def bill(price, due: datetime): ...

    task, due = dtask.App().task("bill-by-name")(bill), datetime(2027, 1, 2, tzinfo=PARIS)
    assert dtask.call(task.type, price=1, due=due).payload == task.call(1, due).payload
    with pytest.raises(dtask.ValueRefused, match="argument price: Decimal would arrive as str"):
        dtask.call(task.type, price=Decimal(1), due=due)
    with pytest.raises(dtask.ValueRefused, match="argument due: it does not fit its annotation"):
        dtask.call(task.type, price=1, due="tomorrow")
    with pytest.raises(dtask.ValueRefused, match="argument extra: Decimal would arrive as str"):
        dtask.call(task.type, price=1, due=due, extra=Decimal(1))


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
