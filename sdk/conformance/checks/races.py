"""The `first` call of durable functions."""

from collections.abc import Mapping, Sequence
from typing import Any

from ..case import Case, check
from ..flow import DECLINED, Operation, Replay, replay_all
from ..journal import Child, Entry
from .children import BILL, JOURNAL_FULL, SHIP, cancelled, failed, oversized, running, succeeded
from .durable import (
    DIVERGES,
    ELEVEN_YEARS_MS,
    VALUE,
    awaits,
    despite,
    event,
    fails_permanently,
    finished,
    loop,
    pending,
    result,
    returns,
    step,
)

CANDIDATES_MAX = 99
KEYS = [f"key-{number}" for number in range(CANDIDATES_MAX)]


def first(tasks: Mapping[str, Child], events: Sequence[str], **options: Any) -> Operation:
    return {"first": "r", "tasks": tasks, "events": events, **options}


def race(**options: Any) -> Operation:
    """A race between the child `a` and the event `go`."""
    return first({"a": SHIP}, ["go"], **options)


def undecided(name: str = "r", after_ms: int | None = None) -> list[Entry]:
    return [pending("first", name, after_ms), running(f"{name}/a"), pending("event", f"{name}/go")]


def won_by(key: str, name: str = "r") -> Entry:
    return Entry("first", name, key.encode())


GO = Entry("event", "r/go", VALUE)
NO_GO = Entry("event", "r/go", state="cancelled")
CHILD_WON = [won_by("a"), succeeded("r/a", VALUE), NO_GO]
CHILD_FAILED = [won_by("a"), failed("r/a"), NO_GO]
TIMED_OUT = [Entry("first", "r", state="timed_out"), running("r/a"), NO_GO]

NEW_RACES = [
    Replay(
        "one write has the race, its timeout and all candidates",
        despite(first({"a": SHIP, "b": BILL}, ["go"], ms=1500)),
        awaits("r"),
        writes=[[*undecided(after_ms=1500), running("r/b", BILL)]],
    ),
    Replay("a timeout of 0 ms", [race(ms=0)], awaits("r"), writes=[undecided(after_ms=0)]),
    Replay("a repeated name", [step("r"), race()], awaits("r#2"), journal=[result("r")], writes=[undecided("r#2")]),
    Replay(
        "99 candidates",
        [first({}, KEYS)],
        awaits("r"),
        writes=[[pending("first", "r"), *(pending("event", f"r/{key}") for key in KEYS)]],
    ),
    Replay(
        "an early event wins without a suspension",
        [first({"a": SHIP}, ["early", "go"]), step("b")],
        returns(["go", VALUE], 1),
        settled=[won_by("go"), Entry("event", "r/early", state="cancelled"), GO],
        runs=["b"],
        writes=[[*undecided(), pending("event", "r/early")], result("b")],
    ),
    Replay(
        "the answer names a child as the winner, but lacks its result",
        [race()],
        awaits("r"),
        settled=[won_by("a"), NO_GO],
        writes=[undecided()],
    ),
    Replay(
        "an iteration waits for a child that lost to an early event",
        [loop("l", 1, race())],
        awaits("l"),
        settled=[won_by("go", "l/1/r"), Entry("event", "l/1/r/go")],
        writes=[undecided("l/1/r")],
    ),
    Replay("a new race before an unread entry", [race(), step("b")], DIVERGES, journal=[result("b")]),
    Replay("no candidates", despite(first({}, [], ms=1500)), fails_permanently()),
    Replay("100 candidates", despite(first({"a": SHIP}, KEYS)), fails_permanently()),
    Replay("a task and an event with one key", despite(first({"a": SHIP}, ["a"])), fails_permanently()),
    Replay("a repeated event", despite(first({}, ["go", "go"])), fails_permanently()),
    Replay("an empty task key", despite(first({"": SHIP}, [])), fails_permanently()),
    Replay("an empty event key", despite(first({}, [""])), fails_permanently()),
    Replay("a timeout of 11 years", despite(race(ms=ELEVEN_YEARS_MS)), fails_permanently()),
]

RECORDED_RACES = [
    Replay("a pending race is not written again", [race()], awaits("r"), undecided()),
    Replay(
        "a child wins, and the keys renumber no call",
        [race(), event("go")],
        returns(["a", VALUE], 1),
        [*CHILD_WON, Entry("event", "go", 1)],
    ),
    Replay("an event wins while the loser runs", [race()], returns(["go", VALUE]), [won_by("go"), running("r/a"), GO]),
    Replay(
        "the recorded winner stays, although a loser has succeeded and the order has changed",
        [first({"b": BILL, "a": SHIP}, [])],
        returns(["a", 7]),
        [won_by("a"), succeeded("r/a", 7), succeeded("r/b", 8)],
    ),
    Replay(
        "a key that looks like JSON", [first({}, ["1"])], returns(["1", 7]), [won_by("1"), Entry("event", "r/1", 7)]
    ),
    Replay("a caught failure of the winner", [race(catch=True)], returns("caught"), CHILD_FAILED),
    Replay("an uncaught failure of the winner", [race(), step("b")], fails_permanently(DECLINED), CHILD_FAILED),
    Replay(
        "an oversized winner halts", despite(race(catch=True)), JOURNAL_FULL, [won_by("a"), oversized("r/a"), NO_GO]
    ),
    Replay("an oversized loser", [race()], returns(["go", VALUE]), [won_by("go"), oversized("r/a"), GO]),
    Replay("a caught timeout", [race(ms=1500, catch=True)], returns("timed out"), TIMED_OUT),
    Replay("an uncaught timeout", [race(ms=1500), step("b")], fails_permanently(), TIMED_OUT),
    Replay(
        "an iteration waits for a running loser",
        [loop("l", 1, race())],
        awaits("l"),
        [won_by("go", "l/1/r"), running("l/1/r/a"), Entry("event", "l/1/r/go")],
    ),
    Replay(
        "an iteration ends once the loser is cancelled",
        [loop("l", 1, race())],
        returns(1),
        [won_by("go", "l/1/r"), cancelled("l/1/r/a"), Entry("event", "l/1/r/go")],
        writes=[finished("l", 1)],
    ),
    Replay("a new key in a pending race", [first({"a": SHIP, "b": BILL}, ["go"])], DIVERGES, undecided()),
    Replay("a new key in a decided race", despite(first({"a": SHIP}, ["go", "stop"])), DIVERGES, CHILD_WON),
    Replay("a removed loser", [first({"a": SHIP}, [])], DIVERGES, CHILD_WON),
    Replay("a removed winner", [first({}, ["go"])], DIVERGES, CHILD_WON),
    Replay("a task that was an event", [first({"a": SHIP, "go": BILL}, [])], DIVERGES, CHILD_WON),
    Replay("a race that was a step", [race()], DIVERGES, [result("r")]),
    Replay("a pending race with an unread entry", [race()], DIVERGES, [*undecided(), result("b")]),
]


@check("durable")
async def durable_race_is_written_at_once(it: Case) -> None:
    """`first` validates its candidates, writes them in one write, and suspends unless an early event has won."""
    _, session = await it.begin("flow")
    await replay_all(it, session, NEW_RACES)


@check("durable")
async def durable_race_replays_its_recorded_winner(it: Case) -> None:
    """A recorded race returns its winner, raises its failure or timeout, and diverges on other candidates."""
    _, session = await it.begin("flow")
    await replay_all(it, session, RECORDED_RACES)
