"""A value of each kind, stored as an argument, a result, saved data and a step's result, in each mode."""

import dataclasses
import enum
from collections import Counter, OrderedDict, deque
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from datetime import date, datetime, time, timedelta, timezone
from decimal import Decimal
from pathlib import Path, PurePosixPath
from types import SimpleNamespace
from typing import Annotated, Any, Generic, Literal, NamedTuple, NewType, TypedDict, TypeVar
from uuid import UUID
from zoneinfo import ZoneInfo

import pydantic

import dtask
from dtask.testing import Scheduler
from recorded import LARGE, LATER

T = TypeVar("T")
UserId = NewType("UserId", int)


class Color(enum.Enum):
    RED = "red"
    MIXED = (1, 2)


class Rank(enum.IntEnum):
    HIGH = 2


class Permission(enum.Flag):
    READ = 1
    WRITE = 2


class Point(NamedTuple):
    x: int
    y: Decimal = Decimal(0)


class Row(TypedDict):
    id: UUID
    day: date


@dataclass
class Line:
    item: str
    price: Decimal
    parts: list["Line"] = dataclasses.field(default_factory=list)


@dataclass
class Box(Generic[T]):
    content: T


@dataclass
class Card:
    kind: Literal["card"] = "card"


@dataclass
class Cash:
    kind: Literal["cash"] = "cash"


class User(pydantic.BaseModel):
    id: UUID = pydantic.Field(alias="userId")
    since: datetime
    balance: Decimal
    avatar: bytes = b"png"


@pydantic.dataclasses.dataclass
class Limit:
    amount: pydantic.PositiveInt


ID = UUID("0b0e7d9c-5a53-4f0e-9d55-3f1c2a7b8e64")
DAY = date(2026, 10, 25)
UTC_TIME = datetime(2026, 3, 1, 9, 30, 15, 123456, timezone.utc)
# The second 02:30 of the night in which the clocks go back.
PARIS_TIME = datetime(2026, 10, 25, 2, 30, fold=1, tzinfo=ZoneInfo("Europe/Paris"))
LINE = Line("desk", Decimal("19.90"), [Line("leg", Decimal("1E+1"))])
USER = User(userId=ID, since=UTC_TIME.isoformat(), balance=Decimal("0.10"))


class Case(NamedTuple):
    annotation: Any
    sent: Any
    arrives: Any


def same(annotation: Any, value: Any) -> Case:
    return Case(annotation, value, value)


UNCHANGED = {
    "none": same(None, None),
    "bool": same(bool, True),
    "int": same(int, -(2**70)),
    "float": same(list[float], [0.1, 2.0, -0.0, 1e300, 5e-324]),
    "str": same(str, 'Zoë "\\\n\0 🙂'),
    "bytes": same(bytes, b"\0\xff"),
    "bytearray": same(bytearray, bytearray(b"\0\xff")),
    "utc-time": same(datetime, UTC_TIME),
    "naive-time": same(datetime, datetime(2026, 3, 1, 9)),
    "offset-time": same(datetime, datetime(2026, 3, 1, 9, tzinfo=timezone(timedelta(hours=-3.5)))),
    "date": same(date, DAY),
    "time": same(time, time(9, 30, 0, 5)),
    "timedelta": same(timedelta, timedelta(days=-2, microseconds=7)),
    "uuid": same(UUID, ID),
    "decimal": same(Decimal, Decimal("19.90")),
    "path": same(tuple[Path, PurePosixPath], (Path("/srv/a b"), PurePosixPath("c/d"))),
    "enum": same(list[Color], [Color.RED, Color.MIXED]),
    "int-enum": same(Rank, Rank.HIGH),
    "flag": same(Permission, Permission.READ | Permission.WRITE),
    "literal": same(list[Literal["a", 1, b"b", Color.RED]], ["a", 1, b"b", Color.RED]),
    "any": same(Any, {"a": [1, 2.5, None, True, "b"]}),
    "tuple": same(tuple[int, ...], (1, 2)),
    "set": same(set[int], {8, 1}),
    "frozenset": same(frozenset[date], frozenset({DAY})),
    "deque": same(deque[UUID], deque([ID])),
    "abstract": same(Mapping[str, Sequence[date]], {"a": [DAY]}),
    "int-keys": same(dict[int, str], {2: "b", 1: "a"}),
    "other-keys": same(dict[tuple[date, Color], bool], {(DAY, Color.RED): True}),
    "ordered-dict": same(OrderedDict[str, int], OrderedDict(b=1, a=2)),
    "counter": same(Counter[str], Counter("aab")),
    "named-tuple": same(Point, Point(1, Decimal("2.50"))),
    "typed-dict": same(Row, {"id": ID, "day": DAY}),
    "dataclass": same(Line, LINE),
    "generic": same(Box[date], Box(DAY)),
    "aliases": same(tuple[UserId, Annotated[date, "due"]], (UserId(7), DAY)),
    "union": same(list[int | float | date | str | None], [1, 1.0, DAY, "a", None]),
    "tagged-union": same(list[Card | Cash], [Cash(), Card()]),
    "model": same(User, USER),
    "models": same(dict[str, list[User | None]], {"a": [USER, None]}),
    "pydantic-dataclass": same(Limit, Limit(3)),
    "pydantic-url": same(pydantic.HttpUrl, pydantic.HttpUrl("https://example.com/a")),
    "large": same(Box[str], Box(LARGE)),
    "enum-for-int": Case(int, Rank.HIGH, 2),
}
CASES = {
    "exact": {**UNCHANGED, "zone": same(datetime, PARIS_TIME), "int-for-float": same(float, 1)},
    "default": {
        **UNCHANGED,
        "zone": Case(datetime, PARIS_TIME, datetime(2026, 10, 25, 2, 30, tzinfo=timezone(timedelta(hours=1)))),
        "int-for-float": Case(float, 1, 1.0),
        "unannotated": Case(
            Any,
            [Decimal("19.90"), DAY, ID, (1, 2), {3: 4}, Card()],
            ["19.90", "2026-10-25", str(ID), [1, 2], {"3": 4}, {"kind": "card"}],
        ),
        "tuple-for-list": Case(list[int], (1, 2), [1, 2]),
        "dict-for-dataclass": Case(Box[int], {"content": 1}, Box(1)),
        "path-for-str": Case(str | Path, Path("/srv"), "/srv"),
        "loose-named-tuple": same(Point, Point("one")),
    },
}
# A journal takes no sets, and saved data has at most 16 KiB.
NOT_IN_JOURNALS, NOT_SAVED = {"set", "frozenset"}, {"large"}


def typed(function: Callable[..., Any], **annotations: Any) -> Callable[..., Any]:
    function.__annotations__ = {**function.__annotations__, **annotations}
    return function


class Program:
    """The tasks of one mode. The default mode sets no option, so it shows what a change of the default does."""

    def __init__(self, mode: str, is_checked: bool = True) -> None:
        self.mode, self.cases = mode, CASES[mode]
        self.app = dtask.App(exact_values=True) if mode == "exact" else dtask.App()
        self.app = self.app if is_checked else dtask.App(exact_values=False)
        self.arguments: dict[str, Any] = {}
        self.saved: dict[str, Any] = {}
        self.step_results: dict[str, Any] = {}
        self.steps_run: list[str] = []
        self.takers, self.givers, self.savers, steps = {}, {}, {}, SimpleNamespace()
        for name, case in self.cases.items():
            setattr(steps, name, self._declare(name, case))

        @self.app.durable(f"{mode}-journal")
        async def journal(flow: dtask.Flow) -> None:
            # The steps share a name, so a run from 0.5.0 on diverges if a value's fingerprint changes.
            for name, case in self.cases.items():
                if name not in NOT_IN_JOURNALS:
                    step = getattr(steps, name)
                    self.step_results[name] = await flow.step("value", step, case.sent)
            await flow.sleep("pause", "1h")

        self.journal = journal

    def _declare(self, name: str, case: Case) -> Callable[..., Any]:
        def take(value) -> None:
            self.arguments[name] = value

        def give():
            return case.sent

        def save(context: dtask.Context) -> None:
            if context.attempt == 1:
                context.save(case.sent, case.annotation)
                raise dtask.Again("1h")
            self.saved[name] = context.saved_as(case.annotation)

        def step(value):
            self.steps_run.append(name)
            return value

        self.takers[name] = self.app.task(f"{self.mode}-take-{name}")(typed(take, value=case.annotation))
        self.givers[name] = self.app.task(f"{self.mode}-give-{name}")(typed(give, **{"return": case.annotation}))
        if name not in NOT_SAVED:
            self.savers[name] = self.app.task(f"{self.mode}-save-{name}")(save)
        return typed(step, **{"return": case.annotation})


def record(scheduler: Scheduler, _folder: Path) -> None:
    # Only without the check can a release write all the values that the default mode must read.
    for program in (Program("exact"), Program("default", is_checked=False)):
        with scheduler.working(program.app), program.app.client as client:
            for name, task in program.takers.items():
                client.submit(task.call(program.cases[name].sent), id=task.type, at=LATER)
            for task in (*program.givers.values(), *program.savers.values(), program.journal):
                client.submit(task.call(), id=task.type)
            scheduler.skip("1s")
